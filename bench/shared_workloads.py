"""The operations of bench/shared_work.py. Each function returns the step that one client repeats."""

import os
import random
import time
from collections.abc import Callable

Step = Callable[[int], object]
Workload = Callable[[str, int], Step]

HOT_FILES = 200
FILE_BYTES = 1000
HALF_BYTES = 1 << 23


def put(path: str) -> None:
    with open(path, "wb") as file:
        file.write(b"x" * FILE_BYTES)


def create(directory: str, me: int) -> Step:
    return lambda n: put(f"{directory}/{me}.{n}")


def churn(directory: str, me: int) -> Step:
    def step(n: int) -> None:
        path = f"{directory}/{me}.{n}"
        put(path)
        os.stat(path)
        os.unlink(path)
    return step


def read_and_replace(directory: str, me: int, reads_per_write: int) -> Step:
    rng = random.Random(me)

    def step(n: int) -> None:
        path = f"{directory}/s{rng.randrange(HOT_FILES)}"
        with open(path, "rb") as file:
            if (size := len(file.read())) != FILE_BYTES:
                raise RuntimeError(f"{path} has {size} bytes instead of {FILE_BYTES}")
        if n % reads_per_write == 0:
            put(f"{directory}/t{me}")
            os.rename(f"{directory}/t{me}", path)
    return step


def hotset(directory: str, me: int) -> Step:
    return read_and_replace(directory, me, 10)


def read_mostly(directory: str, me: int) -> Step:
    return read_and_replace(directory, me, 1000)


def append(path: str, me: int) -> Step:
    fd = os.open(path, os.O_WRONLY | os.O_APPEND)
    return lambda n: os.write(fd, b"x" * 100)


def tail(path: str, me: int) -> Step:
    fd = os.open(path, os.O_RDONLY)

    def step(n: int) -> None:
        os.read(fd, 1 << 20)
        time.sleep(0.01)
    return step


def overwrite_half(path: str, me: int) -> Step:
    fd = os.open(path, os.O_RDWR | os.O_DSYNC)
    return lambda n: os.pwrite(fd, b"x" * 4096, me * HALF_BYTES + n * 37 % 2048 * 4096)


WORKLOADS: dict[str, Workload] = {work.__name__: work for work in (create, churn, hotset, read_mostly)}
