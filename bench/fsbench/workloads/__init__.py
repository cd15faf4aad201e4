"""All workloads in the order in which they run. Each module of this package is one group."""

import dataclasses
import fnmatch
from collections.abc import Callable

from fsbench.context import Context
from fsbench.workloads import data, meta, sync, tree, two, vis

GROUPS = {"meta": meta.WORKLOADS, "tree": tree.WORKLOADS, "sync": sync.WORKLOADS, "data": data.WORKLOADS,
          "two": two.WORKLOADS, "vis": vis.WORKLOADS}
TWO_NODE_GROUPS = ("two", "vis")


@dataclasses.dataclass(frozen=True)
class Workload:
    group: str
    run: Callable[[Context], None]

    @property
    def name(self) -> str:
        return self.run.__name__

    @property
    def doc(self) -> str:
        return " ".join((self.run.__doc__ or "").split())

    @property
    def two(self) -> bool:
        return self.group in TWO_NODE_GROUPS


WORKLOADS = [Workload(group, function) for group, functions in GROUPS.items() for function in functions]


def matching(patterns: str) -> set[Workload]:
    found: set[Workload] = set()
    for pattern in filter(None, patterns.split(",")):
        matches = {each for each in WORKLOADS if each.group == pattern or fnmatch.fnmatch(each.name, pattern)}
        if not matches:
            raise ValueError(f"no workload or group matches {pattern!r}")
        found |= matches
    return found


def choose(only: str | None, skip: str | None, two_nodes: bool) -> list[Workload]:
    """`only` and `skip` are comma-separated names, groups or globs."""
    wanted = (matching(only) if only else set(WORKLOADS)) - matching(skip or "")
    return [workload for workload in WORKLOADS if workload in wanted and (two_nodes or not workload.two)]
