#!/usr/bin/python3
"""Builds old and large filesystems, each at two sizes a factor of ten apart, and measures them. Needs root.

The exit status is 1 if data differs, `check` finds something, or a count exceeds its limit. Times have aims, which are
only reported. A whole run needs 40 GiB of disk.
"""
import argparse
import functools
import math
import random
import subprocess
import sys
from collections.abc import Callable
from typing import NamedTuple

import testbed
from aging import device, directory, extents, images
from aging.cluster import DEADLINE_S, GIB, MIB, Cluster, Figure


class Part(NamedTuple):
    run: Callable[[Cluster, int], None]
    size: int  # the larger one
    unit: str
    unit_size: int = 1


def image_part(limit_kib: float, *options: str) -> Part:
    return Part(functools.partial(images.run, list(options), limit_kib), 4000, "MiB", MIB)


PARTS = {"images": image_part(320, "--overwrite", "in-place"),
         "images-1m": image_part(100, "--overwrite", "in-place", "--cluster-size", "1M"),
         "images-redirect": image_part(math.inf),
         "extents": Part(extents.run, 500_000, "extents"),
         "device": Part(device.run, 65_536, "GiB", GIB),
         "directory": Part(directory.run, 1_000_000, "entries")}


def measure(part: Part, size: int, seed: int) -> dict[str, Figure]:
    with testbed.Testbed.temporary(DEADLINE_S) as bed:
        cluster = Cluster(bed, seed)
        try:
            part.run(cluster, size * part.unit_size)
            cluster.finish()
        except Exception:
            testbed.show_logs(bed.dir)
            raise
        return cluster.figures


def cell(figure: Figure) -> str:
    text = f"{figure.value:,.{2 if figure.value < 10 else 0}f}"
    if figure.value > figure.limit:
        return f"{text} (FAILED: above {figure.limit:,g})"
    return f"{text} (aim: {figure.aim:g})" if figure.value > figure.aim else text


def main() -> int:
    parser = argparse.ArgumentParser(prog="./dev suite aging", description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"{', '.join(PARTS)} (default: all)")
    parser.add_argument("--small", action="store_true", help="only the smaller size")
    parser.add_argument("--seed", type=int, default=random.getrandbits(32))
    args = parser.parse_args()
    if unknown := set(args.parts) - set(PARTS):
        parser.error(f"no such part: {', '.join(sorted(unknown))}")
    testbed.isolate_mounts()
    print(f"seed {args.seed}", flush=True)
    failed = []
    for name in args.parts or PARTS:
        part = PARTS[name]
        sizes = [part.size // 10] if args.small else [part.size // 10, part.size]
        columns = [measure(part, size, args.seed) for size in sizes]
        rows = [[name, *(f"{size:,} {part.unit}" for size in sizes)], ["---"] * (1 + len(sizes)),
                *([row, *(cell(column[row]) for column in columns)] for row in columns[0])]
        print("", *(f"| {' | '.join(row)} |" for row in rows), sep="\n", flush=True)
        failed.append(any(figure.value > figure.limit for column in columns for figure in column.values()))
    print(f"\n{failed.count(False)} passed, {failed.count(True)} failed")
    return int(any(failed))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (testbed.BedError, OSError, subprocess.SubprocessError) as error:
        sys.exit(f"aging: {error}")
