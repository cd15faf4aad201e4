"""Compares the logs of a test bed's nodes with the errors that a test expects."""

import dataclasses
import re
from pathlib import Path

from .polling import poll

# No test can declare these as expected. The signals are SIGILL, SIGBUS, SIGFPE and SIGSEGV.
CRASH = re.compile(r"[Aa]ssertion|Sanitizer|runtime error:|terminate called|\bsignal=(4|7|8|11)\b")

FENCED_WITH_LOSS = ("unsynced data was lost: this node was fenced or crashed repeatedly, "
                    "and cannot repeat its last changes")
FENCED_WITHOUT_LOSS = "this node was fenced; nothing is lost"
MAPPED_PAGES_LOST = "data in mapped pages was lost: this node was fenced or is stopping"
FORCED_SHUTDOWN = "forced shutdown by a second signal, without leaving the cluster: uncommitted changes are lost"


@dataclasses.dataclass(frozen=True)
class Line:
    node: str
    text: str

    def __str__(self) -> str:
        return f"node-{self.node}: {self.text}"

    def is_crash(self) -> bool:
        return bool(CRASH.search(self.text))

    def is_error(self) -> bool:
        return self.is_crash() or bool(re.match(r"\S+ E ", self.text))

    def says(self, level: str, message: str) -> bool:
        """Whether the line consists of the whole message and any key=value fields."""
        return bool(re.fullmatch(rf"\S+ {level} {re.escape(message)}( \w+=.*)?", self.text))


@dataclasses.dataclass(frozen=True)
class Expected:
    node: str
    message: str | tuple[str, ...]
    or_warning: str | None = None

    def matches(self, line: Line) -> bool:
        if line.node != self.node or line.is_crash():
            return False
        messages = (self.message,) if isinstance(self.message, str) else self.message
        return (any(line.says("E", message) for message in messages)
                or (self.or_warning is not None and line.says("W", self.or_warning)))


class NodeLogs:
    """Each line is checked once, so that an expectation applies to one test only."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._offsets: dict[Path, int] = {}
        self._expected: list[Expected] = []

    def expect(self, expected: Expected) -> None:
        self._expected.append(expected)

    def new_lines(self) -> list[Line]:
        """Returns the complete lines written since the last call."""
        lines = []
        for log in sorted(self._directory.glob("node-*")):
            with log.open("rb") as file:
                start = file.seek(self._offsets.get(log, 0))
                data = file.read()
            self._offsets[log] = start + data.rfind(b"\n") + 1
            lines += [Line(log.name.removeprefix("node-"), text)
                      for text in data.decode(errors="replace").split("\n")[:-1]]
        return lines

    def problems(self, timeout_s: float = 10) -> list[str]:
        """Waits for the expected lines, then reports missing and unexpected ones and clears the expectations."""
        expected, self._expected = self._expected, []
        lines: list[Line] = []

        def missing() -> list[Expected]:
            return [e for e in expected if not any(map(e.matches, lines))]

        def read_on() -> bool:
            lines.extend(self.new_lines())
            return not missing()

        poll(read_on, timeout_s, 0.05)
        unexpected = [line for line in lines if line.is_error() and not any(e.matches(line) for e in expected)]
        return ([f"node-{e.node} did not log the error: {e.message}" for e in missing()]
                + [f"unexpected in the log of {line}" for line in unexpected[:20]])
