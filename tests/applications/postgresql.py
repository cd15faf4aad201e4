"""PostgreSQL as active and standby on one data directory in an in-place volume (docs/failover-pairs.md)."""

import contextlib
import re
import struct

import hosts
from cluster import expect
from failover_pair import GUIDE, TIMED_WRITES, Connection, Pair, await_server, body_of
from testbed.guides import step
from hosts import Host, Settings
from rig.host import Failure

BIN = "/usr/lib/postgresql/15/bin"
DATA = f"{hosts.MOUNT}/pg/data"
LONGEST_REQUEST = "3s"
ACCOUNTS = 100
CHECKPOINT_EVERY = 40  # writes; fewer than in a phase, so that each server overwrites table pages as well as its log
SCHEMA = f"""
CREATE EXTENSION amcheck;
CREATE TABLE entries (number int PRIMARY KEY, body text);
CREATE TABLE accounts (id int PRIMARY KEY, total bigint, padding char(500));
INSERT INTO accounts SELECT id, 0, '' FROM generate_series(0, {ACCOUNTS - 1}) id
"""


class Session(Connection):
    """The simple query protocol, without a password."""
    port = 5432

    def __init__(self, host: Host) -> None:
        super().__init__(host)
        self._exchange(b"", struct.pack("!I", 3 << 16) + b"user\0postgres\0\0")

    def query(self, sql: str) -> list[list[str]]:
        """Several statements form one transaction."""
        return self._exchange(b"Q", sql.encode() + b"\0")

    def write(self, number: int) -> None:
        self.query(f"INSERT INTO entries VALUES ({number}, '{body_of(number)}');"
                   f"UPDATE accounts SET total = total + {number} WHERE id = {number % ACCOUNTS}")
        if number > TIMED_WRITES and number % CHECKPOINT_EVERY == 0:
            self.query("CHECKPOINT")

    def _exchange(self, kind: bytes, request: bytes) -> list[list[str]]:
        self.socket.sendall(kind + struct.pack("!I", len(request) + 4) + request)
        rows = []
        while True:
            kind, length = struct.unpack("!cI", self.receive(5))
            payload = self.receive(length - 4)
            if kind == b"Z":
                return rows
            if kind == b"D":
                rows.append(columns_of(payload))
            if kind == b"E":  # The states 57P0x say that the server is starting or stopping.
                raise (ConnectionError if b"\0C57P0" in payload else Failure)(payload.replace(b"\0", b" ").decode())


def columns_of(row: bytes) -> list[str]:
    columns, offset = [], 2
    while offset < len(row):
        end = offset + 4 + struct.unpack_from("!I", row, offset)[0]
        columns.append(row[offset + 4:end].decode())
        offset = end
    return columns


class PostgreSql:
    unit = "postgresql-pair"
    connect = Session

    def waits_for_lock(self, host: Host) -> bool:
        return host.attempt("pgrep -u postgres -x flock")[0] == 0

    def stored(self, host: Host) -> dict[int, str]:
        """Also checks that exactly these transactions have updated the accounts."""
        with contextlib.closing(Session(host)) as session:
            entries = {int(number): body for number, body in session.query("SELECT number, body FROM entries")}
            totals = [int(total) for total, in session.query("SELECT total FROM accounts ORDER BY id")]
        expect(totals, [sum(n for n in entries if n % ACCOUNTS == account) for account in range(ACCOUNTS)], "totals")
        return entries


def start_over_foreign_pid_file(host: Host, service: PostgreSql) -> None:
    """The process id that a dead host has left belongs to another process of the user here."""
    host.run(f"""systemd-run --unit bystander --uid postgres --service-type exec sleep infinity
                 systemctl show -P MainPID bystander | runuser -u postgres -- tee {DATA}/postmaster.pid
                 systemctl start {service.unit}""")
    await_server(service, host).close()


def check_files(host: Host, service: PostgreSql) -> None:
    expect(host.run(f"cd /; runuser -u postgres -- {BIN}/pg_amcheck --heapallindexed --parent-check postgres"), "",
           "pg_amcheck's findings")
    host.run(f"systemctl stop {service.unit}")
    host.run(f"{BIN}/pg_checksums --check {DATA}")


def failovers(settings: Settings) -> dict[str, float]:
    service = PostgreSql()
    with hosts.site(settings, f"longest-request={LONGEST_REQUEST}") as site:
        site.a.run(step(GUIDE, "postgresql-create", {"192.0.2.0/24 scram-sha-256": f"{site.client_address}/32 trust"}))
        site.a.run(step(GUIDE, "postgresql-service"))
        with contextlib.closing(await_server(service, site.a)) as session:
            session.query(SCHEMA)
        site.b.run(step(GUIDE, "postgresql-service"))
        if not re.search(r"^ok +io-timeouts ", verdict := site.a.run(step(GUIDE, "postgresql-doctor")), re.M):
            raise Failure(f"doctor does not accept the timeouts:\n{verdict}")
        measured = Pair(site, service, site.a).run(settings.rounds)
        start_over_foreign_pid_file(site.a, service)
        check_files(site.a, service)
        return measured
