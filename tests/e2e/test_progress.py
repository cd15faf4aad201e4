#!/usr/bin/env python3
"""Calls complete while others keep working, and a process that waits for etcd can be killed."""

import contextlib
import fcntl
import mmap
import os
import signal
import time

import testbed
from testbed import run
from testbed.linux_calls import outcome
from testbed.workers import Counters, Team, opened, together

BLOCK, MIB = 4096, 1 << 20
CONTENT = (b"y" * BLOCK + b"x" * BLOCK) * 2048


def read_all(path):
    assert path.read_bytes()[8:] == CONTENT[8:]


def fault_in_all(path):
    with opened(path, os.O_RDWR) as fd, mmap.mmap(fd, 0) as mapping:
        for at in range(BLOCK, len(CONTENT), 16 * BLOCK):
            assert mapping[at] == CONTENT[at]
            mapping[at] = CONTENT[at]


def write_all(path):
    with opened(path, os.O_WRONLY) as fd:
        for at in range(100, len(CONTENT), MIB):
            os.pwrite(fd, CONTENT[at:at + MIB], at)


class Progress(testbed.Case):
    nodes = ("a", "b")

    def test_a_fragmented_file_is_usable_while_another_node_updates_it(self):
        def update(fd, done):
            while not done[0]:
                os.pwrite(fd, b"12345678", 0)
                time.sleep(0.001)

        def use(done):
            for work in (read_all, fault_in_all, write_all, read_all):
                work(self.b / "db")
            done[0] = 1

        with opened(self.a / "db", os.O_CREAT | os.O_RDWR) as fd:
            os.write(fd, b"x" * len(CONTENT))
            os.fsync(fd)
            for at in range(0, len(CONTENT), 2 * BLOCK):
                os.pwrite(fd, b"y" * BLOCK, at)
            os.fsync(fd)
            done = Counters(1)
            together(("update", update, fd, done), ("use", use, done))

    def test_a_listing_ends_whatever_its_reader_does(self):
        def away_and_back(top, name):
            os.rename(top / name, top / "busy")
            os.rename(top / "busy", top / name)

        def create_and_list(top, name):
            (top / f"{name}+").touch()
            self.assertIn(f"{name}+", os.listdir(top))

        names = sorted(f"{n:0200}" for n in range(200))
        cases = ((away_and_back, self.a), (create_and_list, self.a), (away_and_back, self.b))
        for n, (change, node) in enumerate(cases):
            (self.a / f"d{n}").mkdir()
            for name in names:
                (self.a / f"d{n}" / name).touch()
            os.listdir(self.a / f"d{n}")  # the listing below starts in the kernel's cache
            seen = []
            with os.scandir(self.a / f"d{n}") as listing:
                for entry in listing:
                    seen.append(entry.name)
                    self.assertLessEqual(len(seen), len(names))
                    change(node / f"d{n}", entry.name)
            self.assertEqual(names, sorted(seen))

    def test_a_listing_is_whole_beside_a_newer_cached_one(self):
        """With "." and "..", 2,046 short names fill the kernel's listing cache to a page boundary."""
        top = self.a / "boundary"
        top.mkdir()
        for n in range(2045):
            (top / str(n)).touch()
        with opened(top, os.O_RDONLY) as fd, os.scandir(fd) as listing:
            next(listing)
            offset = os.lseek(fd, 0, os.SEEK_CUR)
            (top / "new").touch()
            self.assertEqual([2046] * 2, [len(os.listdir(top)) for _ in range(2)])
            self.assertEqual(2044, len(list(listing)))
        self.assertEqual([2046] * 3, [len(os.listdir(top)) for _ in range(3)])
        with opened(top, os.O_RDONLY) as fd:  # as an NFS server continues a listing
            os.lseek(fd, offset, os.SEEK_SET)
            self.assertIn("2044", os.listdir(fd))


@contextlib.contextmanager
def etcd_stopped(bed):
    pid = bed.pid_file("etcd-0")
    testbed.kill_recorded(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        testbed.kill_recorded(pid, signal.SIGCONT)


class EtcdAway(testbed.Case):
    nodes = ("a", "b")

    def assert_mount_point_answers(self):
        for user in (0, 1000):
            for command in (["stat"], ["stat", "-f"], ["df"]):
                self.assertIn(str(self.b), run([*command, self.b], timeout=20, user=user).stdout)

    def test_the_mount_point_answers(self):
        self.bed.remount("b")
        os.chmod(self.a, 0o755)  # node a has the root's lock
        with etcd_stopped(self.bed):
            self.assert_mount_point_answers()
            self.assertIn(str(self.b), run(["ls", "-ld", self.b], timeout=20).stdout)

    def test_while_a_restarted_process_waits_for_etcd(self):
        (self.b / "kept").write_bytes(b"kept")
        testbed.syncfs(self.b)
        blocks = os.statvfs(self.b).f_blocks
        with Team() as team, Team() as victims:
            with etcd_stopped(self.bed):
                self.bed.kill_serving("b")
                team.go("patient", os.mkdir, self.b / "made")
                killed = victims.go("killed", os.truncate, self.b / "kept", 0)
                self.assert_mount_point_answers()
                self.assertEqual(blocks, os.statvfs(self.b).f_blocks)
                os.kill(killed.pid, signal.SIGKILL)
                self.assertTrue(killed.read(15))
            team.join()
        self.assertEqual((True, b"kept"), ((self.a / "made").is_dir(), (self.a / "kept").read_bytes()))


class LocksElsewhere(testbed.Case):
    nodes = ("a", "b")
    mount_args = ("-o", "nopeer-channel")  # node b could serve a directory, and would then need no etcd

    def test_waiting_processes_can_be_killed(self):
        calls = {
            "open": lambda top, fd: (top / "f").read_bytes(),
            "read": lambda top, fd: os.pread(fd, 4, 0),
            "write": lambda top, fd: os.pwrite(fd, b"late", 0),
            "truncate": lambda top, fd: os.ftruncate(fd, 0),
            "unlink": lambda top, fd: os.unlink(top / "f"),
            "mkdir": lambda top, fd: os.mkdir(top / "late"),
            "list": lambda top, fd: os.listdir(top),
            "flock": lambda top, fd: fcntl.flock(fd, fcntl.LOCK_EX),
            "lockf": lambda top, fd: fcntl.lockf(fd, fcntl.LOCK_EX),
            "fsync": lambda top, fd: [os.fsync(fd) or time.sleep(0.1) for _ in range(1000)],
        }
        ready, go = Counters(len(calls)), Counters(1)

        def wait_in(n, name):
            fds = [os.open(self.b / name / "f", os.O_RDWR) for _ in range(50)]
            ready[n] = 1
            testbed.wait_for("the start", lambda: go[0], 120)
            calls[name](self.b / name, fds[0])

        for name in calls:
            (self.a / name).mkdir()
            (self.a / name / "f").touch()
        with Team() as team:
            workers = [team.go(name, wait_in, n, name) for n, name in enumerate(calls)]
            testbed.wait_for("the workers", lambda: all(ready[n] for n in range(len(calls))), 120)
            for name in calls:
                (self.a / name / "f").write_bytes(b"kept")
                os.utime(self.a / name)
            testbed.syncfs(self.a)
            with etcd_stopped(self.bed):
                go[0] = 1
                time.sleep(3)
                self.assertEqual([], [w.name for w in workers if w.read(0)])
                for n, worker in enumerate(workers):
                    os.kill(worker.pid, signal.SIGKILL if n % 2 else signal.SIGTERM)
                self.assertEqual([], [w.name for w in workers if not w.read(15)])
        for top in (node / name for name in calls for node in (self.b, self.a)):
            self.assertEqual((["f"], b"kept"), (os.listdir(top), outcome((top / "f").read_bytes)), top)
            with opened(top / "f", os.O_RDWR) as fd:  # the dead have left no lock
                fcntl.flock(fd, fcntl.LOCK_EX)
                fcntl.lockf(fd, fcntl.LOCK_EX)


if __name__ == "__main__":
    testbed.main()
