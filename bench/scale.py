#!/usr/bin/python3
"""Measures whether the costs of a node grow with the number of files. Needs a build, and root.

For each size, the script writes files of 100 bytes straight into an etcd of its own, and restarts that etcd.

  operations  A new node mounts, looks up 200 random files, and creates and syncs 2,000 files in 200 random
              directories. A second node does the same and is killed, and the first takes one of its files over.
              The sizes alternate, and the table has the medians.
  walk        One node reads the attributes of all files, which fills its caches.
  volume      One node snapshots, scrubs and clones a volume. This task has a filesystem of its own.

The exit status is 1 if a daemon exceeds 512 MiB, or an operation costs more than twice as much as at the first size.
With the default sizes, etcd needs 14 GiB of memory and 8 GiB of disk.
"""
import argparse
import contextlib
import json
import os
import pathlib
import random
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from typing import Any

import synthetic
import testbed
from costs import counters, cpu_seconds, memory_mib

TASKS = ("operations", "walk", "volume")
MEMORY_LIMIT_MIB, GROWTH_LIMIT = 512, 2
SAMPLES, FILES_PER_SAMPLE = 200, 10
DEADLINE_S = 6 * 3600
MIB = 1 << 20
QUOTA_ARGS = ("--quota-backend-bytes", 8 << 30)
COSTS = {"seconds": ".3f", "daemon_cpu_s": ".3f", "etcd_cpu_s": ".3f", "etcd_requests": ",.0f", "etcd_bytes": ",.0f"}
COLUMNS = {**COSTS, "daemon_mib": ".0f"}

Figures = dict[str, float]


class Filesystem:
    """A synthetic tree in an etcd of its own, on a sparse device of 1 TiB."""

    def __init__(self, bed: testbed.Testbed, tree: synthetic.Tree, ttl: str) -> None:
        self.bed, self.tree, self._ttl = bed, tree, ttl
        filled = bed.dir / "filled.json"
        if not filled.exists():
            filled.write_text(json.dumps(self._fill()))
        else:
            bed.device = testbed.attach_loop(bed.dir / "disk.img")
            bed.ports = json.loads((bed.dir / "etcd.json").read_text())
        bed.etcd_args = QUOTA_ARGS
        begin = time.monotonic()
        self._etcd: int = bed.start_member(0).pid
        bed.wait_member(0, DEADLINE_S)
        self.store: Figures = {**json.loads(filled.read_text()), "start_s": time.monotonic() - begin,
                               "start_cpu_s": cpu_seconds(self._etcd), "heap_mib": memory_mib(self._etcd, "RssAnon")}
        bed.ctl("upgrade")  # the tree has a key for every chunk of the free map

    def _fill(self) -> Figures:
        bed = self.bed
        testbed.say(f"writing {self.tree.files:,} files into etcd")
        bed.etcd_args = (*QUOTA_ARGS, *synthetic.FILL_ARGS)
        bed.start_etcd()
        bed.make_device("1024G")
        bed.mkfs()
        begin = time.monotonic()
        synthetic.fill(bed, self.tree)
        seconds = time.monotonic() - begin
        bed.stop_member(0, signal.SIGTERM, DEADLINE_S)
        return {"fill_s": seconds, "database_mib": (bed.dir / "etcd-0/member/snap/db").stat().st_blocks * 512 / MIB}

    def mount(self, node: str) -> pathlib.Path:
        """Without polling, CPU time counts only work. With this quota, no node writes ballast during a measurement."""
        point: pathlib.Path = self.bed.mount(node, "--etcd-quota", "128G", "--power-saving", "--scrub-interval", "0",
                                             "--ttl", self._ttl)
        return point

    @contextlib.contextmanager
    def measured(self, node: str, rows: dict[str, Figures], name: str) -> Iterator[None]:
        """Adds a row with the costs of the block, and the daemon's peak memory since it started."""
        before, begin = counters(self.bed, node), time.monotonic()
        yield
        seconds, after = time.monotonic() - begin, counters(self.bed, node)
        rows[name] = {"seconds": seconds, **{cost: after[cost] - before[cost] for cost in after},
                      "daemon_mib": memory_mib(self.bed.serving(node), "VmHWM")}

    def create_files(self, top: pathlib.Path) -> pathlib.Path:
        """Returns the last one."""
        for _ in range(SAMPLES):
            directory = top / self.tree.directory_path(random.randrange(self.tree.directories))
            for _ in range(FILES_PER_SAMPLE):
                path = directory / f"new-{random.getrandbits(64):016x}"
                path.write_bytes(b"x" * 100)
        testbed.syncfs(top)
        return path

    def operations(self) -> dict[str, Figures]:
        rows: dict[str, Figures] = {}
        with self.measured("a", rows, "mount"):
            top = self.mount("a")
            (top / synthetic.TOP_NAME).stat()
        with self.measured("a", rows, "lookup"):
            for _ in range(SAMPLES):
                (top / self.tree.file_path(random.randrange(self.tree.files))).stat()
        with self.measured("a", rows, "create"):
            self.create_files(top)
        other = self.mount("b")
        held = top / self.create_files(other).relative_to(other)
        with self.measured("a", rows, "takeover"):
            self.bed.kill("b")
            with held.open("ab", buffering=0) as file:
                file.write(b"y")
                os.fsync(file.fileno())
        self.bed.umount("a")
        return rows

    def walk(self, most: int) -> dict[str, Figures]:
        rows: dict[str, Figures] = {}
        top, directories = self.mount("a"), min(self.tree.directories, -(-most // self.tree.per_directory))
        expected = min(self.tree.files, directories * self.tree.per_directory)
        with self.measured("a", rows, "walk"):
            found = subprocess.run(["find", "-files0-from", "-", "-name", "file-*", "-size", "100c", "-printf", "."],
                                   input="".join(f"{self.tree.directory_path(n)}\0" for n in range(directories)),
                                   cwd=top, stdout=subprocess.PIPE, text=True, check=True).stdout
        if len(found) != expected:
            raise testbed.BedError(f"the walk found {len(found)} files instead of {expected}")
        rows["walk"]["files"] = expected
        with self.measured("a", rows, "create after walk"):
            self.create_files(top)
        self.bed.umount("a")
        return rows

    def volume(self) -> Iterator[dict[str, Figures]]:
        rows: dict[str, Figures] = {}
        top, name = self.mount("a"), f"copy-{random.getrandbits(32):08x}"
        volume, etcfsctl = top / synthetic.TOP_NAME, testbed.bin_dir() / "etcfsctl"
        commands: dict[str, list[str | pathlib.Path]] = {
            "snapshot": ["snapshot", "create", volume, name],
            "scrub": ["scrub", "start", "--rate", "0", "--wait", "--etcd", self.bed.endpoints, "--fs", self.bed.fs],
            "clone": ["volume", "clone", volume / ".snapshots" / name, name]}
        for task, words in commands.items():
            pathlib.Path(f"/proc/{self.bed.serving('a')}/clear_refs").write_text("5")  # resets VmHWM
            with self.measured("a", rows, task):
                testbed.run([etcfsctl, *words], timeout=DEADLINE_S)
            yield {task: rows[task]}
        self.bed.umount("a")


@contextlib.contextmanager
def filesystem(tree: synthetic.Tree, args: argparse.Namespace) -> Iterator[Filesystem]:
    kept = args.keep / str(tree.files) if args.keep and not tree.is_volume else None
    if kept and kept.exists() and not (kept / "filled.json").exists():
        raise testbed.BedError(f"{kept} has no complete filesystem: remove it")
    bed = testbed.Testbed(kept) if kept else testbed.Testbed.temporary(DEADLINE_S)
    try:
        yield Filesystem(bed, tree, args.ttl)
    except (OSError, subprocess.SubprocessError):
        testbed.show_logs(bed.dir)
        raise
    finally:
        if kept:
            testbed.teardown(kept, keep_files=True)
        else:
            bed.close()


class Results:
    """Rewrites the JSON file after each measurement."""

    def __init__(self, path: pathlib.Path | None) -> None:
        self._path = path
        self.stores: dict[int, Figures] = {}
        self.runs: dict[str, dict[int, list[Figures]]] = {}

    def add(self, files: int, rows: dict[str, Figures]) -> None:
        for name, row in rows.items():
            self.runs.setdefault(name, {}).setdefault(files, []).append(row)
            testbed.say(f"{files:,} files: {name} took {row['seconds']:.2f} s")
        if self._path:
            report = {"etcd": self.stores, "summary": self.summary(), "missed": self.missed(), "runs": self.runs}
            self._path.write_text(json.dumps(report, indent=1) + "\n")

    def summary(self) -> list[dict[str, Any]]:
        return [{"operation": name, "files": files, "daemon_mib": max(run["daemon_mib"] for run in runs),
                 **{cost: statistics.median(run[cost] for run in runs) for cost in COSTS}}
                for name, sizes in self.runs.items() for files, runs in sizes.items()]

    def missed(self) -> list[str]:
        missed: list[str] = []
        first: dict[str, dict[str, Any]] = {}
        for row in self.summary():
            base = first.setdefault(row["operation"], row)
            over = ["daemon_mib"] if row["daemon_mib"] > MEMORY_LIMIT_MIB else []
            if row["operation"] in ("mount", "lookup", "create", "takeover"):
                over += [cost for cost in COSTS if row[cost] > GROWTH_LIMIT * base[cost]]
            missed += [f"{row['operation']} with {row['files']:,} files: {figure}" for figure in over]
        return missed

    def show(self) -> None:
        print(f"| operation | files | {' | '.join(COLUMNS)} |\n{'|---' * (len(COLUMNS) + 2)}|")
        for row in self.summary():
            cells = " | ".join(format(row[column], style) for column, style in COLUMNS.items())
            print(f"| {row['operation']} | {row['files']:,} | {cells} |")
        print()
        for files, store in self.stores.items():
            print(f"etcd with {files:,} files: " + ", ".join(f"{name} {value:,.0f}" for name, value in store.items()))
        print(f"Missed limits: {'; '.join(self.missed())}" if self.missed() else "All limits are kept.")


def measure(args: argparse.Namespace, results: Results) -> None:
    tasks = args.task or TASKS
    with contextlib.ExitStack() as stack:
        sizes = args.files if {"operations", "walk"} & set(tasks) else []
        systems = [stack.enter_context(filesystem(synthetic.Tree(files), args)) for files in sizes]
        results.stores = {system.tree.files: system.store for system in systems}
        for run in range(args.repeat if "operations" in tasks else 0):
            for system in reversed(systems) if run % 2 else systems:
                results.add(system.tree.files, system.operations())
        for system in systems if "walk" in tasks else ():
            results.add(system.tree.files, system.walk(args.walk or system.tree.files))
    if "volume" in tasks:
        with filesystem(synthetic.Tree(args.volume_files, is_volume=True), args) as system:
            for rows in system.volume():
                results.add(args.volume_files, rows)


def count(text: str) -> int:
    if not 0 < int(text) <= 100_000_000:
        raise argparse.ArgumentTypeError("must be between 1 and 100000000")
    return int(text)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("files", type=count, nargs="*", default=[1_000_000, 10_000_000],
                        help="the sizes (default: 1000000 10000000)")
    parser.add_argument("--task", action="append", choices=TASKS, help="may be repeated (default: all)")
    parser.add_argument("--repeat", type=count, default=5, metavar="N", help="runs of the operations (default: 5)")
    parser.add_argument("--walk", type=count, metavar="FILES", help="end the walk after so many (default: all)")
    parser.add_argument("--volume-files", type=count, default=2_000_000, metavar="FILES", help="default: 2000000")
    parser.add_argument("--ttl", default="3s", help="of the nodes; a takeover waits for it (default: 3s)")
    parser.add_argument("--keep", type=pathlib.Path, metavar="DIR", help="keep the filesystems here, and reuse them")
    parser.add_argument("--json", type=pathlib.Path, metavar="FILE", help="also write the results here")
    args = parser.parse_args()
    args.files = sorted(set(args.files))
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("scale: terminated"))
    testbed.isolate_mounts()
    results = Results(args.json)
    try:
        measure(args, results)
    finally:
        if results.runs:
            results.show()
    return 1 if results.missed() else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (testbed.BedError, subprocess.SubprocessError, OSError) as error:
        sys.exit(f"scale: {error}")
