"""One client on each node. They all do the same kind of fine-grained work at the same time, in the directory `shared`.

Such work makes the nodes forward operations and keep advisory locks for each other. The kind and the area change every
few seconds, with idle times between, so that both begin and end often. The clients check each other through shared
memory: what one of them has written or seen binds the others for as long as its node keeps its epoch.
"""

import contextlib
import fcntl
import os
import random
import time

import content
from content import get, put, record
from state import AREAS, NODES, Stamp, now
from testbed.workers import Counters, opened
from worker import MOST_REPORTS, Worker, in_child

SLOT_S = 3
BURST_S = 0.25
PAUSE_S = 0.005
HOT_FILES, SESSIONS = 12, 6
RING_LOCKS = len(NODES) + 1  # one more than the clients, so that they cannot deadlock
FILE_BYTES, LINE_BYTES = 1000, 100


class Claims:
    """For each item of each area, one number from each node with its stamp. Only that node's client sets it."""

    TICKS_PER_S, TIME_BITS = 100, 36  # both fit into one word, so that no reader sees half of a change

    def __init__(self, items):
        self._items = items
        self._words = Counters(len(AREAS) * items * len(NODES))

    def _index(self, area, item, node):
        return (AREAS.index(area) * self._items + item) * len(NODES) + NODES.index(node)

    def set(self, area, item, number, stamp):
        self._words[self._index(area, item, stamp.node)] = number << self.TIME_BITS | int(stamp.time * self.TICKS_PER_S)

    def get(self, area, item):
        """(number, stamp) for each number but 0."""
        words = {node: divmod(self._words[self._index(area, item, node)], 1 << self.TIME_BITS) for node in NODES}
        return [(number, Stamp(node, ticks / self.TICKS_PER_S)) for node, (number, ticks) in words.items() if number]


class Board:
    def __init__(self):
        self.versions = Claims(HOT_FILES)  # the last one that a client has published or read
        self.counts = Claims(SESSIONS)  # the last one that a client has written
        self.locks = Claims(RING_LOCKS)  # 1 while a client holds the lock


def burst(pause_s=PAUSE_S):
    end = now() + BURST_S
    while True:
        yield
        time.sleep(pause_s)
        if now() > end:
            return


class Sharer(Worker):
    def __init__(self, state, home, board):
        super().__init__(state, f"sharer-{home}")
        self.home, self.board, self.area = home, board, AREAS[0]
        self.index = NODES.index(home)
        self.serial = 0  # of the last name, version or line
        self.removed = {area: {} for area in AREAS}  # name -> stamp
        self.appended = {area: {} for area in AREAS}  # serial -> stamp
        self.kinds = (self.churn, self.hotset, self.append, self.sessions, self.lock_ring)

    def path(self, *names):
        return self.state.path(self.node, self.area, "shared", *names)

    def log_path(self, rounds_ago=0):
        return self.path("log", str(self.progress.reviewed - rounds_ago))

    def create_files(self):
        if self.index > 0:
            return
        for self.area in AREAS:
            for name in ("churn", "hotset", "log", "sessions", "ring"):
                self.path(name).mkdir(parents=True)
            for item in range(HOT_FILES):
                put(self.path("hotset", f"s{item}"), record(f"s{item}", 0, 0, FILE_BYTES))
            for item in range(SESSIONS):
                put(self.path("sessions", f"s{item}"), record(f"s{item}", 0, 0, FILE_BYTES))
            put(self.path("ring", "locks"), b"")

    def step(self):
        pick = random.Random(f"{self.state.seed}/{now() // SLOT_S}")
        self.area, kind = pick.choice(AREAS), pick.choice([*self.kinds, None, None])
        if not (kind and self.attempt(kind, self.area, node=self.home)):
            time.sleep(0.2)

    def review(self):
        for self.area in AREAS:
            for kind in self.kinds:
                self.insist(kind, self.area, node=self.home)
            for check in (self.verify_log, self.verify_removals):
                self.insist(check, self.area, node=NODES[(self.index + 1) % len(NODES)])
            self.remove_leftovers()

    def most_reports(self, reporter):
        """sessions() writes all session files, and each reports its own loss."""
        return MOST_REPORTS + (SESSIONS if reporter.startswith(self.sessions.__name__) else 0)

    def next_serial(self):
        self.serial += 1
        return self.serial

    def require_none(self, kind, claims, problem):
        """The claims contradict what this client has seen, unless their nodes have lost their epochs."""
        self.require(kind, lambda: not any(self.state.certain(stamp) for _, stamp in claims),
                     lambda: f"{self.area}: {problem}; the claims are {claims}")

    # -- the kinds of work. The argument keeps apart the reports of losses in each area. --

    def churn(self, _):
        """An operation that runs twice fails with EEXIST or ENOENT, which no fault explains."""
        for _ in burst():
            name = f"{self.home}.{self.next_serial()}"
            path, data = self.path("churn", name), record(name, 0, self.serial, FILE_BYTES)
            put(path, data, flags=os.O_EXCL)
            size, found = path.stat().st_size, get(path)
            self.require("churn", lambda: (size, found) == (FILE_BYTES, data), lambda: f"{path} is wrong; size {size}")
            path.unlink()
            self.removed[self.area][name] = self.stamp

    def hotset(self, _):
        """Everybody reads all files, and each file has one client that replaces it by rename."""
        for _ in burst():
            item = self.random.randrange(HOT_FILES)
            name, known = f"s{item}", self.board.versions.get(self.area, item)
            version = content.version_of(name, get(self.path("hotset", name)))
            if isinstance(version, str):
                return self.require("hotset", lambda: False, lambda: f"{self.area}: {name} is {version}")
            self.require_none("hotset", [claim for claim in known if claim[0] > version],
                              f"{name} has version {version}")
            if item % len(NODES) == self.index and self.random.random() < 0.3:
                version = self.next_serial()
                temporary = self.path("hotset", f"{self.home}.{version}")
                put(temporary, record(name, 0, version, FILE_BYTES), flags=os.O_EXCL)
                temporary.rename(self.path("hotset", name))
            self.board.versions.set(self.area, item, version, self.stamp)

    def append(self, _):
        written = {}
        with opened(self.log_path(), os.O_WRONLY | os.O_APPEND | os.O_CREAT) as fd:
            for _ in burst():
                content.write_all(fd, record("log", self.index, self.next_serial(), LINE_BYTES))
                written[self.serial] = self.stamp
        self.appended[self.area] |= written

    def sessions(self, _):
        """Each count is written once, and they rise."""
        def requests():
            pick = random.Random(f"{self.name}/{self.version}")
            for _ in burst():
                item = pick.randrange(SESSIONS)
                with opened(self.path("sessions", name := f"s{item}"), os.O_RDWR) as fd:
                    fcntl.flock(fd, fcntl.LOCK_EX)
                    known = self.board.counts.get(self.area, item)
                    if isinstance(count := content.version_of(name, content.read_all(fd)), str):
                        return self.require("session", lambda: False, lambda: f"{self.area}: {name} is {count}")
                    os.pwrite(fd, record(name, 0, count + 1, FILE_BYTES), 0)
                    self.board.counts.set(self.area, item, count + 1, self.stamp)
                    known += [claim for claim in self.board.counts.get(self.area, item) if claim[1].node != self.home]
                    self.require_none("session", [claim for claim in known if claim[0] > count],
                                      f"{name} had the count {count}")

        in_child(requests)

    def lock_ring(self, _):
        """The clients move hand over hand round the one-byte locks. Each also has a byte that is never contended."""
        def take(fd, item):
            fcntl.lockf(fd, fcntl.LOCK_EX, 1, item)
            self.board.locks.set(self.area, item, 1, self.stamp)
            holders = [claim for claim in self.board.locks.get(self.area, item) if claim[1].node != self.home]
            self.require_none("lock", holders, f"the lock of byte {item} was granted")

        def forget_locks():
            for item in range(RING_LOCKS):
                self.board.locks.set(self.area, item, 0, self.stamp)

        def circle():
            with opened(self.path("ring", "locks"), os.O_RDWR) as fd, contextlib.ExitStack() as before_close:
                before_close.callback(forget_locks)
                fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, 2 * (RING_LOCKS + self.index))
                take(fd, item := self.index)
                for _ in burst(pause_s=0.001):
                    take(fd, following := (item + 1) % RING_LOCKS)
                    self.board.locks.set(self.area, item, 0, self.stamp)
                    fcntl.lockf(fd, fcntl.LOCK_UN, 1, item)
                    item = following

        try:
            in_child(circle)
        finally:
            forget_locks()  # of a killed child

    # -- the review, through another node --

    def verify_log(self, _):
        lines = list(content.appended_records("log", get(self.log_path())))
        if lines and isinstance(lines[-1], str):
            return self.wrong("shared-log", f"{self.area}: line {len(lines)} is {lines[-1]}")
        own = [line.version for line in lines if line.place == self.index]
        if own != sorted(set(own)):
            self.wrong("shared-log", f"{self.area}: lines are repeated or out of order")
        missing = self.appended[self.area].keys() - set(own)
        self.require_none("shared-log", [(serial, self.appended[self.area][serial]) for serial in sorted(missing)],
                          "acknowledged lines are missing")
        self.appended[self.area] = {}

    def verify_removals(self, _):
        removed, names = self.removed[self.area], os.listdir(self.path("churn"))
        self.require_none("churn", [(name, removed[name]) for name in names if name in removed], "removed files exist")
        self.removed[self.area] = {}

    def remove_leftovers(self):
        """Those of interrupted operations, and the log of the round before."""
        def remove(_, directory):
            for path in self.path(directory).iterdir():
                if path.name.startswith(f"{self.home}.") or self.index == 0 and path == self.log_path(rounds_ago=1):
                    path.unlink()

        for directory in ("churn", "hotset", "log"):
            self.insist(remove, self.area, directory, node=self.home)
