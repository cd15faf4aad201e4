"""Draws one panel of bars for each step."""

import pathlib

import matplotlib  # type: ignore[import]
from matplotlib.figure import Figure  # type: ignore[import]

COLUMNS, LOCAL_COLOUR, ETCFS_COLOUR = 4, "#777777", "#0072B2"


def write(title: str, panels: dict[str, dict[str, float]], local: set[str], path: pathlib.Path) -> None:
    """`panels` has a value for each filesystem under each panel's title."""
    matplotlib.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "etcfs", "font.size": 9})
    names = list(dict.fromkeys(name for values in panels.values() for name in values))
    rows = -(-len(panels) // COLUMNS)
    figure = Figure(figsize=(10, 0.5 + rows * (0.5 + 0.25 * len(names))), layout="constrained")
    figure.suptitle(title)
    for index, (heading, values) in enumerate(panels.items()):
        axes = figure.add_subplot(rows, COLUMNS, index + 1)
        bars = axes.barh([names.index(name) for name in values], list(values.values()),
                         color=[LOCAL_COLOUR if name in local else ETCFS_COLOUR for name in values])
        axes.bar_label(bars, [f"{value:,.0f}" if value >= 100 else f"{value:.3g}" for value in values.values()],
                       padding=2)
        axes.set(title=heading, xticks=[], xlim=(0, 1.4 * max(values.values())), ylim=(len(names) - 0.5, -0.5))
        axes.set_yticks(range(len(names)), [""] * len(names) if index % COLUMNS else names)
        axes.spines[["top", "right", "bottom"]].set_visible(False)
    figure.savefig(path, metadata={"Date": None})
