#!/usr/bin/env python3
"""What a node that creates and writes all the time notices of another that joins, works and leaves.

Three nodes on one loop device. On node a one process makes small files, another writes a large file from
its beginning again and again; on node b a third makes small files, too. Node c comes and goes a few times. For
each time: the longest that any of these calls on a took, and how much less was written than before.
Other work on the machine shows as well, so the best run counts; `quiet` is the same for a time in which
nothing happened.

    bench/join_leave.py [--runs N]
"""

import argparse
import os
import signal
import statistics
import sys
import time

import testbed

CHUNK = 256 << 10
FILE_CHUNKS = 256
WINDOW_S = 2.0


def work(kind, directory, log):
    """Until SIGTERM: one line per call, when it began and how long it took."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # flushes the log, whose buffer holds seconds of calls
    out = open(log, "w", buffering=1 << 16)
    data = os.urandom(CHUNK)
    big = os.open(f"{directory}/big", os.O_CREAT | os.O_WRONLY) if kind == "write" else None
    i = 0
    while True:
        begin = time.monotonic()
        if kind == "write":
            os.pwrite(big, data, i % FILE_CHUNKS * CHUNK)
        else:
            os.close(os.open(f"{directory}/f{i % 5000}.{i // 5000 % 2}", os.O_CREAT | os.O_WRONLY))
            if i >= 5000:
                os.unlink(f"{directory}/f{i % 5000}.{(i // 5000 + 1) % 2}")
        out.write(f"{begin} {time.monotonic() - begin}\n")
        i += 1
        if kind == "write":
            time.sleep(0.002)  # a steady load, not all that the device takes


def calls(log, begin, end):
    found = []
    with open(log) as f:
        for line in f:
            fields = line.split()
            if len(fields) == 2 and line.endswith("\n") and begin <= float(fields[0]) < end:
                found.append(float(fields[1]))
    return found


def judge(logs, begin, end):
    """(longest call in ms, writes a second)"""
    longest = max(max(calls(log, begin, end), default=end - begin) for log in logs.values())
    return longest * 1000, len(calls(logs["write"], begin, end)) / (end - begin)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--work", nargs=3, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.work:
        return work(*args.work)
    if args.runs < 2:
        parser.error("--runs must be at least 2, because the last leave has no quiet time after it")
    with testbed.Testbed.temporary(120 + 20 * args.runs) as bed:
        bed.start_etcd()
        bed.make_device("4G")
        bed.mkfs()
        for node in ("a", "b"):
            bed.mount(node)
            for kind in ("create", "write"):
                (bed.mountpoint(node) / f"{kind}-{node}").mkdir()
        bed.mount("c")
        (bed.mountpoint("c") / "c").mkdir()
        bed.umount("c")
        logs = {}
        for node, kind in (("a", "create"), ("a", "write"), ("b", "create")):
            log = bed.dir / f"{node}-{kind}"
            bed.spawn(f"{kind}-{node}", [sys.executable, __file__, "--work", kind,
                                         bed.mountpoint(node) / f"{kind}-{node}", log])
            if node == "a":
                logs[kind] = log
        time.sleep(2)
        windows = []
        for _ in range(args.runs):
            for what in ("quiet", "join", "quiet", "leave"):
                begin = time.monotonic()
                if what == "join":
                    bed.mount("c")
                    for i in range(200):
                        (bed.mountpoint("c") / "c" / f"f{i}").write_bytes(b"x" * 10_000)
                elif what == "leave":
                    bed.umount("c")
                time.sleep(max(0.1, begin + WINDOW_S - time.monotonic()))
                windows.append((what, begin, time.monotonic()))
        time.sleep(0.5)
        for pid in ("create-a", "write-a", "create-b"):
            bed.stop(pid, signal.SIGTERM)
        found_all = [(what, *judge(logs, begin, end)) for what, begin, end in windows]
        for what in ("quiet", "join", "leave"):
            found, dips = [], []
            for i in range(1, len(found_all) - 1):  # against the times before and after
                if found_all[i][0] == what:
                    around = (found_all[i - 1][2] + found_all[i + 1][2]) / 2
                    found.append(found_all[i][1:])
                    dips.append(100 * (1 - found_all[i][2] / around))
            print(f"{what:6} longest call: best {min(f[0] for f in found):.1f} ms, median "
                  f"{statistics.median(f[0] for f in found):.1f} ms; written less: best "
                  f"{max(0, min(dips)):.1f} %, median {statistics.median(dips):+.1f} % of {args.runs}")


if __name__ == "__main__":
    sys.exit(main())
