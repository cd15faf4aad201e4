"""Draws one SVG file per group of workloads, with each filesystem's speed relative to the first one."""

import pathlib

import matplotlib  # type: ignore[import]
from comparison.report import TITLES, measured
from fsbench.results import METRICS, Document, speed
from matplotlib.figure import Figure  # type: ignore[import]

# The Okabe-Ito palette, which suits colour-blind readers.
COLOURS = ("#555555", "#0072B2", "#56B4E9", "#E69F00", "#009E73", "#D55E00", "#CC79A7", "#000000", "#F0E442")
MARKERS = "Xos^vDP*<>"


def draw(document: Document, group: str) -> Figure:
    base, *others = measured(document, group)
    names = [name for name in METRICS[group] if name in base["metrics"]]
    figure = Figure(figsize=(7.5, 1.7 + 0.27 * len(names)), layout="constrained")
    axes = figure.subplots()
    axes.axvline(1, color="black", linewidth=1)
    for position, column in enumerate(others):
        style, shift = document["columns"].index(column), 0.5 * ((position + 0.5) / len(others) - 0.5)
        rows = {row + shift: ratio for row, name in enumerate(names)
                if (ratio := speed(column["metrics"].get(name), base["metrics"][name]))}
        axes.plot(list(rows.values()), list(rows), MARKERS[style % len(MARKERS)], markersize=5.5,
                  color=COLOURS[style % len(COLOURS)], label=column["label"])
    for row in range(0, len(names), 2):
        axes.axhspan(row - 0.5, row + 0.5, color="#f2f2f2", linewidth=0, zorder=0)
    axes.set(xscale="log", ylim=(len(names) - 0.5, -0.5), yticks=range(len(names)), yticklabels=names,
             xlabel=f"Speed relative to {base['label']} (right is faster)")
    low, high = axes.get_xlim()
    steps = (1, 2, 5) if high / low < 1000 else (1,)
    ticks = [tick for power in range(-6, 7) for step in steps if low <= (tick := step * 10.0 ** power) <= high]
    axes.set_xticks(ticks, [f"{tick:g}" for tick in ticks])
    axes.minorticks_off()
    axes.grid(axis="x", color="#d0d0d0", linewidth=0.5)
    axes.legend(loc="lower center", bbox_to_anchor=(0.5, 1), ncol=min(4, len(others)), frameon=False)
    figure.suptitle(TITLES[group])
    return figure


def write(document: Document, directory: pathlib.Path) -> None:
    # Text stays text, and the same results give the same file.
    matplotlib.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "etcfs", "font.size": 9})
    for group in METRICS:
        path = directory / f"{group}.svg"
        path.unlink(missing_ok=True)
        if len(measured(document, group)) > 1:
            draw(document, group).savefig(path, metadata={"Date": None})
