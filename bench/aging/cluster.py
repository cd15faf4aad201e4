"""A filesystem under measurement, and the figures that a part collects on it."""
import contextlib
import dataclasses
import math
import os
import pathlib
import random
import time
from collections.abc import Iterator

import costs
import testbed

KIB, MIB, GIB, TIB = (1 << shift for shift in (10, 20, 30, 40))
BLOCK = 4096
DEADLINE_S = 3600


@dataclasses.dataclass(frozen=True)
class Figure:
    value: float
    limit: float = math.inf  # of a count; the suite fails above it
    aim: float = math.inf  # of a time, which is only reported


class Cluster:
    def __init__(self, bed: testbed.Testbed, seed: int) -> None:
        self.bed, self.random = bed, random.Random(seed)
        self.figures: dict[str, Figure] = {}
        self._metrics_ports: dict[str, int] = {}

    def create(self, device_bytes: int, *mkfs_options: str) -> None:
        self.bed.start_etcd()
        self.bed.make_device(f"{device_bytes // MIB}M")
        self.bed.mkfs(*mkfs_options)

    def mount(self, node: str, *options: str) -> pathlib.Path:
        """Without polling and scrubbing, the costs are those of the measured work."""
        self._metrics_ports[node] = port = testbed.free_port()
        return pathlib.Path(self.bed.mount(node, "--power-saving", "--scrub-interval", "0",
                                           "--metrics", f"127.0.0.1:{port}", *options))

    @staticmethod
    def ctl(*words: object) -> str:
        return testbed.run([testbed.bin_dir() / "etcfsctl", *words], DEADLINE_S).stdout

    def extents(self, file: pathlib.Path) -> int:
        return self.ctl("extents", "--json", file).count('"file_block"')

    def live_bytes(self) -> float:
        """etcd's database without history and free space. Its metric follows the next commit."""
        self.bed.etcdctl("compact", "--physical", self.bed.etcd_revision(), "--command-timeout=100s")
        self.bed.etcdctl("defrag", "--command-timeout=100s")
        time.sleep(1.2)
        return float(self.bed.etcd_counter("etcd_mvcc_db_total_size_in_use_in_bytes"))

    @contextlib.contextmanager
    def measured(self, name: str, node: str, requests: float = math.inf, kib: float = math.inf) -> Iterator[None]:
        """Adds the duration of the block, and its traffic with etcd under these limits."""
        before, begin = costs.counters(self.bed, node), time.monotonic()
        yield
        seconds, after = time.monotonic() - begin, costs.counters(self.bed, node)
        self.figures[f"{name}: ms"] = Figure(seconds * 1000)
        self.figures[f"{name}: etcd requests"] = Figure(after["etcd_requests"] - before["etcd_requests"], requests)
        self.figures[f"{name}: etcd traffic, KiB"] = Figure((after["etcd_bytes"] - before["etcd_bytes"]) / KIB, kib)

    def note_daemon(self, node: str, when: str, memory_limit_mib: float = 512) -> None:
        """Both figures are peaks since the serving process started."""
        page = testbed.http_get(self._metrics_ports[node], "/metrics")
        hold_ms = costs.metric(page, "etcfs_event_loop_longest_hold_seconds") * 1000
        self.figures[f"{when}: longest hold of the event loop, ms"] = Figure(hold_ms, aim=20)
        self.figures[f"{when}: memory, MiB"] = Figure(costs.memory_mib(self.bed.serving(node), "VmHWM"),
                                                      memory_limit_mib)

    def finish(self) -> None:
        for node in self._metrics_ports:
            if self.bed.pid(node):
                self.bed.umount(node)
        self.bed.ctl("check", timeout=DEADLINE_S)
        if problems := self.bed.error_lines() + self.bed.etcdctl("alarm", "list").stdout.splitlines():
            raise testbed.BedError("\n".join(problems))


def write_synced(file: pathlib.Path, offsets: range, length: int = BLOCK) -> None:
    data = os.urandom(length)
    with open(os.open(file, os.O_WRONLY | os.O_CREAT), "wb", buffering=0) as opened:
        for offset in offsets:
            os.pwrite(opened.fileno(), data, offset)
        os.fsync(opened.fileno())


def preallocate(file: pathlib.Path, size: int) -> None:
    testbed.run(["fallocate", "--length", size, file], DEADLINE_S)
