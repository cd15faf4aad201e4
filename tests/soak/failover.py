"""Active and standby servers on two nodes, which elect the active one by a lock on one file and write another.

Like a broker or a database, the active server reads the end of the journal once, never looks at its lock again, and
tries again after an error. A *term* is one server's life. No record that a term has synced may be overwritten, and no
term may sync a record once a later term has.
"""

import collections
import contextlib
import dataclasses
import errno
import fcntl
import json
import os
import select
import signal
import struct
import time
import traceback

import content
from content import CELL
from editor import store_mapped
from state import NODES, Stamp, now
from testbed.workers import opened
from worker import MOST_REPORTS, Killed, Worker

LOCKS = {
    "flock": lambda fd: fcntl.flock(fd, fcntl.LOCK_EX),
    "fcntl": lambda fd: fcntl.lockf(fd, fcntl.LOCK_EX),
    "ofd": lambda fd: fcntl.fcntl(fd, fcntl.F_OFD_SETLKW, struct.pack("hhqqi4x", fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)),
}
# The process that writes: the one that locked, its child, or its child after the one that locked has exited.
KINDS = (("flock", "self"), ("fcntl", "self"), ("ofd", "self"), ("flock", "orphan"), ("fcntl", "child"),
         ("ofd", "child"))

Commit = collections.namedtuple("Commit", "began term place")


class GiveUp(Exception):
    pass


def give_up(*_):
    raise GiveUp


@dataclasses.dataclass
class Term:
    number: int
    stamp: Stamp
    pid: int
    pipe: int
    said: bytes = b""


class Server:
    """The processes of one term. They report through a pipe, which closes when the last of them is gone."""

    def __init__(self, pair, pipe, attempts):
        self.pair, self.pipe, self.attempts = pair, pipe, attempts
        self.access = pair.random.choice(["descriptor", "reopen", "mapping"])

    def say(self, *message):
        os.write(self.pipe, json.dumps(message).encode() + b"\n")

    def main(self):
        try:
            self.serve()
        except GiveUp:
            pass
        except OSError as error:
            self.say("error", error.errno, traceback.extract_tb(error.__traceback__)[-1].line)
        self.say("end")

    def serve(self):
        # The descriptor ties the server to one mount. The death of its node would have ended a real one.
        top = f"/proc/self/fd/{os.open(self.pair.directory(), os.O_PATH)}"
        lock = os.open(f"{top}/lock", os.O_RDWR)
        signal.signal(signal.SIGUSR1, give_up)
        try:
            LOCKS[self.pair.lock](lock)
        finally:
            signal.signal(signal.SIGUSR1, signal.SIG_IGN)
        if self.pair.writer != "self" and (child := os.fork()):
            if self.pair.writer == "child":
                os.waitpid(child, 0)
            os._exit(0)
        with opened(f"{top}/journal", os.O_RDWR) as journal:
            self.write_journal(journal, f"{top}/journal")

    def write_journal(self, journal, path):
        place = -(-os.fstat(journal).st_size // CELL)
        for _ in range(self.attempts):
            began = now()
            try:
                with opened(path, os.O_RDWR) if self.access == "reopen" else contextlib.nullcontext(journal) as fd:
                    self.commit(fd, place)
                self.say("commit", began, place)
                place += 1
            except OSError as error:
                if error.errno not in (errno.EIO, errno.EFAULT):
                    raise
                self.say("error", error.errno, f"{self.access} at {place}")
            if self.pair.must_end(self.pair.node):
                return
            time.sleep(0.3)

    def commit(self, fd, place):
        data = content.record(self.pair.name, place, self.pair.version, CELL)
        if self.access == "mapping":
            os.posix_fallocate(fd, place * CELL, CELL)
            store_mapped(fd, place * CELL, data, sync=True)
        else:
            os.lseek(fd, place * CELL, os.SEEK_SET)
            content.write_all(fd, data)
            os.fsync(fd)


class Pair(Worker):
    """Keeps two servers running, and holds no lock itself."""

    def __init__(self, state, lock, writer, area):
        super().__init__(state, f"failover-{lock}-{writer}")
        self.lock, self.writer, self.area = lock, writer, area
        self.terms = {}  # node -> Term
        self.commits = []

    def directory(self):
        return self.state.path(self.node, self.area, self.name)

    def create_files(self):
        self.directory().mkdir()
        for name in ("lock", "journal"):
            content.put(self.directory() / name, b"")

    def must_end(self, node):
        return self.state.run.review or self.state.nodes[node].unmounted

    def step(self):
        if len(self.terms) < 2:
            self.start(self.random.choice([node for node in NODES if node not in self.terms]),
                       self.random.randrange(5, 50))
        for node, term in self.terms.items():
            if self.must_end(node):
                os.kill(term.pid, signal.SIGUSR1)
        self.listen()

    def review(self):
        self.progress.busy_since = now()
        while self.terms:
            for term in self.terms.values():
                os.kill(term.pid, signal.SIGUSR1)
            self.listen()
        for node in NODES:
            if not any(self.serves(node) for _ in range(MOST_REPORTS + 1)):
                self.wrong("failover", "no server can commit after the faults have ended")
        self.insist(self.verify)
        self.insist(self.empty_journal)

    def serves(self, node):
        before = len(self.commits)
        self.start(node, 1)
        while self.terms:
            self.listen()
        return len(self.commits) > before

    def start(self, node, attempts):
        if not self.enter(node):
            return
        self.node, self.version, stamp = node, self.version + 1, Stamp(node, now())
        read_end, write_end = os.pipe()
        server = Server(self, write_end, attempts)
        self.log(f"term {self.version} starts, with {server.access}")
        signal.signal(signal.SIGUSR1, signal.SIG_IGN)
        if (pid := os.fork()) == 0:
            try:
                server.main()
            except BaseException:
                self.wrong("harness", traceback.format_exc())
            finally:
                os._exit(0)
        os.close(write_end)
        self.terms[node] = Term(self.version, stamp, pid, read_end)

    def listen(self):
        time.sleep(0.02 if self.state.run.review else 0.3)
        ready = select.select([term.pipe for term in self.terms.values()], [], [], 0)[0]
        for node, term in list(self.terms.items()):
            if term.pipe in ready:
                term.said += (piece := os.read(term.pipe, 1 << 16))
                if not piece:
                    os.close(term.pipe)
                    os.waitpid(term.pid, 0)
                    self.judge(self.terms.pop(node))
                    self.leave(node)

    def judge(self, term):
        self.node, messages = term.stamp.node, [json.loads(line) for line in term.said.splitlines()]
        self.log(f"term {term.number} has ended: {messages}")
        commits = [Commit(message[1], term.number, message[2]) for message in messages if message[0] == "commit"]
        self.commits += commits
        self.progress.operations += len(commits)
        errors = list({message[1]: OSError(*message[1:]) for message in messages if message[0] == "error"}.values())
        if ["end"] not in messages:
            errors.append(Killed("the server was killed"))
        for error in errors:
            if not self.explained(error, term.stamp, "journal"):
                return self.wrong("error", f"term {term.number}: {error}")

    def verify(self):
        seen = dict(enumerate(content.cell_versions(self.name, content.get(self.directory() / "journal"))))
        if lost := [(commit.place, commit.term, seen.get(commit.place)) for commit in self.commits
                    if seen.get(commit.place) != commit.term]:
            self.wrong("failover", f"{len(lost)} synced records are gone; (place, term, found): {lost[:4]}")
        ended, active = set(), None
        for commit in sorted(self.commits):
            if commit.term in ended:
                return self.wrong("failover", f"term {commit.term} committed after term {active} had taken over")
            if commit.term != active:
                ended.add(active)
                active = commit.term

    def empty_journal(self):
        self.commits = []
        content.put(self.directory() / "journal", b"", sync=True)
