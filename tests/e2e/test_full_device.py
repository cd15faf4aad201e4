#!/usr/bin/env python3
"""A full device on real mounts: the overwrite reserve, stores through mappings, and statfs."""

import concurrent.futures
import errno
import mmap
import os
import signal
import sys
import time

import testbed
from testbed.workers import rounds

BLOCK = 4096
MIB = 1 << 20
RESERVE = 2 * MIB
CAPACITY = 128 * MIB - BLOCK - RESERVE


def open_raw(path, flags=0):
    return open(os.open(path, os.O_CREAT | os.O_RDWR | flags), "r+b", buffering=0)


def preallocate(path, size):
    with open_raw(path) as f:
        os.posix_fallocate(f.fileno(), 0, size)


def store_buffered(path, data):
    with open_raw(path) as f:
        for at in range(0, len(data), 100_001):
            f.write(data[at:at + 100_001])
        os.fsync(f.fileno())


def store_direct(path, data):
    with open_raw(path, os.O_DIRECT) as f, mmap.mmap(-1, len(data)) as aligned:
        aligned.write(data)
        f.write(aligned)
        os.fsync(f.fileno())


def store_mapped(path, data):
    with open_raw(path) as f, mmap.mmap(f.fileno(), len(data)) as mapping:
        mapping.write(data)
        mapping.flush()


class Base(testbed.Case):
    nodes = ("a", "b", "c")
    device_size = "128M"

    def tearDown(self):
        """The next test needs every block at once, so this also tests that deletions are waited for."""
        for path in self.c.iterdir():
            path.unlink()

    def assert_no_space(self, call, *args):
        with self.assertRaises(OSError) as raised:
            call(*args)
        self.assertEqual(errno.ENOSPC, raised.exception.errno)

    def fill(self, used):
        preallocate(self.a / "filler", CAPACITY - used)
        self.assert_no_space((self.b / "more").write_bytes, b"x")


class Redirect(Base):
    def test_preallocation_does_not_keep_space_from_other_nodes(self):
        for i in range(15):
            preallocate(self.b / f"small{i}", BLOCK)
            preallocate(self.b / f"large{i}", 8 * MIB)
        for i in range(15):
            (self.b / f"large{i}").unlink()
        self.fill(15 * BLOCK)
        stat = os.statvfs(self.b)
        self.assertEqual((0, RESERVE // BLOCK), (stat.f_bavail, stat.f_bfree))
        for i in range(15):
            store_buffered(self.b / f"small{i}", b"kept")
            self.assertEqual(b"kept".ljust(BLOCK, b"\0"), (self.c / f"small{i}").read_bytes())

    def test_all_nodes_overwrite_more_than_the_reserve_at_once(self):
        size, tops = 5 * MIB, (self.a, self.b, self.c)
        for i in range(3):
            preallocate(self.a / str(i), size)
        self.fill(3 * size)
        self.bed.remount("c")

        def overwrite(i):
            for store in (store_buffered, store_direct, store_mapped):
                data = os.urandom(size)
                store(tops[i] / str(i), data)
                self.assertTrue(data == (tops[i - 1] / str(i)).read_bytes(), store.__name__)
                self.assert_no_space((tops[i] / f"more{i}").write_bytes, b"x")
        with concurrent.futures.ThreadPoolExecutor(3) as pool:
            list(pool.map(overwrite, range(3)))

    def test_the_last_close_on_another_node_makes_room(self):
        for _ in range(rounds(10)):  # the request for space must meet each stage of the deletion
            self.fill(0)
            with open_raw(self.b / "filler"):
                (self.a / "filler").unlink()
                self.assert_no_space(preallocate, self.c / "next", MIB)
            preallocate(self.c / "next", CAPACITY)
            (self.c / "next").unlink()

    def test_a_restarted_daemon_restores_dirty_data(self):
        store_buffered(self.a / "f", bytes(MIB))
        preallocate(self.a / "filler", CAPACITY - 2 * MIB - (0 if self.mkfs_args else BLOCK))  # the sum block of f
        data = os.urandom(2 * MIB)
        with open_raw(self.a / "f") as f:
            os.pwrite(f.fileno(), data[MIB:], MIB)  # takes the last available block
            os.pwrite(f.fileno(), data[:MIB], 0)
            self.bed.kill_serving("a")
            os.fsync(f.fileno())
        self.assertTrue(data == (self.b / "f").read_bytes())


class InPlace(Redirect):
    mkfs_args = ("--overwrite", "in-place")


class MappedHoles(Base):
    def test_a_store_into_a_hole_raises_sigbus_and_a_read_does_not_fail(self):
        preallocate(self.a / "f", BLOCK)
        os.truncate(self.a / "f", MIB)
        self.fill(BLOCK)
        expected = (b"n" * BLOCK).ljust(MIB, b"\0")
        store = "import mmap, sys; f = open(sys.argv[1], 'r+b'); m = mmap.mmap(f.fileno(), 0); "
        ended = testbed.run([sys.executable, "-c", store + "m.write(b'n' * 4096); m.write(b'n')", self.a / "f"],
                            check=False)
        self.assertEqual(-signal.SIGBUS, ended.returncode)
        with open_raw(self.a / "f") as f:
            self.assertTrue(expected == os.pread(f.fileno(), MIB, 0) == (self.b / "f").read_bytes())
        self.bed.remount("a")
        self.assertTrue(expected == (self.a / "f").read_bytes())

    def test_a_store_after_a_read_gets_the_reserve_from_another_node(self):
        with open_raw(self.a / "f") as f:
            f.truncate(BLOCK)
        self.fill(0)
        with open_raw(self.b / "f") as f, mmap.mmap(f.fileno(), 0) as mapping:
            os.pread(f.fileno(), BLOCK, 0)
            if (child := os.fork()) == 0:
                mapping[0] = 7
                os._exit(0)
            ended = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
            mapping.flush()
        self.assertIn((ended, (self.c / "f").read_bytes()[0]), ((0, 7), (-signal.SIGBUS, 0)))

    def test_stores_keep_their_room_while_another_node_fills_the_device(self):
        with open_raw(self.a / "f") as f:
            f.truncate(16 * MIB)
            with mmap.mmap(f.fileno(), 0) as mapping:
                mapping.write(b"n" * 4 * MIB)
                preallocate(self.b / "filler", CAPACITY - 5 * MIB)
                self.assert_no_space(preallocate, self.b / "more", MIB + BLOCK)
                mapping.flush()
        self.assertTrue((b"n" * 4 * MIB).ljust(16 * MIB, b"\0") == (self.c / "f").read_bytes())

    def test_syncfs_reports_each_new_loss(self):
        self.expect_error("a", "data loss: writeback of mapped pages failed")
        preallocate(self.a / "f", MIB)
        with open_raw(self.a / "f") as f, mmap.mmap(f.fileno(), MIB) as mapping:
            testbed.run(["chattr", "+i", self.a / "f"])
            for page in (10, 20):
                mapping[page * BLOCK] = 1
                with self.assertRaises(OSError) as caught:
                    testbed.syncfs(self.a)
                self.assertEqual(errno.EIO, caught.exception.errno)
            self.assertRaises(OSError, mapping.flush)
            self.assertEqual(0, mapping[20 * BLOCK])
            mapping.flush()  # the error is reported once
            testbed.run(["chattr", "-i", self.a / "f"])
        testbed.syncfs(self.a)


class Statfs(Base):
    def await_inodes(self, expected):
        return testbed.wait_for(f"{expected} inodes",
                                lambda: (stat := os.statvfs(self.b)).f_files - stat.f_ffree == expected and stat,
                                20, 0.1, lambda: os.statvfs(self.b))

    def test_inodes_are_counted_and_bounded_by_the_quota_of_etcd(self):
        for i in range(100):
            (self.a / str(i)).touch()
        os.link(self.a / "0", self.a / "link")
        empty = (2 << 30) * 8 // 10 // 512
        self.assertIn(self.await_inodes(101).f_ffree, range(empty - 32 * MIB // 512, empty))
        (self.a / "1").unlink()
        self.await_inodes(100)

    def test_statfs_returns_while_etcd_hangs(self):
        before = self.await_inodes(1)
        etcd = self.bed.pid_file("etcd-0")
        testbed.kill_recorded(etcd, signal.SIGSTOP)
        try:
            for _ in range(8):  # before and after the node suspends itself
                time.sleep(0.4)
                stat = os.statvfs(self.b)
                self.assertEqual((before.f_blocks, 1), (stat.f_blocks, stat.f_files - stat.f_ffree))
        finally:
            testbed.kill_recorded(etcd, signal.SIGCONT)


if __name__ == "__main__":
    testbed.main()
