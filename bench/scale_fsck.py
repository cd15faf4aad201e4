#!/usr/bin/python3
"""How the cost of `etcfsctl fsck` and of a scrub pass grows with the number of files. Needs a build, and root.

For each size, the script writes synthetic files of one block straight into a new etcd, and mounts one idle node.
It prints CPU seconds, peak memory, and the longest interval between that node's heartbeats (0.5 s if none is late).
The exit status is 1 if a task exceeds 512 MiB, takes 1.2 times as much CPU per file as at the first size, or
stretches a heartbeat interval to 1 s.
"""
import argparse
import dataclasses
import itertools
import os
import pathlib
import re
import subprocess
import sys
import threading
import time
from typing import Iterator, Optional

import synthetic
import testbed
from testbed.raw_records import Records, inode_key


class Heartbeats:
    """Times the heartbeats as etcd commits them."""

    def __init__(self, bed: testbed.Testbed) -> None:
        self._times: list[float] = []
        self._watch = subprocess.Popen(["etcdctl", "--endpoints", bed.endpoints, "watch", "-w", "json", "--prefix",
                                        f"/etcfs/{bed.fs}/beat/"], stdout=subprocess.PIPE)
        testbed.record_pid(bed.pid_file("watch"), self._watch.pid)
        threading.Thread(target=self._follow, daemon=True).start()

    def _follow(self) -> None:
        for _ in self._watch.stdout or ():
            self._times.append(time.monotonic())

    def longest_interval(self) -> float:
        """From the previous call to the next heartbeat."""
        count = max(len(self._times), 1)
        testbed.wait_for("a heartbeat", lambda: len(self._times) > count, 60)
        times, self._times = self._times, self._times[-1:]
        return max(b - a for a, b in itertools.pairwise(times))


@dataclasses.dataclass
class Cost:
    own_cpu: float
    etcd_cpu: float
    peak_mib: float
    heartbeat: float = 0


def cpu_seconds(pid: int) -> float:
    fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def measure(bed: testbed.Testbed, args: list[str], status: int = 0, daemon: Optional[int] = None) -> Cost:
    """Runs etcfsctl. `daemon` is the process that does the work for it, if any."""
    etcd = bed.member_pid(0)
    etcd_before, daemon_before = cpu_seconds(etcd), cpu_seconds(daemon) if daemon else 0
    tool = bed.spawn("tool", [testbed.bin_dir() / "etcfsctl", *args, "--etcd", bed.endpoints, "--fs", bed.fs],
                     cwd=bed.dir)
    _, ended, usage = os.wait4(tool.pid, 0)
    if os.waitstatus_to_exitcode(ended) != status:
        raise testbed.BedError(f"{' '.join(args)} failed:\n{testbed.tail(bed.log('tool'))}")
    cost = Cost(usage.ru_utime + usage.ru_stime, cpu_seconds(etcd) - etcd_before, usage.ru_maxrss / 1024)
    if daemon:
        cost.own_cpu += cpu_seconds(daemon) - daemon_before
        [peak_kib] = re.findall(r"VmHWM:\s*(\d+)", pathlib.Path(f"/proc/{daemon}/status").read_text())
        cost.peak_mib = int(peak_kib) / 1024
    return cost


def run_tasks(files: int, per_directory: int, tasks: list[str]) -> Iterator[tuple[str, Cost]]:
    with testbed.Testbed.temporary(3 * 3600) as bed:
        bed.etcd_args = (*synthetic.FILL_ARGS, "--quota-backend-bytes", 8 << 30)
        bed.start_etcd()
        bed.make_device(str(files * 4096 + (1 << 30)))
        bed.mkfs("--arena-size", "16M")
        synthetic.fill(bed, synthetic.Tree(files, per_directory, arena_blocks=4096))
        bed.mount("a", "--etcd-quota", "8G", "--mover-rate", "0", "--power-saving", "--scrub-interval", "0")
        heartbeats = Heartbeats(bed)
        for task, args, daemon in (("fsck", ["fsck", "--device", bed.device], None),
                                   ("scrub", ["scrub", "start", "--rate", "0", "--wait"], bed.serving("a"))):
            if task in tasks:
                heartbeats.longest_interval()
                cost = measure(bed, args, daemon=daemon)
                cost.heartbeat = heartbeats.longest_interval()
                yield task, cost
        bed.umount("a")
        if "repair" in tasks:
            Records(bed).write([(inode_key(3 << 24), None), ("amap/00000000/00000000", None)])
            yield "repair", measure(bed, ["fsck", "--repair", "--device", bed.device], status=1)


def main() -> int:
    tasks = ["fsck", "scrub", "repair"]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("files", type=int, nargs="*", default=[200_000, 2_000_000], help="sizes, ascending")
    parser.add_argument("--per-directory", type=int, default=1000, help="files in each directory (default: 1000)")
    parser.add_argument("--task", action="append", choices=tasks, help="may be repeated (default: all)")
    args = parser.parse_args()
    testbed.isolate_mounts()
    print("| files | task | own CPU, s | etcd CPU, s | growth | peak MiB | longest heartbeat interval, s |")
    print("|---|---|---|---|---|---|---|")
    first: dict[str, float] = {}
    passed = True
    for files in args.files:
        for task, cost in run_tasks(files, args.per_directory, args.task or tasks):
            cpu = cost.own_cpu + cost.etcd_cpu
            growth = cpu / first.setdefault(task, cpu)
            print(f"| {files:,} | {task} | {cost.own_cpu:.2f} | {cost.etcd_cpu:.2f} | {growth:.1f} "
                  f"| {cost.peak_mib:.0f} | {f'{cost.heartbeat:.2f}' if cost.heartbeat else '-'} |", flush=True)
            passed &= growth <= 1.2 * files / args.files[0] and cost.peak_mib < 512 and cost.heartbeat < 1
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
