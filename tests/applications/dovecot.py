"""Dovecot on both hosts, as in docs/mail.md. Each host has a client, and both clients change one mailbox."""

import contextlib
import imaplib
import random
import re
import socket
import statistics
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Iterator

import hosts
from hosts import MOUNT, Host, Settings, Site
from rig.host import Failure, wait_for
from testbed import guides

PASSWORD = "secret"
FLAG_SETS = [frozenset(flags.split()) for flags in
             (r"\Seen", r"\Flagged", r"\Answered \Seen", r"\Draft", r"\Flagged \Seen")]
MESSAGES_PER_HOST = 40
PACE_S = 0.1
# What Dovecot may log apart from information. systemctl stops it with SIGTERM.
STOPPED = r"Warning: Killed with signal 15 "
# A fenced mount returns EIO, and kills the holders of its locks. If the EIO hits the sync of a mailbox's directory,
# Dovecot 2.3 crashes while it logs that: it calls mail_set_critical() with a null pointer.
FENCED = r"Error: .*: Input/output error$|Fatal: .* killed with signal (9$|11 )"
# mdbox's recovery from a process that has died between its commits to the map and to the mailbox.
REBUILT = (r"Warning: mdbox \S+: (Inconsistency in map index|rebuilding indexes)"
           r"|Warning: fscking index file \S+map.index$|Error: .*/dovecot.index reset, view is now inconsistent$")
# The same from a process that has died while it wrote a message: it fills in the header, of 30 bytes, last.
UNFINISHED = r"Error: Corrupted dbox file (\S+) \(around offset=(\d+)\): msg header has bad magic value$"
COPIED = r"Warning: dbox: Copy of the broken file saved to "
EMPTY_HEADER = bytes(30)


class Client(imaplib.IMAP4_SSL):
    def __init__(self, host: Host, user: str) -> None:
        self._address, self._user = host.address, user
        self.connect()

    def connect(self) -> None:
        super().__init__(self._address, timeout=60)
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # imaplib sends an APPEND in pieces.
        self.login(self._user, PASSWORD)
        accepted(self.select())

    def __exit__(self, *_: object) -> None:
        """Sends no LOGOUT, because the server may be gone."""
        self.file.close()
        self.sock.close()

    def disconnect(self) -> None:
        """Fails the command that another thread is waiting for."""
        with contextlib.suppress(OSError):
            socket.socket.shutdown(self.sock, socket.SHUT_RDWR)


def accepted(reply: tuple[str, list[Any]]) -> list[Any]:
    if reply[0] != "OK":
        raise imaplib.IMAP4.error(f"Dovecot has answered {reply}")
    return reply[1]


class Mailbox:
    """What a user's INBOX must contain. Only one thread at a time changes a message."""

    def __init__(self, user: str) -> None:
        self.user = user
        self.changes: list[tuple[str, int]] = []  # acknowledged: the server's address and the UID
        self._bodies: dict[int, bytes] = {}
        self._flags: dict[int, list[frozenset[str]]] = {}  # two candidates while a STORE is unanswered
        self._unanswered: set[bytes] = set()  # of APPEND
        self._validities: set[int] = set()

    def new_message(self, length: int) -> bytes:
        lines = [random.randbytes(32).hex() for _ in range(length)]
        body = "\r\n".join([f"Subject: {lines[0]}", "", *lines, ""]).encode()
        self._unanswered.add(body)
        return body

    def is_unanswered(self, stored: bytes) -> bool:
        """`stored` is a part of such a message from its start, or the whole of it and Dovecot's metadata."""
        bodies = [body.replace(b"\r\n", b"\n") for body in self._unanswered]
        return bool(stored) and any(body.startswith(stored[:len(body)]) for body in bodies)

    def append(self, client: Client) -> int:
        body = self.new_message(random.randrange(1, 120))
        reply = accepted(client.append("INBOX", "", "", body))[0]
        validity, uid = map(int, re.findall(rb"APPENDUID (\d+) (\d+)", reply)[0])
        if self._bodies.setdefault(uid, body) != body:
            raise Failure(f"two messages have got the UID {uid}")
        self._unanswered.remove(body)
        self._validities.add(validity)
        self._flags[uid] = [frozenset()]
        self.changes.append((client.host, uid))
        return uid

    def change_flags(self, client: Client, uid: int) -> None:
        flags = random.choice([flags for flags in FLAG_SETS if flags not in self._flags[uid]])
        self._flags[uid].append(flags)
        accepted(client.uid("STORE", str(uid), "FLAGS", f"({' '.join(flags)})"))
        self._flags[uid] = [flags]
        self.changes.append((client.host, uid))

    def changed_through(self, host: Host, since: int) -> list[int]:
        return [uid for address, uid in self.changes[since:] if address == host.address]

    def verify(self, host: Host) -> None:
        """An unanswered command may take effect once: a STORE until now, an APPEND also at a later rebuild."""
        with Client(host, self.user) as client:
            self._validities.add(int(client.response("UIDVALIDITY")[1][0]))
            parts = accepted(client.uid("FETCH", "1:*", "(FLAGS BODY.PEEK[])"))
        if len(self._validities) != 1:
            raise Failure(f"UIDVALIDITY has changed: {self._validities}")
        missing = set(self._bodies)
        for head, body in (part for part in parts if isinstance(part, tuple)):
            uid = int(re.findall(rb"UID (\d+)", head)[0])
            flags = frozenset(flag.decode() for flag in imaplib.ParseFlags(head)) - {r"\Recent"}
            if uid not in self._bodies and body in self._unanswered:
                self._unanswered.remove(body)
                self._bodies[uid], self._flags[uid] = body, [frozenset()]
            if body != self._bodies.get(uid):
                raise Failure(f"{host.name} returns {len(body)} bytes for UID {uid} that were not stored there")
            if flags not in self._flags[uid]:
                raise Failure(f"{host.name} returns the flags {set(flags)} for UID {uid}, not {self._flags[uid]}")
            self._flags[uid] = [flags]
            missing.discard(uid)
        if missing:
            raise Failure(f"{host.name} lacks the acknowledged messages {sorted(missing)}")


def serve(site: Site, mail_format: str) -> Mailbox:
    """Configures both hosts for the format, and returns a new user's mailbox."""
    user = f"{mail_format}-user"
    for host in site.hosts:
        host.run(f"useradd --create-home {user}; echo {user}:{PASSWORD} | chpasswd")
        host.run(guides.step("mail", "configure", {"mdbox:": f"{mail_format}:"}))
    site.a.run(guides.step("mail", "user", {"alice": user}))
    return Mailbox(user)


def check_log(host: Host, *expected: str) -> str:
    """Returns Dovecot's log since the last check. A client must have logged in meanwhile."""
    lines: list[str] = []

    def read_login() -> bool:
        lines.extend(host.run("journalctl --sync; journalctl -qt dovecot --cursor-file /var/tmp/cursor").splitlines())
        return any("Login: " in line for line in lines)

    wait_for(f"Dovecot's log on {host.name}", read_login)
    for line in lines:
        if re.search("Warning|Error|Fatal|Panic", line) and not re.search("|".join([STOPPED, *expected]), line):
            raise Failure(f"Dovecot has logged: {line}")
        if "corrupt" in line.lower() and not (UNFINISHED in expected and re.search(UNFINISHED, line)):
            raise Failure(f"Dovecot reports corruption: {line}")
    return "\n".join(lines)


def check_recovery(host: Host, mailbox: Mailbox) -> str:
    """As check_log(), after the death of a process. Only a message that was never answered may be unfinished."""
    log = check_log(host, REBUILT, UNFINISHED, COPIED)
    for path, offset in set(re.findall(UNFINISHED, log, re.M)):
        tail = (host / f"{path}.broken").read_bytes()[int(offset):]
        if not tail.startswith(EMPTY_HEADER) or not mailbox.is_unanswered(tail[len(EMPTY_HEADER):]):
            raise Failure(f"{path} has no unfinished message at offset {offset}, but {tail[:100]!r}")
    host.run(guides.step("mail", "broken", {"alice": mailbox.user}))
    return log


def messages_per_second(mailbox: Mailbox, servers: list[Host]) -> int:
    def work(client: Client) -> None:
        for _ in range(MESSAGES_PER_HOST):
            mailbox.change_flags(client, mailbox.append(client))

    with contextlib.ExitStack() as stack, ThreadPoolExecutor() as pool:
        clients = [stack.enter_context(Client(host, mailbox.user)) for host in servers]
        start = time.monotonic()
        list(pool.map(work, clients))
        return round(len(clients) * MESSAGES_PER_HOST / (time.monotonic() - start))


@contextlib.contextmanager
def load(mailbox: Mailbox, host: Host) -> Iterator[tuple[Client, Future[None]]]:
    """A client appends messages and changes their flags, until the block ends or a command fails.

    It logs in again after a rebuild of the index, which only check_recovery() accepts.
    """
    def work() -> None:
        while not stop.wait(random.uniform(0, PACE_S)):
            try:
                mailbox.change_flags(client, mailbox.append(client))
            except client.abort as error:
                if "please relogin" not in str(error):
                    raise
                client.shutdown()
                client.connect()

    stop = threading.Event()
    with Client(host, mailbox.user) as client, ThreadPoolExecutor() as pool:
        try:
            yield client, pool.submit(work)
        finally:
            stop.set()


def wait_for_changes(mailbox: Mailbox, host: Host, worker: Future[None], count: int) -> None:
    since = len(mailbox.changes)
    wait_for(f"changes through {host.name}",
             lambda: worker.done() or len(mailbox.changed_through(host, since)) >= count, 120, 0.01)
    if worker.done():
        raise Failure(f"the client of {host.name} has failed: {worker.exception()!r}")


def kill_during_append(site: Site, mailbox: Mailbox) -> None:
    """A process dies halfway through a large message while both hosts stay up, and the other host repairs the file."""
    def stored_bytes() -> int:
        return sum(file.stat().st_size for file in (site.b / f"{MOUNT}/mail/{mailbox.user}/storage").glob("m.*"))

    body, before = mailbox.new_message(16000), stored_bytes()
    with Client(site.a, mailbox.user) as client:
        client.send(b"x APPEND INBOX {%d+}\r\n" % len(body) + body[:len(body) // 2])
        wait_for("a part of the message", lambda: stored_bytes() > before + len(body) // 4)
        site.a.run(f"pkill -KILL -u {mailbox.user} -x imap")
    with load(mailbox, site.b) as (_, worker):
        wait_for_changes(mailbox, site.b, worker, 10)
    worker.result()
    for host in site.hosts:
        mailbox.verify(host)
    check_log(site.a, "Fatal: .* killed with signal 9$")
    if not re.search(UNFINISHED, check_recovery(site.b, mailbox), re.M):
        raise Failure("Dovecot has not noticed the unfinished message")


def fail_over(site: Site, mailbox: Mailbox, victim: Host, partition: bool) -> tuple[float, int]:
    """Returns the seconds until the other host has acknowledged ten more changes, and the number of rebuilds."""
    survivor, since = site.other(victim), len(mailbox.changes)
    with load(mailbox, survivor) as (_, surviving), load(mailbox, victim) as (client, failing):
        wait_for_changes(mailbox, victim, failing, 10)
        check_log(victim)
        check_log(survivor)
        start = time.monotonic()
        if partition:
            site.partition(victim)  # Its client still reaches it, and leaves a command waiting there.
        else:
            victim.power_off()
        wait_for_changes(mailbox, survivor, surviving, 10)
        seconds = time.monotonic() - start
        client.disconnect()
        wait_for(f"the fence of {victim.name}",
                 lambda: re.search(rf"^{victim.name} +fenced", survivor.run(f"etcfsctl nodes {MOUNT}"), re.M))
    surviving.result()
    if not isinstance(failing.exception(), (imaplib.IMAP4.error, OSError)):
        raise Failure(f"the client of {victim.name} has ended with {failing.exception()!r}")
    mailbox.verify(survivor)
    with Client(survivor, mailbox.user) as client:
        for uid in set(mailbox.changed_through(victim, since)):
            mailbox.change_flags(client, uid)
    if partition:
        site.heal(victim)
        wait_for(f"the mount of {victim.name} to fail",
                 lambda: "Input/output error" in victim.attempt(f"ls {MOUNT}/mail")[1])
        victim.run(guides.step("mail", "recover"))
    else:
        site.reboot(victim)
        victim.run("systemctl start dovecot")
    for host in site.hosts:
        mailbox.verify(host)
    check_log(victim, *[FENCED] * partition)
    return seconds, check_recovery(survivor, mailbox).count("rebuilding indexes")


def failovers(settings: Settings) -> dict[str, float]:
    measured: dict[str, float] = {}
    with hosts.site(settings, "norejoin") as site:
        site.allow_log("this node was fenced, and fails all calls|unsynced data was lost: this node was fenced")
        site.allow_log("killed a process whose advisory lock was lost .*command=imap")
        site.a.run(guides.step("mail", "volume"))
        for mail_format in ("maildir", "mdbox"):
            mailbox = serve(site, mail_format)
            measured[f"{mail_format}_one_host_per_s"] = messages_per_second(mailbox, [site.a])
            measured[f"{mail_format}_two_hosts_per_s"] = messages_per_second(mailbox, [site.a, site.b])
            for host in site.hosts:
                mailbox.verify(host)
                check_log(host)
        kill_during_append(site, mailbox)
        # Each host suffers both faults.
        seconds, rebuilds = zip(*[fail_over(site, mailbox, site.hosts[(number + 1) // 2 % 2], partition=number % 2 == 1)
                                  for number in range(settings.rounds)])
        for host in site.hosts:
            host.run("systemctl stop dovecot")
    return {**measured, "failover_s": round(statistics.median(seconds), 1), "index_rebuilds": sum(rebuilds),
            "acknowledged_changes": len(mailbox.changes)}
