#!/usr/bin/env python3
"""How long a dead node holds up the others: node A is killed (-9), or cut off from etcd, in the middle of
writing, with its locks held; the time until B has written to the same file and synced it. Meanwhile B writes
to a file of its own, and the longest pause of that is told, too.

  bench/takeover.py [--runs N] [--fault kill|partition|leader] …     needs a build, and root

leader: A is killed, and the etcd leader with it. Prints a table; 1 if a limit of the design is passed.
"""
import argparse
import os
import random
import statistics
import sys
import threading
import time

import testbed
from testbed import chaos, netbed

TTL_S = 3.0
LIMITS = {"kill": (0.3, 1.0), "partition": (0.3, 1.0), "leader": (2.0, 2.0)}  # beyond the TTL: median, worst


class Own(threading.Thread):
    """Writes to a file that nobody else uses; how long was the longest write?"""

    def __init__(self, path):
        super().__init__()
        self.fd, self.longest, self.ending = os.open(path, os.O_CREAT | os.O_WRONLY), 0.0, False
        self.start()

    def run(self):
        while not self.ending:
            begin = time.monotonic()
            os.pwrite(self.fd, b"x" * 4096, random.randrange(64) * 4096)
            self.longest = max(self.longest, time.monotonic() - begin)
            time.sleep(0.001)

    def end(self):
        self.ending = True
        self.join()
        os.close(self.fd)
        return self.longest


def one_run(bed, fault, n):
    top = {node: bed.mountpoint(node) / f"{fault}{n}" for node in "ab"}
    os.mkdir(top["a"])
    own = Own(bed.mountpoint("b") / f"own-{fault}{n}")
    journal = bed.dir / f"journal-{fault}{n}"
    writer = bed.spawn(f"writer-{fault}{n}", [sys.executable, chaos.__file__, top["a"], "a", n, journal])
    wanted = random.randrange(5, 40)
    testbed.wait_for("the writer", lambda: chaos.synced_writes(journal) >= wanted, 60, 0.01)
    fd = os.open(top["b"] / "f0", os.O_RDWR)  # B knows the file; A goes on with it
    wanted = chaos.synced_writes(journal) + 5
    testbed.wait_for("the writer", lambda: chaos.synced_writes(journal) >= wanted, 60, 0.01)
    begin = time.monotonic()
    if fault == "partition":
        netbed.cut(bed, "node-a", bed.members)
    else:
        testbed.kill_recorded(bed.dir / "pids" / "node-a")
    member = bed.etcd_leader() if fault == "leader" else None
    if member is not None:
        testbed.kill_recorded(bed.dir / "pids" / f"etcd-{member}")
    os.pwrite(fd, b"taken over", 0)
    os.fsync(fd)
    took = time.monotonic() - begin
    os.close(fd)
    pause = own.end()
    writer.kill()
    if fault == "partition":
        netbed.heal(bed, "node-a")
        testbed.kill_recorded(bed.dir / "pids" / "node-a")
    if member is not None:
        testbed.wait_gone(bed.dir / "pids" / f"etcd-{member}", 10)
        bed.start_member(member)
        bed.wait_member(member)
    bed.kill_dead_mount("a")
    bed.remount("a")
    return took, pause


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=20)
    parser.add_argument("--fault", choices=LIMITS, action="append")
    args = parser.parse_args()
    faults = args.fault or list(LIMITS)
    late = 0
    with netbed.NetBed.temporary(deadline_s=60 + 15 * args.runs * len(faults)) as bed:
        bed.start_etcd(3)
        bed.make_device("2G")
        bed.mkfs()
        for node in "ab":
            bed.mount(node)
        print("| fault | runs | median s | worst s | limits s | B's own file: longest pause ms |\n"
              "|---|---|---|---|---|---|", flush=True)
        for fault in faults:
            took, pauses = zip(*(one_run(bed, fault, n) for n in range(args.runs)))
            median, worst = statistics.median(took), max(took)
            limits = [TTL_S + more for more in LIMITS[fault]]
            late += median > limits[0] or worst > limits[1]
            print(f"| {fault} | {args.runs} | {median:.2f} | {worst:.2f} | {limits[0]:.1f}, {limits[1]:.1f} "
                  f"| {max(pauses) * 1000:.0f} |", flush=True)
        bed.ctl("check")
    return 1 if late else 0


if __name__ == "__main__":
    sys.exit(main())
