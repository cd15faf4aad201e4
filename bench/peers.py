#!/usr/bin/env python3
"""Runs bench/compare.py with this script's defaults. All other options are those of compare.py."""

import argparse
import pathlib
import shutil
import subprocess
import sys


def main():
    p = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    p.add_argument("--out", type=pathlib.Path, default="bench-results", help="directory for results")
    p.add_argument("--peers", default="etcfs,gluster,ceph")
    p.add_argument("--only", default="meta,tree,sync,data", help="groups or workloads on one node; may be empty")
    p.add_argument("--only-two", default="two,vis", help="the same on two nodes")
    args, others = p.parse_known_args()
    # Debian's interpreter has matplotlib.
    status = subprocess.call(["/usr/bin/python3", pathlib.Path(__file__).with_name("compare.py"), "--scale", "0.1",
                              "--out", args.out, "--peers", args.peers, "--only", f"{args.only},{args.only_two}",
                              *others])
    for label in args.peers.split(","):
        if (args.out / f"{label}.json").exists():
            shutil.copy(args.out / f"{label}.json", args.out / f"peer-{label}.json")
    return status


if __name__ == "__main__":
    sys.exit(main())
