"""Collects the runs, and presents their medians as a table and as JSON."""

import json
import pathlib
import statistics

from sharing.clients import Figures

Key = tuple[str, int, str]  # workload, nodes, filesystem

# The heading and format of each figure.
FIGURES = {"p99_ms": ("p99, ms", ".1f"), "slowest_ms": ("slowest, ms", ".0f"), "least_share": ("least share", ".2f"),
           "handoffs_per_op": ("handoffs", ".2f"), "commits_per_op": ("commits", ".2f"),
           "fuse_requests_per_op": ("FUSE", ".1f"), "peer_requests_per_op": ("peer", ".1f")}


class Report:
    def __init__(self, filesystems: list[str]) -> None:
        self._filesystems = filesystems
        self._runs: dict[Key, list[Figures]] = {}

    def add(self, key: Key, figures: Figures) -> None:
        self._runs.setdefault(key, []).append(figures)

    def medians(self) -> dict[Key, Figures]:
        workloads = [workload for workload, _, _ in self._runs]
        keys = sorted(self._runs, key=lambda key: (workloads.index(key[0]), key[1], self._filesystems.index(key[2])))
        return {key: {name: statistics.median(run[name] for run in self._runs[key]) for name in self._runs[key][0]}
                for key in keys}

    def save(self, path: pathlib.Path) -> None:
        rows = [{"workload": key[0], "nodes": key[1], "filesystem": key[2], **figures,
                 "runs_per_s": [run["per_s"] for run in self._runs[key]]} for key, figures in self.medians().items()]
        path.write_text(json.dumps(rows, indent=1) + "\n")

    def table(self) -> str:
        medians, first = self.medians(), self._filesystems[0]

        def ratio(over: Key, under: Key) -> str:
            known = over != under and over in medians and under in medians
            return f"{medians[over]['per_s'] / medians[under]['per_s']:.2f}" if known else ""

        lines = [["workload", "nodes", "filesystem", "per second", f"{first} / this", "to 1 node", "to 2 nodes",
                  *(heading for heading, _ in FIGURES.values())]]
        for key, figures in medians.items():
            workload, nodes, filesystem = key
            lines.append([workload, str(nodes), filesystem, f"{figures['per_s']:,.{int(figures['per_s'] < 100)}f}",
                          ratio((workload, nodes, first), key), ratio(key, (workload, 1, filesystem)),
                          ratio(key, (workload, 2, filesystem)) if nodes > 2 else "",
                          *(format(figures[name], spec) if name in figures else ""
                            for name, (_, spec) in FIGURES.items())])
        widths = {i: max(map(len, column)) for i, column in enumerate(zip(*lines)) if any(column[1:])}
        return "\n".join("  ".join(line[i].rjust(width) if i else line[i].ljust(width)
                                   for i, width in widths.items()).rstrip() for line in lines)
