#!/usr/bin/env python3
"""Measures the cost of data checksums against the same build with `mkfs --no-checksums`. Needs root.

Both filesystems are mounted at once and take turns, because the machine's speed varies from second to second.
They swap devices within each run, because two images differ in speed. A cold workload follows a new mount.
"""

import argparse
import contextlib
import json
import mmap
import os
import random
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator

import cpu_state
import testbed
from testbed.raw_records import Records

BLOCK, MIB, TIB = 4096, 1 << 20, 1 << 40
LARGE = 1024 * MIB
WINDOW = 4 * MIB  # of one sum block

Workload = Callable[[testbed.Testbed], Iterator[float]]  # yields the rate of each turn; the turns have equal work


def fio(bed: testbed.Testbed, *options: str) -> float:
    text = testbed.run(["fio", "--name=j", f"--filename={bed.mountpoint('a') / 'large'}", f"--size={LARGE}",
                        "--fallocate=none", "--output-format=json", "--thread", *options], 600).stdout
    job = json.loads(text[text.index("{"):])["jobs"][0]
    return float(job["read"]["iops"] + job["write"]["iops"])


def mount_again(bed: testbed.Testbed) -> None:
    bed.umount("a")
    bed.mount("a")


def sequential_write(bed: testbed.Testbed, *options: str) -> float:
    with contextlib.suppress(FileNotFoundError):
        os.truncate(bed.mountpoint("a") / "large", 0)
    testbed.wait_for("the space to return", lambda: shutil.disk_usage(bed.mountpoint("a")).used < LARGE / 4)
    mount_again(bed)
    return fio(bed, "--rw=write", "--bs=1M", "--end_fsync=1", *options)


def sequential_read(bed: testbed.Testbed) -> float:
    mount_again(bed)
    return fio(bed, "--rw=read", "--bs=1M")


def read_each_window(bed: testbed.Testbed) -> float:
    offsets = [start + random.randrange(0, WINDOW, BLOCK) for start in range(0, LARGE, WINDOW)]
    random.shuffle(offsets)
    with mmap.mmap(-1, BLOCK) as buffer, open(os.open(bed.mountpoint("a") / "large", os.O_DIRECT)) as file:
        start = time.monotonic()
        for offset in offsets:
            os.preadv(file.fileno(), [buffer], offset)
        return len(offsets) / (time.monotonic() - start)


def cold_reads(bed: testbed.Testbed) -> float:
    mount_again(bed)
    return read_each_window(bed)


def cached_reads(bed: testbed.Testbed) -> float:
    read_each_window(bed)
    return fio(bed, "--rw=randread", "--bs=4k", "--ioengine=libaio", "--iodepth=16", "--direct=1", "--time_based",
               "--runtime=1")


def small_files(bed: testbed.Testbed, count: int = 3000) -> float:
    directory, data = bed.mountpoint("a") / "small", os.urandom(16 * 1024)
    directory.mkdir()
    start = time.monotonic()
    for i in range(count):
        (directory / str(i)).write_bytes(data[:1024 << i % 5])
    testbed.run([testbed.bin_dir() / "etcfsctl", "sync", directory])
    writing = time.monotonic() - start
    mount_again(bed)
    start = time.monotonic()
    for i in range(count):
        (directory / str(i)).read_bytes()
    reading = time.monotonic() - start
    return count / (writing + reading)


def synced_appends(bed: testbed.Testbed, size: int = 0, turns: int = 32, count: int = 32) -> Iterator[float]:
    data = os.urandom(BLOCK)
    with open(bed.mountpoint("a") / "log", "wb", buffering=0) as file:
        file.write(bytes(size))
        os.fdatasync(file.fileno())
        for _ in range(turns):
            start = time.monotonic()
            for _ in range(count):
                file.write(data)
                os.fdatasync(file.fileno())
            yield count / (time.monotonic() - start)


def one_turn(rate: Callable[[testbed.Testbed], float]) -> Workload:
    return lambda bed: map(rate, [bed])


WORKLOADS: dict[str, tuple[str, Workload]] = {
    "write": ("Sequential write, MiB/s", one_turn(sequential_write)),
    "direct-write": ("The same with O_DIRECT", one_turn(lambda bed: sequential_write(bed, "--direct=1"))),
    "read": ("Cold sequential read, MiB/s", one_turn(sequential_read)),
    "cached": ("Direct random reads at depth 16, sums cached, per second", one_turn(cached_reads)),
    "cold": ("Direct random reads at depth 1, each with a cold sum block, per second", one_turn(cold_reads)),
    "small": ("Files of 1 to 16 KiB, written, synced and read cold, per second", one_turn(small_files)),
    "appends": ("Synced appends of 4 KiB, per second", synced_appends),
    # With checksums, the extents of this file outgrow the inode's record, so an append changes two keys.
    "long-log": ("The same to a file of 220 MiB", lambda bed: synced_appends(bed, 220 * MIB)),
}


def usage(bed: testbed.Testbed) -> tuple[int, int]:
    """The used bytes of the device, and those of the keys and values of files and free maps."""
    mount_again(bed)
    space = os.statvfs(bed.mountpoint("a"))
    records = [item for kind in ("i/", "x/", "amap/") for item in Records(bed).read(kind).items()]
    return (space.f_blocks - space.f_bfree) * space.f_frsize, sum(len(key) + len(value) for key, value in records)


def take_turns(beds: list[testbed.Testbed], name: str) -> list[float]:
    turns = zip(*map(WORKLOADS[name][1], beds), strict=True)
    return [statistics.harmonic_mean(rates) for rates in zip(*turns)]


def measure(beds: list[testbed.Testbed], with_checksums: int, names: list[str]) -> dict[str, list[float]]:
    """Returns each figure with checksums, and without."""
    for i, bed in enumerate(beds):
        bed.mkfs("--force", *(() if i == with_checksums else ("--no-checksums",)))
        bed.mount("a")
    results = {"write": take_turns(beds, "write")}
    results |= {name: list(pair) for name, pair in zip(("device", "etcd"), zip(*map(usage, beds)))}
    results |= {name: take_turns(beds, name) for name in names if name != "write"}
    for bed in beds:
        bed.umount("a")
    return {name: [pair[with_checksums], pair[1 - with_checksums]] for name, pair in results.items()}


def run_once(beds: list[testbed.Testbed], names: list[str]) -> dict[str, list[float]]:
    first, second = (measure(beds, with_checksums, names) for with_checksums in (0, 1))
    return {name: [statistics.geometric_mean(side) for side in zip(first[name], second[name])] for name in first}


def prepare(bed: testbed.Testbed) -> None:
    bed.start_etcd()
    bed.make_device("2G")
    # The first write to a part of the image is slower than the later ones.
    testbed.run(["dd", "if=/dev/zero", f"of={bed.device}", "bs=4M", "count=512", "oflag=direct"], 600)


def compare(pairs: list[list[float]]) -> str:
    low, ratio, high = statistics.quantiles(ours / theirs for ours, theirs in pairs)
    with_checksums, without = map(statistics.median, zip(*pairs))
    return f"{with_checksums:,.0f} | {without:,.0f} | {ratio:.2f} ({low:.2f} to {high:.2f})"


def main() -> None:
    parser = argparse.ArgumentParser(prog="./dev bench checksums", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=WORKLOADS, default=list(WORKLOADS), metavar="WORKLOAD",
                        help=", ".join(WORKLOADS))
    parser.add_argument("--runs", type=int, choices=range(3, 100), default=9, metavar="N", help="default: 9")
    cpu_state.add_option(parser)
    args = parser.parse_args()
    testbed.isolate_mounts()
    with cpu_state.hold(args), contextlib.ExitStack() as stack:
        beds = [stack.enter_context(contextlib.closing(testbed.Testbed.temporary(600 + 240 * args.runs)))
                for _ in range(2)]
        for bed in beds:
            prepare(bed)
        runs = [run_once(beds, args.only) for _ in range(args.runs)]
    values = {name: [run[name] for run in runs] for name in runs[0]}
    device, etcd = (statistics.median(a - b for a, b in values[name]) for name in ("device", "etcd"))
    print(f"A large file takes {device / LARGE:.3%} more of the device, "
          f"and {etcd * TIB / LARGE / MIB:.1f} MiB per TiB more of etcd.\n")
    print("| Workload | With checksums | Without | Ratio (quartiles) |\n|---|---|---|---|")
    for name in args.only:
        print(f"| {WORKLOADS[name][0]} | {compare(values[name])} |")


if __name__ == "__main__":
    try:
        main()
    except (testbed.BedError, OSError, subprocess.SubprocessError) as error:
        sys.exit(f"checksums.py: {error}")
