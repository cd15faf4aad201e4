"""Stores checksums, holds, a schedule, quotas of owners, a rollback, replicas and interrupted transfers.

From 0.4.0 on, it adds allocation clusters, adopted blocks, a group of snapshots and the settings of a replica.
The filesystem has each of them twice, so that one test can use them both before and after `etcfsctl upgrade`.
"""

import json
import os
import shlex
from pathlib import Path
from typing import Any, Iterator

import testbed
from common import BLOCK, MIB, describe_volumes, etcfsctl, write
from testbed import stored_filesystem
from testbed.raw_records import Records, inode_key

HALVES = ("before", "after")
USER, GROUP = 61001, 61500
INODE_EXTENTS, EXTENT_SUMS, EXTENT_SUM_BLOCK = 13, 6, 7  # field numbers in proto/etcfs.proto


def read_varint(data: Iterator[int]) -> int:
    number = shift = 0
    for byte in data:
        number |= (byte & 127) << shift
        shift += 7
        if byte < 128:
            break
    return number


def fields(message: bytes) -> Iterator[tuple[int, bytes]]:
    """The field numbers of a protobuf message, with the values that are not varints."""
    data = iter(message)
    while tag := read_varint(data):
        size = {1: 8, 5: 4}.get(tag & 7) or read_varint(data)
        yield tag >> 3, bytes(next(data) for _ in range(size if tag & 7 else 0))


def create_checksums(bed: testbed.Testbed, top: Path) -> None:
    etcfsctl("volume", "create", top, "sums")
    for name, size, place in (("in-record", 5 * BLOCK + 200, EXTENT_SUMS), ("in-block", 100 * BLOCK, EXTENT_SUM_BLOCK)):
        write(path := top / "sums" / name, 0, size)
        record, = Records(bed).read(inode_key(path.stat().st_ino)).values()
        extents = [dict(fields(value)) for number, value in fields(record) if number == INODE_EXTENTS]
        assert extents and all(place in extent for extent in extents), f"{name} has its sums elsewhere: {extents}"
    etcfsctl("snapshot", "create", top / "sums", "s")


def create_holds(top: Path) -> None:
    for name in ("held", "has-held"):
        etcfsctl("volume", "create", top, name)
        write(top / name / "file", 0, 5000)
        etcfsctl("snapshot", "create", top / name, "s")
    etcfsctl("hold", "place", top / "held", "production")
    for tag in ("audit", "case 7"):
        etcfsctl("hold", "place", top / "has-held/.snapshots/s", tag)


def create_schedule(top: Path) -> None:
    etcfsctl("volume", "create", top, "scheduled")
    write(top / "scheduled/file", 0, 5000)
    etcfsctl("snapshot", "schedule", top / "scheduled", "--hourly", 1, "--daily", 1, "--weekly", 1)
    first, = (top / "scheduled/.snapshots").iterdir()
    etcfsctl("hold", "place", first, "first")
    write(top / "scheduled/file", 0, 6000)


def create_quotas(top: Path) -> None:
    etcfsctl("volume", "create", top, "owners")
    for name, owner, size in (("user", (USER, 0), 9000), ("group", (0, GROUP), 20_000), ("both", (USER, GROUP), 1)):
        write(top / "owners" / name, 0, size)
        os.chown(top / "owners" / name, *owner)
    etcfsctl("quota", "set", top / "owners", "--user", USER, "--size", 20 * BLOCK, "--inodes", 5)
    etcfsctl("quota", "set", top / "owners", "--group", GROUP, "--size", 30 * BLOCK, "--inodes", 7)
    write(top / "owners/group", 20_000, 10_000)


def create_files(top: Path) -> None:
    (top / "directory").mkdir()
    for name, size in (("changed", 200_000), ("removed", 9000), ("directory/kept", 5000)):
        write(top / name, 0, size)
    write(top / "sparse", MIB, 100)
    os.link(top / "directory/kept", top / "link")
    os.symlink("link", top / "symlink")
    os.setxattr(top / "changed", "user.note", b"\0value")
    os.chown(top / "changed", USER, GROUP)


def change_files(top: Path) -> None:
    write(top / "changed", 50_000, 10_000)
    os.unlink(top / "removed")
    os.rename(top / "directory", top / "moved")


def create_rollback(top: Path) -> None:
    etcfsctl("volume", "create", top, "rolled-back")
    create_files(volume := top / "rolled-back")
    etcfsctl("snapshot", "create", volume, "origin")
    change_files(volume)
    etcfsctl("volume", "rollback", volume / ".snapshots/origin", "--keep-as", "undone", "--wait")
    write(volume / "changed", 0, 5000)


def interrupt_transfer(source: Path, replica: Path) -> None:
    program = testbed.bin_dir() / "etcfsctl"
    write(source / "large", 0, 2 * MIB)
    pipe = f"stdbuf -o0 head -c {3 * MIB // 2} | {shlex.quote(str(program))} volume receive"
    done = testbed.run([program, "volume", "replicate", source, replica, "--command", pipe], check=False)
    assert done.returncode == 1 and "closed the connection" in done.stdout, done.stdout


def create_replicas(top: Path) -> None:
    """One replica is current. The transfer of the other is incremental in one half, and the first in the other."""
    for name in ("source", "interrupted"):
        etcfsctl("volume", "create", top, name, "--size", "8M", "--inodes", 50)
        create_files(top / name)
    for _ in range(2):
        etcfsctl("volume", "replicate", top / "source", top / "replica", "--keep", 3)
        write(top / "source/link", 0, 100 + len(os.listdir(top / "replica/.snapshots")))
    change_files(top / "source")
    etcfsctl("volume", "replicate", top / "source", top / "replica", "--keep", 3)
    if top.name == "after":
        etcfsctl("volume", "replicate", top / "interrupted", top / "partial")
    interrupt_transfer(top / "interrupted", top / "partial")


def create_disks(top: Path) -> None:
    """An image in clusters, with a snapshot of two volumes, and the clones of removed snapshots."""
    etcfsctl("volume", "create", top, "disks", "--overwrite", "in-place", "--cluster-size", "64K")
    etcfsctl("volume", "create", top, "journal")
    for offset in (32 * MIB, 20 * MIB + BLOCK, 5000):
        write(top / "disks/image", offset, BLOCK)
    write(top / "journal/file", 0, 5000)
    etcfsctl("snapshot", "create", top / "disks", "group", "--with", top / "journal")
    write(top / "disks/image", 20 * MIB + 2 * BLOCK, BLOCK)

    # One clone adopts the blocks of "own". Both keep borrowing those of "shared".
    etcfsctl("volume", "create", top, "template")
    for name in ("own", "shared"):
        write(top / "template" / name, 0, 50 * BLOCK)
    etcfsctl("snapshot", "create", top / "template", "origin")
    for name in ("heir", "sibling"):
        etcfsctl("volume", "clone", top / "template/.snapshots/origin", name)
    os.unlink(top / "sibling/own")
    etcfsctl("volume", "remove", top / "template", "--yes", "--force", "--wait")
    etcfsctl("volume", "set", top / "replica", "--min-keep", 3, "--receive-limit", "1M")


def mount_in_the_past(bed: testbed.Testbed, node: str, hour_s: int, *args: str) -> Path:
    """With a longer hour, the node's schedules see a date that precedes every run of the test."""
    return bed.mount_by(node, ["env", f"ETCFS_TEST_SCHEDULE_HOUR={hour_s}",
                               *bed.mount_argv(node, "--foreground", *stored_filesystem.MOUNT_ARGS, *args)])


def describe_features(top: Path) -> dict[str, Any]:
    return {**describe_volumes(top),
            "holds": stored_filesystem.report(top, "hold", "list", top)["holds"],
            "replicas": stored_filesystem.report(top, "volume", "replicas", top)["replicas"],
            "owners": {half: stored_filesystem.report(top, "quota", "report", top / half / "owners")["owners"]
                       for half in HALVES}}


def generate(bed: testbed.Testbed, archive: Path, with_disks: bool) -> None:
    bed.start_etcd()
    bed.make_device("64M")
    bed.mkfs()
    left = mount_in_the_past(bed, "left", 3 * 3600)
    for half in HALVES:
        (left / half).mkdir()
        create_checksums(bed, left / half)
        for create in (create_holds, create_schedule, create_quotas, create_rollback, create_replicas):
            create(left / half)
        if with_disks:
            create_disks(left / half)
    bed.umount("left")

    # This node takes the second scheduled snapshots, and dies with a part of the user's quota.
    dead = mount_in_the_past(bed, stored_filesystem.DEAD_NODE, 2 * 3600, "--ttl", "1")
    for half in HALVES:
        testbed.wait_for("a scheduled snapshot", lambda: len(os.listdir(dead / half / "scheduled/.snapshots")) == 2)
        write(dead / half / "owners/user", 9000, 10_000)
    testbed.wait_for("the end of all jobs", lambda: not Records(bed).read("job/"))
    (bed.dir / "volumes.json").write_text(json.dumps(describe_features(dead), indent=1, sort_keys=True))
    manifest = stored_filesystem.manifest_of(dead)
    bed.kill(stored_filesystem.DEAD_NODE)
    bed.ctl("check", "--device", bed.device)
    stored_filesystem.save(bed, manifest, archive, "volumes.json")
    print(f"{archive.name}: {len(manifest)} paths, records:", *sorted(stored_filesystem.record_kinds(bed)))
