"""A TCP relay between the initiators and the target, which can delay one write or cut a path.

A delayed write is outside its sender, as in a switch or an HBA, so it can arrive after that host has lost power.
"""

import contextlib
import socket
import threading
from typing import BinaryIO, Iterator

from .host import Failure
from .network import HOST


class Iscsi:
    """PDUs of RFC 7143, without digests."""
    HEADER = 48

    @staticmethod
    def length(header: bytes) -> int:
        return 48 + 4 * header[4] + (int.from_bytes(header[5:8], "big") + 3) // 4 * 4

    @staticmethod
    def status(request: bytes, reply: bytes) -> int | None:
        """The status, if `reply` is a SCSI Response with the task tag of `request`."""
        return reply[3] if reply[0] & 0x3f == 0x21 and reply[16:20] == request[16:20] else None


class NvmeTcp:
    """PDUs of the NVMe/TCP transport."""
    HEADER = 8

    @staticmethod
    def length(header: bytes) -> int:
        return int.from_bytes(header[4:8], "little")

    @staticmethod
    def status(request: bytes, reply: bytes) -> int | None:
        """The status, if `reply` is a CapsuleResp with the command id of `request` (CapsuleCmd or H2CData)."""
        command_id = request[10:12] if request[0] == 4 else request[8:10]
        if reply[0] != 5 or reply[20:22] != command_id:
            return None
        return int.from_bytes(reply[22:24], "little") >> 1 & 0x7ff


Wire = type[Iscsi] | type[NvmeTcp]


def pdus(wire: Wire, stream: BinaryIO) -> Iterator[bytes]:
    with stream, contextlib.suppress(OSError):
        while len(header := stream.read(wire.HEADER)) == wire.HEADER:
            yield header + stream.read(wire.length(header) - wire.HEADER)


def hang_up(*links: socket.socket) -> None:
    for link in links:
        with contextlib.suppress(OSError):
            link.shutdown(socket.SHUT_RDWR)


def refuse_login(initiator: socket.socket) -> None:
    """Waits for the request. If a connection closes while iscsid is configuring it, that session never recovers:
    https://github.com/open-iscsi/open-iscsi/issues/387
    """
    with initiator, contextlib.suppress(OSError):
        initiator.recv(1)


class DelayedWrite:
    """The first PDU that contains `marker`. What follows on its connection waits behind it."""

    def __init__(self, wire: Wire, marker: bytes) -> None:
        self._wire, self._marker = wire, marker
        self._caught, self._released, self._answered = threading.Event(), threading.Event(), threading.Event()
        self._link: socket.socket | None = None
        self._request = b""
        self._status = 0

    def wait_until_caught(self) -> None:
        if not self._caught.wait(60):
            raise Failure("the node has not sent the write")

    def deliver(self) -> int:
        """Sends the write on. Returns the target's status: 0 if it has written the data."""
        self._released.set()
        if not self._answered.wait(60):
            raise Failure("the target has not replied to the delayed write")
        return self._status

    def on_request(self, link: socket.socket, pdu: bytes) -> None:
        if not self._caught.is_set() and self._marker in pdu:
            self._request, self._link = pdu, link
            self._caught.set()
            self._released.wait()

    def on_reply(self, link: socket.socket, pdu: bytes) -> None:
        if link is self._link and not self._answered.is_set():
            if (status := self._wire.status(self._request, pdu)) is not None:
                self._status = status
                self._answered.set()


class Relay:
    def __init__(self, wire: Wire, port: int, target: str) -> None:
        self._port = port
        self._wire, self._target = wire, target
        self._links: list[tuple[str, socket.socket]] = []
        self._cut: set[str] = set()
        self._delayed: DelayedWrite | None = None
        self._listener = socket.create_server((HOST, port))
        threading.Thread(target=self._accept, daemon=True).start()

    def delay(self, marker: bytes) -> DelayedWrite:
        self._delayed = DelayedWrite(self._wire, marker)
        return self._delayed

    def cut(self, initiator: str) -> None:
        self._cut.add(initiator)
        hang_up(*(link for address, link in self._links if address == initiator))

    def repair(self, initiator: str) -> None:
        self._cut.discard(initiator)

    def close(self) -> None:
        hang_up(self._listener, *(link for _, link in self._links))

    def _accept(self) -> None:
        with self._listener, contextlib.suppress(OSError):
            while True:
                initiator, (address, _) = self._listener.accept()
                if address in self._cut:
                    threading.Thread(target=refuse_login, args=(initiator,), daemon=True).start()
                else:
                    threading.Thread(target=self._requests, args=(address, initiator), daemon=True).start()

    def _requests(self, address: str, initiator: socket.socket) -> None:
        with initiator, socket.create_connection((self._target, self._port)) as target:
            for link in (initiator, target):
                link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self._links.append((address, link))
            threading.Thread(target=self._replies, args=(target, initiator), daemon=True).start()
            with contextlib.suppress(OSError):
                for pdu in pdus(self._wire, initiator.makefile("rb")):
                    if self._delayed:
                        self._delayed.on_request(target, pdu)
                    target.sendall(pdu)
            hang_up(target)

    def _replies(self, target: socket.socket, initiator: socket.socket) -> None:
        with contextlib.suppress(OSError):
            for pdu in pdus(self._wire, target.makefile("rb")):
                if self._delayed:
                    self._delayed.on_reply(target, pdu)
                initiator.sendall(pdu)
        hang_up(initiator)
