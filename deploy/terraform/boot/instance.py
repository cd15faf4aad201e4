"""Steps that nodes and etcd members share. The current directory holds the unpacked bundle."""

import contextlib
import hashlib
import json
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path
from typing import Any, Callable, Iterable, Iterator

STATE = Path("/var/lib/etcfs-boot")
UNITS = Path("/etc/systemd/system")
Settings = dict[str, Any]


class SetupError(Exception):
    """The setup cannot continue. systemd starts it again."""


def say(text: str) -> None:
    print(f"etcfs-boot: {text}", flush=True)


def attempt(*command: str | Path, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, input=stdin, capture_output=True, text=True, errors="replace")


def run(*command: str | Path, stdin: str = "") -> str:
    done = attempt(*command, stdin=stdin)
    if done.returncode != 0:
        raise SetupError(f"{' '.join(map(str, command))}: exit status {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout.strip()


def etcdctl(endpoints: Iterable[str], *arguments: str, stdin: str = "") -> Any:
    return json.loads(run("etcdctl", "--cacert=ca.pem", "--cert=cert.pem", "--key=key.pem", "--write-out=json",
                          "--dial-timeout=20s", "--command-timeout=20s", f"--endpoints={','.join(endpoints)}",
                          *arguments, stdin=stdin))


def write(path: Path, text: str, mode: int = 0o644, owner: str = "root") -> bool:
    """Replaces the file atomically. Returns whether its contents have changed."""
    if path.exists() and path.read_text() == text:
        return False
    path.parent.mkdir(parents=True, exist_ok=True)
    temporary = path.with_name(f".{path.name}.new")
    with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode), "w") as file:
        shutil.chown(temporary, owner)
        file.write(text)
        file.flush()
        os.fsync(file)
    temporary.rename(path)
    run("sync", path.parent)
    return True


def recorded(name: str) -> str:
    """Returns what an earlier run has passed to `record`, or an empty string."""
    return (STATE / name).read_text() if (STATE / name).exists() else ""


def record(name: str, text: str) -> None:
    """Notes that a step is complete, once its files on the root volume are durable."""
    if recorded(name) != text:
        run("sync", "--file-system", "/")
        write(STATE / name, text)


def install_credentials(directory: Path, owner: str) -> None:
    for name in ("ca.pem", "cert.pem", "key.pem"):
        write(directory / name, Path(name).read_text(), 0o600, owner)


def apt_install(*arguments: str | Path) -> None:
    install = ("apt-get", "-qq", "-oDPkg::Lock::Timeout=300", "-oDPkg::Options::=--force-confold", "install",
               "--no-install-recommends")
    say(f"apt-get install {' '.join(map(str, arguments))}")
    run("apt-get", "-qq", "update")
    if attempt("dpkg", "--configure", "--pending").returncode != 0:  # An earlier run was interrupted.
        attempt(*install, "--fix-broken")
    run(*install, *arguments)


def require_packages(*names: str) -> None:
    if attempt("dpkg-query", "-W", "-f=${db:Status-Status} ", *names).stdout != "installed " * len(names):
        apt_install(*names)


@contextlib.contextmanager
def download(software: dict[str, str], name: str) -> Iterator[Path]:
    STATE.mkdir(exist_ok=True)
    path = STATE / name
    try:
        run("aws", "s3", "cp", "--only-show-errors", software["url"], path)
        checksum = hashlib.sha256(path.read_bytes()).hexdigest()
        if checksum != software["sha256"]:
            raise SetupError(f"wrong checksum: {software['url']} has {checksum}, expected {software['sha256']}")
        yield path
    finally:
        path.unlink(missing_ok=True)


class Volume:
    """An EBS volume. NVMe device names change between boots, but the controller's serial number is the volume id."""

    def __init__(self, settings: Settings) -> None:
        self.id: str = settings["volume_id"]
        self.path = Path("/dev/disk/by-ebs", self.id)
        self._restored: bool = settings["restored"]

    def add_link(self) -> None:
        """Makes udev create `path` whenever the volume is attached."""
        write(Path(f"/etc/udev/rules.d/70-etcfs-{self.id}.rules"),
              f'KERNEL=="nvme*", ENV{{DEVTYPE}}=="disk", ATTRS{{serial}}=="{self.id.replace("-", "")}", '
              f'SYMLINK+="{self.path.relative_to("/dev")}"\n')
        if not self.path.exists():
            run("udevadm", "control", "--reload")
            run("udevadm", "trigger", "--subsystem-match=block", "--sysname-match=nvme*")
            attempt("udevadm", "settle", "--timeout=30")  # `trigger --settle` can wait forever.

    def wait(self) -> None:
        if not self.path.exists():
            say(f"waiting for {self.id}")
        deadline = time.monotonic() + 120
        while not self.path.exists():
            if time.monotonic() > deadline:
                raise SetupError(f"{self.id} is not attached to this instance; apply the Terraform configuration")
            time.sleep(0.5)

    def used_before(self) -> bool:
        return bool(recorded(self.id))

    def mark_used(self) -> None:
        record(self.id, "used\n")

    def is_new(self) -> bool:
        """Whether the volume may be formatted. A new EBS volume need not read as zeros, so signatures decide."""
        if self._restored or self.used_before():
            return False
        with self.path.open("rb") as device:
            device.read(1 << 20)  # blkid has one exit status for "no signature" and "unreadable".
        probe = attempt("blkid", "--probe", self.path)
        return probe.returncode == 2 and not probe.stderr


def run_setup(setup: Callable[[Settings], None]) -> None:
    try:
        setup(json.loads(Path("settings.json").read_text()))
    except (SetupError, OSError) as error:
        sys.exit(f"etcfs-boot: {error}")
