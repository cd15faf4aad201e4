"""Timed loops and their latency percentiles."""

import dataclasses
import time
from collections.abc import Callable, Iterable
from typing import TypeVar

CLOCK = time.perf_counter  # CLOCK_MONOTONIC, so values from different processes are comparable

Item = TypeVar("Item")


@dataclasses.dataclass
class Ops:
    """The result of a timed loop."""

    n: int
    seconds: float
    latencies: list[float]

    @property
    def rate(self) -> float:
        return self.n / self.seconds if self.seconds > 0 else 0.0


def run_ops(items: Iterable[Item], operation: Callable[[Item], object], limit_s: float) -> Ops:
    """Calls `operation` for each item, and stops early after `limit_s`."""
    latencies: list[float] = []
    add, clock = latencies.append, CLOCK
    start = previous = clock()
    deadline = start + limit_s
    for item in items:
        operation(item)
        now = clock()
        add(now - previous)
        previous = now
        if now > deadline:
            break
    return Ops(len(latencies), previous - start, latencies)


def percentile(values: list[float], percent: int) -> float:
    return sorted(values)[min(len(values) - 1, int(len(values) * percent / 100.0))]


def latency_summary(seconds: list[float]) -> dict[str, float]:
    ranks = {"p50_us": 50, "p95_us": 95, "p99_us": 99, "max_us": 100}
    return {name: round(percentile(seconds, rank) * 1e6, 1) for name, rank in ranks.items()} if seconds else {}
