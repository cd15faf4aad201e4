"""Writes the Markdown report of a comparison."""

import json
import statistics

from fsbench import tables
from fsbench.results import METRICS, Document, speed

TITLES = {"meta": "Metadata", "tree": "Trees of small files", "sync": "Synced writes", "data": "Large files",
          "two": "Two nodes", "vis": "Time to see another node's change"}


def measured(document: Document, group: str) -> list[Document]:
    """Returns the columns with results in this group. The first one is the base of the ratios."""
    return [column for column in document["columns"] if column["metrics"].keys() & METRICS[group]]


def group_section(columns: list[Document], group: str) -> list[str]:
    base = columns[0]
    counts = sorted({len(column["metrics"][name]["runs"])
                     for column in columns for name in METRICS[group] if name in column["metrics"]})
    means = []
    for column in columns[1:]:
        ratios = (speed(column["metrics"].get(name), base["metrics"].get(name)) for name in METRICS[group])
        if known := [ratio for ratio in ratios if ratio]:
            means.append(f"{column['label']} {tables.factor(statistics.geometric_mean(known))}")
    return [f"## {TITLES[group]}",
            f"Medians; runs: {' or '.join(map(str, counts))}. Speed relative to {base['label']} is in brackets."
            + (f" Geometric means: {', '.join(means)}." if means else ""),
            tables.speeds(columns, base, METRICS[group], "md")]


def markdown(document: Document) -> str:
    columns = document["columns"]
    facts = {"Started": document["started"], "Duration": f"{document['seconds']} s", **document["machine"],
             "Options": json.dumps(document["options"])}
    parts = ["# Filesystem comparison", f"    {document['command']}",
             "\n".join(f"- {name}: {value}" for name, value in facts.items()),
             "\n".join(f"- **{column['label']}** ({column.get('version', 'did not start')}): {column.get('setup', '')}"
                       for column in columns)]
    for group in METRICS:
        if present := measured(document, group):
            parts += group_section(present, group)
    if checked := [column for column in columns if column["checks"]]:
        failed = (f"{column['label']} {sum(check['violations'] > 0 for check in column['checks'].values())} "
                  f"of {len(column['checks'])}" for column in checked)
        parts += ["## Coherence", f"Failed checks: {', '.join(failed)}. A cell has violations / attempts and the "
                  "longest delay. NEVER means that the value was still wrong after 3 s.",
                  tables.coherence(checked, "md")]
    if problems := [line for column in columns for line in tables.problems(column)]:
        parts += ["## Failures", "\n".join("    " + line for line in "\n".join(problems).splitlines())]
    return "\n\n".join(parts) + "\n"
