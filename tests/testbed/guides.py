"""The commands of the manual's guides, which the tests run as they are printed."""

import re

from .commands import BedError
from .paths import REPO


def step(guide: str, name: str, replacements: dict[str, str] | None = None) -> str:
    """The shell block that follows `<!-- step: NAME -->` in a guide, with its example values replaced."""
    found = re.search(rf"<!-- step: {name} -->\n```sh\n(.*?)```", (REPO / f"docs/{guide}.md").read_text(), re.S)
    if not found:
        raise BedError(f"docs/{guide}.md has no step '{name}'")
    script = found[1]
    for example, value in (replacements or {}).items():
        script = script.replace(example, value)
    return script
