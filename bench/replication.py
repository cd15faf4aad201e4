#!/usr/bin/env python3
"""Measures `volume replicate` between two filesystems, beside `rsync -a` between the same two mounts.

The volume is that of `./dev bench volumes`: 193,141 files with 1.88 GiB. Each round rewrites 1 % of the files, and then
brings one copy up to date with each program. Needs root and a build.
"""

import argparse
import json
import os
import pathlib
import random
import statistics
import subprocess
import sys
import time
from typing import Any

import testbed
from volumes import BLOCK, FILES, FILES_PER_DIRECTORY, MEAN_BYTES, MIB, timed, write_archive

METADATA_BYTES = 192 + 32  # what the quota counts for an inode with one extent
BYTES_AIM, SPEED_AIM = 1.2, 3.0


def make_filesystem(bed: testbed.Testbed, size: str) -> pathlib.Path:
    bed.etcd_args = ("--quota-backend-bytes", str(8 << 30))
    bed.start_etcd()
    bed.make_device(size)
    bed.mkfs()
    return pathlib.Path(bed.mount("a"))


def ctl(*words: str | pathlib.Path) -> dict[str, Any]:
    """Returns the command's report, and its time as `seconds`."""
    begin = time.monotonic()
    report: dict[str, Any] = json.loads(subprocess.check_output([testbed.bin_dir() / "etcfsctl", *words, "--json"]))
    return report | {"seconds": time.monotonic() - begin}


def rewrite_files(volume: pathlib.Path, files: int, chooser: random.Random) -> int:
    """Returns the bytes of the changed blocks and their metadata."""
    changed = 0
    for number in chooser.sample(range(files), max(1, files // 100)):
        path = volume / f"d{number // FILES_PER_DIRECTORY:05}/file_{number:06}.c"
        size = path.stat().st_size
        with path.open("r+b") as file:
            file.write(os.urandom(size))
        changed += -(-size // BLOCK) * BLOCK + METADATA_BYTES
    testbed.syncfs(volume)
    return changed


def measure(source_bed: testbed.Testbed, target_bed: testbed.Testbed, args: argparse.Namespace) -> dict[str, Any]:
    files = max(1, round(FILES * args.scale))
    archive = source_bed.dir / "tree.tar"
    total = write_archive(archive, files, MEAN_BYTES)
    size = f"{4 + (files * 40 * 1024 >> 30)}G"
    source, target = make_filesystem(source_bed, size), make_filesystem(target_bed, size)
    volume, copy, mirror = source / "tree", target / "copy", target / "mirror"
    ctl("volume", "restore", source, volume.name, "--file", archive)
    ctl("volume", "restore", target, mirror.name, "--file", archive)
    archive.unlink()
    rsync: list[str | pathlib.Path] = ["rsync", "-a", f"{volume}/", f"{mirror}/"]
    timed(rsync)  # so that it starts each round with what the nodes have cached
    first = ctl("volume", "replicate", volume, copy)
    rounds, chooser = [], random.Random(7)
    for _ in range(args.rounds):
        changed = rewrite_files(volume, files, chooser)
        revision = target_bed.etcd_revision()
        sent = ctl("volume", "replicate", volume, copy)
        rounds.append({"changed_bytes": changed, "sent_bytes": sent["sent_bytes"], "seconds": sent["seconds"],
                       "etcd_writes": target_bed.etcd_revision() - revision, "rsync_s": timed(rsync)["seconds"]})
    if subprocess.check_output(["rsync", "-acni", "--delete", f"{volume}/", f"{copy}/"]):
        sys.exit("replication: the copy differs from the volume")
    promoted = ctl("volume", "promote", copy)
    rewrite_files(copy, files, chooser)
    back = ctl("volume", "replicate", copy, volume, "--reverse")
    return {"files": files, "bytes": total, "first": first, "rounds": rounds, "promote_s": promoted["seconds"],
            "reverse": back,
            "bytes_ratio": max(row["sent_bytes"] / row["changed_bytes"] for row in rounds),
            "speed_ratio": statistics.median(row["rsync_s"] / row["seconds"] for row in rounds)}


def show(result: dict[str, Any]) -> None:
    print(f"{result['files']:,} files, {result['bytes'] / (1 << 30):.2f} GiB")
    print(f"first transfer: {result['first']['sent_bytes'] / MIB:.1f} MiB in {result['first']['seconds']:.2f} s")
    print("changed MiB  sent MiB  replicate s  rsync s  writes to the copy's etcd")
    for row in result["rounds"]:
        print(f"{row['changed_bytes'] / MIB:11.2f}{row['sent_bytes'] / MIB:10.2f}{row['seconds']:13.2f}"
              f"{row['rsync_s']:9.2f}{row['etcd_writes']:27}")
    print(f"promotion: {result['promote_s']:.2f} s")
    print(f"reversal after another round: {result['reverse']['sent_bytes'] / MIB:.1f} MiB in "
          f"{result['reverse']['seconds']:.2f} s")
    size, speed = result["bytes_ratio"], result["speed_ratio"]
    for text, ratio, reached, aim in (("sent / changed, at most", size, size <= BYTES_AIM, BYTES_AIM),
                                      ("rsync's time / replicate's, median", speed, speed >= SPEED_AIM, SPEED_AIM)):
        print(f"{text}: {ratio:.2f} (aim {aim}: {'reached' if reached else 'missed'})")


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scale", type=float, default=1, help="factor for the number of files")
    parser.add_argument("--rounds", type=int, choices=range(1, 100), metavar="N", default=3, help="default: 3")
    parser.add_argument("--json", type=pathlib.Path, metavar="FILE", help="also write the results here")
    args = parser.parse_args()
    if not 0 < args.scale <= 10:
        parser.error("--scale must be above 0 and at most 10")
    return args


def main() -> None:
    args = arguments()
    with (testbed.Testbed.temporary(deadline_s=6 * 3600, fs="source") as source,
          testbed.Testbed.temporary(deadline_s=6 * 3600, fs="target") as target):
        try:
            result = measure(source, target, args)
        except subprocess.SubprocessError:
            testbed.show_logs(source.dir)
            testbed.show_logs(target.dir)
            raise
    show(result)
    if args.json:
        args.json.write_text(json.dumps(result, indent=1) + "\n")


if __name__ == "__main__":
    try:
        main()
    except (testbed.BedError, subprocess.SubprocessError) as error:
        sys.exit(f"replication: {error}")
