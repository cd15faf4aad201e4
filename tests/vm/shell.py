#!/usr/bin/env python3
"""Runs a shell command in a guest of a running `./dev suite vm`; see its option --hold."""

import argparse
import sys

from cluster import NUMBERS
from rig import network
from rig.host import Failure
from rig.process import Process


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("pid", type=int, help="process id of the suite")
    parser.add_argument("guest", choices=NUMBERS)
    parser.add_argument("command")
    arguments = parser.parse_args()
    network.enter(arguments.pid)
    with Process(f"{network.SUBNET}.{NUMBERS[arguments.guest]}") as process:
        status, output = process("shell", arguments.command, timeout=3600)
    print(output, end="")
    return int(status)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (Failure, OSError) as failure:
        sys.exit(f"shell.py: {failure}")
