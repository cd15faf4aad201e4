"""Functions that run in a guest through `Process`."""

import argparse
import fcntl
import importlib
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Callable

BLOCK = 4096
LOOPS: dict[str, Future[float]] = {}
STOP = threading.Event()


def make_directories(path: str) -> None:
    os.makedirs(path, exist_ok=True)


def write_synced(fd: int, data: bytes, block: int) -> None:
    if os.pwrite(fd, data, block * BLOCK) != len(data):
        raise OSError("short write")
    os.fsync(fd)


def longest_call(call: Callable[[], None], interval: float) -> float:
    longest = 0.0
    while True:
        begin = time.monotonic()
        call()
        longest = max(longest, time.monotonic() - begin)
        if STOP.wait(interval):
            return longest


def start_writers(directory: str, interval: float) -> None:
    """One thread overwrites and syncs an open file. Another creates, syncs and removes files, which takes new locks."""
    make_directories(directory)
    own = os.open(f"{directory}/own", os.O_WRONLY | os.O_CREAT)

    def overwrite() -> None:
        write_synced(own, b"o" * BLOCK, 0)

    def create() -> None:
        with open(f"{directory}/new", "xb") as file:
            write_synced(file.fileno(), b"c" * BLOCK, 0)
        os.unlink(f"{directory}/new")

    calls = {"overwrite": overwrite, "create": create}
    for call in calls.values():
        call()
    STOP.clear()
    pool = ThreadPoolExecutor()
    LOOPS.update({name: pool.submit(longest_call, call, interval) for name, call in calls.items()})


def stop_writers() -> dict[str, float]:
    """Returns each writer's longest operation in seconds, or raises its error."""
    STOP.set()
    return {name: loop.result() for name, loop in LOOPS.items()}


def hold(path: str, synced: bytes, lock: bool) -> None:
    """The victim syncs block 1, and then overwrites block 2 until it loses power."""
    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL)
    if lock:
        fcntl.flock(fd, fcntl.LOCK_EX)
    write_synced(fd, bytes(BLOCK) + synced + bytes(BLOCK), 0)
    ThreadPoolExecutor().submit(longest_call, lambda: write_synced(fd, b"v" * BLOCK, 2), 0.25)


def take_over(path: str, lock: bool) -> bytes:
    """The survivor writes and syncs block 0, and returns block 1."""
    with open(path, "r+b", buffering=0) as file:
        if lock:
            fcntl.flock(file, fcntl.LOCK_EX)
        write_synced(file.fileno(), b"s" * BLOCK, 0)
        return os.pread(file.fileno(), BLOCK, BLOCK)


def create_files(prefix: str, seconds: float) -> int:
    count, end = 0, time.monotonic() + seconds
    while time.monotonic() < end:
        os.close(os.open(f"{prefix}{count}", os.O_WRONLY | os.O_CREAT | os.O_EXCL))
        count += 1
    return count


def fsbench(directory: str, names: str, scale: float, seconds: float) -> dict[str, Any]:
    """Runs workloads of bench/fsbench. Its own runner calibrates before each one, which is slow under emulation."""
    sys.path.insert(0, "/run/bench")
    context = importlib.import_module("fsbench.context").Context(
        argparse.Namespace(a=directory, scale=scale, max_seconds=seconds, cmd_timeout=600, remount_cmd=None))
    os.makedirs(context.a)
    for workload in importlib.import_module("fsbench.workloads").choose(names, None, False):
        workload.run(context)
    subprocess.run(["sync", "-f", directory], check=True)  # Keeps this writeback out of the next measurement.
    return dict(context.metrics)
