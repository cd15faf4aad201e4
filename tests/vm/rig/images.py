"""Disk images and initramfs, built from the downloads."""

import re
import shutil
import tempfile
from pathlib import Path
from typing import Sequence

from . import debian
from .host import GUEST_FILES, TOP, cached, digest, run

BOOT_MODULES = ("virtio_pci", "virtio_blk", "virtio_net", "virtio_rng", "virtio_console", "ext4")


def kernel_release(name: str) -> str:
    return next(debian.kernel_tree(name).glob("lib/modules/*")).name


def boot_files(name: str) -> Path:
    """Returns a directory with `vmlinuz`, `initrd` and `modules.img`."""
    tree = debian.kernel_tree(name)

    def build(entry: Path) -> None:
        work = entry / "work"
        (work / "modules").mkdir(parents=True)
        root = debian.arm64_tree() if name in debian.ARM64_KERNELS else debian.root_tree([])
        shutil.copy(root / "bin/busybox", work)
        shutil.copy(GUEST_FILES / "init", work)
        listing = run("modprobe", "-C", "/dev/null", "-d", tree, "-S", kernel_release(name), "--show-depends", "-a",
                      *BOOT_MODULES)
        for index, module in enumerate(dict.fromkeys(re.findall(r"^insmod (.*\.ko)", listing, re.M))):
            shutil.copy(module, work / f"modules/{index:02}-{Path(module).name}")
        run("sh", "-c", "find . | cpio -o -H newc >../initrd", cwd=work)
        shutil.rmtree(work)
        shutil.copy(tree / "vmlinuz", entry)
        run("mkfs.ext4", "-O", "^has_journal", "-d", tree / "lib/modules", entry / "modules.img", "1G")

    return cached(f"boot-{name}", (kernel_release(name), BOOT_MODULES, digest(GUEST_FILES / "init")), build)


def copy_program(program: Path, root: Path) -> None:
    """Also copies the links beside it that lead to it, and the host's libraries that `root` lacks."""
    run("strip", "-o", root / "usr/sbin" / program.name, program)
    for link in program.parent.iterdir():
        if link.is_symlink() and link.readlink() == Path(program.name):
            (root / "usr/sbin" / link.name).symlink_to(program.name)
    for library in re.findall(r"=> /(\S+)", run("ldd", program)):
        if not (root / library).exists():
            shutil.copy(f"/{library}", root / library)


def root_image(debs: Sequence[Path] = (), packages: Sequence[str] = (), scripts: Sequence[str] = (),
               programs: Sequence[Path] = ()) -> Path:
    """Returns an ext4 image with `packages` and `debs` installed. The files of `debs` stay in /rig.

    `scripts` are files of tests/vm/guest, which run in the root at the end. `programs` go to /usr/sbin.
    """
    depends = [name for deb in debs
               for name in re.findall(r"(?:^|, )([\w.+-]+)", run("dpkg-deb", "-f", deb, "Depends"))]
    tree = debian.root_tree([*packages, *depends])
    files = [GUEST_FILES / "agent.py", *(GUEST_FILES / name for name in ("customize", *scripts)), *debs]

    def build(entry: Path) -> None:
        work = entry / "work"
        run("cp", "-a", "--reflink=auto", tree, work)
        (work / "rig").mkdir()
        for file in files:
            shutil.copy(file, work / "rig")
        for program in programs:
            copy_program(program, work)
        run("unshare", "--net", "--pid", "--fork", "chroot", work, "/rig/customize")
        for name in scripts:
            run("unshare", "--net", "--pid", "--fork", f"--mount-proc={work}/proc", "chroot", work, f"/rig/{name}")
        run("mkfs.ext4", "-E", "lazy_itable_init=0", "-d", work, entry / "root.img", "2G")
        shutil.rmtree(work)

    return cached("image", (tree, [digest(file) for file in (*files, *programs)]), build) / "root.img"


def etcd_package() -> Path:
    def build(entry: Path) -> None:
        with tempfile.TemporaryDirectory() as output:
            run(TOP / "packaging/make-etcd-packages", output, "amd64", "x86_64", "0", "nobody <nobody@localhost>")
            run("cp", next(Path(output).glob("*.deb")), entry / "etcfs-etcd.deb")

    inputs = [digest(file) for file in (TOP / "packaging/make-etcd-packages", *(TOP / "packaging/etcd").iterdir())]
    return cached("etcd-package", inputs, build) / "etcfs-etcd.deb"
