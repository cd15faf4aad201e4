#!/usr/bin/env python3
"""Times calls with and without three checks that EtcFS rations. A and B are one empty directory on two nodes."""

import argparse
import concurrent.futures
import os
import pathlib
import statistics
import time
from collections.abc import Callable

RWF_NOAPPEND = 0x20  # Linux 6.9
RECORD = b"x" * 64
ROUNDS = 5


def microseconds(calls: int, call: Callable[[], object]) -> float:
    begin = time.perf_counter()
    for _ in range(calls):
        call()
    return (time.perf_counter() - begin) / calls * 1e6


def appends(on_a: pathlib.Path, on_b: pathlib.Path) -> dict[str, float]:
    """The first appends after a pause all wait for their announcement. RWF_NOAPPEND forces a look at the caller."""
    on_a.touch()
    with open(on_b, "rb"), open(on_a, "ab", buffering=0) as log:
        log.write(RECORD)
        time.sleep(4)
        announced = microseconds(300, lambda: log.write(RECORD))
        microseconds(5000, lambda: log.write(RECORD))
        rationed = microseconds(20000, lambda: log.write(RECORD))
        looked_at = microseconds(3000, lambda: os.pwritev(log.fileno(), [RECORD], 0, RWF_NOAPPEND))
    return {"append": rationed, "append, announced": announced, "write, with a look at the caller": looked_at}


def opens(file: pathlib.Path) -> dict[str, float]:
    """A new process with an open directory is searched at each of its first calls."""
    def open_and_close() -> None:
        os.close(os.open(file, os.O_RDONLY))

    directory = os.open(file.parent, os.O_RDONLY)
    open_and_close()
    searched = microseconds(30, open_and_close)
    microseconds(200, open_and_close)
    rationed = microseconds(2000, open_and_close)
    os.close(directory)
    return {"open and close": rationed, "open and close, searched": searched}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("a", metavar="A", type=pathlib.Path)
    parser.add_argument("b", metavar="B", type=pathlib.Path)
    arguments = parser.parse_args()
    rounds = []
    for name in map(str, range(ROUNDS)):
        times = appends(arguments.a / name, arguments.b / name)
        with concurrent.futures.ProcessPoolExecutor(1) as new_process:
            rounds.append(times | new_process.submit(opens, arguments.a / name).result())
        (arguments.a / name).unlink()
    for label in rounds[0]:
        print(f"{label:34}{statistics.median(times[label] for times in rounds):6.0f} µs")


if __name__ == "__main__":
    main()
