#!/usr/bin/env python3
"""How much of a slow device a program gets through EtcFS: fio on the raw loop device, then on a file, both held to the
same limits by the block controller (cgroup v1 blkio or v2 io). Needs root and fio.

  bench/throttled.py [--seconds S] [--overwrite in-place|redirect]
"""

import argparse
import json
import os
import pathlib
import subprocess

import testbed

MB = 10**6
LIMITS = (("250 MB/s", "bps", 250 * MB), ("1,000 MB/s", "bps", 1000 * MB), ("3,000 IOPS", "iops", 3000))
JOBS = {"bps": (("read", "1M", 8), ("write", "1M", 8)), "iops": (("randread", "4k", 16), ("randwrite", "4k", 16))}


class Group:
    """Processes whose requests to one device are limited."""

    def __init__(self, device):
        st = os.stat(device)
        self.device = f"{os.major(st.st_rdev)}:{os.minor(st.st_rdev)}"
        self.v2 = pathlib.Path("/sys/fs/cgroup/cgroup.controllers").exists()
        self.path = pathlib.Path("/sys/fs/cgroup") / ("." if self.v2 else "blkio") / "etcfs-bench"
        if self.v2:
            (self.path.parent / "cgroup.subtree_control").write_text("+io")
        self.path.mkdir(exist_ok=True)

    def limit(self, kind, most):  # 0: none
        for way in ("read", "write"):
            if self.v2:
                (self.path / "io.max").write_text(f"{self.device} {way[0]}{kind}={most or 'max'}")
            else:
                (self.path / f"blkio.throttle.{way}_{kind}_device").write_text(f"{self.device} {most}")

    def add(self, pid):
        (self.path / "cgroup.procs").write_text(str(pid))

    def remove(self):
        for pid in (self.path / "cgroup.procs").read_text().split():
            (self.path.parent / "cgroup.procs").write_text(pid)
        self.path.rmdir()


def fio(path, seconds, job, group=None):
    rw, block, depth = job
    done = subprocess.run(
        ["fio", "--name=x", f"--filename={path}", f"--rw={rw}", f"--bs={block}", f"--iodepth={depth}", "--size=1G",
         "--ioengine=io_uring", "--direct=1", "--time_based", f"--runtime={seconds}", "--output-format=json"],
        preexec_fn=group and (lambda: group.add(os.getpid())), check=True, capture_output=True, text=True)
    way = json.loads(done.stdout)["jobs"][0]["read" if "read" in rw else "write"]
    return way["bw_bytes"] / MB if block == "1M" else way["iops"]


def rates(path, seconds, group, only):
    found = {}
    for name, kind, most in LIMITS:
        group.limit(kind, most)
        for job in JOBS[kind]:
            found[name, job[0]] = fio(path, seconds, job, group if only else None)
        group.limit(kind, 0)
    return found


def main():
    p = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    p.add_argument("--seconds", type=int, default=5)
    p.add_argument("--overwrite", default="in-place")
    args = p.parse_args()
    with testbed.Testbed.temporary(deadline_s=3600, fs="throttled") as bed:
        bed.start_etcd()
        device = bed.make_device("3G")
        group = Group(device)
        try:
            fio(device, 3, ("write", "1M", 8))  # so that the image has its blocks
            raw = rates(device, args.seconds, group, True)
            bed.mkfs("--overwrite", args.overwrite)
            point = bed.mount("a")
            fio(point / "file", 3, ("write", "1M", 8))
            testbed.run(["sync"])
            group.add(bed.serving("a"))
            ours = rates(point / "file", args.seconds, group, False)
        finally:
            group.remove()
    print("| limit | fio | raw device | EtcFS | ratio |\n|---|---|---|---|---|")
    for (limit, rw), rate in raw.items():
        print(f"| {limit} | {rw} | {rate:,.0f} | {ours[limit, rw]:,.0f} | {ours[limit, rw] / rate:.2f} |")


if __name__ == "__main__":
    main()
