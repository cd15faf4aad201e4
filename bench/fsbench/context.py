"""The interface between a workload and its run: directories, sizes, input files and results."""

import argparse
import os
import subprocess
import time
from typing import Any

from fsbench import archive, checks
from fsbench.files import MIB, pattern, touch, write_all
from fsbench.timing import CLOCK, Ops, latency_summary, run_ops

WORK_DIRECTORY = "fsbench-work"


class Skip(Exception):
    """The workload cannot run on this machine."""


class Context:
    def __init__(self, args: argparse.Namespace) -> None:
        self.args = args
        self.a: str = os.path.join(args.a, WORK_DIRECTORY)
        self.limit: float = args.max_seconds
        self.metrics: dict[str, Any] = {}
        self.checks: dict[str, Any] = {}
        self.wipe_failures: list[str] = []
        self.serial = 0
        # Input files that exist now. Later workloads reuse them.
        self.file_sets: dict[str, list[str]] = {}
        self.big_files: set[tuple[str, int]] = set()
        self.unpacked_tree: str | None = None

    def count(self, n: int, least: int = 8) -> int:
        return max(least, int(n * self.args.scale))

    def size(self, size: int, least: int = MIB) -> int:
        """Scales a size and rounds it down to whole MiB."""
        return max(least, int(size * self.args.scale) // MIB * MIB)

    def fresh(self, name: str) -> str:
        """Creates an empty directory on A."""
        path = os.path.join(self.a, name)
        self.wipe(path, strict=True)
        os.makedirs(path)
        return path

    def fresh_on_both(self, name: str) -> tuple[str, str]:
        """Returns the paths of an empty directory on A and B. Its name is new, so B has nothing cached for it."""
        self.serial += 1
        name = f"{name}-{self.serial}"
        on_a, on_b = self.fresh(name), os.path.join(self.args.b, WORK_DIRECTORY, name)
        deadline = CLOCK() + 30
        while not os.path.isdir(on_b):
            if CLOCK() > deadline:
                raise RuntimeError(f"{name} never appeared on B")
            time.sleep(0.05)
        return on_a, on_b

    def wipe(self, path: str, strict: bool = False) -> None:
        """Runs rm -rf. Without `strict`, a failure is recorded but does not fail the workload."""
        if not os.path.lexists(path):
            return
        try:
            self.command(["rm", "-rf", path])
        except (RuntimeError, subprocess.TimeoutExpired) as error:
            if strict:
                raise
            self.wipe_failures.append(str(error))

    def put(self, name: str, value: float, unit: str, **details: float) -> None:
        better = "lower" if unit in ("s", "ms", "us") else "higher"
        metric = self.metrics.setdefault(name, {"unit": unit, "better": better, "runs": []})
        metric["runs"].append(value)
        metric.update(details)

    def put_rate(self, name: str, n: int, seconds: float) -> None:
        self.put(name, n / seconds, "ops/s", n=n, seconds=round(seconds, 4))

    def put_ops(self, name: str, ops: Ops) -> None:
        self.put(name, ops.rate, "ops/s", n=ops.n, seconds=round(ops.seconds, 4), **latency_summary(ops.latencies))

    def check(self, name: str, level: str) -> checks.Check:
        return checks.Check(self.checks.setdefault(name, checks.new_record(level)))

    def command(self, argv: list[str], env: dict[str, str] | None = None, ok: tuple[int, ...] = (0,)) -> float:
        """Runs a command and returns its duration. Raises if it fails or times out."""
        begin = CLOCK()
        done = subprocess.run(argv, env=env, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL,
                              stderr=subprocess.PIPE, timeout=self.args.cmd_timeout)
        seconds = CLOCK() - begin
        if done.returncode not in ok:
            message = done.stderr.decode(errors="replace")[-300:]
            raise RuntimeError(f"{' '.join(argv[:4])}: exit {done.returncode}: {message}")
        return seconds

    def cold(self) -> None:
        """Empties the caches of node A and of the kernel."""
        subprocess.run(["sync", "-f", self.args.a], check=False)
        if self.args.remount_cmd:
            try:
                subprocess.run(self.args.remount_cmd, shell=True, check=True, stdin=subprocess.DEVNULL,
                               stdout=subprocess.DEVNULL, timeout=180)
            except subprocess.SubprocessError as error:
                # Later workloads would measure the filesystem below the mount point.
                raise SystemExit(f"fsbench: --remount-cmd failed: {error}") from error
        subprocess.run(["sync"], check=False)
        try:
            with open("/proc/sys/vm/drop_caches", "w") as file:
                file.write("3\n")
        except OSError as error:
            if not self.args.remount_cmd:
                raise Skip(f"cannot drop caches: {error}") from error

    def file_set(self, name: str, n: int) -> list[str]:
        """Returns the paths of up to `n` empty files in one directory, and creates them if necessary."""
        if name not in self.file_sets:
            directory = self.fresh(name)
            paths = [f"{directory}/f{i:06d}" for i in range(n)]
            self.file_sets[name] = paths[:run_ops(paths, touch, self.limit).n]
        return self.file_sets[name]

    def tree_archive(self) -> str:
        return archive.cached_archive(self.count(20000, 40), self.count(2000, 4))

    def tree(self) -> str:
        """Returns the directory with the unpacked archive, and unpacks it if necessary."""
        if self.unpacked_tree is None:
            directory = self.fresh("tree")
            self.command(["tar", "-xf", self.tree_archive(), "-C", directory])
            self.unpacked_tree = directory
        return self.unpacked_tree

    def big_file(self, name: str, size: int) -> str:
        """Returns the path of a synced file of this size, and writes it if necessary."""
        path = os.path.join(self.a, name)
        if (name, size) not in self.big_files:
            block = pattern(1)
            fd = os.open(path, os.O_CREAT | os.O_TRUNC | os.O_WRONLY, 0o644)
            try:
                for _ in range(size // MIB):
                    write_all(fd, block)
                os.fsync(fd)
            finally:
                os.close(fd)
            self.big_files.add((name, size))
        return path
