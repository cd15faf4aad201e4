#!/usr/bin/env python3
"""Measures EtcFS, GFS2, OCFS2 and NFS in emulated guests on one iSCSI LUN. Needs root."""

import argparse
import contextlib
import os
import shutil
import signal
import sys
from pathlib import Path

from comparison import measure
from comparison.bed import Bed
from comparison.report import Report
from comparison.systems import PACKAGES, SHARED
from rig import images, storage
from rig.host import TOP, Failure, say
from run import build_package, locked

KERNEL = "6.1"
PARTS = {"speed": measure.speed, "join": measure.join_and_leave, "power-off": measure.power_off,
         "server": measure.restart_server}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="./dev bench guests", description=__doc__)
    add = parser.add_argument
    add("parts", nargs="*", metavar="PART", help=f"{', '.join(PARTS)} (default: all)")
    add("--rounds", type=int, default=3, metavar="N", help="rounds of each part except server (default: 3)")
    add("--deb", type=Path, metavar="FILE", help="the package to measure (default: build one)")
    add("--output", type=Path, default=TOP / "build/guests", metavar="DIRECTORY",
        help="for guests.json, guests.md and the logs (default: build/guests)")
    arguments = parser.parse_intermixed_args()
    for part in set(arguments.parts) - set(PARTS):
        parser.error(f"unknown part '{part}'; choose from {', '.join(PARTS)}")
    if arguments.rounds < 1:
        parser.error("--rounds must be at least 1")
    if arguments.deb and not (arguments.deb.is_file() and arguments.deb.suffix == ".deb"):
        parser.error(f"{arguments.deb} is not a .deb file")
    if os.geteuid() != 0:
        parser.error("building the images and the network needs root")
    return arguments


def run_parts(bed: Bed, report: Report, parts: list[str], rounds: int) -> None:
    bed.start()
    bed.set_up()
    report.setup.update({system.name: bed.describe(system) for system in SHARED})
    report.document["packages"] = bed.a.run(f"dpkg-query -W etcfs {' '.join(PACKAGES)}").expandtabs(1).splitlines()
    measure.copy_fsbench(bed)
    for part in [part for part in PARTS if part in parts]:
        for number in range(1 if part == "server" else rounds):
            say(f"{part}, round {number + 1}")
            PARTS[part](bed, number, report.record)


def compare(arguments: argparse.Namespace, output: Path) -> None:
    root = images.root_image([arguments.deb or build_package(output / "package")], PACKAGES)
    for kernel in (KERNEL, storage.TARGET_KERNEL):
        images.boot_files(kernel)
    logs = output / "logs"
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir()
    report = Report(output, {"emulated": True, "kernel": images.kernel_release(KERNEL), "host_cpus": os.cpu_count(),
                             "fsbench_scale": measure.SCALE, "complete": False})
    try:
        with contextlib.closing(Bed(logs, KERNEL, root)) as bed:
            run_parts(bed, report, arguments.parts or list(PARTS), arguments.rounds)
        report.document["complete"] = True
    finally:
        for disk in [*logs.glob("*.img"), *logs.glob("*.qcow2")]:
            disk.unlink()
        report.save()
        print(report.markdown(), end="")
        say(f"guests.json, guests.md and the logs are in {output}")


def main() -> None:
    arguments = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with locked(arguments.output) as output:
        compare(arguments, output)


def abort(status: int, message: str) -> None:
    """A normal exit would wait for the threads that still expect a reply from a guest."""
    sys.stdout.flush()
    print(f"guests: {message}", file=sys.stderr, flush=True)
    os._exit(status)


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        abort(1, str(failure))
    except KeyboardInterrupt:
        abort(130, "interrupted")
