#!/usr/bin/env python3
"""flock, POSIX (fcntl) and open-file-description locks within a node and between nodes.

What is expected stands in tables. They are proven against a tmpfs of this kernel in the same run, then
hold on one node, and then with the second party on the other node.
"""

import itertools
import os
import pathlib
import random
import signal
import subprocess
import tempfile
import time

import testbed
from ctl_case import CtlCase
from lock_agents import INTERRUPTED, KINDS, S, X, Agent, lock, who_holds
from testbed import sickness, workers
from testbed.workers import Counters, opened, rounds, together

TTL_S = 3
LATER_S = 10

# Whether a second lock (of the columns' kind/kind, first/second) conflicts with a first, when at least
# one of the two is exclusive. Kinds that are not named never conflict.
PAIRS = ("flock/flock", "posix/posix", "ofd/ofd", "posix/ofd", "ofd/posix")
CONFLICTS = {
    "another descriptor of the process": "yes no  yes yes yes",
    "a duplicate of the descriptor":     "no  no  no  yes yes",
    "the descriptor, after a fork":      "no  yes no  yes yes",
    "a child's own descriptor":          "yes yes yes yes yes",
    "another process":                   "yes yes yes yes yes",
}

# Whether an exclusive lock still stands after what its holder, or a child of its, has done.
AFTERWARDS = {                                   # flock posix ofd
    "another descriptor is opened and closed":    "yes   no    yes",
    "a duplicate is closed":                      "yes   no    yes",
    "it is closed, a duplicate stays":            "yes   no    yes",
    "it is closed":                               "no    no    no",
    "a child inherits and closes it":             "yes   yes   yes",
    "a child inherits it and exits":              "yes   yes   yes",
    "a child inherits it, it is closed here":     "yes   no    yes",
    "that child exits too":                       "no    no    no",
    "unlocked through a duplicate":               "no    no    no",
    "unlocked through another descriptor":        "yes   no    yes",
    "unlocked by a child that inherited it":      "no    yes   no",
    "its process is killed":                      "no    no    no",
}


class LockCase(testbed.Case):
    nodes = ("a", "b")

    def setUp(self):
        name = self._testMethodName
        os.mkdir(self.a / name)
        self.da, self.db = self.a / name, self.b / name
        self.agents, self.files = [], 0

    def tearDown(self):
        for agent in reversed(self.agents):
            agent.end(signal.SIGKILL)
        subprocess.run(["rm", "-rf", self.db], check=True)

    def agent(self, parent=None):
        self.agents.append(Agent(parent))
        return self.agents[-1]


class Locks(LockCase):
    def places(self):
        """(what, the first's directory, the second's) in the order in which they are believed."""
        with tempfile.TemporaryDirectory(dir="/dev/shm") as d:
            yield "tmpfs", pathlib.Path(d), pathlib.Path(d)
        yield "one node", self.da, self.da
        yield "two nodes", self.da, self.db
        yield "two nodes, the other way", self.db, self.da

    def file(self, here, there):
        """A new file by both of its paths: FUSE tells a daemon of a last close after the close."""
        self.files += 1
        (here / f"f{self.files}").touch()
        return here / f"f{self.files}", there / f"f{self.files}"

    # -- the matrix --

    def other_party(self, relation, agent, fd, path):
        """(agent, descriptor, how to be rid of it) of the second party."""
        if relation == "another descriptor of the process":
            second = agent.open(path, os.O_RDWR)
            return agent, second, lambda: agent.close(second)
        if relation == "a duplicate of the descriptor":
            second = agent.dup(fd)
            return agent, second, lambda: agent.close(second)
        if relation == "another process":
            other = self.agent()
            return other, other.open(path, os.O_RDWR), other.end
        child = self.agent(agent)
        if relation == "the descriptor, after a fork":
            return child, fd, child.end
        return child, child.open(path, os.O_RDWR), child.end

    def conflict(self, relation, first, second, modes):
        if S == modes[0] == modes[1] or f"{first}/{second}" not in PAIRS:
            return False
        return CONFLICTS[relation].split()[PAIRS.index(f"{first}/{second}")] == "yes"

    def test_conflicts(self):
        for place, here, there in self.places():
            for relation in CONFLICTS:
                if here != there and relation != "another process":
                    continue  # the second party opens a path of its own there: that is this row
                for first, second in itertools.product(KINDS, KINDS):
                    self.conflict_of(place, relation, *self.file(here, there), first, second)

    def conflict_of(self, place, relation, path, there, first, second):
        agent = self.agent()
        fd = agent.open(path, os.O_RDWR)
        other, other_fd, end = self.other_party(relation, agent, fd, there)
        for modes in itertools.product((S, X), (S, X)):
            what = f"{place}, {relation}: {modes[0]} {first}, then {modes[1]} {second}"
            self.assertTrue(agent.lock(fd, first, modes[0]), what)
            granted = other.lock(other_fd, second, modes[1])
            self.assertEqual(self.conflict(relation, first, second, modes), not granted, what)
            other.lock(other_fd, second, None)
            agent.lock(fd, first, None)
            self.assertTrue(other.lock(other_fd, second, X), what)  # nothing has stayed
            self.assertTrue(other.lock(other_fd, second, None), what)
        end()
        agent.end()

    def deed(self, what, agent, fd, path, kind):
        """Does it; returns who must be ended afterwards."""
        if what == "another descriptor is opened and closed":
            agent.close(agent.open(path, os.O_RDONLY))
        elif what == "a duplicate is closed":
            agent.close(agent.dup(fd))
        elif what == "it is closed, a duplicate stays":
            agent.dup(fd)
            agent.close(fd)
        elif what == "it is closed":
            agent.close(fd)
        elif what == "unlocked through a duplicate":
            agent.lock(agent.dup(fd), kind, None)
        elif what == "unlocked through another descriptor":
            agent.lock(agent.open(path, os.O_RDWR), kind, None)
        elif what == "its process is killed":
            agent.end(signal.SIGKILL)
        else:
            child = self.agent(agent)
            if what == "a child inherits and closes it":
                child.close(fd)
            elif what == "a child inherits it and exits":
                child.end()
            elif what == "a child inherits it, it is closed here":
                agent.close(fd)
            elif what == "that child exits too":
                agent.close(fd)
                child.end()
            elif what == "unlocked by a child that inherited it":
                child.lock(fd, kind, None)

    def test_afterwards(self):
        for place, here, there in self.places():
            for what, stands in AFTERWARDS.items():
                for kind, expected in zip(KINDS, stands.split()):
                    self.afterwards(f"{place}: {kind}, {what}", what, kind, expected == "yes",
                                    *self.file(here, there))

    def afterwards(self, text, what, kind, stands, path, there):
        agent, other = self.agent(), self.agent()
        fd, other_fd = agent.open(path, os.O_RDWR), other.open(there, os.O_RDWR)
        self.assertTrue(agent.lock(fd, kind, X), text)
        self.assertFalse(other.lock(other_fd, kind, X), text)
        self.deed(what, agent, fd, path, kind)
        # What a last close lets go of, goes with the kernel's RELEASE, which follows the close; so does
        # what a killed process had. All else is so when the call has returned.
        later = what.startswith("its process") or kind != "posix" and \
            what in ("it is closed", "that child exits too") and not text.startswith("tmpfs")
        if later:
            self.assertIs(True, other.lock(other_fd, kind, X, 0, 0, True, seconds=LATER_S), text)
        else:
            self.assertEqual(not stands, other.lock(other_fd, kind, X), text)
        for a in reversed(self.agents):
            a.end()
        self.agents.clear()

    def test_ranges(self):
        """Parts are locked, unlocked and changed; F_GETLK says what stands, and whose it is."""
        for place, here, there in self.places():
            for kind in ("posix", "ofd"):
                self.ranges(f"{place}, {kind}", *self.file(here, there), kind)

    def ranges(self, what, path, there, kind):
        agent, other = self.agent(), self.agent()
        fd, other_fd = agent.open(path, os.O_RDWR), other.open(there, os.O_RDWR)

        def standing(until=200):
            """All that agent holds, found by asking from the other side."""
            found, at = [], 0
            while (held := other.who_holds(other_fd, kind, X, at, until - at)) is not None:
                mode, start, length, pid = held
                if path == there:  # of an open file description: -1, on FUSE the locker
                    self.assertIn(pid, (agent.pid,) if kind == "posix" else (-1, agent.pid), what)
                found.append((mode, start, length))
                at = start + length
                if length == 0 or at >= until:
                    break
            return found

        self.assertEqual([], standing(), what)
        self.assertTrue(agent.lock(fd, kind, X, 100, 50), what)
        self.assertEqual([(X, 100, 50)], standing(), what)
        self.assertTrue(agent.lock(fd, kind, None, 110, 10), what)
        self.assertEqual([(X, 100, 10), (X, 120, 30)], standing(), what)
        self.assertTrue(other.lock(other_fd, kind, X, 110, 10), what)
        self.assertFalse(other.lock(other_fd, kind, S, 109, 1), what)
        self.assertFalse(agent.lock(fd, kind, S, 0, 0), what)
        self.assertEqual([(X, 100, 10), (X, 120, 30)], standing(), what)  # as it was
        self.assertTrue(other.lock(other_fd, kind, None), what)
        self.assertTrue(agent.lock(fd, kind, S, 105, 20), what)
        self.assertEqual([(X, 100, 5), (S, 105, 20), (X, 125, 25)], standing(), what)
        self.assertTrue(other.lock(other_fd, kind, S, 110, 10), what)
        self.assertIsNone(other.who_holds(other_fd, kind, S, 105, 20), what)
        self.assertFalse(agent.lock(fd, kind, X, 100, 50), what)  # cannot be raised
        self.assertFalse(other.lock(other_fd, kind, X, 110, 10), what)
        self.assertTrue(other.lock(other_fd, kind, None, 110, 10), what)
        self.assertTrue(agent.lock(fd, kind, X, 100, 50), what)
        self.assertEqual([(X, 100, 50)], standing(), what)
        self.assertTrue(agent.lock(fd, kind, X, 150, 0), what)  # to the end of all files
        self.assertEqual([(X, 100, 0)], standing(), what)
        self.assertFalse(other.lock(other_fd, kind, S, 2**62, 1), what)
        self.assertTrue(other.lock(other_fd, kind, X, 0, 100), what)
        self.assertTrue(agent.lock(fd, kind, None), what)
        self.assertEqual([], standing(), what)
        other.end()
        agent.end()

    # -- waiting --

    def test_many_wait_for_one_byte(self):
        """4 processes on each node, half with POSIX, half with OFD locks: one at a time, no EDEADLK."""
        each, width = rounds(20), 8
        (self.da / "f").write_bytes(bytes(width))
        inside, entered = Counters(1), Counters(1)

        def work(path, kind):
            with opened(path, os.O_RDWR) as fd:
                for _ in range(each):
                    lock(fd, kind, X, 0, 1, True)
                    inside[0] += 1
                    assert inside[0] == 1, inside[0]
                    entered[0] += 1
                    n = int.from_bytes(os.pread(fd, width, 0), "little")
                    assert n + 1 == entered[0], (n, entered[0])
                    os.pwrite(fd, (n + 1).to_bytes(width, "little"), 0)
                    inside[0] -= 1
                    lock(fd, kind, None, 0, 1)

        together(*((f"{i} {kind}", work, (self.da, self.db)[i % 2] / "f", kind)
                   for i, kind in enumerate(("posix", "posix", "ofd", "ofd") * 2)))
        self.assertEqual(8 * each, entered[0])
        self.assertEqual((8 * each).to_bytes(width, "little"), (self.db / "f").read_bytes())

    def test_waits_that_form_no_cycle(self):
        """P waits for Q and Q for R, on both nodes: it is no deadlock, and ends when R lets go."""
        for _, here, away in self.places():
            for kind in ("posix", "ofd"):
                path, there = self.file(here, away)
                agents = [self.agent() for _ in range(4)]
                fds = [a.open((path, there)[i % 2], os.O_RDWR) for i, a in enumerate(agents)]
                for i, (a, fd) in enumerate(zip(agents, fds)):
                    self.assertTrue(a.lock(fd, kind, X, i, 1))
                for i in range(3):
                    agents[i].start("lock", fds[i], kind, X, i + 1, 1, True)
                    agents[i].await_blocked()
                for i in (3, 2, 1, 0):  # each has now what it waited for
                    if i < 3:
                        self.assertIs(True, agents[i].answer())
                    self.assertTrue(agents[i].lock(fds[i], kind, None))
                for a in agents:
                    a.end()

    def test_flock_program_with_a_timeout(self):
        for _, here, away in self.places():
            path, there = self.file(here, away)
            holder = self.agent()
            fd = holder.open(path, os.O_RDWR)
            self.assertTrue(holder.lock(fd, "flock", X))
            begun = time.monotonic()
            p = subprocess.run(["flock", "-w", "2", "-E", "9", there, "true"], timeout=30)
            self.assertEqual(9, p.returncode)
            self.assertTrue(1.9 < time.monotonic() - begun < 4, time.monotonic() - begun)
            p = subprocess.run(["flock", "-n", "-E", "9", there, "true"], timeout=30)
            self.assertEqual(9, p.returncode)
            with subprocess.Popen(["flock", "-w", "20", there, "echo", "granted"],
                                  stdout=subprocess.PIPE) as p:
                self.assertTrue(holder.lock(fd, "flock", None))
                self.assertEqual(b"granted\n", p.communicate(timeout=30)[0])
            holder.end()

    def waiting(self, path, kind):
        waiter = self.agent()
        fd = waiter.open(path, os.O_RDWR)
        waiter.start("lock", fd, kind, X, 0, 1, True)
        waiter.await_blocked()
        return waiter, fd

    def test_interrupted_waiter_is_not_granted_later(self):
        for place, here, away in self.places():
            for kind, killed in itertools.product(KINDS, (False, True)):
                path, there = self.file(here, away)
                what = f"{place}, {kind}, killed {killed}"
                holder, third = self.agent(), self.agent()
                fd, third_fd = holder.open(path, os.O_RDWR), third.open(path, os.O_RDWR)
                self.assertTrue(holder.lock(fd, kind, X, 0, 1), what)
                waiter, waiter_fd = self.waiting(there, kind)
                if killed:
                    waiter.end(signal.SIGKILL)
                else:
                    os.kill(waiter.pid, signal.SIGINT)
                    self.assertEqual(INTERRUPTED, waiter.answer(10), what)
                self.assertFalse(third.lock(third_fd, kind, X, 0, 1), what)
                self.assertTrue(holder.lock(fd, kind, None, 0, 1), what)
                self.assertTrue(third.lock(third_fd, kind, X, 0, 1), what)
                if not killed:  # and it can wait again
                    waiter.start("lock", waiter_fd, kind, X, 0, 1, True)
                    waiter.await_blocked()
                    self.assertTrue(third.lock(third_fd, kind, None, 0, 1), what)
                    self.assertIs(True, waiter.answer(), what)
                    waiter.end()
                third.end()
                holder.end()

    def test_interrupt_and_grant_at_once(self):
        """The waiter has it or has it not, and says which."""
        seed = workers.new_seed()
        rng, answers = random.Random(seed), set()
        for _, here, away in self.places():
            for kind in KINDS:
                path, there = self.file(here, away)
                holder, third, waiter = self.agent(), self.agent(), self.agent()
                fd, third_fd, waiter_fd = (a.open(p, os.O_RDWR) for a, p in (
                    (holder, path), (third, path), (waiter, there)))
                for _ in range(rounds(6)):
                    self.assertTrue(holder.lock(fd, kind, X, 0, 1))
                    waiter.start("lock", waiter_fd, kind, X, 0, 1, True)
                    waiter.await_blocked()
                    signal_first = rng.random() < 0.4
                    if signal_first:
                        os.kill(waiter.pid, signal.SIGINT)
                    holder.start("lock", fd, kind, None, 0, 1)
                    if not signal_first:
                        time.sleep(rng.choice((0, rng.uniform(0, 0.03))))  # the workload
                        os.kill(waiter.pid, signal.SIGINT)
                    answer = waiter.answer()
                    self.assertTrue(holder.answer())
                    answers.add(answer)
                    self.assertEqual(answer == INTERRUPTED, third.lock(third_fd, kind, X, 0, 1))
                    third.lock(third_fd, kind, None, 0, 1)
                    waiter.lock(waiter_fd, kind, None, 0, 1)
                for a in (holder, third, waiter):
                    a.end()
        self.assertEqual({True, INTERRUPTED}, answers)

    # -- data under locks --

    def pieces(self, me, path, kind, count, passes, meet):
        """Writes every second piece of 512 bytes under its range lock; looks at the neighbours'."""
        with opened(path, os.O_RDWR) as fd:
            for n in range(1, passes + 1):
                meet.wait(60)
                for i in range(me, count, 2):
                    lock(fd, kind, X, i * 512, 512, True)
                    assert os.pread(fd, 512, i * 512) == bytes([n - 1]) * 512, (n, i)
                    assert os.pwrite(fd, bytes([n]) * 512, i * 512) == 512
                    lock(fd, kind, None, i * 512, 512)
                    other = i ^ 1
                    lock(fd, kind, S, other * 512, 512, True)
                    seen = os.pread(fd, 512, other * 512)
                    assert seen in (bytes([n - 1]) * 512, bytes([n]) * 512), (n, i, set(seen))
                    lock(fd, kind, None, other * 512, 512)

    def test_pieces_under_range_locks(self):
        count, passes = 16, rounds(4)
        for kind in ("posix", "ofd"):
            meet = workers.fork.Barrier(2)
            (self.da / "f").write_bytes(bytes(512 * count))
            together(*((f"node {me}", self.pieces, me, d / "f", kind, count, passes, meet)
                       for me, d in enumerate((self.da, self.db))))
            for d in (self.da, self.db):
                self.assertEqual(bytes([passes]) * 512 * count, (d / "f").read_bytes())

    def test_truncation_under_locks(self):
        """A cuts at odd lengths, B makes it longer again: zeros from there on."""
        turns = rounds(16)
        size = 20_000
        (self.da / "f").write_bytes(b"x" * size)
        turn = Counters(1)

        def work(me, path):
            with opened(path, os.O_RDWR) as fd:
                while turn[0] < turns:
                    lock(fd, "posix", X, 0, 0, True)
                    n = turn[0]
                    if n < turns and n % 2 == me:
                        cut = 512 * (n * 7 % 37) + 129 + n
                        if me == 0:
                            assert os.pread(fd, size + 1, 0) == b"x" * size, n
                            os.ftruncate(fd, cut)
                        else:
                            cut = 512 * ((n - 1) * 7 % 37) + 129 + n - 1
                            assert os.fstat(fd).st_size == cut, (n, os.fstat(fd).st_size, cut)
                            os.ftruncate(fd, size)
                            seen = os.pread(fd, size + 1, 0)
                            assert seen == b"x" * cut + bytes(size - cut), n
                            os.pwrite(fd, b"x" * (size - cut), cut)
                        turn[0] = n + 1
                    lock(fd, "posix", None)

        together(("a", work, 0, self.da / "f"), ("b", work, 1, self.db / "f"))
        self.assertEqual(b"x" * size, (self.da / "f").read_bytes())


@testbed.etcfs_only
class BusyLocks(LockCase, CtlCase):
    """Locks that change often get a master."""

    def hand_over(self, first, second):
        """Both parties pass one lock back and forth 100 times, and the first keeps it."""
        for _ in range(100):
            for (holder, held), (waiter, wanted) in ((first, second), (second, first)):
                waiter.start("lock", wanted, "posix", X, 0, 1, True)
                waiter.await_blocked()
                holder.lock(held, "posix", None, 0, 1)
                self.assertTrue(waiter.answer())

    def parties(self):
        (self.da / "f").touch()
        agents = self.agent(), self.agent()
        a, b = ((agent, agent.open(d / "f", os.O_RDWR)) for agent, d in zip(agents, (self.da, self.db)))
        self.assertTrue(a[0].lock(a[1], "posix", X, 0, 1))
        self.hand_over(a, b)
        return a, b

    def test_no_commits_and_a_complete_report(self):
        a, b = self.parties()
        before = self.bed.etcd_revision()
        self.hand_over(a, b)
        self.assertLess(self.bed.etcd_revision() - before, 100)  # heartbeats; through the key, 400
        self.assertTrue(b[0].lock(b[1], "posix", S, 5, 1))
        for path in (self.da, self.db):
            report = self.report("locks", path)
            self.assertEqual([("node-a", a[0].pid, 0), ("node-b", b[0].pid, 5)],
                             [(x["node"], x["pid"], x["first"]) for x in report["locks"] if x["type"] == "posix"])

    def test_locks_survive_the_restart_of_either_process(self):
        for node in self.nodes:
            a, b = self.parties()
            self.assertTrue(b[0].lock(b[1], "posix", X, 1, 1))
            self.bed.kill_serving(node)
            self.assertFalse(a[0].lock(a[1], "posix", X, 1, 1))
            self.assertFalse(b[0].lock(b[1], "posix", X, 0, 1))
            for agent, fd in (a, b):
                agent.close(fd)


class LateRelease(testbed.Case):
    """The kernel holds back a descriptor's RELEASE until its readahead ends, but reuses its lock owner id at once."""

    nodes = ("b",)

    def test_the_next_descriptor_keeps_its_lock(self):
        path = sickness.DevicePath(self.bed, "x")
        self.bed.mount_by("x", self.bed.mount_argv("x", "--foreground", device=path.device))
        self.addCleanup(self.bed.umount, "x")
        self.addCleanup(os.sched_setaffinity, 0, os.sched_getaffinity(0))
        os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})  # each CPU has its own free objects
        for kind, attempt in itertools.product(("flock", "ofd"), range(3)):
            here, there = (top / f"{kind}{attempt}" for top in (self.bed.mountpoint("x"), self.b))
            there.write_bytes(bytes(1 << 16))
            with opened(here, os.O_RDONLY), opened(there, os.O_RDWR) as other:
                with path.held_at(0.3):
                    with opened(here, os.O_RDONLY) as closed:
                        self.assertTrue(lock(closed, kind, S, 0, 2))
                        os.posix_fadvise(closed, 0, 0, os.POSIX_FADV_WILLNEED)
                    fd = os.open(here, os.O_RDONLY)
                    self.assertTrue(lock(fd, kind, S, 0, 1))
                    os.read(fd, 1)
                time.sleep(0.2)
                if kind == "ofd":
                    testbed.wait_for("the closed descriptor's unlock", lambda: lock(other, kind, X, 1, 1))
                excluded = not lock(other, kind, X, 0, 1)
                os.close(fd)
                self.assertTrue(excluded, kind)
                self.assertTrue(lock(other, kind, X, 0, 1, wait=True))


class LocksOfADeadNode(LockCase):
    device_size = "512M"

    def test_holder_dies(self):
        """Its node is killed: the waiter on the other has the lock after the TTL, and not before."""
        for kind in KINDS:
            (self.da / kind).touch()
        with opened(self.da, os.O_RDONLY) as fd:
            os.fsync(fd)
        holder, waiters = self.agent(), []
        for kind in KINDS:
            self.assertTrue(holder.lock(holder.open(self.da / kind, os.O_RDWR), kind, X))
            waiter = self.agent()
            waiter_fd = waiter.open(self.db / kind, os.O_RDWR)
            self.assertFalse(waiter.lock(waiter_fd, kind, X), kind)
            waiter.start("lock", waiter_fd, kind, X, 0, 0, True)
            waiter.await_blocked()
            waiters.append(waiter)
        self.bed.kill("a")
        self.assertFalse(waiters[0].pipe.poll(1), "granted before the TTL")
        for waiter in waiters:
            self.assertIs(True, waiter.answer(TTL_S + 15))
        holder.end(signal.SIGKILL)
        self.bed.remount("a")
        mine = self.agent()
        for kind in KINDS:
            fd = mine.open(self.da / kind, os.O_RDWR)
            self.assertFalse(mine.lock(fd, kind, X), kind)
        for waiter in waiters:
            waiter.end()
        for kind in KINDS:
            wait = kind != "posix"  # the kernel reports the last close asynchronously
            self.assertTrue(mine.lock(mine.open(self.da / kind, os.O_RDWR), kind, X, 0, 0, wait), kind)


if __name__ == "__main__":
    testbed.main()
