#!/usr/bin/env python3
"""Measures work that several nodes do in one directory or tree, beside the same work on one node.

All nodes run on this machine with default options. Needs root and a build. The groups are:

  busy    create, churn (create, stat, unlink), hotset (read 200 files, replace one per 10 reads) and
          read_mostly (one per 1,000), with one client per node that never pauses
  paced   the same with a pause of 5 ms after each operation
  file    tailed_log (one client appends, another follows) and file_halves (O_DSYNC overwrites in separate halves)
  tree    grep -r and rm -r of 300 directories with 10 files each that the first node has just written
  large   two nodes that take turns creating a file in directories of 20,000 and 200,000 entries
"""

import argparse
import json
import multiprocessing
import os
import pathlib
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator

import testbed
from forwarding import forwarded
from shared_workloads import HALF_BYTES, HOT_FILES, WORKLOADS, Workload, append, overwrite_half, put, tail

GROUPS = ("busy", "paced", "file", "tree", "large")
PAUSE_S = 0.005
TREE_DIRECTORIES, TREE_FILES = 300, 10
LARGE_SIZES, LARGE_WARMUP, LARGE_TURNS = (20_000, 200_000), 100, 300

Figures = dict[str, float]
Rows = Iterator[tuple[str, int, Figures]]  # workload, nodes, one run's figures


def client(work: Workload, directory: str, me: int, seconds: float, pause: float, forward: bool) -> tuple[float, float]:
    """Returns the operations per second and the duration of the slowest one."""
    step, done, slowest = work(directory, me), 0, 0.0
    if forward and me > 0:
        step = forwarded(step, directory)
    end = time.monotonic() + seconds
    while (begin := time.monotonic()) < end:
        step(done)
        done += 1
        slowest = max(slowest, time.monotonic() - begin)
        if pause:
            time.sleep(pause)
    return done / seconds, slowest


def in_one_directory(args: argparse.Namespace, mounts: list[str], run: int, pause: float) -> Rows:
    for workload in args.workloads:
        label = f"{workload}, paced" if pause else workload
        for nodes in args.nodes:
            name = f"{label} {nodes} {run}"
            os.mkdir(f"{mounts[0]}/{name}")
            for i in range(HOT_FILES):
                put(f"{mounts[0]}/{name}/s{i}")
            jobs = [(WORKLOADS[workload], f"{mounts[0 if args.forward else me]}/{name}", me, args.seconds, pause,
                     args.forward) for me in range(nodes)]
            with multiprocessing.Pool(nodes) as pool:
                rates, slowest = zip(*pool.starmap(client, jobs, 1))
            yield label, nodes, {"per_s": sum(rates), "slowest_ms": max(slowest) * 1000,
                                 "least_share": min(rates) * nodes / sum(rates)}


def in_one_file(args: argparse.Namespace, mounts: list[str], run: int) -> Rows:
    for nodes in (1, 2):
        for label, size, works, writers in (("tailed_log", 1000, (append, tail), 1),
                                            ("file_halves", 2 * HALF_BYTES, (overwrite_half, overwrite_half), 2)):
            name = f"{label} {nodes} {run}"
            pathlib.Path(mounts[0], name).write_bytes(bytes(size))
            jobs = [(work, f"{mounts[me % nodes]}/{name}", me, args.seconds, 0, False) for me, work in enumerate(works)]
            with multiprocessing.Pool(2) as pool:
                rates, slowest = zip(*pool.starmap(client, jobs, 1))
            yield label, nodes, {"per_s": sum(rates[:writers]), "slowest_ms": max(slowest) * 1000}


def tree(mounts: list[str], run: int) -> Rows:
    for nodes in (1, 2):
        name = f"tree {nodes} {run}"
        for i in range(TREE_DIRECTORIES):
            os.makedirs(f"{mounts[0]}/{name}/{i}")
            for j in range(TREE_FILES):
                put(f"{mounts[0]}/{name}/{i}/{j}")
        for label, command in (("read_tree", ["grep", "-rc", "x"]), ("remove_tree", ["rm", "-r"])):
            begin = time.monotonic()
            subprocess.run([*command, f"{mounts[nodes - 1]}/{name}"], stdout=subprocess.DEVNULL, check=True)
            yield label, nodes, {"per_s": TREE_DIRECTORIES * TREE_FILES / (time.monotonic() - begin)}


def large(mounts: list[str], run: int) -> Rows:
    for size in LARGE_SIZES:
        name = f"large {size}"
        if run == 0:
            os.mkdir(f"{mounts[0]}/{name}")
            for i in range(size):
                os.mknod(f"{mounts[0]}/{name}/{i}")
        ends = []
        for turn in range(LARGE_WARMUP + LARGE_TURNS):
            os.mknod(f"{mounts[turn % 2]}/{name}/{run}.{turn}")
            ends.append(time.monotonic())
        yield f"handoff, {size:,} entries", 2, {"per_s": LARGE_TURNS / (ends[-1] - ends[LARGE_WARMUP - 1])}


def measure(args: argparse.Namespace, mounts: list[str]) -> dict[tuple[str, int], Figures]:
    runs: dict[tuple[str, int], list[Figures]] = {}
    for group in args.only:
        for run in range(args.repeat):
            if group in ("busy", "paced"):
                rows = in_one_directory(args, mounts, run, PAUSE_S if group == "paced" else 0)
            elif group == "file":
                rows = in_one_file(args, mounts, run)
            else:
                rows = tree(mounts, run) if group == "tree" else large(mounts, run)
            for label, nodes, figures in rows:
                runs.setdefault((label, nodes), []).append(figures)
    return {key: {name: statistics.median(run[name] for run in found) for name in found[0]}
            for key, found in runs.items()}


def show(medians: dict[tuple[str, int], Figures]) -> None:
    print(f"{'workload':<26}{'nodes':>6}{'per second':>12}{'to 1 node':>11}{'slowest, ms':>13}{'least share':>13}")
    for (label, nodes), figures in medians.items():
        alone = medians.get((label, 1))
        cells = (f"{figures['per_s'] / alone['per_s']:.2f}" if alone else "",
                 f"{figures['slowest_ms']:.0f}" if "slowest_ms" in figures else "",
                 f"{figures['least_share']:.2f}" if "least_share" in figures else "")
        print(f"{label:<26}{nodes:>6}{figures['per_s']:>12,.0f}{cells[0]:>11}{cells[1]:>13}{cells[2]:>13}")


def delay_etcd(bed: testbed.Testbed, milliseconds: float) -> None:
    """Makes later clients of the test bed reach each member through a relay."""
    relay = pathlib.Path(__file__).with_name("delay_relay.py")
    for member, (port, peer_port) in enumerate(bed.ports):
        bed.ports[member] = (testbed.free_port(), peer_port)
        bed.spawn(f"relay-{member}", [sys.executable, relay, bed.ports[member][0], port, milliseconds])
        bed.wait_member(member)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=GROUPS, default=GROUPS, help="groups (default: all)")
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=WORKLOADS, help="of busy and paced")
    parser.add_argument("--nodes", nargs="+", type=int, choices=range(1, 65), metavar="N", default=[1, 2, 6],
                        help="numbers of nodes for busy and paced (default: 1 2 6)")
    parser.add_argument("--repeat", type=int, choices=range(1, 100), metavar="N", default=3,
                        help="runs; the table shows medians (default: 3)")
    parser.add_argument("--seconds", type=float, default=3, help="of each run of busy, paced and file (default: 3)")
    parser.add_argument("--members", type=int, choices=(1, 3, 5), default=1, help="of etcd (default: 1)")
    parser.add_argument("--delay", type=float, metavar="MS", help="added to each round trip from a node to etcd")
    parser.add_argument("--forward", action="store_true", help="busy and paced: the prototype in forwarding.py")
    parser.add_argument("--json", type=pathlib.Path, metavar="FILE", help="also write the medians here")
    return parser.parse_args()


def main() -> None:
    args = arguments()
    with testbed.Testbed.temporary(deadline_s=3600, fs="bench") as bed:
        bed.start_etcd(args.members)
        if args.delay:
            delay_etcd(bed, args.delay)
        bed.make_device("8G")
        bed.mkfs()
        medians = measure(args, [str(bed.mount(f"n{i}")) for i in range(max(2, *args.nodes))])
    show(medians)
    if args.json:
        rows = [{"workload": label, "nodes": nodes, **figures} for (label, nodes), figures in medians.items()]
        args.json.write_text(json.dumps(rows, indent=1) + "\n")


if __name__ == "__main__":
    try:
        main()
    except testbed.BedError as error:
        sys.exit(f"shared_work: {error}")
