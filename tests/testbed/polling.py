"""Waits for a condition that offers no notification."""

import time
from typing import Callable, TypeVar

from .commands import BedError

T = TypeVar("T")


def poll(probe: Callable[[], T], timeout: float = 30, interval: float = 0.02) -> T:
    """Returns the first true result of `probe`, or its last false one after `timeout` seconds."""
    deadline = time.monotonic() + timeout
    while not (result := probe()) and time.monotonic() < deadline:
        time.sleep(interval)
    return result


def wait_for(what: str, probe: Callable[[], T | None], timeout: float = 30, interval: float = 0.02,
             details: Callable[[], object] = str) -> T:
    """Like poll(), but raises BedError after the timeout. The message ends with the result of `details`."""
    if result := poll(probe, timeout, interval):
        return result
    raise BedError(f"timed out after {timeout:g} s waiting for {what}\n{details()}".rstrip())
