"""Writes the results as JSON, Markdown tables and a plot."""

import dataclasses
import json
import pathlib
import statistics
from collections.abc import Iterable

from afs.partitions import LOCAL
from afs.steps import NATIVE_STEPS, STEPS, Run

BASELINE = "ext4"
CLONE_STEPS = ("backup", "remove-backup", *NATIVE_STEPS)


@dataclasses.dataclass
class Results:
    files: int
    setup: dict[str, str]
    runs: dict[str, list[Run]] = dataclasses.field(default_factory=dict)
    unavailable: dict[str, str] = dataclasses.field(default_factory=dict)

    def median_seconds(self, name: str) -> dict[str, float]:
        runs = self.runs.get(name, [])
        return {step: statistics.median(times) for step in STEPS + NATIVE_STEPS
                if (times := [run.seconds[step] for run in runs if step in run.seconds])}

    def worst_clone_rate(self, name: str) -> float | None:
        """Files per second in the slowest creation or removal of a clone, in any run."""
        times = [run.seconds[step] for run in self.runs[name] for step in CLONE_STEPS if step in run.seconds]
        return self.files / max(times) if times else None


def table(header: list[str], rows: Iterable[list[str]]) -> str:
    return "".join(f"| {' | '.join(row)} |\n" for row in (header, ["---"] * len(header), *rows))


def time_table(results: Results) -> str:
    medians, baseline = {name: results.median_seconds(name) for name in results.runs}, results.median_seconds(BASELINE)

    def cell(name: str, step: str) -> str:
        if (seconds := medians[name].get(step)) is None:
            return ""
        return f"{seconds:.2f} s" + (f" ({seconds / baseline[step]:.2f})" if name != BASELINE and step in baseline
                                     else "")

    rows = [[step, *(cell(name, step) for name in medians)] for step in STEPS + NATIVE_STEPS
            if any(step in times for times in medians.values())]
    rates = [results.worst_clone_rate(name) for name in medians]
    if any(rates):
        rows.append(["worst-case clone rate, files/s", *(f"{rate:,.0f}" if rate else "" for rate in rates)])
    rows.append(["verified files and directories",
                 *(f"{runs[0].verified:,}" if all(run.verified for run in runs) else "not verified"
                   for runs in results.runs.values())])
    return table(["Step", *medians], rows)


def request_rows(results: Results) -> list[list[str]]:
    rows = []
    for name, runs in results.runs.items():
        for step, counts in runs[0].fuse_requests.items():
            per_file = {operation: count / results.files for operation, count in counts.items()}
            if frequent := [f"{operation} {count:.2f}" for operation, count in per_file.items() if count >= 0.01]:
                rows.append([name, step, f"{sum(per_file.values()):.2f}", ", ".join(frequent)])
    return rows


def markdown(results: Results) -> str:
    parts = [f"A volume of {results.files:,} files. Times are medians, with their ratio to {BASELINE} in brackets.\n",
             time_table(results)]
    if rows := request_rows(results):
        parts.append(table(["Filesystem", "Step", "FUSE requests per file", "By operation"], rows))
    parts += [f"**{name} was not measured: {reason}.**\n" for name, reason in results.unavailable.items()]
    parts += [f"**{name} failed:** {run.error.splitlines()[0]}\n"
              for name, runs in results.runs.items() for run in runs if run.error]
    parts.append("".join(f"- {key}: {value}\n" for key, value in results.setup.items()))
    return "\n".join(parts)


def write(results: Results, directory: pathlib.Path) -> None:
    summary = {name: {"seconds": results.median_seconds(name),
                      "worst_clone_files_per_s": results.worst_clone_rate(name)}
               for name in results.runs}
    document = {**dataclasses.asdict(results), "summary": summary}
    (directory / "afs.json").write_text(json.dumps(document, indent=1) + "\n")
    (directory / "afs.md").write_text(markdown(results))


def write_plot(results: Results, directory: pathlib.Path) -> None:
    from afs import plot  # here, so that --help works before matplotlib is installed

    medians = {name: results.median_seconds(name) for name in results.runs}
    panels = {f"{step}, s": {name: times[step] for name, times in medians.items() if step in times} for step in STEPS}
    panels["worst-case clone, files/s"] = {name: rate for name in medians if (rate := results.worst_clone_rate(name))}
    plot.write(f"A volume of {results.files:,} files: OpenAFS, and EtcFS's native commands",
               {heading: values for heading, values in panels.items() if values}, set(LOCAL), directory / "afs.svg")
