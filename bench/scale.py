#!/usr/bin/env python3
"""How the cost of `etcfsctl fsck` and of a scrub pass grows with the number of files. Needs a build, and root.

For each size, the script writes synthetic files of one block straight into a new etcd, and mounts one idle node.
It prints CPU seconds, peak memory, and the longest interval between that node's heartbeats (0.5 s if none is late).
The exit status is 1 if a task exceeds 512 MiB, takes 1.2 times as much CPU per file as at the first size, or
stretches a heartbeat interval to 1 s.
"""
import argparse
import concurrent.futures
import dataclasses
import itertools
import os
import pathlib
import re
import stat
import subprocess
import sys
import threading
import time
from typing import Iterator, Optional

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent / "tests" / "e2e"))
import testbed  # type: ignore[import]  # noqa: E402
from raw_records import Records, entry_key, inode_key, message  # type: ignore[import]  # noqa: E402

ROOT = 1 << 24
ARENA_BLOCKS = 4096
KEYS_PER_TXN = 2000
TIMES = message(dict.fromkeys((6, 7, 8, 9), message({1: 3_500_000_000, 2: 123_456_789})))


def directory(ino: int, entries: int, subdirectories: int) -> tuple[str, bytes]:
    return inode_key(ino), TIMES + message({1: stat.S_IFDIR | 0o755, 4: 2 + subdirectories, 15: ROOT, 16: ino >> 24,
                                            17: entries + 1, 18: entries + 16})


def synthetic_records(files: int, per_directory: int) -> Iterator[tuple[str, bytes]]:
    """File n has block n + 1."""
    starts = range(0, files, per_directory)
    yield directory(ROOT, len(starts), len(starts))
    yield "counter/family", message({1: len(starts) + 2})
    attributes = message({1: stat.S_IFREG | 0o644, 2: 1000, 3: 1000, 4: 1, 5: 100}) + TIMES
    for number, start in enumerate(starts):
        parent, count = (number + 2) << 24, min(per_directory, files - start)
        yield directory(parent, count, 0)
        yield entry_key(ROOT, f"dir-{number}"), message({1: parent, 2: 4, 3: number + 16})
        for index in range(1, count + 1):
            yield entry_key(parent, f"file-{start + index:012}"), message({1: parent + index, 2: 8, 3: index + 15})
            yield inode_key(parent + index), attributes + message({13: message({2: start + index, 3: 1})})
    for arena, first in enumerate(range(0, files + 1, ARENA_BLOCKS)):
        bits = (1 << min(ARENA_BLOCKS, files + 1 - first)) - (2 if arena == 0 else 1)
        yield f"amap/{arena:08x}/00000000", message({1: bits.to_bytes(ARENA_BLOCKS // 8, "little")})
        yield f"arena/{arena:08x}", message({4: bits.bit_count()})


def fill(bed: testbed.Testbed, records: Iterator[tuple[str, bytes]]) -> None:
    with concurrent.futures.ThreadPoolExecutor(2) as pool:
        pending = []
        while batch := list(itertools.islice(records, KEYS_PER_TXN)):
            pending.append(pool.submit(Records(bed).write, batch))
            if len(pending) > 2:
                pending.pop(0).result()
        for write in pending:
            write.result()


class Heartbeats:
    """Times the heartbeats as etcd commits them."""

    def __init__(self, bed: testbed.Testbed) -> None:
        self._times: list[float] = []
        self._watch = subprocess.Popen(["etcdctl", "--endpoints", bed.endpoints, "watch", "-w", "json", "--prefix",
                                        f"/etcfs/{bed.fs}/beat/"], stdout=subprocess.PIPE)
        testbed.record_pid(bed.dir / "pids" / "watch", self._watch.pid)
        threading.Thread(target=self._follow, daemon=True).start()

    def _follow(self) -> None:
        for _ in self._watch.stdout or ():
            self._times.append(time.monotonic())

    def longest_interval(self) -> float:
        """From the previous call to the next heartbeat."""
        count, deadline = len(self._times), time.monotonic() + 60
        while len(self._times) <= max(count, 1):
            if time.monotonic() > deadline:
                raise testbed.BedError("the node sends no heartbeats")
            time.sleep(0.02)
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
    etcd = testbed.recorded_pid(bed.dir / "pids" / "etcd-0")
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
        bed.etcd_args = ("--max-txn-ops", KEYS_PER_TXN, "--quota-backend-bytes", 8 << 30)
        bed.start_etcd()
        bed.make_device(str(files * 4096 + (1 << 30)))
        bed.mkfs("--arena-size", "16M")
        fill(bed, synthetic_records(files, per_directory))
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
            Records(bed).write([(inode_key(2 << 24), None), ("amap/00000000/00000000", None)])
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
