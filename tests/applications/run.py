#!/usr/bin/env python3
"""Runs real applications on two EtcFS nodes as their guides say, and fails them over. Needs root."""

import argparse
import importlib
import json
import multiprocessing
import shutil
import signal
import subprocess
import sys
import time
import traceback
from pathlib import Path
from typing import Any

from hosts import Settings
from rig.host import TOP, Failure, leave_interrupts_to_parent, say

# Each is MODULE.FUNCTION of a `Settings`, and runs in a process of its own. The longest come first.
SCENARIOS = {
    "nfs-kernel": "nfs.kernel_server",
    "nfs-ganesha": "nfs.ganesha",
    "libvirt": "virtual_machines.migrations",
    "samba": "samba_cluster.failovers",
    "activemq": "activemq.failovers",
    "postgresql": "postgresql.failovers",
    "dovecot": "dovecot.failovers",
    "replication": "replication.timer",
}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="./dev suite applications", description=__doc__)
    add = parser.add_argument
    add("names", nargs="*", metavar="NAME", help=f"{', '.join(SCENARIOS)} (default: all)")
    add("--rounds", type=int, default=10, metavar="N", help="migrations and failovers of each service (default: 10)")
    add("--deb", type=Path, metavar="FILE", help="the package to test (default: build one)")
    add("--jobs", type=int, default=3, metavar="N", help="scenarios at a time (default: 3)")
    add("--output", type=Path, default=TOP / "build/applications", metavar="DIRECTORY",
        help="for logs and results.json")
    arguments = parser.parse_intermixed_args()
    if unknown := set(arguments.names) - set(SCENARIOS):
        parser.error(f"no scenario '{min(unknown)}'; there are: {', '.join(SCENARIOS)}")
    if min(arguments.rounds, arguments.jobs) < 1:
        parser.error("--rounds and --jobs must be at least 1")
    if arguments.deb and not arguments.deb.is_file():
        parser.error(f"{arguments.deb} is not a file")
    return arguments


def run_scenario(job: tuple[str, Settings]) -> dict[str, Any]:
    name, settings = job
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # The parent ends this process, which cleans up.
    shutil.rmtree(settings.directory, ignore_errors=True)
    settings.directory.mkdir()
    say(f"{name} begins")
    result: dict[str, Any] = {"name": name}
    start = time.monotonic()
    module, function = SCENARIOS[name].split(".")
    try:
        result["measured"] = getattr(importlib.import_module(module), function)(settings)
        say(f"{name} passed: {json.dumps(result['measured'])}")
    except Exception as error:
        result["error"] = str(error) if isinstance(error, Failure) else repr(error)
        (settings.directory / "failure.txt").write_text(traceback.format_exc())
        say(f"{name} FAILED: {result['error']}\n  logs are in {settings.directory}")
    return {**result, "seconds": round(time.monotonic() - start)}


def main() -> int:
    arguments = parse_arguments()
    output = arguments.output.resolve()
    output.mkdir(parents=True, exist_ok=True)
    if not arguments.deb:
        shutil.rmtree(output / "package", ignore_errors=True)
        subprocess.check_call([TOP / "dev", "package", "deb", "--output", output / "package"])
    deb = (arguments.deb or next((output / "package").glob("*.deb"))).resolve()
    jobs = [(name, Settings(deb, arguments.rounds, output / name))
            for name in SCENARIOS if name in arguments.names or not arguments.names]
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with multiprocessing.get_context("fork").Pool(arguments.jobs, leave_interrupts_to_parent, (), 1) as pool:
        results = list(pool.imap(run_scenario, jobs))
    (output / "results.json").write_text(json.dumps(results, indent=2) + "\n")
    for result in results:
        print(f"{result['name']:14}{'FAILED' if 'error' in result else 'passed':8}{result['seconds']:5} s")
    return 1 if any("error" in result for result in results) else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
