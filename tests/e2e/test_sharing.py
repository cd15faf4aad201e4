#!/usr/bin/env python3
"""Sizes, bytes and space of files that several nodes use at the same time.

Each test is the shape of a fault that a cluster filesystem has had: attributes, pages or listings that
were kept too long, writes that met in one page, space that was freed under a reader.
"""

import errno
import mmap
import multiprocessing
import os
import random
import re
import signal
import subprocess
import sys
import time

import testbed
from testbed import workers
from testbed.workers import Counters, opened, rounds, together


class Sharing(testbed.Case):
    nodes = ("a", "b")

    def setUp(self):
        name = self._testMethodName
        os.mkdir(self.a / name)
        self.da, self.db = self.a / name, self.b / name

    def tearDown(self):
        subprocess.run(["rm", "-rf", self.db], check=True)
        self.assertFalse(self.da.exists())


class Attributes(Sharing):
    def test_length_at_an_open_after_an_append(self):
        """B holds the attributes; A appends and closes; B's next open has the new length."""
        rng = random.Random(workers.new_seed())
        a, b = self.da / "f", self.db / "f"
        size, kept = 0, None
        a.touch()
        try:
            for i in range(rounds(300)):
                if i % 50 == 0:  # also a descriptor that is kept over many appends
                    if kept is not None:
                        os.close(kept)
                    kept = os.open(b, os.O_RDONLY)
                self.assertEqual(size, os.stat(b).st_size)
                time.sleep(rng.uniform(0, 0.020))  # the workload: kept attributes of every age
                piece = rng.randbytes(rng.randrange(1, 700))
                fd = os.open(a, os.O_WRONLY | os.O_APPEND)
                self.assertEqual(len(piece), os.write(fd, piece))
                os.close(fd)
                fd = os.open(b, os.O_RDONLY)
                seen = (os.fstat(fd).st_size, os.lseek(fd, 0, os.SEEK_END),
                        os.pread(fd, 1000, size), os.pread(kept, 1000, size))
                os.close(fd)
                size += len(piece)
                self.assertEqual((size, size, piece, piece), seen, f"round {i}")
        finally:
            os.close(kept)

    def test_listing_while_files_grow(self):
        """A listing that began before an append and ends after it plants no old size."""
        other, appends, record = 120, rounds(60), 37
        dirs = (self.da, self.db)
        for i in range(other):
            (self.da / f"other{i}").write_bytes(b"x" * i)
        files = [f"grows{i}" for i in range(8)]
        for name in files:
            (self.da / name).touch()
        begun, done = Counters(8), Counters(8)
        listings = Counters(9)  # the last says: stop

        def append(i):
            here, there = dirs[i % 2] / files[i], dirs[1 - i % 2] / files[i]
            for n in range(1, appends + 1):
                begun[i] = n * record
                fd = os.open(here, os.O_WRONLY | os.O_APPEND)
                os.write(fd, bytes([48 + n % 64]) * record)
                os.close(fd)
                done[i] = n * record
                assert os.stat(here).st_size == n * record, (n, os.stat(here))
                if n % 4 == 0:
                    assert os.stat(there).st_size == n * record, (n, os.stat(there))

        def list_loop(i):
            while not listings[8]:
                low = list(done.values)
                out = subprocess.run(["ls", "-l", dirs[i % 2]], capture_output=True, text=True,
                                     check=True).stdout
                high = list(begun.values)
                sizes = {f[8]: int(f[4]) for f in map(str.split, out.splitlines()) if len(f) > 8}
                assert len(sizes) == other + 8, sizes
                for n, name in enumerate(files):
                    assert low[n] <= sizes[name] <= high[n], (name, low[n], sizes[name], high[n])
                for n in range(other):
                    assert sizes[f"other{n}"] == n, (n, sizes)
                listings[i] += 1

        with workers.Team(100) as lists:
            for i in range(8):
                lists.go(f"ls {i}", list_loop, i)
            together(*((f"append {i}", append, i) for i in range(8)))
            listings[8] = 1
            lists.join()
        self.assertTrue(all(listings[i] > 0 for i in range(8)), list(listings.values))
        for d in dirs:
            for name in files:
                counted = subprocess.run(["wc", "-c", d / name], capture_output=True, check=True)
                self.assertEqual(appends * record, int(counted.stdout.split()[0]))
                self.assertEqual(appends * record, os.stat(d / name).st_size)

    def test_name_that_is_removed_and_made_again(self):
        """B has the old file in its caches; what A has put in its place is there at B's next open."""
        same_second, count = 0, rounds(100)
        for i in range(count):
            here, there = ((self.da, self.db), (self.db, self.da))[i % 2]
            old, new = f"old {i:8}".encode() * 500, f"new {i:8}".encode() * 500
            (here / "f").write_bytes(old)
            self.assertEqual(old, (there / "f").read_bytes())
            self.assertEqual(len(old), os.stat(there / "f").st_size)
            before = os.stat(here / "f").st_mtime_ns
            os.unlink(here / "f")
            how = i // 2 % 3
            if how == 0:
                (here / "f").write_bytes(new)
            elif how == 1:
                (here / "g").write_bytes(new)
                os.rename(here / "g", here / "f")
            else:
                (here / "g").write_bytes(new)
                os.symlink("g", here / "f")
            with open(there / "f", "rb") as f:
                self.assertEqual(new, f.read(), f"round {i}")
            same_second += os.stat(there / "f").st_mtime_ns // 10**9 == before // 10**9
            for name in os.listdir(there):
                os.unlink(there / name)
        self.assertGreater(same_second, count // 4)  # times in seconds could not have told them apart


class Bytes(Sharing):
    def test_appends_of_two_nodes(self):
        """Records appended by both at once: all there, whole, each node's in its order."""
        self.append_records(rounds(2000), 300)

    def test_long_appends_of_two_nodes(self):
        """As before, but each record goes over the end of a page or of several."""
        self.append_records(rounds(200), 9001)

    def append_records(self, each, longest):
        seed = workers.new_seed()
        (self.da / "f").touch()
        meeting = multiprocessing.Barrier(2)  # however they are scheduled, both write in each fifth of the run

        def line(me, i):
            return f"{me} {i:06} {me * (longest // 2 + i * 7919 % (longest // 2))} end\n".encode()

        def append(d, me):
            rng = random.Random(f"{seed} {me}")
            with opened(d / "f", os.O_WRONLY | os.O_APPEND) as fd:
                for i in range(each):
                    if i % (each // 5) == 0:
                        meeting.wait(100)
                    assert os.write(fd, line(me, i)) == len(line(me, i))
                    if rng.random() < 0.1:  # the workload: let the other in, also within a page
                        time.sleep(rng.uniform(0, 0.010))

        together(("a", append, self.da, "a"), ("b", append, self.db, "b"))
        for d in (self.da, self.db):
            lines = (d / "f").read_bytes().splitlines(keepends=True)
            whole = {line(me, i) for me in "ab" for i in range(each)}
            torn = [text[:40] for text in lines if text not in whole]
            self.assertEqual([], torn, f"torn: {len(torn)}")
            self.assertEqual(2 * each, len(lines))
            for me in "ab":
                mine = [text for text in lines if text.startswith(me.encode())]
                self.assertEqual([line(me, i)[:8] for i in range(each)], [m[:8] for m in mine])
            turns = sum(x[0] != y[0] for x, y in zip(lines, lines[1:]))
            self.assertGreater(turns, 3, "one wrote after the other")

    def test_slow_reads_of_what_both_have_open_to_write(self):
        """A read that takes longer than the other node needs to ask for the file comes to its end all the same."""
        pieces, done = 400, Counters(2)
        for i in range(pieces):  # in turns: each is a device request of its own
            with opened((self.da, self.db)[i % 2] / "f", os.O_CREAT | os.O_WRONLY | os.O_APPEND | os.O_DSYNC) as fd:
                self.assertEqual(2000, os.write(fd, bytes([i % 251]) * 2000))

        def reader(path, nth):
            with opened(path / "f", os.O_RDWR | os.O_APPEND) as fd:
                time.sleep(0.2)  # what was given with the open delays a hand-over
                for _ in range(rounds(50)):
                    self.assertEqual(2000 * pieces, len(os.pread(fd, 1 << 20, 0)))
                    done[nth] += 1
        together(("a", reader, self.da, 0), ("b", reader, self.db, 1), seconds=30)
        self.assertEqual([rounds(50)] * 2, list(done.values))

    def test_mapping_sees_the_other_node(self):
        """Written by `write` and through mappings, in turns: the next access sees it."""
        pages, count = 3, rounds(60)
        (self.da / "f").write_bytes(bytes(pages * 4096))
        fds = [os.open(d / "f", os.O_RDWR) for d in (self.da, self.db)]
        maps = [mmap.mmap(fd, pages * 4096) for fd in fds]
        expected = bytearray(pages * 4096)
        try:
            for i in range(count):
                w, r = i % 2, 1 - i % 2
                self.assertEqual(expected, maps[r][:], f"round {i}")  # all pages are in its memory
                at, piece = i * 271 % (pages * 4096 - 20), f"{i:20}".encode()
                if i // 2 % 2:
                    maps[w][at:at + 20] = piece
                else:
                    os.pwrite(fds[w], piece, at)
                expected[at:at + 20] = piece
                self.assertEqual(piece, maps[r][at:at + 20], f"round {i}")
                self.assertEqual(expected, os.pread(fds[r], len(expected) + 1, 0))
        finally:
            for m, fd in zip(maps, fds):
                m.close()
                os.close(fd)

    def test_truncation_under_a_mapping(self):
        """A shortens the file that B has mapped: beyond the end SIGBUS, after growing zeros."""
        for here, there in ((self.da, self.db), (self.db, self.da)):
            (here / "f").write_bytes(b"x" * 12288)
            with opened(there / "f", os.O_RDWR) as fd, mmap.mmap(fd, 12288) as m:
                self.truncate_under_mapping(here, fd, m)

    def truncate_under_mapping(self, here, fd, m):
        self.assertEqual(b"x" * 12288, m[:])
        os.truncate(here / "f", 5000)
        with workers.Team(30) as team:
            w = team.go("toucher", lambda: m[8192])
            self.assertTrue(w.read(30))
            self.assertEqual(signal.SIGBUS, os.WTERMSIG(w.status), w.said)
        self.assertEqual(b"x" * 5000 + bytes(3192), m[:8192])
        m[5000:5100] = b"y" * 100  # beyond the end, within its page: must never be seen
        os.truncate(here / "f", 12288)
        self.assertEqual(12288, os.fstat(fd).st_size)  # a mapping alone does not learn of growth
        self.assertEqual(b"x" * 5000 + bytes(7288), m[:])
        self.assertEqual(b"x" * 5000 + bytes(7288), (here / "f").read_bytes())
        m[12200:12204] = b"last"
        self.assertEqual(b"x" * 5000 + bytes(7200) + b"last" + bytes(84),
                         (here / "f").read_bytes())

    def test_truncation_under_a_reader(self):
        """O_TRUNC and ftruncate by A while B reads through one descriptor."""
        (self.da / "f").write_bytes(b"")
        for here, there in ((self.da, self.db), (self.db, self.da)):
            with opened(there / "f", os.O_RDONLY) as fd:
                for i in range(20):
                    data = bytes([65 + i]) * (1 + i * 997)
                    half = data[:len(data) // 2]
                    (here / "f").write_bytes(data)  # with O_TRUNC
                    self.assertEqual(data, os.pread(fd, 100_000, 0))
                    os.truncate(here / "f", len(half))
                    self.assertEqual(half, os.pread(fd, 100_000, 0))
                    self.assertEqual(b"", os.pread(fd, 100, len(half)))
                    os.truncate(here / "f", len(data) + 3)
                    self.assertEqual(half.ljust(len(data) + 3, b"\0"), os.pread(fd, 100_000, 0))
                    os.close(os.open(here / "f", os.O_WRONLY | os.O_TRUNC))
                    self.assertEqual(b"", os.pread(fd, 100_000, 0))
                    self.assertEqual(0, os.fstat(fd).st_size)

    def test_reader_of_a_file_that_is_written_anew(self):
        """At once: whatever B reads is some prefix of what A has written, and no zeros."""
        count, size = rounds(60), 20_000
        (self.da / "f").write_bytes(b"A" * size)
        stop = Counters(3)

        def write():
            while stop[2] < count or stop[1] == 0:  # and until there is a reader
                stop[2] += 1
                (self.da / "f").write_bytes(bytes([65 + stop[2] % 26]) * size)
            stop[0] = 1

        def read():
            while not stop[0]:
                got = (self.db / "f").read_bytes()
                assert len(got) <= size and 0 not in got, (len(got), got[:10], got.find(b"\0"))
                stop[1] += 1

        together(("writer", write), ("reader", read))
        self.assertEqual(bytes([65 + stop[2] % 26]) * size, (self.db / "f").read_bytes())

    def test_holes(self):
        """Holes are zeros on both nodes, also where the pages before them were in memory."""
        big = 3 << 30
        for here, there in ((self.da, self.db), (self.db, self.da)):
            f = here / "f"
            f.write_bytes(b"begin")
            self.assertEqual(b"begin", (there / "f").read_bytes())
            with opened(f, os.O_RDWR) as fd, opened(there / "f", os.O_RDWR) as got:
                os.pwrite(fd, b"far", big)
                self.assertEqual(big + 3, os.fstat(got).st_size)
                self.assertEqual(b"begin" + bytes(8187), os.pread(got, 8192, 0))
                self.assertEqual(bytes(100) + b"far", os.pread(got, 200, big - 100))
                self.assertEqual(bytes(1 << 20), os.pread(got, 1 << 20, big // 2))
                os.pwrite(got, b"middle", big // 2 + 100)
                self.assertEqual(bytes(100) + b"middle" + bytes(100),
                                 os.pread(fd, 206, big // 2))
                os.ftruncate(got, big // 2 + 103)
                os.ftruncate(fd, big)
                self.assertEqual(b"mid" + bytes(5000), os.pread(got, 5003, big // 2 + 100))
                self.assertLess(os.fstat(fd).st_blocks * 512, 1 << 20)
            os.unlink(there / "f")


class Space(Sharing):
    """A device that tests fill."""

    device_size = "128M"
    mkfs_args = ("--arena-size", "16M")

    def fill(self, d):
        """Fills the device with files below d; at the end not one more block can be had."""
        os.mkdir(d)
        block = random.Random(9).randbytes(1 << 20)
        written = 0
        for i in range(1000):
            fd = os.open(d / f"{i}", os.O_CREAT | os.O_EXCL | os.O_WRONLY)
            try:
                for _ in range(16):
                    written += os.write(fd, block)
                os.fsync(fd)
            except OSError as e:
                self.assertEqual(errno.ENOSPC, e.errno)
                return written
            finally:
                os.close(fd)
        raise AssertionError("the device does not get full")

    def await_space(self, d, size):
        """Space comes back after the step that frees it has committed: writes `size` bytes, in time."""
        deadline = time.monotonic() + 40
        while True:
            fd = os.open(d / "again", os.O_CREAT | os.O_TRUNC | os.O_WRONLY)
            try:
                left = size
                while left > 0:
                    left -= os.write(fd, b"z" * min(left, 1 << 20))
                os.fsync(fd)
                return
            except OSError as e:
                self.assertEqual(errno.ENOSPC, e.errno)
                self.assertLess(time.monotonic(), deadline,
                                f"{left} bytes of {size} do not come back: {os.statvfs(d)}")
            finally:
                os.close(fd)
                os.unlink(d / "again")
            time.sleep(0.2)

    def test_open_file_survives_a_full_device(self):
        size = 12 << 20
        data = random.Random(3).randbytes(size)
        for owner, opener in ((self.da, self.db), (self.db, self.da)):
            (owner / "f").write_bytes(data)
            with opened(opener / "f", os.O_RDONLY) as fd:
                self.assertEqual(data[:size // 2], os.read(fd, size // 2))
                os.unlink(owner / "f")
                self.assertGreater(self.fill(owner / "fill"), 32 << 20)
                os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)  # what comes is from the device
                rest = b""
                while piece := os.read(fd, 1 << 20):
                    rest += piece
                self.assertEqual(size - size // 2, len(rest))
                self.assertTrue(data[size // 2:] == rest, "other bytes than before")
                os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
                self.assertTrue(data == self.whole(fd, size), "other bytes than before")
            self.await_space(owner, size - (1 << 20))
            subprocess.run(["rm", "-r", owner / "fill"], check=True)
            self.await_space(opener, 40 << 20)  # also for the other node

    def whole(self, fd, size):
        got = b""
        while piece := os.pread(fd, size - len(got), len(got)):
            got += piece
        return got


@testbed.etcfs_only
class HandOvers(Sharing):
    """How often a lock is asked for. A want is put for each hand-over."""

    mount_args = ("-o", "nopeer-channel")  # starting and ending a forwarding service would add requests

    def setUp(self):
        super().setUp()
        self.since = self.bed.etcd_revision()

    def wants(self, node):
        key = re.compile(rf".*/want/[0-9a-f]+/(node-)?{node}/[0-9a-f]+$")
        return sum(not gone and bool(key.match(name)) for gone, name in self.bed.etcd_events(self.since))

    def test_listing_and_stat_of_a_file_that_is_written(self):
        """At most one for each stat, however often the directory is listed."""
        a, b = self.da / "f", self.db / "f"
        for i in range(50):
            (self.da / f"other{i}").write_bytes(b"x")
        count = 40
        with opened(a, os.O_WRONLY | os.O_CREAT | os.O_APPEND) as fd:
            self.assertEqual(51, len(os.listdir(self.db)))
            self.since = self.bed.etcd_revision()
            for i in range(count):
                os.write(fd, b"0123456789")
                with os.scandir(self.db) as names:
                    self.assertEqual(51, sum(1 for _ in names))
                self.assertEqual(10 * (i + 1), os.stat(b).st_size)
        self.assertLessEqual(self.wants("b"), count)
        self.assertLessEqual(self.wants("a"), count)
        self.assertGreater(self.wants("b"), count // 2)  # they are counted

    def test_file_that_is_made_and_looked_at(self):
        """The other one sees name and file at once, whoever was the writer before."""
        first, count = 8, 40  # what they do is learnt from the first rounds
        for i in range(first + count):
            if i == first:
                self.since = self.bed.etcd_revision()
            w, r = (self.da, self.db) if i % 2 else (self.db, self.da)
            (w / f"f{i}").write_bytes(b"x" * i)
            self.assertEqual(i, os.stat(r / f"f{i}").st_size)
        self.assertLessEqual(self.wants("a") + self.wants("b"), count * 5 // 4)

    def test_file_that_is_removed_by_the_other(self):
        """Name and file are taken at once."""
        count = 40
        for i in range(count):
            (self.da / f"f{i}").touch()
            self.assertEqual(0, os.stat(self.db / f"f{i}").st_size)
        self.since = self.bed.etcd_revision()
        for i in range(count):
            (self.da / f"g{i}").touch()
            os.stat(self.db / f"g{i}")
            os.unlink(self.db / f"g{i}")
        self.assertLessEqual(self.wants("b"), 2 * count + count // 4)


class SixNodes(testbed.Case):
    """Six mounts use one directory and one file in turn; each sees exactly all before."""

    nodes = ("a", "b", "c", "d", "e", "f")

    def test_in_turns(self):
        tops = [getattr(self, n) / "shared" for n in self.nodes]
        os.mkdir(tops[0])
        tree, log = {"log": b"", "place": bytes(6 * 1000)}, b""

        def same(top, turn):
            self.assertEqual(set(tree), set(os.listdir(top)), f"turn {turn}")
            for name, data in tree.items():
                if data is None:
                    self.assertEqual([], os.listdir(top / name), f"turn {turn}: {name}")
                else:
                    self.assertEqual(data, (top / name).read_bytes(), f"turn {turn}: {name}")

        (tops[0] / "log").touch()
        (tops[0] / "place").write_bytes(tree["place"])
        for turn in range(rounds(60)):
            k = turn % 6
            top = tops[k]
            same(top, turn)
            piece = f"turn {turn} of node {k}\n".encode() * (1 + turn % 5)
            with open(top / "log", "ab") as f:
                f.write(piece)
            tree["log"] += piece
            with open(top / "place", "r+b") as f:
                f.seek(k * 1000)
                f.write(f"{turn:1000}".encode())
            tree["place"] = (tree["place"][:k * 1000] + f"{turn:1000}".encode()
                             + tree["place"][k * 1000 + 1000:])
            (top / f"file{turn}").write_bytes(piece)
            tree[f"file{turn}"] = piece
            os.mkdir(top / f"dir{turn}")
            tree[f"dir{turn}"] = None
            if turn >= 4:  # what another node has made
                os.rename(top / f"file{turn - 4}", top / f"moved{turn - 4}")
                tree[f"moved{turn - 4}"] = tree.pop(f"file{turn - 4}")
                os.rmdir(top / f"dir{turn - 4}")
                del tree[f"dir{turn - 4}"]
            if turn >= 9:
                os.unlink(top / f"moved{turn - 9}")
                del tree[f"moved{turn - 9}"]
            if turn % 7 == 6:
                for other in tops:
                    same(other, turn)
        for other in tops:
            same(other, "last")
        subprocess.run(["rm", "-r", tops[3]], check=True)
        for other in tops:
            self.assertFalse(other.exists())


if __name__ == "__main__":
    testbed.main()
