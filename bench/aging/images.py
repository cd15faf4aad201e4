"""A thin image that a guest rewrites and discards for six "hours", each of which ends with a snapshot.

The three newest snapshots stay. The guest migrates after the second hour, and its host dies after the fourth. A clone
and a rollback follow. A file outside EtcFS gets the same changes, and must be equal after each event.
"""
import ctypes
import json
import os
import pathlib

import testbed
from testbed.linux_calls import checked

from .cluster import BLOCK, GIB, KIB, MIB, Cluster, Figure

HOURS, KEPT = 6, 3
PUNCH_HOLE = 3  # with KEEP_SIZE


def run_guest(cluster: Cluster, files: list[pathlib.Path], requests: int) -> None:
    """Writes of 4 to 64 KiB. One request in 100 discards up to 2 MiB instead."""
    pick, size = cluster.random, files[0].stat().st_size
    pool = memoryview(pick.randbytes(2 * MIB))
    fds = [os.open(file, os.O_WRONLY) for file in files]
    for count in range(1, requests + 1):
        discards = count % 100 == 0
        length = BLOCK * pick.randint(1, 512 if discards else 16)
        offset, data = pick.randrange(0, size - length + 1, BLOCK), pool[pick.randrange(MIB):][:length]
        for fd in fds:
            if discards:
                checked("fallocate", fd, PUNCH_HOLE, ctypes.c_int64(offset), ctypes.c_int64(length))
            else:
                os.pwrite(fd, data, offset)
        if count % 256 == 0 or count == requests:
            os.fdatasync(fds[0])
    for fd in fds:
        os.close(fd)


def run(options: list[str], limit_kib: float, cluster: Cluster, size: int) -> None:
    cluster.create(1024 * GIB)
    here, there = (cluster.mount(node) / "vm" for node in "ab")
    cluster.ctl("volume", "create", here, *options)
    reference = cluster.bed.dir / "reference"
    testbed.run(["truncate", "--size", size, here / "disk", reference])
    empty = cluster.live_bytes()
    for hour in range(HOURS):
        if hour == 4:
            cluster.bed.kill("b")
            cluster.mount("b")
        volume = there if hour in (2, 3) else here
        run_guest(cluster, [volume / "disk", reference], size // (68 * KIB))
        if hour % 2 == 1:
            testbed.run(["cmp", volume / "disk", reference], 600)
        if hour == 0:
            cluster.figures["thin: KiB in etcd per GiB"] = Figure(
                (cluster.live_bytes() - empty) / KIB * GIB / size, limit_kib)
        cluster.ctl("snapshot", "create", volume, hour)
        if hour >= KEPT:
            cluster.ctl("snapshot", "remove", volume, hour - KEPT, "--wait")
    cluster.figures["aged: KiB in etcd per GiB"] = Figure((cluster.live_bytes() - empty) / KIB * GIB / size, limit_kib)
    cluster.figures["aged: extents per GiB"] = Figure(cluster.extents(here / "disk") * GIB / size)
    clone_and_roll_back(cluster, here, options, reference)
    cluster.note_daemon("a", "guest's host")


def clone_and_roll_back(cluster: Cluster, volume: pathlib.Path, options: list[str], reference: pathlib.Path) -> None:
    clone, newest = volume.with_name("clone"), HOURS - 1
    cluster.ctl("volume", "clone", volume / f".snapshots/{newest}", clone, *options)
    run_guest(cluster, [volume / "disk"], 500)
    cluster.ctl("volume", "rollback", volume, newest, "--discard", "--yes", "--wait")
    testbed.run(["cmp", volume / "disk", reference], 600)
    run_guest(cluster, [clone / "disk", reference], 500)
    cluster.ctl("volume", "remove", volume, "--force", "--yes", "--wait")

    def overhead() -> float:
        used: int = json.loads(cluster.ctl("df", "--json", volume.parent))["used_bytes"]
        return 100 * (used / ((clone / "disk").stat().st_blocks * 512) - 1)

    testbed.poll(lambda: overhead() <= 1, 300, 1)
    cluster.figures["clone without its origin: space beyond its data, %"] = Figure(overhead(), 1)
    testbed.run(["cmp", cluster.bed.mountpoint("b") / "clone/disk", reference], 600)
