"""The rounds of docs/failover-pairs.md: a server on both hosts, of which the holder of a lock on EtcFS is active.

A client makes numbered writes. After each takeover, the new server must have every write that any server has
acknowledged. That check reads what its predecessor left on the disk, so it also finds harm done by a returning host.
"""

import contextlib
import hashlib
import itertools
import re
import socket
import statistics
import threading
import time
from typing import Protocol

from hosts import Host, Site
from rig.host import Failure, wait_for
from testbed.node_logs import FENCED_WITH_LOSS

GUIDE = "failover-pairs"
KILLED = "killed a process whose advisory lock was lost"
TIMEOUT_S = 120
PACE_S = 0.02
WRITES_PER_PHASE = 50
TIMED_WRITES = 500


def body_of(number: int) -> str:
    """Has up to 6 KB, so that writes end anywhere in a block."""
    return hashlib.shake_128(str(number).encode()).hexdigest(1 + number * 331 % 3000)


class Connection:
    """Raises ConnectionError if the server is not ready or has gone."""
    port: int

    def __init__(self, host: Host) -> None:
        self.socket = socket.create_connection((host.address, self.port), TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._input = self.socket.makefile("rb")

    def receive(self, count: int) -> bytes:
        data = self._input.read(count)
        if len(data) < count:
            raise ConnectionError("the server has closed the connection")
        return data

    def close(self) -> None:
        self._input.close()
        self.socket.close()

    def write(self, number: int) -> None:
        """Returns when the server has acknowledged `body_of(number)`."""
        raise NotImplementedError


class Service(Protocol):
    unit: str

    def connect(self, host: Host) -> Connection: ...

    def waits_for_lock(self, host: Host) -> bool: ...

    def stored(self, host: Host) -> dict[int, str]:
        """The body of each write, by number. No client is writing to this host."""


class Ledger:
    def __init__(self) -> None:
        self.acknowledged: set[int] = set()
        self._sent: set[int] = set()
        self._seen: set[int] = set()
        self._numbers = itertools.count(1)

    def write(self, connection: Connection) -> None:
        number = next(self._numbers)
        self._sent.add(number)
        connection.write(number)
        self.acknowledged.add(number)

    def check(self, stored: dict[int, str]) -> None:
        """A write without an answer may be absent, unless an earlier check has seen it."""
        for what, numbers in (("lost", (self.acknowledged | self._seen) - stored.keys()),
                              ("never sent", stored.keys() - self._sent),
                              ("damaged", {number for number, body in stored.items() if body != body_of(number)})):
            if numbers:
                raise Failure(f"{len(numbers)} writes were {what}: {sorted(numbers)[:20]}")
        self._seen = set(stored)


class Writer(threading.Thread):
    """Writes at a steady pace until its connection ends."""

    def __init__(self, ledger: Ledger, connection: Connection) -> None:
        super().__init__(daemon=True)
        self._ledger, self._connection = ledger, connection
        self._count = 0
        self._error: Exception | None = None
        self.start()

    def run(self) -> None:
        with contextlib.closing(self._connection):
            try:
                while True:
                    self._ledger.write(self._connection)
                    self._count += 1
                    time.sleep(PACE_S)
            except Exception as error:
                self._error = error

    def await_writes(self) -> None:
        goal = self._count + WRITES_PER_PHASE
        wait_for("acknowledged writes", lambda: self._count >= goal or self._error, TIMEOUT_S, PACE_S)
        if self._error:
            raise Failure(f"a write to the active server has failed: {self._error!r}")

    def await_disconnection(self) -> None:
        self.join(TIMEOUT_S)
        if not isinstance(self._error, ConnectionError):
            raise Failure(f"the old server should have dropped its client, whose error is {self._error!r}")


class Pair:
    """The service has been started on both hosts."""

    def __init__(self, site: Site, service: Service, active: Host) -> None:
        self._site, self._service, self._active = site, service, active
        self._ledger = Ledger()
        site.allow_log(KILLED)
        site.allow_log(re.escape(FENCED_WITH_LOSS))

    def run(self, rounds: int) -> dict[str, float]:
        """Ends with a planned move, and then stops the service."""
        rate = self._measure_rate()
        self._writer = Writer(self._ledger, self._connect(self._active))
        takeovers: dict[str, list[float]] = {}
        faults = itertools.islice(itertools.cycle([self._power_off, self._partition]), rounds)
        for fault in [*faults, self._planned_move]:
            self._await_standby()
            self._writer.await_writes()
            takeovers.setdefault(fault.__name__.lstrip("_"), []).append(fault(self._active))
        self._await_standby()
        for host in (self._site.other(self._active), self._active):
            host.run(f"systemctl stop {self._service.unit}")
        self._writer.await_disconnection()
        return {"acknowledged_writes": len(self._ledger.acknowledged), "writes_per_s": round(rate),
                **{f"{name}_s": round(statistics.median(times), 1) for name, times in takeovers.items()}}

    def _power_off(self, old: Host) -> float:
        start, writer = time.monotonic(), self._writer
        old.power_off()
        writer.await_disconnection()
        seconds = self._take_over() - start
        old.power_on()  # The service's unit mounts EtcFS.
        return seconds

    def _partition(self, old: Host) -> float:
        """The old server keeps its client, whose last write is still waiting when the host returns."""
        start, writer, kills = time.monotonic(), self._writer, old.etcfs_log().count(KILLED)
        self._site.partition(old)
        seconds = self._take_over() - start
        if not writer.is_alive():
            raise Failure("the partitioned server has no write waiting, so its return would prove nothing")
        self._site.heal(old)
        wait_for("EtcFS to kill the old server", lambda: old.etcfs_log().count(KILLED) > kills, TIMEOUT_S)
        writer.await_disconnection()
        return seconds

    def _planned_move(self, old: Host) -> float:
        start = time.monotonic()
        old.run(f"systemctl restart --no-block {self._service.unit}")
        self._writer.await_disconnection()
        return self._take_over() - start

    def _take_over(self) -> float:
        """Returns the time of the standby's first acknowledgement, after it has been checked and has written more."""
        self._active = self._site.other(self._active)
        connection = self._connect(self._active)
        self._ledger.write(connection)
        acknowledged_at = time.monotonic()
        self._ledger.check(self._service.stored(self._active))
        self._writer = Writer(self._ledger, connection)
        self._writer.await_writes()
        return acknowledged_at

    def _await_standby(self) -> None:
        standby = self._site.other(self._active)
        wait_for(f"{standby.name} to wait for the lock", lambda: self._service.waits_for_lock(standby), TIMEOUT_S, 0.5)
        if try_connect(self._service, standby):
            raise Failure("both servers are active")

    def _connect(self, host: Host) -> Connection:
        return await_server(self._service, host)

    def _measure_rate(self) -> float:
        self._await_standby()
        with contextlib.closing(self._connect(self._active)) as connection:
            start = time.monotonic()
            for _ in range(TIMED_WRITES):
                self._ledger.write(connection)
            return TIMED_WRITES / (time.monotonic() - start)


def try_connect(service: Service, host: Host) -> Connection | None:
    with contextlib.suppress(ConnectionError):
        return service.connect(host)
    return None


def await_server(service: Service, host: Host) -> Connection:
    return wait_for(f"{service.unit} to serve on {host.name}", lambda: try_connect(service, host), TIMEOUT_S)
