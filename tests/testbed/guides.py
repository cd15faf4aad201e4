"""The commands of the manual's guides, which the tests run as they are printed."""

import dataclasses
import re

from .commands import BedError
from .paths import REPO


@dataclasses.dataclass
class Command:
    """A line that starts with `$ ` in a console block, and the output that the guide shows below it."""

    line: str
    output: str

    def matches(self, output: str) -> bool:
        """In the guide, `...` stands for any text within a line. The widths of columns may differ."""
        shown, printed = (re.sub(r"[ \t]+", " ", text) for text in (self.output, output))
        return re.fullmatch(".*".join(map(re.escape, shown.split("..."))), printed) is not None


def blocks(guide: str, language: str, replacements: dict[str, str] | None) -> dict[str, str]:
    """The blocks that follow `<!-- step: NAME -->` in a guide, by name, with their example values replaced."""
    text = (REPO / f"docs/{guide}.md").read_text()
    found: dict[str, str] = {}
    for name, block in re.findall(rf"<!-- step: (\S+) -->\n```{language}\n(.*?)```", text, re.S):
        for example, value in (replacements or {}).items():
            block = block.replace(example, value)
        if name in found:
            raise BedError(f"docs/{guide}.md has two steps '{name}'")
        found[name] = block
    return found


def step(guide: str, name: str, replacements: dict[str, str] | None = None) -> str:
    """The script of a step that is a shell block."""
    scripts = blocks(guide, "sh", replacements)
    if name not in scripts:
        raise BedError(f"docs/{guide}.md has no step '{name}'")
    return scripts[name]


def transcript(guide: str, replacements: dict[str, str] | None = None) -> list[Command]:
    """The commands of all steps that are console blocks, in the guide's order."""
    return [Command(line, output) for block in blocks(guide, "console", replacements).values()
            for line, output in re.findall(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", block, re.M)]
