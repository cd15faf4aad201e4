"""The host's side of guest/agent.py."""

import contextlib
import inspect
import pickle
import socket
import sys
from typing import Any, Callable

from .host import Failure

AGENT_PORT = 7000
Function = Callable[..., Any] | str


class Process:
    """A process in a guest. `process(os.open, path, flags)` returns or raises what the call does there.

    For a function written in Python, the source of its module is sent along; it may import only the standard library.
    """

    def __init__(self, address: str, connect_timeout: float = 30) -> None:
        self._address = address
        self._socket = socket.create_connection((address, AGENT_PORT), connect_timeout)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._replies = self._socket.makefile("rb")
        self._modules: set[str] = set()

    def __call__(self, function: Function, *arguments: Any, timeout: float = 120) -> Any:
        self.start(function, *arguments)
        return self.result(timeout)

    def __enter__(self) -> "Process":
        return self

    def __exit__(self, error: object, *_: object) -> None:
        """Returns when the process has closed its files."""
        if not error:
            self("close_files")
        self.close()

    def start(self, function: Function, *arguments: Any) -> None:
        source = ""
        if inspect.isfunction(function):
            if function.__module__ not in self._modules:
                self._modules.add(function.__module__)
                source = inspect.getsource(sys.modules[function.__module__])
            function = function.__name__
        self._socket.sendall(pickle.dumps((source, function, arguments), protocol=4))

    def result(self, timeout: float = 120) -> Any:
        self._socket.settimeout(timeout)
        try:
            error, value = pickle.load(self._replies)
        except (OSError, EOFError) as cause:
            raise Failure(f"no reply from the process in {self._address}: {cause!r}") from None
        if error:
            raise error
        return value

    def close(self) -> None:
        with contextlib.suppress(OSError):  # The connection may be gone.
            self._socket.shutdown(socket.SHUT_RD)  # Wakes a thread in `result`, which holds the reader's lock.
        self._replies.close()
        self._socket.close()
