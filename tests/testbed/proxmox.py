"""A Proxmox host that is only its storage library, with the storage "san" on one mount."""

import json
import os
import subprocess
from pathlib import Path
from typing import Any, Sequence

from .commands import BedError, run
from .paths import REPO, bin_dir

TESTS = REPO / "tests/proxmox"
STAND_IN = (TESTS / "library", REPO / "deploy/proxmox")
# Parts of Proxmox that its storage library loads, but does not call for this storage.
UNUSED_MODULES = ("APIClient::LWP", "DataCenterConfig", "RADOS", "RPCEnvironment", "SSHInfo")


def real_library(storage: Path, common: Path, scratch: Path) -> list[Path]:
    """Takes checkouts of pve-storage and pve-common. The plugin must be where the library looks for it, so this
    mounts an overlay, for which the process needs a mount namespace of its own."""
    for checkout, module in ((storage, "Storage"), (common, "Tools")):
        if not (checkout / f"src/PVE/{module}.pm").is_file():
            raise BedError(f"{checkout} has no src/PVE/{module}.pm")
    for module in UNUSED_MODULES:
        file = scratch / f"unused/PVE/{module.replace('::', '/')}.pm"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(f"package PVE::{module};\n1;\n")
    run([REPO / "packaging/make-proxmox-package", scratch, "0", "nobody <nobody@localhost>"])
    run(["dpkg-deb", "--extract", scratch / "etcfs-proxmox_0_all.deb", scratch / "package"])
    run(["mount", "-t", "overlay", "overlay", "-o", f"lowerdir={scratch}/package/usr/share/perl5:/usr/share/perl5",
         "/usr/share/perl5"])
    return [TESTS / "cluster", scratch / "unused", storage.resolve() / "src", common.resolve() / "src"]


class ProxmoxHost:
    def __init__(self, mountpoint: Path, library: Sequence[Path] = STAND_IN) -> None:
        self.path = mountpoint / "pve"
        self.search_path = f"{bin_dir().resolve()}:/usr/sbin:/usr/bin"
        self._library = library
        self._config = mountpoint.parent / f"pve-{mountpoint.name}"
        self._config.mkdir(exist_ok=True)
        (self._config / "storage.cfg").write_text(
            "dir: local\n\tpath /var/lib/vz\n\tdisable\n\n"  # or else the library would make that directory
            f"etcfs: san\n\tpath {self.path}\n\tcontent images,rootdir,iso,backup\n")

    def attempt(self, function: str, *arguments: object) -> subprocess.CompletedProcess[str]:
        """Calls a function of PVE::Storage in a process group of its own."""
        return subprocess.run(["perl", "-T", *(f"-I{directory}" for directory in self._library), TESTS / "call",
                               self.search_path, self._config, function, json.dumps(arguments, default=os.fspath)],
                              capture_output=True, text=True, timeout=180, start_new_session=True)

    def results(self, function: str, *arguments: object) -> Any:
        done = self.attempt(function, *arguments)
        if done.returncode != 0 or "PVE" in done.stderr:  # Perl's warnings name their file
            raise BedError(f"{function}{arguments}: status {done.returncode}\n{done.stderr}")
        return json.loads(done.stdout.splitlines()[-1])

    def __call__(self, function: str, *arguments: object) -> Any:
        """Returns the first result."""
        return next(iter(self.results(function, *arguments)), None)

    def alloc(self, vmid: int, mib: int, name: str | None = None) -> str:
        return str(self("vdisk_alloc", "san", vmid, "raw", name, mib * 1024))

    def image(self, volid: str, snapshot: str | None = None) -> Path:
        return Path(self("path", volid, snapshot))

    def sizes(self, vmid: int | None = None) -> dict[str, int]:
        return {disk["volid"]: disk["size"] for disk in self("vdisk_list", "san", vmid)["san"]}
