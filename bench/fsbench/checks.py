"""Counts the outcomes of a coherence check."""

from typing import Any

MAX_EXAMPLES = 5


def new_record(level: str) -> dict[str, Any]:
    return {"class": level, "checks": 0, "violations": 0, "never": 0, "max_delay_ms": 0.0, "examples": []}


class Check:
    def __init__(self, record: dict[str, Any]) -> None:
        self.record = record

    def ok(self, n: int = 1) -> None:
        self.record["checks"] += n

    def bad(self, example: str, delay_s: float = 0, never: bool = False, n: int = 1) -> None:
        """The value became correct after `delay_s`. With `never`, it was still wrong then."""
        record = self.record
        record["checks"] += n
        record["violations"] += n
        if never:
            record["never"] += n
        record["max_delay_ms"] = max(record["max_delay_ms"], round(delay_s * 1e3, 3))
        if len(record["examples"]) < MAX_EXAMPLES:
            record["examples"].append(example)

    def expect(self, condition: bool, example: str) -> None:
        if condition:
            self.ok()
        else:
            self.bad(example)
