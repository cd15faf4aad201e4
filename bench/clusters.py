#!/usr/bin/env python3
"""Measures what allocation clusters cost the 4 KiB writes of a guest. Needs root.

The first writes after a snapshot come from `qemu-img bench`, and each hits another MiB of the image. The later ones are
fio's random writes, once every cluster has been copied. The images take turns.
"""

import argparse
import contextlib
import os
import pathlib
import re
import statistics
import subprocess
import sys

import cpu_state
import testbed
from comparison.filesystems import mount_ext4, mount_volume
from disk_image import WORKLOADS, fio

CLUSTER_SIZES = ("none", "64K", "256K", "1M")
MIB = 1 << 20


def etcfsctl(*words: object) -> None:
    testbed.run([testbed.bin_dir() / "etcfsctl", *words])


def first_writes(image: pathlib.Path, image_format: str, count: int, depth: int) -> float:
    """Returns the writes per second, with a flush after each `depth` of them."""
    said = testbed.run(["qemu-img", "bench", "-w", "-f", image_format, "-t", "none", "-i", "native", "-s", "4k",
                        "-o", "8k", "-S", 37 * MIB, "-c", count, "-d", depth, f"--flush-interval={depth}",
                        "--pattern=1", image]).stdout
    return count / float(re.findall(r"completed in (\S+) seconds", said)[0])


def report_first_writes(image: pathlib.Path, base: pathlib.Path, runs: int) -> None:
    count, overlay = base.stat().st_size // MIB, base.with_name("overlay")
    print("| First writes after a snapshot, per second | qcow2 on ext4 |", " | ".join(CLUSTER_SIZES), "|")
    print("|---" * (2 + len(CLUSTER_SIZES)) + "|")
    for depth in 1, 16:
        rounds = []
        for _ in range(runs):
            testbed.run(["qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", base, overlay])
            rounds.append([first_writes(overlay, "qcow2", count, depth)])
            for size in CLUSTER_SIZES:
                etcfsctl("volume", "set", image.parent, "--cluster-size", size)
                etcfsctl("snapshot", "create", image.parent, "s")
                rounds[-1].append(first_writes(image, "raw", count, depth))
                etcfsctl("snapshot", "remove", image.parent, "s", "--wait")
        print(f"| {depth} at a time |", " | ".join(f"{statistics.median(rates):,.0f}" for rates in zip(*rounds)), "|")


def report_later_writes(image: pathlib.Path, baseline: pathlib.Path, runs: int) -> None:
    options = [*WORKLOADS["rand_write_4k_direct_qd16"], "--bs=4k", "--time_based", "--runtime=2"]
    pairs = [(fio(image, *options)[1], fio(baseline, *options)[1]) for _ in range(runs)]
    print(f"\nLater writes: {statistics.median(ours for ours, _ in pairs):,.0f} per second, "
          f"{statistics.median(ours / theirs for ours, theirs in pairs):.2f} of those without a snapshot")


def main() -> None:
    parser = argparse.ArgumentParser(prog="./dev bench clusters", description=__doc__)
    parser.add_argument("--baseline", type=pathlib.Path, default=testbed.bin_dir(), metavar="DIRECTORY",
                        help="the programs for the image without a snapshot (default: this build)")
    parser.add_argument("--runs", type=int, choices=range(1, 100), default=5, metavar="N", help="default: 5")
    cpu_state.add_option(parser)
    args = parser.parse_args()
    testbed.isolate_mounts()
    with cpu_state.hold(args), contextlib.ExitStack() as beds:
        bed, other = (beds.enter_context(testbed.Testbed.temporary(600 + 60 * args.runs)) for _ in range(2))
        image, base = mount_volume(bed, "4G", "in-place") / "image", mount_ext4(bed, "4G")[1] / "base"
        for file in image, base:
            fio(file, "--rw=write", "--bs=1M")
        report_first_writes(image, base, args.runs)
        etcfsctl("volume", "set", image.parent, "--cluster-size", "256K")
        etcfsctl("snapshot", "create", image.parent, "s")
        fio(image, "--rw=randwrite", "--bs=64k", "--fdatasync=16")
        os.environ["ETCFS_BIN"] = str(args.baseline.resolve())
        baseline = mount_volume(other, "4G", "in-place") / "image"
        fio(baseline, "--rw=write", "--bs=1M")
        report_later_writes(image, baseline, 2 * args.runs)


if __name__ == "__main__":
    try:
        main()
    except (testbed.BedError, OSError, subprocess.SubprocessError) as error:
        sys.exit(f"clusters.py: {error}")
