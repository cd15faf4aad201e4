"""Everything that the rig downloads: a Debian 12 root and Debian's kernels, verified by apt."""

import re
import shutil
from pathlib import Path
from typing import Sequence

from .host import TOP, Failure, cached, run

KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"
KERNEL_SUITES = {"5.10": "bullseye", "6.1": "bookworm", "6.12": "trixie", "recent": "trixie-backports"}
ARM64_KERNELS = {"arm64-4k": ("bookworm", "arm64"), "arm64-16k": ("trixie", "arm64-16k")}  # Suite and flavour.
ARM64_PACKAGES = ("base-files", "base-passwd", "busybox-static", "coreutils", "dash", "diffutils", "dpkg", "grep",
                  "iproute2", "kmod", "libc-bin", "mount", "nvme-cli", "procps", "python3", "sed", "udev", "util-linux")
ROOT_PACKAGES = ("systemd-sysv", "udev", "kmod", "iproute2", "procps", "mount", "fdisk", "python3", "busybox-static",
                 "open-iscsi", "sg3-utils", "nvme-cli", "multipath-tools", "fuse3", "strace", "autofs")
DRIVERS = ("block", "char", "dax", "md", "net", "nvme", "scsi", "target", "virtio")


def mirror() -> str:
    return run(Path(__file__).resolve().parents[3] / "packaging/debian-mirror").strip()


def root_tree(extra_packages: Sequence[str]) -> Path:
    packages = sorted({*ROOT_PACKAGES, *extra_packages})

    def build(entry: Path) -> None:
        run(TOP / "packaging/make-root", "bookworm", entry / "tree", "--architectures=amd64", f"--keyring={KEYRING}",
            "--include=" + ",".join(packages), "--dpkgopt=path-exclude=/usr/share/locale/*")

    return cached("root", packages, build) / "tree"


def arm64_tree() -> Path:
    def build(entry: Path) -> None:
        run(TOP / "packaging/make-sysroot", "arm64", entry / "tree", *ARM64_PACKAGES)

    return cached("root", ("arm64", ARM64_PACKAGES), build) / "tree"


def download_kernel(suite: str, flavour: str, directory: Path) -> None:
    """Downloads the packages behind the metapackage, without touching the host's apt state."""
    (directory / "lists/partial").mkdir(parents=True)
    architecture = flavour.split("-")[0]
    (directory / "sources.list").write_text(f"deb [signed-by={KEYRING}] {mirror()} {suite} main\n")
    options = [f"-oDir::Etc::SourceList={directory}/sources.list", "-oDir::Etc::SourceParts=-",
               f"-oDir::State::Lists={directory}/lists", "-oDir::State::Status=/dev/null", f"-oDir::Cache={directory}",
               "-oAcquire::Retries=3", "-oAcquire::Languages=none",
               f"-oAPT::Architecture={architecture}", f"-oAPT::Architectures={architecture}"]
    run("apt-get", *options, "--error-on=any", "update")
    packages = [f"linux-image-{flavour}"]
    for package in packages:  # Recent kernels are split into several packages.
        depends = run("apt-cache", *options, "depends", package)
        packages += set(re.findall(r"Depends: (linux-(?:base|binary|image|modules)-\d\S+)", depends)) - set(packages)
    if len(packages) == 1:
        raise Failure(f"{packages[0]} of {suite} depends on no kernel package")
    run("apt-get", *options, "download", *packages[1:], cwd=directory)


def kernel_tree(name: str) -> Path:
    """Returns a directory with `vmlinuz` and `lib/modules/RELEASE`."""
    suite, flavour = ARM64_KERNELS.get(name) or (KERNEL_SUITES[name], "amd64")

    def build(entry: Path) -> None:
        work = entry / "work"
        download_kernel(suite, flavour, work)
        for package in work.glob("*.deb"):
            run("dpkg-deb", "-x", package, work / "files")
        shutil.copy(next(path for path in work.glob("files/**/vmlinuz*") if not path.is_symlink()), entry / "vmlinuz")
        modules = next(work.glob("files/**/lib/modules/*"))
        for path in [modules / "kernel/sound", *modules.glob("kernel/drivers/*"), *modules.glob("kernel/*/net/*")]:
            if path.is_dir() and path.name not in DRIVERS:
                shutil.rmtree(path)
        (entry / "lib/modules").mkdir(parents=True)
        modules.rename(entry / "lib/modules" / modules.name)
        shutil.rmtree(work)
        run("find", entry / "lib", "-name", "*.ko.xz", "-exec", "unxz", "{}", "+")  # Slow under emulation.
        run("depmod", "-b", entry, modules.name)

    return cached(f"linux-{name}", (suite, DRIVERS), build)
