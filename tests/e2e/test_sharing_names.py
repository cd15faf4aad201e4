#!/usr/bin/env python3
"""Names and directories that two nodes change at the same time."""

import contextlib
import ctypes
import errno
import itertools
import os
import random
import re
import shutil
import stat
import subprocess
import time

import testbed
from testbed import RENAME_EXCHANGE, RENAME_NOREPLACE, libc, renameat2, workers
from testbed.linux_calls import kernel_shows_stacks
from testbed.workers import Counters, opened, rounds, together

WAIT_S = 60  # for the other worker of a pair


def rename_moved(old, new, flags=0):
    """Renames a directory that another node may have moved. Without kernel stacks, the manual says to stat it first."""
    for last_attempt in [False] * (0 if kernel_shows_stacks() else 100) + [True]:
        try:
            return renameat2(old, new, flags)
        except OSError as error:
            if error.errno != errno.ESTALE or last_attempt:
                raise
        for path in old, new:
            os.path.exists(path)


class Dirent(ctypes.Structure):
    _fields_ = [("ino", ctypes.c_uint64), ("off", ctypes.c_int64), ("reclen", ctypes.c_ushort),
                ("type", ctypes.c_ubyte), ("name", ctypes.c_char * 256)]


libc.opendir.restype = ctypes.c_void_p
libc.readdir.restype = ctypes.POINTER(Dirent)
libc.readdir.argtypes = libc.closedir.argtypes = libc.telldir.argtypes = [ctypes.c_void_p]
libc.telldir.restype = ctypes.c_long
libc.seekdir.argtypes = [ctypes.c_void_p, ctypes.c_long]


class Listing:
    """opendir, readdir, telldir, seekdir, which Python lacks. Without "." and ".."."""

    def __init__(self, path):
        self.dir = libc.opendir(os.fsencode(path))
        assert self.dir, os.strerror(ctypes.get_errno())

    def next(self):
        while True:
            ctypes.set_errno(0)
            entry = libc.readdir(self.dir)
            if not entry:
                assert ctypes.get_errno() == 0, os.strerror(ctypes.get_errno())
                return None
            name = os.fsdecode(entry.contents.name)
            if name not in (".", ".."):
                return name

    def tell(self):
        return libc.telldir(self.dir)

    def seek(self, place):
        libc.seekdir(self.dir, place)

    def close(self):
        assert libc.closedir(self.dir) == 0


def tree(top):
    """All directories below, as relative paths."""
    return {os.path.relpath(os.path.join(at, d), top) for at, dirs, _ in os.walk(top, onerror=fail)
            for d in dirs}


def fail(e):
    raise e


class Names(testbed.Case):
    nodes = ("a", "b")

    def setUp(self):
        name = self._testMethodName
        os.mkdir(self.a / name)
        self.da, self.db = self.a / name, self.b / name

    def tearDown(self):
        subprocess.run(["rm", "-rf", self.db], check=True)
        self.assertFalse(self.da.exists())

    def pairs(self):
        return ((self.da, self.db), (self.db, self.da))

    def absent(self, path):
        with self.assertRaises(OSError) as caught:
            os.lstat(path)
        self.assertEqual(errno.ENOENT, caught.exception.errno)

    # -- at the same time --

    def test_directories_moved_into_each_other(self):
        """A moves a/b under x/y/z while B moves x/y under a/b/c: one of them, never a loop."""
        count, seed = rounds(60), workers.new_seed()
        begin = {"a", "a/b", "a/b/c", "x", "x/y", "x/y/z"}
        after = ({"a", "x", "x/y", "x/y/z", "x/y/z/b", "x/y/z/b/c"},
                 {"x", "a", "a/b", "a/b/c", "a/b/c/y", "a/b/c/y/z"})
        moves = (("a/b", "x/y/z/b"), ("x/y", "a/b/c/y"))
        os.makedirs(self.da / "a/b/c")
        os.makedirs(self.da / "x/y/z")
        meet, won, wins = workers.fork.Barrier(2), Counters(2), Counters(2)

        def work(top, me):
            rng = random.Random(seed + me)
            src, dst = (top / p for p in moves[me])
            for i in range(count):
                meet.wait(WAIT_S)
                if i % 2 == me:
                    time.sleep(rng.uniform(0, 0.15))  # the workload: each is first at times
                try:
                    rename_moved(src, dst)
                    won[me] = 1
                except OSError as e:
                    assert e.errno in (errno.ENOENT, errno.EINVAL), e
                    won[me] = 0
                meet.wait(WAIT_S)
                assert won[0] + won[1] == 1, f"round {i}: {won[0]} and {won[1]} have won"
                winner = 0 if won[0] else 1
                found = tree(top)
                assert found == after[winner], f"round {i}: {found}"
                links = {d: os.stat(top / d).st_nlink for d in found}
                assert links == {d: 2 + sum(os.path.dirname(e) == d for e in found)
                                 for d in found}, (i, links)
                meet.wait(WAIT_S)
                if winner == me:
                    wins[me] += 1
                    rename_moved(dst, src)
                    assert tree(top) == begin, f"round {i}"

        together(("a", work, self.da, 0), ("b", work, self.db, 1), seconds=200)
        self.assertEqual(count, wins[0] + wins[1])
        self.assertTrue(wins[0] and wins[1], f"only one order was seen: {wins[0]}, {wins[1]}")
        self.assertEqual(begin, tree(self.da))

    def test_noreplace_has_one_winner(self):
        count = rounds(100)
        meet, won, wins = workers.fork.Barrier(2), Counters(2), Counters(2)

        def work(top, me):
            mine = f"node {me}".encode()
            for i in range(count):
                (top / f"from{me}").write_bytes(mine)
                meet.wait(WAIT_S)
                try:
                    renameat2(top / f"from{me}", top / "to", RENAME_NOREPLACE)
                    won[me] = 1
                except FileExistsError:
                    won[me] = 0
                meet.wait(WAIT_S)
                assert won[0] + won[1] == 1, f"round {i}: {won[0]} and {won[1]} have won"
                winner = 0 if won[0] else 1
                got = (top / "to").read_bytes()
                assert got == f"node {winner}".encode(), (i, winner, got)
                names = {"to", f"from{1 - winner}"}
                assert set(os.listdir(top)) == names, (i, winner, os.listdir(top))
                meet.wait(WAIT_S)
                if winner == me:
                    wins[me] += 1
                    os.unlink(top / "to")

        together(("a", work, self.da, 0), ("b", work, self.db, 1))
        self.assertEqual(count, wins[0] + wins[1])

    def test_one_name_is_moved_once(self):
        """Both move one file to one place: the one has moved it, the other has found nothing.

        A rename between two names of one file the kernel answers itself. It may have looked up the old
        name before the other node moved the file, and the new one after.
        """
        pairs, count = 12, rounds(8)
        won = Counters(2 * pairs)
        seed = workers.new_seed()
        os.mkdir(self.da / "to")
        for d in range(pairs * count):
            os.mkdir(self.da / f"from{d}")

        def work(top, me, pair, meet):
            rng = random.Random(seed + 2 * pair + me)
            for i in range(count):
                old, new = top / f"from{pair * count + i}/file", top / f"to/file{pair}"
                if i % 2 == me:
                    old.write_bytes(b"%d" % i)
                meet.wait(WAIT_S)
                os.stat(old)
                meet.wait(WAIT_S)
                time.sleep(rng.uniform(0.7, 1.1))  # the workload: the kernel's names run out
                try:
                    os.rename(old, new)
                    won[2 * pair + me] = 1
                except FileNotFoundError:
                    won[2 * pair + me] = 0
                meet.wait(WAIT_S)
                both = won[2 * pair], won[2 * pair + 1]
                assert sum(both) == 1, f"round {i} of pair {pair}: moved by {both}"
                assert new.read_bytes() == b"%d" % i, (pair, i)
                assert not old.exists(), (pair, i)
                meet.wait(WAIT_S)
                if won[2 * pair + me]:
                    os.unlink(new)
                meet.wait(WAIT_S)

        meets = [workers.fork.Barrier(2) for _ in range(pairs)]
        together(*((f"{node}{p}", work, top, me, p, meets[p]) for p in range(pairs)
                   for me, (node, top) in enumerate((("a", self.da), ("b", self.db)))))

    def test_one_directory_is_renamed_once(self):
        """The same with a directory that stays where it is: the kernel knows it by one name only."""
        pairs, count = 4, rounds(30)
        won = Counters(2 * pairs)
        for d in range(pairs):
            os.mkdir(self.da / f"in{d}")

        def work(top, me, pair, meet):
            old, new = top / f"in{pair}/old", top / f"in{pair}/new"
            for i in range(count):
                if i % 2 == me:
                    old.mkdir()
                meet.wait(WAIT_S)
                try:
                    os.rename(old, new)
                    won[2 * pair + me] = 1
                except FileNotFoundError:
                    won[2 * pair + me] = 0
                meet.wait(WAIT_S)
                both = won[2 * pair], won[2 * pair + 1]
                assert sum(both) == 1, f"round {i} of pair {pair}: renamed by {both}"
                assert new.is_dir() and not old.exists(), (pair, i)
                meet.wait(WAIT_S)
                if won[2 * pair + me]:
                    new.rmdir()
                meet.wait(WAIT_S)

        meets = [workers.fork.Barrier(2) for _ in range(pairs)]
        together(*((f"{node}{p}", work, top, me, p, meets[p]) for p in range(pairs)
                   for me, (node, top) in enumerate((("a", self.da), ("b", self.db)))))

    def test_exchange_of_an_open_directory(self):
        """The kernel keeps its entry of the directory, wherever the first exchanges have left that."""
        def exchange(top):
            for _ in range(4):
                rename_moved(top / "p/one", top / "q/two", RENAME_EXCHANGE)

        for name in map(str, range(rounds(30))):
            here, there = self.da / name, self.db / name
            for path in ("p", "q/two"):
                os.makedirs(here / path)
            (here / "p/one").write_bytes(b"file")
            with opened(there / "q/two", os.O_RDONLY) as fd:
                together(("a", exchange, here), ("b", exchange, there))
                self.assertEqual(os.fstat(fd).st_ino, os.stat(there / "q/two").st_ino)

    def test_rename_of_a_directory_that_moved_across_a_restart(self):
        for path in ("p/d", "q", "r"):
            os.makedirs(self.da / path)
        with opened(self.db / "p/d", os.O_RDONLY) as fd:
            self.bed.kill_serving("b")
            os.rename(self.da / "p/d", self.da / "q/d")
            rename_moved(self.db / "q/d", self.db / "r/d")
            self.assertEqual(os.fstat(fd).st_ino, os.stat(self.da / "r/d").st_ino)

    def test_exchange_of_file_and_directory(self):
        """Both nodes exchange a file and a directory of different parents, an even number of times."""
        count = rounds(100)
        for d in "pq":
            os.mkdir(self.da / d)
        (self.da / "p/one").write_bytes(b"file")
        os.mkdir(self.da / "q/two")
        (self.da / "q/two/child").write_bytes(b"child")

        def exchange(top):
            for _ in range(count):
                rename_moved(top / "p/one", top / "q/two", RENAME_EXCHANGE)

        def look(top):
            """One moment or another: each name is the one or the other."""
            for _ in range(count):
                for path in ("p/one", "q/two"):
                    mode = os.lstat(top / path).st_mode
                    assert stat.S_ISREG(mode) or stat.S_ISDIR(mode)
                assert os.listdir(top / "p") == ["one"] and os.listdir(top / "q") == ["two"]

        together(("a", exchange, self.da), ("b", exchange, self.db), ("look", look, self.db))
        for here, there in self.pairs():
            self.assertEqual(b"file", (here / "p/one").read_bytes())
            self.assertEqual(b"child", (here / "q/two/child").read_bytes())
            self.assertEqual((2, 3), tuple(os.stat(here / d).st_nlink for d in "pq"))
            rename_moved(there / "p/one", there / "q/two", RENAME_EXCHANGE)
            self.assertEqual(b"file", (here / "q/two").read_bytes())
            self.assertEqual(["child"], os.listdir(here / "p/one"))
            self.assertEqual((3, 2), tuple(os.stat(here / d).st_nlink for d in "pq"))
            self.assertEqual(os.stat(here / "p").st_ino, os.stat(f"{here}/p/one/..").st_ino)
            rename_moved(here / "q/two", here / "p/one", RENAME_EXCHANGE)

    def test_directory_moved_there_and_back_here(self):
        """By a program that calls rename at once: nothing has looked the new path up before."""
        for here, there in self.pairs():
            for name in "pq":
                os.makedirs(here / name)
            os.mkdir(here / "p/d")
            self.assertEqual(2, os.stat(there / "p/d").st_nlink)  # in the kernel's cache
            os.rename(here / "p/d", here / "q/d")
            rename_moved(there / "q/d", there / "p/d")
            os.stat(here / "p/d")
            os.rename(there / "p/d", there / "q/e")
            rename_moved(here / "q/e", here / "p", RENAME_EXCHANGE)
            self.assertEqual(["e"], os.listdir(there / "q"))
            self.assertEqual([], os.listdir(there / "p"))
            shutil.rmtree(there / "p")
            shutil.rmtree(there / "q")

    def test_many_names_of_one_inode(self):
        """Both link and unlink names of one inode: the links counted are the names."""
        names, passes, seed = rounds(1000), 2, workers.new_seed()
        (self.da / "f").write_bytes(b"one inode")
        live = Counters(names)

        def work(top, me):
            rng = random.Random(seed + me)
            mine = list(range(me, names, 2))
            for _ in range(passes):
                rng.shuffle(mine)
                for n in mine:
                    if not live[n]:
                        os.link(top / "f", top / f"name{n}")
                        live[n] = 1
                for n in mine[:len(mine) // 2]:
                    os.unlink(top / f"name{n}")
                    live[n] = 0

        together(("a", work, self.da, 0), ("b", work, self.db, 1))
        expected = {f"name{n}" for n in range(names) if live[n]} | {"f"}
        self.assertEqual(names // 2 + 1, len(expected))
        for d in (self.da, self.db):
            self.assertEqual(expected, set(os.listdir(d)))
            self.assertEqual({len(expected)}, {os.stat(d / n).st_nlink for n in expected})
            self.assertEqual(b"one inode", (d / max(expected)).read_bytes())

    def test_reading_and_unlinking_a_directory(self):
        """10,000 names, each unlinked when it is read, while the neighbour creates and removes."""
        count, each = rounds(10_000), 100
        d = self.da / "d"
        os.mkdir(d)
        for i in range(count):
            os.close(os.open(d / f"name{i}", os.O_CREAT | os.O_EXCL | os.O_WRONLY))
        steps, stop = workers.fork.Semaphore(0), Counters(2)

        def neighbour(top):
            n = 0
            while True:
                assert steps.acquire(timeout=WAIT_S)
                if stop[0]:
                    break
                (top / f"neighbour{n}").write_bytes(b"n")
                if n >= 3:
                    os.unlink(top / f"neighbour{n - 3}")
                n += 1
            for k in range(max(0, n - 3), n):
                os.unlink(top / f"neighbour{k}")
            stop[1] = n

        seen = []
        with workers.Team() as team:
            team.go("neighbour", neighbour, self.db / "d")
            listing = Listing(d)
            while (name := listing.next()) is not None:
                if name.startswith("name"):
                    seen.append(name)
                    os.unlink(d / name)
                    if len(seen) % each == 0:
                        steps.release()
            listing.close()
            stop[0] = 1
            steps.release()
            team.join()
        self.assertEqual(count, len(seen))
        self.assertEqual({f"name{i}" for i in range(count)}, set(seen))
        self.assertGreater(stop[1], 0)
        self.assertEqual([], os.listdir(self.db / "d"))
        os.rmdir(d)
        self.absent(self.db / "d")

    def test_place_in_a_listing(self):
        """seekdir goes to the place that telldir gave, while the neighbour creates and removes."""
        stay = {f"stay{i}" for i in range(1000)}
        for name in stay:
            (self.da / name).touch()
        stop = Counters(2)

        def neighbour():
            while not stop[0]:
                for i in range(20):
                    (self.db / f"comes{i}").touch()
                for i in range(20):
                    os.unlink(self.db / f"comes{i}")
                stop[1] += 1

        def walk(listing):
            """(place before a name, name) of those that stay."""
            found = []
            while True:
                place = listing.tell()
                name = listing.next()
                if name is None:
                    return found
                if name in stay:
                    found.append((place, name))

        with workers.Team() as team:
            team.go("neighbour", neighbour)
            listing = Listing(self.da)
            first = walk(listing)
            self.assertEqual(1000, len(first))
            self.assertEqual(stay, {name for _, name in first})
            for k in range(0, 1000, 50):
                k = k * 37 % 1000  # to and fro
                listing.seek(first[k][0])
                self.assertEqual([name for _, name in first[k:]], [n for _, n in walk(listing)], k)
            listing.close()
            stop[0] = 1
            team.join()
        self.assertGreater(stop[1], 0)

    # -- interrupted all the time --

    def timer(self, *where):
        """Runs the program on (directory, prefix, rounds)s at once; the numbers of their signals."""
        running = [subprocess.Popen([testbed.bin_dir() / "e2e_interval_timer", d, prefix, str(n)],
                                    stdout=subprocess.PIPE, text=True) for d, prefix, n in where]
        signals = []
        for p in running:
            out, _ = p.communicate(timeout=250)
            self.assertEqual(0, p.returncode, out)
            signals.append(int(re.fullmatch(r"(\d+) signals\n", out).group(1)))
        return signals

    def test_interval_timer(self):
        count = rounds(5000)
        signals, = self.timer((self.da, "only", count))
        self.assertGreater(signals, 100)
        for d in (self.da, self.db):
            self.assertEqual(["only-log"], os.listdir(d))
            self.assertEqual(b"1234567\n" * count, (d / "only-log").read_bytes())

    def test_interval_timer_while_the_other_wants_the_same(self):
        count = rounds(400)
        signals = self.timer((self.da, "a", count), (self.db, "b", count))
        if not testbed.REFERENCE:
            self.assertGreater(min(signals), 50)  # calls that wait for the other are interrupted
        for d in (self.da, self.db):
            self.assertEqual({"a-log", "b-log"}, set(os.listdir(d)))
            for n in "ab":
                self.assertEqual(b"1234567\n" * count, (d / f"{n}-log").read_bytes())

    # -- taken away while the other has it --

    @contextlib.contextmanager
    def in_directory(self, path, body):
        """A worker has `path` as its working directory; at the end it does `body` there."""
        ready, told = workers.fork.Semaphore(0), workers.fork.Semaphore(0)

        def work():
            os.chdir(path)
            ready.release()
            assert told.acquire(timeout=WAIT_S)
            body()

        with workers.Team(WAIT_S) as team:
            team.go("worker", work)
            self.assertTrue(ready.acquire(timeout=WAIT_S))
            yield
            told.release()
            team.join()

    def dead_directory(self):
        """What is true of a working directory that is no more."""
        assert os.listdir(".") == [], os.listdir(".")
        assert os.stat(".").st_nlink == 0, os.stat(".")
        for make in (lambda: os.open("f", os.O_CREAT | os.O_WRONLY), lambda: os.mkdir("d"),
                     lambda: os.symlink("x", "l"), lambda: os.stat("f"), os.getcwd):
            try:
                make()
            except FileNotFoundError:
                continue
            raise AssertionError("a removed directory can be used")

    def test_rmdir_of_a_working_directory(self):
        for here, there in self.pairs():
            os.mkdir(here / "d")
            with self.in_directory(there / "d", self.dead_directory):
                os.rmdir(here / "d")
                self.absent(there / "d")
                os.mkdir(here / "d")  # another one of that name
                (here / "d" / "f").touch()
                self.assertEqual(["f"], os.listdir(there / "d"))
            shutil.rmtree(here / "d")

    def test_rename_over_a_working_directory(self):
        for here, there in self.pairs():
            os.mkdir(here / "d")
            os.mkdir(here / "e")
            (here / "e" / "f").touch()
            with self.in_directory(there / "d", self.dead_directory):
                os.rename(here / "e", here / "d")
                self.assertEqual(["f"], os.listdir(there / "d"))
            shutil.rmtree(here / "d")

    def test_rename_of_a_working_directory(self):
        def go_on():
            with open("made", "xb") as f:
                f.write(b"at the new place")
            assert os.listdir(".") == ["made"]
            assert os.stat(".").st_nlink == 2

        for here, there in self.pairs():
            os.mkdir(here / "d")
            os.mkdir(here / "e")
            with self.in_directory(there / "d", go_on):
                os.rename(here / "d", here / "e" / "moved")
            for top in (here, there):
                self.assertEqual(b"at the new place", (top / "e" / "moved" / "made").read_bytes())
                self.absent(top / "d")
            shutil.rmtree(there / "e")

    def test_open_directory_that_is_removed(self):
        for here, there in self.pairs():
            os.mkdir(here / "d")
            (here / "d" / "f").touch()
            with opened(there / "d", os.O_RDONLY | os.O_DIRECTORY) as fd:
                self.assertEqual(["f"], os.listdir(fd))
                shutil.rmtree(here / "d")
                self.assertEqual([], os.listdir(fd))
                self.assertEqual(0, os.fstat(fd).st_nlink)
                with self.assertRaises(FileNotFoundError):
                    os.open("g", os.O_CREAT | os.O_WRONLY, dir_fd=fd)

    def test_written_and_not_synced_when_its_name_goes(self):
        """B has bytes that are nowhere else when A takes the name away, or puts another file there."""
        data = random.Random(4).randbytes(300_000)
        for (here, there), replace in itertools.product(self.pairs(), (False, True)):
            with opened(there / "f", os.O_CREAT | os.O_EXCL | os.O_RDWR) as fd:
                os.write(fd, data)
                if replace:
                    (here / "g").write_bytes(b"new")
                    os.rename(here / "g", here / "f")
                    self.assertEqual(b"new", (there / "f").read_bytes())
                    os.unlink(there / "f")
                else:
                    os.unlink(here / "f")
                self.assertEqual((0, len(data)), (os.fstat(fd).st_nlink, os.fstat(fd).st_size))
                os.write(fd, b"more")
                os.fsync(fd)
                self.assertEqual(data + b"more", os.pread(fd, 400_000, 0))
                with self.assertRaises(FileNotFoundError):  # no name can be given to it again
                    testbed.link_open_file(fd, there / "again")

    def test_running_program_that_is_replaced(self):
        program = shutil.which("cat")
        for here, there in self.pairs():
            shutil.copy(program, here / "cat")
            with subprocess.Popen([there / "cat"], stdin=subprocess.PIPE,
                                  stdout=subprocess.PIPE) as p:
                p.stdin.write(b"before\n")
                p.stdin.flush()
                self.assertEqual(b"before\n", p.stdout.readline())
                (here / "new").write_bytes(b"no program")
                os.rename(here / "new", here / "cat")
                self.assertEqual(b"no program", (there / "cat").read_bytes())
                os.unlink(there / "cat")
                out, _ = p.communicate(b"after\n" * 50_000, timeout=30)
                self.assertEqual((0, b"after\n" * 50_000), (p.returncode, out))


if __name__ == "__main__":
    testbed.main()
