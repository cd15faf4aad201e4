#!/usr/bin/env python3
"""Times the Proxmox plugin's calls, including the start of Perl, on two nodes. Needs root and zram.

The device is compressed memory, which holds a large disk of nearly empty clusters. The disk is aged by writing each
allocation cluster once in random order, and a tenth of them again after each of two snapshots. Meanwhile another guest
on each node writes and flushes 4 KiB about 200 times a second.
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
from collections.abc import Callable, Iterator

import cpu_state
import testbed
from testbed.proxmox import ProxmoxHost

BLOCK, CLUSTER, GIB = 4096, 256 << 10, 1 << 30
ZRAM = pathlib.Path("/sys/class/zram-control")


@contextlib.contextmanager
def zram(size: int) -> Iterator[str]:
    subprocess.run(["modprobe", "--quiet", "zram"], check=False)  # it may be built in
    number = (ZRAM / "hot_add").read_text().strip()
    try:
        pathlib.Path(f"/sys/block/zram{number}/disksize").write_text(str(size))
        yield f"/dev/zram{number}"
    finally:
        (ZRAM / "hot_remove").write_text(number)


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


def aged_disk(host: ProxmoxHost, gib: int) -> str:
    disk, count = host.alloc(100, gib * 1024), gib * GIB // CLUSTER
    write_clusters(host.image(disk), random.sample(range(count), count))
    for name in ("old", "newer"):
        host("volume_snapshot", disk, name)
        write_clusters(host.image(disk), random.sample(range(count), count // 10))
    return disk


def measure(bed: testbed.Testbed, stack: contextlib.ExitStack, args: argparse.Namespace) -> None:
    one, two = (ProxmoxHost(pathlib.Path(bed.mount(node))) for node in "ab")
    disk = aged_disk(one, args.gib)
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
        device = stack.enter_context(zram((args.gib * 3 // 2 + 8) * GIB))
        bed = stack.enter_context(testbed.Testbed.temporary(3600))
        bed.device = device
        bed.start_etcd()
        bed.mkfs()
        measure(bed, stack, args)


if __name__ == "__main__":
    try:
        main()
    except (testbed.BedError, OSError, subprocess.SubprocessError) as error:
        sys.exit(f"datastore.py: {error}")
