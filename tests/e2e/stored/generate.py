#!/usr/bin/env python3
"""Creates the archives that test_stored.py opens, one per overwrite mode, and the list of the release's metrics.

    ETCFS_BIN=DIRECTORY tests/e2e/stored/generate.py VERSION

DIRECTORY holds the programs of that release; ./dev lists the commits. An existing file is never replaced. From 0.2.0
on, an archive also has volumes, snapshots, clones, two dumps, a backup file, and volumes.json, which describes them.
From 0.3.0 on, a third archive has what features.py stores.
"""

import contextlib
import fcntl
import functools
import json
import os
import stat
import sys
from pathlib import Path
from typing import Callable

import features
import testbed
from common import BLOCK, MIB, describe_volumes, etcfsctl, write
from testbed import stored_filesystem
from testbed.workers import opened

HERE = Path(__file__).resolve().parent
DEVICE_MIB = 136  # the last arena is partial


def create_data(top: Path) -> None:
    for size in (0, 1, BLOCK - 1, BLOCK, BLOCK + 1, MIB + 7, 17 * MIB):
        write(top / f"size-{size}", 0, size)
    for offset in (5000, 3 * MIB):
        write(top / "holes", offset, 9000)
    os.truncate(top / "holes", 5 * MIB + 1)
    for offset in (0, (1 << 32) - 100, 1 << 42):
        write(top / "huge", offset, 5000)
    for i in range(100):  # more extents than an inode holds, in two chunks
        write(top / "fragmented", i * 170 * BLOCK, BLOCK)
    testbed.run(["fallocate", "-l", MIB, top / "unwritten"])
    write(top / "unwritten", 300_000, 10_000)
    for name in ("beyond-end", "punched", "truncated", "overwritten"):
        write(top / name, 0, 100_000)
    testbed.run(["fallocate", "--keep-size", "-l", MIB, top / "beyond-end"])
    testbed.run(["fallocate", "--punch-hole", "-o", 5000, "-l", 50_000, top / "punched"])
    os.truncate(top / "truncated", 5001)
    write(top / "overwritten", 10_001, 20_000)


def create_names(top: Path) -> None:
    for name in (b" ", b"-rf", b"new\nline", b"\xff\xfe", b'"\\%s*', b"...", b"n" * 255, b"Case", b"case",
                 "\u00e9".encode(), "e\u0301".encode(), "\U0001f4be".encode()):
        write(top / os.fsdecode(name), 0, 10)
    (top / "/".join(["deep"] * 20)).mkdir(parents=True)
    for name in ("many", "empty", "removed"):
        (top / name).mkdir()
    for i in range(300):
        (top / f"many/{i}").touch()
    for i in range(0, 300, 7):
        (top / f"many/{i}").unlink()
    write(top / "removed/file", 0, 6000)  # outlives the directory in which it was created
    os.link(top / "removed/file", top / "deep/link")
    os.rename(top / "removed/file", top / "link")
    os.rmdir(top / "removed")
    os.rename(top / "deep/deep/deep", top / "moved")


def create_attributes(top: Path) -> None:
    os.mkfifo(top / "fifo")
    os.mknod(top / "socket", stat.S_IFSOCK | 0o600)
    os.mknod(top / "char", stat.S_IFCHR | 0o600, os.makedev(1, 3))
    os.mknod(top / "block", stat.S_IFBLK | 0o600, os.makedev(4095, 1_000_000))
    os.symlink("../names/link", top / "symlink")
    os.symlink(b"\xff/" * 2047 + b"x", top / "longest-symlink")
    os.lchown(top / "symlink", 7, 8)
    for mode in (0, 0o640, 0o4755, 0o2750, 0o1777):
        write(top / f"file-{mode:o}", 0, 3)
        (top / f"directory-{mode:o}").mkdir()
        for kind in ("file", "directory"):
            os.chown(top / f"{kind}-{mode:o}", 1000 + mode, 2**32 - 2)
            os.chmod(top / f"{kind}-{mode:o}", mode)
    for time_ns in (0, -1, -2**31 * 10**9 + 5, 2**33 * 10**9 + 999_999_999):
        (top / f"time{time_ns}").touch()
        os.utime(top / f"time{time_ns}", ns=(time_ns + 123, time_ns))
    (top / "xattrs").touch()
    for name, value in ((b"user.empty", b""), (b"user.large", bytes(range(256)) * 100), (b"user.\xff", b"\0"),
                        (b"user." + b"n" * 250, b"long"), (b"trusted.t", b"t"), (b"security.s", b"s")):
        os.setxattr(top / "xattrs", name, value)
    os.setxattr(top, "user.directory", b"d")
    os.setxattr(top / "symlink", "trusted.symlink", b"l", follow_symlinks=False)


def create_volume_files(top: Path) -> None:
    (top / "directory/below").mkdir(parents=True)
    for name, size in (("kept", 70_000), ("changed", 300_000), ("removed", 9000), ("directory/below/moved", 5000),
                       (os.fsdecode(b"\xff\n=%"), 1), ("immutable", 10), ("append-only", 10)):
        write(top / name, 0, size)
    write(top / "sparse", 1 << 33, 5000)
    for i in range(70):
        write(top / "fragmented", 2 * i * BLOCK, BLOCK)
    os.link(top / "kept", top / "directory/link")
    os.symlink("../kept", top / "directory/symlink")
    os.mkfifo(top / "fifo")
    os.mknod(top / "char", stat.S_IFCHR | 0o600, os.makedev(1, 3))
    os.chown(top / "changed", 1000, 1001)
    os.setxattr(top / "kept", "user.large", bytes(range(256)) * 256)
    testbed.run(["setfacl", "-m", "u:1234:rw", top / "changed"])
    testbed.run(["setfacl", "-m", "d:g:4321:rx", top / "directory"])
    testbed.run(["chattr", "+i", top / "immutable"])
    testbed.run(["chattr", "+adA", top / "append-only"])


def change_volume_files(top: Path) -> None:
    """Makes each kind of record that an incremental dump has."""
    write(top / "changed", 100_001, 10_000)
    testbed.run(["fallocate", "--punch-hole", "-o", 50 * BLOCK, "-l", 5 * BLOCK, top / "changed"])
    write(top / "added", 0, 6000)
    os.unlink(top / "removed")
    os.rename(top / "directory/below", top / "above")
    os.link(top / "kept", top / "third-link")
    os.chmod(top / "fragmented", 0o600)


def create_volumes(bed: testbed.Testbed, top: Path) -> stored_filesystem.Manifest:
    """Also writes the dumps and the backup file. Returns the tree that the backup has."""
    top.mkdir()
    home, snapshots = top / "home", top / "home/.snapshots"
    etcfsctl("volume", "create", top, "home", "--size", "4M", "--inodes", 40)
    create_volume_files(home)
    etcfsctl("snapshot", "create", home, "monday")
    change_volume_files(home)
    etcfsctl("snapshot", "create", home, "tuesday")
    etcfsctl("volume", "dump", snapshots / "monday", "--file", bed.dir / "monday.tar")
    etcfsctl("volume", "dump", snapshots / "tuesday", "--since", "monday", "--file", bed.dir / "tuesday.inc")
    etcfsctl("volume", "clone", snapshots / "monday", "clone", "--size", "none")
    write(top / "clone/changed", 5000, 5000)

    # This clone outlives its snapshot and that snapshot's volume.
    etcfsctl("volume", "create", top, "gone")
    write(top / "gone/borrowed", 0, 50_000)
    etcfsctl("snapshot", "create", top / "gone", "origin")
    etcfsctl("volume", "clone", top / "gone/.snapshots/origin", "survivor")
    etcfsctl("volume", "remove", top / "gone", "--yes", "--force", "--wait")

    # This volume is exactly at both limits, and has much metadata that they do not count.
    etcfsctl("volume", "create", top, "full", "--size", 2 * BLOCK, "--inodes", 3)
    write(top / "full/file", 0, 2 * BLOCK)
    os.setxattr(top / "full/file", "user.large", bytes(60_000))
    (top / "full/empty").touch()
    for i in range(50):
        os.link(top / "full/empty", top / f"full/{i:0200}")

    etcfsctl("sync", top.parent)
    backed_up = stored_filesystem.manifest_of(top.parent)
    etcfsctl("backup", top.parent, bed.dir / "backup.etcfs")
    write(home / "changed", 0, 20_000)
    os.unlink(top.parent / "data/size-4095")  # only the backup has its block now
    write(top.parent / "data/size-4095", 0, BLOCK - 1)
    return backed_up


def save_metrics(bed: testbed.Testbed, path: Path) -> None:
    """Writes the types and series of a new node's page, without the values."""
    bed.start_etcd()
    bed.make_device(f"{DEVICE_MIB}M")
    bed.mkfs()
    bed.mount("a", "--metrics", port := testbed.free_port())
    lines = [line if line.startswith("#") else line.rpartition(" ")[0]
             for line in testbed.http_get(port, "/metrics").splitlines() if not line.startswith("# HELP")]
    path.write_text("".join(f"{line}\n" for line in lines))


def generate(bed: testbed.Testbed, archive: Path, mode: str, with_volumes: bool) -> None:
    bed.start_etcd()
    bed.make_device(f"{DEVICE_MIB}M")
    bed.mkfs("--overwrite", mode)
    with opened(bed.device, os.O_WRONLY | os.O_SYNC) as fd:  # unwritten extents must not read as zeros by chance
        os.pwrite(fd, b"\xaa" * (DEVICE_MIB * MIB - BLOCK), BLOCK)
    left, dead = (bed.mount(node, *stored_filesystem.MOUNT_ARGS) for node in ("left", stored_filesystem.DEAD_NODE))
    for name, create in (("data", create_data), ("names", create_names), ("attributes", create_attributes)):
        (left / name).mkdir()
        create(left / name)
    backed_up = create_volumes(bed, left / "volumes") if with_volumes else None

    # One node unmounts. The other dies with locks, arenas, an advisory lock and an open, unlinked file.
    (dead / "busy").mkdir()
    for name in ("locked", "orphan", "overwritten"):
        write(dead / "busy" / name, 0, 50_000)
    locked, orphan = (os.open(dead / "busy" / name, os.O_RDWR) for name in ("locked", "orphan"))
    fcntl.flock(locked, fcntl.LOCK_EX)
    os.unlink(left / "busy/orphan")
    write(left / "busy/locked", 0, BLOCK)
    bed.umount("left")
    write(dead / "busy/overwritten", BLOCK, BLOCK)
    more_files = []
    if with_volumes:
        write(dead / "volumes/home/last", 0, 9000)  # the node dies with a part of the quota
        (bed.dir / "volumes.json").write_text(json.dumps({**describe_volumes(dead), "backup": backed_up}, indent=1,
                                                         sort_keys=True))
        more_files = ["volumes.json", "monday.tar", "tuesday.inc", "backup.etcfs"]
    manifest = stored_filesystem.manifest_of(dead)
    bed.kill(stored_filesystem.DEAD_NODE)
    for fd in (locked, orphan):
        with contextlib.suppress(OSError):
            os.close(fd)
    bed.ctl("check", "--device", bed.device)
    stored_filesystem.save(bed, manifest, archive, *more_files)
    print(f"{archive.name}: {len(manifest)} paths, records:", *sorted(stored_filesystem.record_kinds(bed)))


def main() -> None:
    if len(sys.argv) != 2 or sys.argv[1].startswith("-"):
        sys.exit(__doc__)
    version = sys.argv[1]
    makers: dict[str, Callable[[testbed.Testbed, Path], None]] = {
        f"{mode}.tar.xz": functools.partial(generate, mode=mode, with_volumes=version != "0.1.0")
        for mode in ("redirect", "in-place")}
    makers["metrics.txt"] = save_metrics
    if version not in ("0.1.0", "0.2.0"):
        makers["features.tar.xz"] = functools.partial(features.generate, with_disks=version != "0.3.0")
    testbed.isolate_mounts()
    for name, make in makers.items():
        if (path := HERE / f"{version}-{name}").exists():
            print(f"{path.name} exists, and stays as it is")
            continue
        with testbed.Testbed.temporary(deadline_s=300) as bed:
            make(bed, path)


if __name__ == "__main__":
    main()
