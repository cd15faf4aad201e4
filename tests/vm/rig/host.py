"""Commands, waiting and the cache on the host."""

import fcntl
import hashlib
import os
import shutil
import signal
import subprocess
import time
from pathlib import Path
from typing import Callable, TypeVar

import testbed

Failure = testbed.BedError
TOP = testbed.REPO
GUEST_FILES = TOP / "tests/vm/guest"
CACHE = Path(os.environ.get("ETCFS_VM_CACHE", TOP / ".cache/vm")).resolve()
STARTED = time.monotonic()
T = TypeVar("T")


def say(text: str) -> None:
    print(f"[vm {time.monotonic() - STARTED:5.0f}s] {text}", flush=True)


def run(*command: str | Path, cwd: Path | None = None) -> str:
    done = subprocess.run(command, cwd=cwd, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    if done.returncode != 0:
        raise Failure(f"{' '.join(map(str, command))}: status {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def spawn(command: list[str], log: Path) -> subprocess.Popen[bytes]:
    """Starts a process that the kernel kills when the calling thread ends."""
    with log.open("ab") as output:
        return subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *command], cwd=log.parent, start_new_session=True,
                                stdin=subprocess.DEVNULL, stdout=output, stderr=output)


def leave_interrupts_to_parent() -> None:
    """Initializes a worker of a process pool."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)


def wait_for(what: str, probe: Callable[[], T | None], timeout: float = 60, interval: float = 0.2) -> T:
    """Has longer defaults than the test bed, because guests and pods are slow to ask."""
    return testbed.wait_for(what, probe, timeout, interval)


def digest(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


def cached(name: str, inputs: object, build: Callable[[Path], None]) -> Path:
    """Returns the directory that `build` has filled for these inputs. Concurrent runs build it once."""
    entry = CACHE / f"{name}-{hashlib.sha256(repr(inputs).encode()).hexdigest()[:12]}"
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(CACHE / f"{name}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (entry / "complete").exists():
            say(f"preparing {name}")
            shutil.rmtree(entry, ignore_errors=True)
            entry.mkdir()
            build(entry)
            (entry / "complete").touch()
        entry.touch()
    return entry


def prune(pattern: str, unused_for: float) -> None:
    for entry in CACHE.glob(pattern):
        if entry.is_dir() and entry.stat().st_mtime < time.time() - unused_for:
            shutil.rmtree(entry)
