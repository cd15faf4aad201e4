"""Processes that work at the same time on several mounts, and what they share.

A test forks its workers (`Team.go`), which see everything that the test has made: paths, counters,
barriers. A worker says what is wrong by raising; `Team.join` raises it in the test. A worker that does not
end in time is shown with the place in the kernel where it waits.
"""

import contextlib
import multiprocessing
import mmap
import os
import pathlib
import random
import select
import signal
import sys
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from typing import Callable, Collection, Iterator, TypeVar

from .commands import say
from .linux_calls import libc

PR_SET_PDEATHSIG = 1
fork = multiprocessing.get_context("fork")


def scale():
    """How much longer than in CI: a factor for rounds and seconds, from ETCFS_E2E_SCALE."""
    return float(os.environ.get("ETCFS_E2E_SCALE") or 1)


def rounds(n):
    """n in CI; more or less by ETCFS_E2E_SCALE. Even, because some rounds come in pairs."""
    return max(2, int(n * scale()) // 2 * 2)


def new_seed():
    """A printed seed; ETCFS_E2E_SEED gives an old one again."""
    seed = int(os.environ.get("ETCFS_E2E_SEED") or random.SystemRandom().randrange(2**32))
    print(f"seed {seed} ", end="", file=sys.stderr, flush=True)
    return seed


@contextlib.contextmanager
def opened(path, flags, mode=0o666):
    fd = os.open(path, flags, mode)
    try:
        yield fd
    finally:
        os.close(fd)


class Counters:
    """64-bit integers shared by all workers; each has one writer, so that no lock is needed."""

    def __init__(self, n):
        self.map = mmap.mmap(-1, max(8 * n, mmap.PAGESIZE))
        self.values = memoryview(self.map).cast("Q")[:n]

    def __getitem__(self, i):
        return self.values[i]

    def __setitem__(self, i, value):
        self.values[i] = value


def where(pid):
    """The place where each thread of a process waits."""
    lines = []
    for task in pathlib.Path(f"/proc/{pid}/task").glob("*"):
        for name in ("wchan", "syscall", "stack"):
            try:
                lines.append(f"{task.name} {name}: {(task / name).read_text().strip()}")
            except OSError:
                pass
    return "\n".join(lines)


class Worker:
    def __init__(self, name, pid, pipe):
        self.name, self.pid, self.pipe = name, pid, pipe
        self.said, self.status = b"", None

    def read(self, seconds):
        """Reads what the worker says until its end; false if it has not ended in that time."""
        deadline = time.monotonic() + seconds
        while self.status is None:
            left = max(0, deadline - time.monotonic())
            if not select.select([self.pipe], [], [], left)[0]:
                return False
            piece = os.read(self.pipe, 65536)
            self.said += piece
            if not piece:
                os.close(self.pipe)
                self.status = os.waitpid(self.pid, 0)[1]
        return True


class Team:
    """Workers that are all ended, whatever happens, when the `with` is left."""

    def __init__(self, seconds=100):
        self.deadline = time.monotonic() + seconds * max(1, scale())
        self.workers = []

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for w in self.workers:
            if w.status is None:
                try:
                    os.kill(w.pid, signal.SIGKILL)
                except ProcessLookupError:
                    pass
        for w in self.workers:
            if not w.read(10):
                say(f"{w.name} (pid {w.pid}) does not die:\n{where(w.pid)}")

    def go(self, name, body, *args):
        sys.stdout.flush()
        sys.stderr.flush()
        parent = os.getpid()
        read_end, write_end = os.pipe()
        pid = os.fork()
        if pid == 0:
            code = 1
            try:
                libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
                os.close(read_end)
                if os.getppid() == parent:
                    body(*args)
                    code = 0
            except BaseException:
                os.write(write_end, traceback.format_exc().encode())
            finally:
                os._exit(code)
        os.close(write_end)
        self.workers.append(Worker(name, pid, read_end))
        return self.workers[-1]

    def join(self):
        """Waits for all; raises at once what one of them has raised, or in the end who does not end."""
        running = list(self.workers)
        while running:
            left = self.deadline - time.monotonic()
            heard = select.select([w.pipe for w in running], [], [], max(0, left))[0]
            if not heard:
                raise AssertionError("not at an end in time:\n" + "\n".join(
                    f"{w.name} (pid {w.pid})\n{where(w.pid)}" for w in running))
            for w in [w for w in running if w.pipe in heard and w.read(0)]:
                running.remove(w)
                if w.status != 0:
                    raise AssertionError(
                        f"{w.name}: status {w.status}\n{w.said.decode(errors='replace')}")


def together(*bodies, seconds=100):
    """Runs (name, body, args…) at once, each in a process of its own, to their end."""
    with Team(seconds) as team:
        for name, body, *args in bodies:
            team.go(name, body, *args)
        team.join()


Item = TypeVar("Item")
Outcome = TypeVar("Outcome")


def in_parallel(action: Callable[[Item], Outcome], items: Collection[Item]) -> list[Outcome]:
    """Runs `action` for each item in a thread of its own."""
    with ThreadPoolExecutor(len(items)) as pool:
        return list(pool.map(action, items))


@contextlib.contextmanager
def repeating(action: Callable[[], object], pause: float = 0,
              expected: tuple[type[Exception], ...] = ()) -> Iterator[None]:
    """Calls `action` in a thread until the block ends, and then raises what has stopped it, unless that is expected."""
    def work() -> None:
        with contextlib.suppress(*expected):
            while not done.wait(pause):
                action()

    done = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        worker = pool.submit(work)
        try:
            yield
        finally:
            done.set()
    worker.result()
