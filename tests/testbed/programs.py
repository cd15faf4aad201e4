"""A forked process that runs functions on request, and that can be stopped at any system call."""

import ctypes
import os
import pickle
import select
import signal
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from .commands import BedError

PTRACE_TRACEME, PTRACE_SYSCALL = 0, 24
LIBC = ctypes.CDLL(None)


class Program:
    """Each function gets the process's own namespace and the arguments. It must be defined at module level."""

    def __init__(self) -> None:
        orders, self._orders = os.pipe()
        self._results, results = os.pipe()
        self.pid = os.fork()
        if self.pid == 0:
            try:
                _serve(orders, results)
            finally:
                os._exit(1)
        os.close(orders)
        os.close(results)
        self._status: int | None = None

    def __enter__(self) -> "Program":
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        os.close(self._orders)
        os.close(self._results)

    def kill(self) -> None:
        if self._status is None:
            os.kill(self.pid, signal.SIGKILL)
            self._status = os.waitpid(self.pid, 0)[1]

    def begin(self, function: Callable[..., Any], *args: object) -> None:
        os.write(self._orders, pickle.dumps((function, args)))

    def is_done(self, seconds: float = 0) -> bool:
        return bool(select.select([self._results], [], [], seconds)[0])

    def result(self) -> Any:
        """The function's result, the exception that it has raised, or the signal that has ended the process."""
        if not self.is_done(60):
            raise BedError(f"program {self.pid} hangs")
        if data := os.read(self._results, 1 << 16):
            return pickle.loads(data)
        self._status = os.waitpid(self.pid, 0)[1]
        return signal.Signals(os.WTERMSIG(self._status))

    def call(self, function: Callable[..., Any], *args: object) -> Any:
        self.begin(function, *args)
        return self.result()

    def stop_after(self, calls: int, function: Callable[..., Any], *args: object) -> bool:
        """Runs the function for so many system calls, and leaves the process stopped. True if it has returned."""
        self.begin(_traced, function, *args)
        os.waitpid(self.pid, 0)
        for _ in range(2 * calls + 1):  # an entry and an exit each; the last stop precedes the next call
            LIBC.ptrace(PTRACE_SYSCALL, self.pid, None, None)
            if os.WSTOPSIG(os.waitpid(self.pid, 0)[1]) == signal.SIGSTOP:
                return True
        return False


def _traced(state: SimpleNamespace, function: Callable[..., Any], *args: object) -> None:
    pid = os.getpid()
    LIBC.ptrace(PTRACE_TRACEME, 0, None, None)
    os.kill(pid, signal.SIGSTOP)
    function(state, *args)
    os.kill(pid, signal.SIGSTOP)


def _serve(orders: int, results: int) -> None:
    os.closerange(3, min(orders, results))
    os.closerange(min(orders, results) + 1, max(orders, results))
    os.closerange(max(orders, results) + 1, 1 << 16)
    state = SimpleNamespace()
    while order := os.read(orders, 1 << 16):
        function, args = pickle.loads(order)
        try:
            result = function(state, *args)
        except Exception as error:
            result = error
        os.write(results, pickle.dumps(result))
