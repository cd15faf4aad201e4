#!/usr/bin/env python3
"""Measures the cost of data checksums against the same build with `mkfs --no-checksums`. Needs root.

The two filesystems take turns on one device, in alternating order, because two images differ in speed.
A cold workload follows a new mount.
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
from collections.abc import Callable

import cpu_state
import testbed
from testbed.raw_records import Records

BLOCK, MIB, TIB = 4096, 1 << 20, 1 << 40
LARGE = 1024 * MIB
WINDOW = 4 * MIB  # of one sum block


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


def synced_appends(bed: testbed.Testbed, size: int = 0, count: int = 1024) -> float:
    data = os.urandom(BLOCK)
    with open(bed.mountpoint("a") / "log", "wb", buffering=0) as file:
        file.write(bytes(size))
        os.fdatasync(file.fileno())
        start = time.monotonic()
        for _ in range(count):
            file.write(data)
            os.fdatasync(file.fileno())
        return count / (time.monotonic() - start)


WORKLOADS: dict[str, tuple[str, Callable[[testbed.Testbed], float]]] = {
    "write": ("Sequential write, MiB/s", sequential_write),
    "direct-write": ("The same with O_DIRECT", lambda bed: sequential_write(bed, "--direct=1")),
    "read": ("Cold sequential read, MiB/s", sequential_read),
    "cached": ("Direct random reads at depth 16, sums cached, per second", cached_reads),
    "cold": ("Direct random reads at depth 1, each with a cold sum block, per second", cold_reads),
    "small": ("Files of 1 to 16 KiB, written, synced and read cold, per second", small_files),
    "appends": ("Synced appends of 4 KiB, per second", synced_appends),
    # A file of this size has the largest inode record.
    "long-log": ("The same to a file of 220 MiB", lambda bed: synced_appends(bed, 220 * MIB)),
}


def usage(bed: testbed.Testbed) -> tuple[int, int]:
    """The used bytes of the device, and those of the keys and values of files and free maps."""
    mount_again(bed)
    space = os.statvfs(bed.mountpoint("a"))
    records = [item for kind in ("i/", "x/", "amap/") for item in Records(bed).read(kind).items()]
    return (space.f_blocks - space.f_bfree) * space.f_frsize, sum(len(key) + len(value) for key, value in records)


def take_turn(bed: testbed.Testbed, checksums: bool, names: list[str]) -> dict[str, float]:
    bed.mkfs("--force", *(() if checksums else ("--no-checksums",)))
    bed.mount("a")
    results = {"write": sequential_write(bed)}
    results["device"], results["etcd"] = usage(bed)
    results |= {name: WORKLOADS[name][1](bed) for name in names if name != "write"}
    bed.umount("a")
    return results


def compare(rates: list[list[float]]) -> str:
    low, ratio, high = statistics.quantiles(ours / theirs for ours, theirs in zip(*rates))
    return (f"{statistics.median(rates[0]):,.0f} | {statistics.median(rates[1]):,.0f} | "
            f"{ratio:.2f} ({low:.2f} to {high:.2f})")


def main() -> None:
    parser = argparse.ArgumentParser(prog="./dev bench checksums", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=WORKLOADS, default=list(WORKLOADS), metavar="WORKLOAD",
                        help=", ".join(WORKLOADS))
    parser.add_argument("--runs", type=int, choices=range(3, 100), default=15, metavar="N", help="default: 15")
    cpu_state.add_option(parser)
    args = parser.parse_args()
    testbed.isolate_mounts()
    turns: dict[bool, list[dict[str, float]]] = {True: [], False: []}
    with cpu_state.hold(args), contextlib.closing(testbed.Testbed.temporary(600 + 120 * args.runs)) as bed:
        bed.start_etcd()
        bed.make_device("2G")
        # The first write to a part of the image is slower than the later ones.
        testbed.run(["dd", "if=/dev/zero", f"of={bed.device}", "bs=4M", "count=512", "oflag=direct"], 600)
        for turn in range(2 * args.runs):
            checksums = turn % 4 in (0, 3)
            turns[checksums].append(take_turn(bed, checksums, args.only))
    values = {name: [[turn[name] for turn in side] for side in turns.values()] for name in turns[True][0]}
    device, etcd = (statistics.median(a - b for a, b in zip(*values[name])) for name in ("device", "etcd"))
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
