"""What the tests of this build beside a release share. "a" stands for this build, and "b" for the release."""

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Any

import testbed
from ctl_case import CtlCase


def program(version: str) -> Path:
    return (testbed.release_bin_dir(version) or testbed.bin_dir()) / "etcfsctl"


def receiver(version: str, cut_after: int = 0) -> tuple[str, str]:
    """The option of `volume replicate` that selects the receiver, and ends its input after so many bytes."""
    cut = f"stdbuf -o0 head -c {cut_after} | " if cut_after else ""
    return "--command", f"{cut}{shlex.quote(str(program(version)))} volume receive"


class MixedCase(CtlCase):
    def command(self, version: str, *args: object, status: int = 0) -> subprocess.CompletedProcess[str]:
        """Like ctl(), with the etcfsctl of that version."""
        return self.ctl(*map(str, args), status=status, program=program(version))

    def report_of(self, version: str, *args: object) -> Any:
        return json.loads(self.command(version, *args, "--json").stdout)

    def refused_by(self, version: str, cause: str, *args: object) -> None:
        self.assertIn(cause, self.command(version, *args, status=1).stderr)


def main() -> None:
    if not os.environ.get("ETCFS_RELEASE_BIN"):
        sys.exit("ETCFS_RELEASE_BIN must name the programs of a release; ./dev suite mixed sets it")
    testbed.main(scale=2)
