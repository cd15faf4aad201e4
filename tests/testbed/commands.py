"""Runs commands, and reports progress and failures."""

import pathlib
import re
import subprocess
import sys
import time


class BedError(RuntimeError):
    """A command has failed, or an expected event has not occurred in time."""


def say(text):
    print(f"[{time.strftime('%H:%M:%S')}] {text}", file=sys.stderr, flush=True)


def tail(path, lines=40):
    try:
        text = pathlib.Path(path).read_text(errors="replace").splitlines()
    except OSError as e:
        return f"({path}: {e.strerror})"
    return "\n".join(text[-lines:])


def run(argv, timeout=120, check=True, **kw) -> subprocess.CompletedProcess[str]:
    """Runs a command and captures all its output as text. Raises BedError with that output if it fails."""
    argv = [str(a) for a in argv]
    p = subprocess.run(argv, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                       stderr=subprocess.STDOUT, text=True, errors="replace", timeout=timeout, **kw)
    p.stdout = re.sub(r"(?m)^etcfsctl: waiting for .*\n", "", p.stdout)  # any command may be slow
    if check and p.returncode != 0:
        raise BedError(f"{' '.join(argv)}: exit {p.returncode}\n{p.stdout[-3000:]}")
    return p
