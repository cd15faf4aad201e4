#!/usr/bin/env python3
"""Times the Proxmox plugin's calls, including the start of Perl, on two nodes. Needs root.

The large disk is aged by writing each allocation cluster once in random order, and a twentieth of them again after each
of two snapshots. The data of the first pass is dropped, so the device takes a tenth of the disk's size. During the
calls, another guest on each node writes and flushes 4 KiB about 200 times a second.
"""

import argparse
import contextlib
import mmap
import multiprocessing
import os
import pathlib
import random
import statistics
import subprocess
import sys
import time
from collections.abc import Callable

import cpu_state
import testbed
from testbed.proxmox import ProxmoxHost

BLOCK, CLUSTER, MIB, GIB = 4096, 256 << 10, 1 << 20, 1 << 30


def drop_file_data(bed: testbed.Testbed) -> None:
    """Empties the device, except around the superblock. That would destroy a snapshot's manifest."""
    image = bed.dir / "disk.img"
    testbed.run(["fallocate", "--punch-hole", "--offset", str(MIB), "--length", str(image.stat().st_size - 2 * MIB),
                 image])


def write_clusters(image: pathlib.Path, clusters: list[int]) -> None:
    with open(image, "r+b", buffering=0) as file:
        for count, cluster in enumerate(clusters):
            os.pwrite(file.fileno(), b"\1" * BLOCK, cluster * CLUSTER)
            if count % 64 == 0:
                os.fdatasync(file.fileno())
        os.fsync(file.fileno())


class Neighbour:
    """A guest that notes its longest write."""

    def __init__(self, image: pathlib.Path) -> None:
        write_clusters(image, list(range(image.stat().st_size // CLUSTER)))
        self._longest = multiprocessing.Value("d", 0.0)
        self._process = multiprocessing.Process(target=self._write, args=(image,))
        self._process.start()

    def _write(self, image: pathlib.Path) -> None:
        fd, block = os.open(image, os.O_RDWR | os.O_DIRECT), mmap.mmap(-1, BLOCK)
        blocks = os.fstat(fd).st_size // BLOCK
        while True:
            begin = time.monotonic()
            os.pwrite(fd, block, random.randrange(blocks) * BLOCK)
            os.fdatasync(fd)
            with self._longest.get_lock():
                self._longest.get_obj().value = max(self._longest.get_obj().value, time.monotonic() - begin)
            time.sleep(0.005)

    def take_longest_ms(self) -> float:
        with self._longest.get_lock():
            longest, self._longest.get_obj().value = self._longest.get_obj().value, 0
        return float(longest) * 1000

    def close(self) -> None:
        self._process.kill()
        self._process.join()


def report(name: str, call: Callable[[int], object], neighbours: list[Neighbour], runs: int) -> None:
    """The neighbours' writes also count during the next three seconds, in which background jobs follow a call."""
    seconds, delays = [], []
    for run in range(runs):
        for neighbour in neighbours:
            neighbour.take_longest_ms()
        begin = time.monotonic()
        call(run)
        seconds.append(time.monotonic() - begin)
        time.sleep(3)
        delays.append(max(neighbour.take_longest_ms() for neighbour in neighbours))
    print(f"| {name} | {statistics.median(seconds):.2f} | {statistics.median(delays):.0f} | {max(delays):.0f} |",
          flush=True)


def aged_disk(bed: testbed.Testbed, host: ProxmoxHost, gib: int) -> str:
    disk, count = host.alloc(100, gib * 1024), gib * GIB // CLUSTER
    clusters, step = random.sample(range(count), count), GIB // CLUSTER
    for first in range(0, count, step):
        write_clusters(host.image(disk), clusters[first:first + step])
        drop_file_data(bed)
    for name in ("old", "newer"):
        host("volume_snapshot", disk, name)
        write_clusters(host.image(disk), random.sample(range(count), count // 20))
    return disk


def measure(bed: testbed.Testbed, stack: contextlib.ExitStack, args: argparse.Namespace) -> None:
    one, two = (ProxmoxHost(pathlib.Path(bed.mount(node))) for node in "ab")
    disk = aged_disk(bed, one, args.gib)
    for number in range(args.disks - 3):  # as alloc_image() does, without starting Perl each time
        volume = one.path / f"disks/vm-{1000 + number}-disk-0.raw"
        testbed.run([testbed.bin_dir() / "etcfsctl", "volume", "create", "--overwrite", "in-place", volume])
        with open(volume / "disk.raw", "wb") as image:
            image.truncate(32 * GIB)
    neighbours = [stack.enter_context(contextlib.closing(Neighbour(host.image(host.alloc(vmid, 64)))))
                  for vmid, host in ((201, one), (202, two))]
    if len(two.sizes()) != args.disks:
        raise testbed.BedError("the listing lacks disks")
    print("| Call | Seconds | Another guest's longest write, ms | The same in the worst run |\n|---|---|---|---|")
    calls: dict[str, Callable[[int], object]] = {
        "None": lambda _: None,
        "Status": lambda _: two("storage_info"),
        f"List {args.disks} disks": lambda _: two.sizes(),
        f"Snapshot of {args.gib} GiB": lambda run: one("volume_snapshot", disk, f"s{run}"),
        "Linked clone": lambda run: one("vdisk_clone", disk, 300 + run, "s0"),
        "Rollback": lambda run: one("volume_snapshot_rollback", disk, ("old", "newer")[run % 2])}
    for name, call in calls.items():
        report(name, call, neighbours, args.runs)


def main() -> None:
    parser = argparse.ArgumentParser(prog="./dev bench datastore", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gib", type=int, choices=range(1, 1025), default=100, metavar="N", help="default: 100")
    parser.add_argument("--disks", type=int, choices=range(3, 10_001), default=500, metavar="N", help="default: 500")
    parser.add_argument("--runs", type=int, choices=range(1, 100), default=3, metavar="N", help="default: 3")
    cpu_state.add_option(parser)
    args = parser.parse_args()
    testbed.isolate_mounts()
    with cpu_state.hold(args), contextlib.ExitStack() as stack:
        bed = stack.enter_context(testbed.Testbed.temporary(3600))
        bed.make_device(f"{args.gib * 3 // 2 + 8}G")
        bed.start_etcd()
        bed.mkfs()
        measure(bed, stack, args)


if __name__ == "__main__":
    try:
        main()
    except (testbed.BedError, OSError, subprocess.SubprocessError) as error:
        sys.exit(f"datastore.py: {error}")
