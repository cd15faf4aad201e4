#!/usr/bin/env python3
"""Measures the small requests of a database or virtual machine in an in-place volume and on ext4. Needs root.

The filesystems take turns. The daemon's CPU time includes its polling for requests.
"""

import argparse
import contextlib
import json
import pathlib
import statistics
import subprocess
import sys
from typing import Any

import cpu_state
import testbed
from comparison.filesystems import mount_ext4, mount_volume
from costs import cpu_seconds

FILE_SIZE = "512M"
QUEUED = ["--ioengine=libaio", "--iodepth=16", "--direct=1"]
WORKLOADS = {  # as in fsbench
    "dsync_write_4k": ["--rw=write", "--sync=dsync"],
    "rand_read_4k_direct_qd16": ["--rw=randread", *QUEUED],
    "rand_write_4k_direct_qd16": ["--rw=randwrite", *QUEUED],
}
FLOODS = {"4 KiB at depth 128": ["--bs=4k", "--iodepth=128"],
          "4 KiB at depth 1,024": ["--bs=4k", "--iodepth=1024"],
          "1 MiB at depth 128": ["--bs=1M", "--iodepth=128"]}


def fio_jobs(file: pathlib.Path, *options: str) -> Any:
    text = testbed.run(["fio", "--name=j", f"--filename={file}", f"--size={FILE_SIZE}", "--fallocate=none",
                        "--end_fsync=1", "--output-format=json", "--thread", *options], 600).stdout
    return json.loads(text[text.index("{"):])["jobs"]


def fio(file: pathlib.Path, *options: str) -> tuple[int, float]:
    """Returns the number of requests, and their rate."""
    job = fio_jobs(file, *options)[0]
    return job["read"]["total_ios"] + job["write"]["total_ios"], job["read"]["iops"] + job["write"]["iops"]


def measure(files: list[pathlib.Path], daemon: int, options: list[str], runs: int) -> str:
    ext4, etcfs, microseconds = [], [], []
    for _ in range(runs):
        ext4.append(fio(files[0], *options)[1])
        before = cpu_seconds(daemon)
        requests, rate = fio(files[1], *options)
        etcfs.append(rate)
        microseconds.append((cpu_seconds(daemon) - before) / requests * 1e6)
    ratio = statistics.median(ours / theirs for ours, theirs in zip(etcfs, ext4))
    return (f"{statistics.median(etcfs):,.0f} ({ratio:.2f}) | {statistics.median(ext4):,.0f} | "
            f"{statistics.median(microseconds):.1f}")


def reader_p99_ms(file: pathlib.Path, flood: list[str], seconds: int) -> float:
    """Of a guest that reads at depth 1, while another one floods its own image."""
    timed = ["--ioengine=libaio", "--direct=1", "--time_based"]
    # A few milliseconds without the flood would supply most of the reads.
    jobs = fio_jobs(file, *timed, "--startdelay=500ms", f"--runtime={seconds}", "--rw=randread", "--bs=4k",
                    "--name=flood", f"--filename={file}.other", f"--size={FILE_SIZE}", "--thread", *timed,
                    f"--runtime={seconds + 1}", "--rw=randwrite", *flood)
    return float(jobs[0]["read"]["clat_ns"]["percentile"]["99.000000"]) / 1e6


def report_floods(files: list[pathlib.Path], runs: int, seconds: int) -> None:
    for file in files:
        fio(file.with_suffix(".other"), "--rw=write", "--bs=1M")
    print("\n| Reader's 99th percentile beside random writes of | EtcFS, ms | ext4, ms |\n|---|---|---|")
    for name, flood in FLOODS.items():
        ext4, etcfs = zip(*([reader_p99_ms(file, flood, seconds) for file in files] for _ in range(runs)))
        ratio = statistics.median(ours / theirs for ours, theirs in zip(etcfs, ext4))
        print(f"| {name} | {statistics.median(etcfs):.2f} ({ratio:.2f}) | {statistics.median(ext4):.2f} |", flush=True)


def main() -> None:
    names = [*WORKLOADS, "floods"]
    parser = argparse.ArgumentParser(prog="./dev bench disk-image", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=names, default=names, metavar="WORKLOAD", help=", ".join(names))
    parser.add_argument("--runs", type=int, choices=range(1, 100), default=5, metavar="N", help="default: 5")
    parser.add_argument("--seconds", type=int, choices=range(1, 100), default=2, metavar="N",
                        help="of each run (default: 2)")
    cpu_state.add_option(parser)
    args = parser.parse_args()
    testbed.isolate_mounts()
    with cpu_state.hold(args), contextlib.closing(testbed.Testbed.temporary(600 + 9 * args.runs * args.seconds)) as bed:
        files = [mount_ext4(bed, "2G")[1] / "image", mount_volume(bed, "2G", "in-place") / "image"]
        for file in files:
            fio(file, "--rw=write", "--bs=1M")
        print("| Workload | EtcFS, IOPS | ext4, IOPS | Daemon's CPU time per request, µs |\n|---|---|---|---|")
        for name in filter(WORKLOADS.__contains__, args.only):
            options = [*WORKLOADS[name], "--bs=4k", "--time_based", f"--runtime={args.seconds}"]
            print(f"| `{name}` | {measure(files, bed.serving('a'), options, args.runs)} |", flush=True)
        if "floods" in args.only:
            report_floods(files, args.runs, args.seconds)


if __name__ == "__main__":
    try:
        main()
    except (testbed.BedError, OSError, subprocess.SubprocessError) as error:
        sys.exit(f"disk_image.py: {error}")
