"""Formats results as tables, in plain text or Markdown."""

from fsbench.results import Document, ordered, speed


def number(value: float) -> str:
    if abs(value) >= 1e6:
        return f"{value / 1e6:.2f}M"
    if abs(value) >= 1e4:
        return f"{value / 1e3:.1f}k"
    return f"{value:.0f}" if abs(value) >= 100 else f"{value:.3g}"


def factor(ratio: float) -> str:
    return f"{ratio:.{0 if ratio >= 10 else 2 if ratio >= 0.095 else 3}f}x"


def table(head: list[str], rows: list[list[str]], style: str) -> str:
    if style == "md":
        lines = ["| " + " | ".join(cell.replace("|", r"\|") for cell in row) + " |" for row in [head, *rows]]
        lines.insert(1, "|---|" + "---:|" * (len(head) - 1))
        return "\n".join(lines)
    widths = [max(map(len, column)) for column in zip(head, *rows)]
    return "\n".join("  ".join([row[0].ljust(widths[0]), *map(str.rjust, row[1:], widths[1:])])
                     for row in [head, *rows])


def speeds(documents: list[Document], base: Document, names: list[str], style: str) -> str:
    rows = []
    for name in names:
        metrics = [document["metrics"].get(name) for document in documents]
        if not any(metrics):
            continue
        row = [name, next(metric["unit"] for metric in metrics if metric)]
        for document, metric in zip(documents, metrics):
            ratio = None if document is base else speed(metric, base["metrics"].get(name))
            row.append((number(metric["value"]) if metric else "-") + (f" ({factor(ratio)})" if ratio else ""))
        rows.append(row)
    return table(["metric", "unit", *(document["label"] for document in documents)], rows, style)


def violations(check: Document | None) -> str:
    if not check:
        return "-"
    cell = f"{check['violations']} / {check['checks']}"
    if check["never"]:
        return f"{cell} (NEVER x{check['never']})"
    return f"{cell} ({number(check['max_delay_ms'])} ms)" if check["violations"] and check["max_delay_ms"] else cell


def coherence(documents: list[Document], style: str) -> str:
    documents = [document for document in documents if document["checks"]]
    levels = {name: check["class"] for document in documents for name, check in document["checks"].items()}
    rows = [[name, level, *(violations(document["checks"].get(name)) for document in documents)]
            for name, level in levels.items()]
    return table(["check", "class", *(document["label"] for document in documents)], rows, style)


def problems(document: Document) -> list[str]:
    label = document["label"]
    return [*(f"{label}: {name}: {text.removeprefix('ERROR ')}" for name, text in document.get("errors", {}).items()),
            *(f"{label}: {name}: skipped: {text}" for name, text in document.get("skipped", {}).items())]


def comparison(documents: list[Document], base: Document, style: str, names: list[str] | None = None) -> str:
    names = names or ordered(name for document in documents for name in document["metrics"])
    parts = [f"Speed relative to {base['label']} in brackets: above 1 is faster.",
             speeds(documents, base, names, style)]
    if any(document["checks"] for document in documents):
        parts += ["Consistency: violations / checks (longest delay; NEVER = not right within the poll)",
                  coherence(documents, style)]
    lines = [line for document in documents for line in problems(document)]
    return "\n\n".join(parts) + "".join(("\n\n" if style == "md" else "\n") + line for line in lines)
