"""Runs jobs in forked processes that start at the same moment."""

import contextlib
import json
import os
import select
import signal
from collections.abc import Callable, Sequence
from typing import Any, NoReturn, TypeVar

from fsbench.files import MIB, write_all
from fsbench.timing import CLOCK

HANG_S = 90

Result = TypeVar("Result")


def work(job: Callable[[], object], start_pipe: int, result_pipe: int) -> NoReturn:
    code = 1
    try:
        os.write(result_pipe, b"R")  # ready
        os.read(start_pipe, 1)  # returns when the parent closes its end
        begin = CLOCK()
        try:
            report = {"result": job()}
        except BaseException as error:
            report = {"error": f"{type(error).__name__}: {error}"}
        write_all(result_pipe, json.dumps({**report, "begin": begin, "end": CLOCK()}).encode())
        code = 0
    finally:
        os._exit(code)


def collect(children: dict[int, int]) -> list[Any]:
    """Reads each child's report. Kills all children if one has not reported after HANG_S."""
    reports = []
    running = set(children)
    deadline = CLOCK() + HANG_S
    for pid, pipe in children.items():
        raw, hung = b"", False
        while True:
            if not hung and not select.select([pipe], [], [], max(0, deadline - CLOCK()))[0]:
                hung = True
                for other in running:
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(other, signal.SIGKILL)
            if not (part := os.read(pipe, MIB)):
                break
            raw += part
        os.close(pipe)
        os.waitpid(pid, 0)
        running.remove(pid)
        failure = f"HANG: no answer in {HANG_S} s, killed" if hung else "worker died"
        reports.append(json.loads(raw) if raw and not hung else {"error": failure})
    return reports


def parallel(jobs: Sequence[Callable[[], Result]]) -> tuple[float, list[Result]]:
    """Returns the seconds from the first start to the last end, and the jobs' results, which must suit JSON."""
    start_read, start_write = os.pipe()
    children = {}
    for job in jobs:
        result_read, result_write = os.pipe()
        if (pid := os.fork()) == 0:
            os.close(result_read)
            os.close(start_write)
            work(job, start_read, result_write)
        os.close(result_write)
        children[pid] = result_read
    os.close(start_read)
    for pipe in children.values():
        os.read(pipe, 1)
    os.close(start_write)
    reports = collect(children)
    if errors := [report["error"] for report in reports if "error" in report]:
        raise RuntimeError("worker failed: " + "; ".join(errors))
    seconds = max(report["end"] for report in reports) - min(report["begin"] for report in reports)
    return seconds, [report["result"] for report in reports]
