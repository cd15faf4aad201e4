#!/usr/bin/env python3
"""kill -9 of the serving process at any moment: programs on the mount do not notice, and lose nothing.

The seed is printed; ETCFS_SEED repeats one. ETCFS_ROUNDS: how often each load is interrupted.
"""

import concurrent.futures
import contextlib
import errno
import fcntl
import hashlib
import json
import mmap
import os
import pathlib
import random
import shutil
import signal
import subprocess
import sys
import threading
import time
import unittest.mock

import testbed
from testbed import node_logs, wait_for, workers

SEED = int(os.environ.get("ETCFS_SEED") or random.SystemRandom().randrange(2**32))
ROUNDS = int(os.environ.get("ETCFS_ROUNDS") or 4)

# Creates, renames, links and removes names for itself alone: each answer says whether it was done once.
NAMES = r"""
import os, random, sys
top, seed, stop = sys.argv[1], int(sys.argv[2]), sys.argv[3]
rng, there, n = random.Random(seed), {}, 0
while not os.path.exists(stop):
    n += 1
    what = rng.choice(("create", "create", "mkdir", "rename", "unlink", "link", "symlink", "append"))
    names = sorted(there)
    old = rng.choice(names) if names else None
    new = f"{top}/n{n}"
    if what == "create" or old is None:
        fd = os.open(new, os.O_CREAT | os.O_EXCL | os.O_WRONLY)   # EEXIST: done twice
        os.write(fd, b"%d\n" % n)
        os.close(fd)
        there[new] = [b"%d\n" % n]
    elif what == "mkdir":
        os.mkdir(new)
        os.rmdir(new)
    elif what == "rename":
        os.rename(old, new)                                       # ENOENT: done twice
        there[new] = there.pop(old)
    elif what == "unlink":
        os.unlink(old)
        del there[old]
    elif what == "link":
        os.link(old, new)
        there[new] = there[old]
    elif what == "symlink":
        os.symlink("x", new)
        os.unlink(new)
    elif what == "append":
        fd = os.open(old, os.O_APPEND | os.O_WRONLY)
        os.write(fd, b"+%d\n" % n)
        os.close(fd)
        there[old].append(b"+%d\n" % n)
found = set(os.path.join(top, x) for x in os.listdir(top))
assert found == set(there), (sorted(found ^ set(there)))
for name, parts in there.items():
    data = open(name, "rb").read()
    assert data == b"".join(parts), (name, data, parts)
print(n)
"""


class Successor(testbed.Case):
    nodes = ("a", "b")
    device_size = "4G"

    def setUp(self):
        self.rng = random.Random(f"{SEED} {self.id()}")
        print(f"seed {SEED}", file=sys.stderr)
        self.top = self.a / self._testMethodName
        self.top.mkdir()
        self.answers = []

    def kill(self):
        """Kills the serving process; returns the time until the next one has answered."""
        begin = time.monotonic()
        self.bed.kill_serving("a")
        (self.top / f"absent {begin}").exists()  # a name that the kernel cannot know
        self.answers.append(time.monotonic() - begin)

    def interrupt(self, running, rounds=ROUNDS):
        """Kills at random moments while running() holds."""
        for _ in range(rounds):
            time.sleep(self.rng.uniform(0, 0.5))
            if not running():
                break
            self.kill()
        self.print_times()

    def print_times(self):
        if not self.answers:
            return
        times = sorted(self.answers)
        print(f"{len(times)} kills, first answer after {times[len(times) // 2]:.3f} s, "
              f"at most {times[-1]:.3f} s", file=sys.stderr)

    def test_written_bytes(self):
        size = 300 << 20
        source = self.bed.dir / "source"
        with open(source, "wb") as f:
            for _ in range(size >> 20):
                f.write(self.rng.randbytes(1 << 20))
        want = hashlib.sha256(source.read_bytes()).hexdigest()
        dd = subprocess.Popen(["dd", f"if={source}", f"of={self.top}/copy", "bs=256k"],
                              stderr=subprocess.PIPE)
        self.interrupt(lambda: dd.poll() is None)
        self.assertEqual(0, dd.wait(), dd.stderr.read())
        self.kill()
        self.assertEqual(want, hashlib.sha256((self.top / "copy").read_bytes()).hexdigest())
        self.assertEqual(want, hashlib.sha256(
            (self.b / self._testMethodName / "copy").read_bytes()).hexdigest(), "on the other node")
        source.unlink()

    def test_large_writes_do_not_fail(self):
        """The kernel fails a request if its reader is killed while the copy needs a page fault."""
        stop = threading.Event()

        def overwrite():
            with open(self.top / "f", "wb", 0) as file:
                while not stop.is_set():
                    os.pwrite(file.fileno(), bytes(1 << 20), random.randrange(64) << 20)

        with concurrent.futures.ThreadPoolExecutor() as pool:
            writer = pool.submit(overwrite)
            try:
                self.interrupt(lambda: not writer.done())
            finally:
                stop.set()
        writer.result()

    def test_fio_verifies_what_it_wrote(self):
        fio = subprocess.Popen(["fio", "--name=v", f"--directory={self.top}", "--rw=randwrite", "--size=32M",
                                "--bs=4k", "--verify=crc32c", "--verify_fatal=1", "--verify_state_save=0",
                                f"--randseed={SEED}"], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        self.interrupt(lambda: fio.poll() is None)
        out, _ = fio.communicate()
        self.assertEqual(0, fio.returncode, out)

    def test_small_writes_at_random_places(self):
        size = 4 << 20
        want = bytearray(size)
        fd = os.open(self.top / "f", os.O_RDWR | os.O_CREAT)
        os.truncate(fd, size)
        stop = threading.Event()

        def write():
            while not stop.is_set():
                at = self.rng.randrange(size - 20000)
                data = self.rng.randbytes(self.rng.choice((1, 100, 4096, 20000)))
                self.assertEqual(len(data), os.pwrite(fd, data, at))
                want[at:at + len(data)] = data

        writer = threading.Thread(target=write)
        writer.start()
        killer = random.Random(SEED)
        try:
            for _ in range(ROUNDS):
                time.sleep(killer.uniform(0, 0.7))
                self.kill()
        finally:
            stop.set()
            writer.join()
        self.kill()
        self.assertEqual(bytes(want), os.pread(fd, size, 0))
        os.close(fd)
        self.print_times()

    def test_unpacked_tree(self):
        source = self.bed.dir / "tree"
        for d in range(60):
            (source / f"d{d}").mkdir(parents=True)
            for f in range(40):
                (source / f"d{d}" / f"f{f}").write_bytes(
                    self.rng.randbytes(self.rng.choice((0, 10, 3000, 30000))))
        subprocess.run(["tar", "-C", source, "-cf", self.bed.dir / "tree.tar", "."], check=True)
        tar = subprocess.Popen(["tar", "-C", self.top, "-xf", self.bed.dir / "tree.tar"],
                               stderr=subprocess.PIPE)
        self.interrupt(lambda: tar.poll() is None)
        self.assertEqual(0, tar.wait(), tar.stderr.read())
        self.kill()
        subprocess.run(["diff", "-r", source, self.top], check=True)
        subprocess.run(["diff", "-r", source, self.b / self._testMethodName], check=True)

    def test_names_are_changed_once(self):
        stop = self.bed.dir / "stop"
        (self.top / "d").mkdir()
        program = subprocess.Popen([sys.executable, "-c", NAMES, str(self.top / "d"), str(SEED),
                                    str(stop)], stdout=subprocess.PIPE, stderr=subprocess.PIPE,
                                   text=True)
        self.interrupt(lambda: program.poll() is None, 3 * ROUNDS)
        stop.touch()
        out, err = program.communicate()
        stop.unlink()
        self.assertEqual(0, program.returncode, err)
        print(f"{out.strip()} operations", file=sys.stderr)

    def test_killed_between_the_deed_and_the_answer(self):
        """The kernel asks again for what has been done: each thousandth answer is not given."""
        with unittest.mock.patch.dict(os.environ, ETCFS_TEST_DIE_ONE_IN="1000"):
            point = self.bed.mount("dying")
        self.bed.wait_for_log("dying", "a variable for tests is set")
        stop = self.bed.dir / "stop"
        (point / "d").mkdir()
        program = subprocess.Popen([sys.executable, "-c", NAMES, str(point / "d"), str(SEED),
                                    str(stop)], stdout=subprocess.PIPE, stderr=subprocess.PIPE,
                                   text=True)
        again = "the previous serving process had completed"
        wait_for("the repeated answers", lambda: self.bed.log("node-dying").read_text().count(again) >= 3 * ROUNDS
                 or program.poll() is not None, 60, 0.1)
        stop.touch()
        out, err = program.communicate()
        stop.unlink()
        self.assertEqual(0, program.returncode, err)
        print(f"{out.strip()} operations", file=sys.stderr)
        self.bed.umount("dying")

    def test_a_waiting_large_write_keeps_its_bytes(self):
        """The payload is read into the memory file, which each new process replaces."""
        data = self.rng.randbytes(900 << 10)
        elsewhere = self.bed.mount("holder", "--ttl", "30") / self._testMethodName / "f"
        with open(self.top / "f", "wb", 0) as target, open(self.a / "stream", "wb", 0) as stream:
            elsewhere.write_bytes(b"x")
            self.bed.signal("holder", signal.SIGSTOP)
            stream.write(bytes(2 << 20))  # the daemon now expects large writes
            writer = threading.Thread(target=target.write, args=(data,))
            writer.start()
            for _ in range(3):
                time.sleep(0.2)
                self.bed.kill_serving("a")
                os.fsync(stream.fileno())
            waited = writer.is_alive()
            self.bed.signal("holder", signal.SIGCONT)
            writer.join()
        self.assertTrue(waited)
        self.assertTrue(data == elsewhere.read_bytes())
        self.bed.umount("holder")

    def test_what_processes_hold(self):
        """An unlinked file, a working directory, a mapping."""
        os.mkdir(self.top / "home")
        shell = subprocess.Popen(["sh"], cwd=self.top / "home", stdin=subprocess.PIPE,
                                 stdout=subprocess.PIPE, text=True)
        gone = os.open(self.top / "gone", os.O_RDWR | os.O_CREAT)
        os.write(gone, b"still here")
        os.unlink(self.top / "gone")
        with open(self.top / "mapped", "w+b") as f:
            f.truncate(1 << 20)
            mapped = mmap.mmap(f.fileno(), 1 << 20)
        for i in range(ROUNDS):
            at = self.rng.randrange(1 << 20)
            mapped[at] = i + 1
            self.kill()
            self.assertEqual(i + 1, mapped[at])
            self.assertEqual(b"still here", os.pread(gone, 100, 0))
            os.pwrite(gone, b"S", 0) and os.pwrite(gone, b"s", 0)
            shell.stdin.write(f"echo {i} > f{i}; cat f{i}; ls | wc -l; pwd -P\n")
            shell.stdin.flush()
            self.assertEqual([str(i), str(i + 1), str(self.top / "home")],
                             [shell.stdout.readline().strip() for _ in range(3)])
            mapped.flush()
            self.assertEqual(i + 1, (self.b / self._testMethodName / "mapped").read_bytes()[at])
        shell.stdin.close()
        self.assertEqual(0, shell.wait())
        os.close(gone)
        mapped.close()
        self.print_times()

    def test_times_alone(self):
        f, there = self.top / "f", self.b / self._testMethodName / "f"
        f.touch()
        before = there.stat().st_mtime_ns
        os.truncate(f, 0)
        changed = f.stat().st_mtime_ns
        self.assertGreater(changed, before)
        self.kill()
        self.assertEqual(changed, f.stat().st_mtime_ns)
        self.assertEqual(changed, there.stat().st_mtime_ns, "on the other node")

    def test_advisory_locks(self):
        (self.top / "f").write_bytes(b"0123456789")
        mine, other = os.open(self.top / "f", os.O_RDWR), os.open(
            self.b / self._testMethodName / "f", os.O_RDWR)
        self.addCleanup(os.close, other)
        fcntl.flock(mine, fcntl.LOCK_EX)
        fcntl.lockf(mine, fcntl.LOCK_EX, 3, 2)
        for _ in range(2):
            self.kill()
            with self.assertRaises(BlockingIOError):
                fcntl.flock(other, fcntl.LOCK_EX | fcntl.LOCK_NB)
            with self.assertRaises(BlockingIOError):
                fcntl.lockf(other, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, 4)
            fcntl.lockf(other, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, 5)
            fcntl.lockf(other, fcntl.LOCK_UN)
        fcntl.lockf(mine, fcntl.LOCK_UN)
        fcntl.lockf(other, fcntl.LOCK_EX | fcntl.LOCK_NB)
        self.kill()
        os.close(mine)  # drops the flock, a moment after it returns
        fcntl.flock(other, fcntl.LOCK_EX)


class BlockedInvalidation(testbed.Case):
    nodes = ("a", "b", "c")
    device_size = "512M"
    mount_args = ("--ttl", "60")  # node c is stopped for a while and must not be fenced

    def invalidation_blocks(self):
        for stat in pathlib.Path(f"/proc/{self.bed.serving('a')}/task").glob("*/stat"):
            with contextlib.suppress(OSError):
                if "(kc-names) D" in stat.read_text():
                    return True
        return False

    def test_killed_while_a_name_is_dropped(self):
        """The killed process cannot exit until its successor has replied to a request.

        A rename on node a holds the kernel's lock on `source` while it waits for the stopped node c. Node b then
        changes `source`, so a thread of node a blocks on that lock to invalidate the directory's entries.
        """
        for name in ("target", "source"):
            (self.a / name).mkdir()
        for top in (self.b, self.c):
            self.assertEqual([], os.listdir(top / "target"))
        (self.a / "source/moved").touch()

        def create():
            time.sleep(1.1)  # the cached entry expires, and stat caches it again for a whole second
            (self.a / "source/moved").stat()
            (self.b / "source/new").touch()

        with workers.Team(60) as team:
            self.bed.signal("c", signal.SIGSTOP)
            try:
                rename = team.go("rename", os.rename, self.a / "source/moved", self.a / "target/moved")
                wait_for("the rename to block", lambda: "rename" in workers.where(rename.pid), interval=0.005)
                team.go("create", create)
                wait_for("the invalidation to block", self.invalidation_blocks, interval=0.005)
                self.bed.kill_serving("a")
            finally:
                self.bed.signal("c", signal.SIGCONT)
            team.join()
        for top in (self.a, self.b, self.c):
            self.assertEqual((["new"], ["moved"]), (os.listdir(top / "source"), os.listdir(top / "target")))


class Supervised(testbed.Case):
    nodes = ("a",)
    device_size = "512M"

    def setUp(self):
        self.top = self.a / self._testMethodName
        self.top.mkdir()

    def test_another_version_of_the_program(self):
        program = self.bed.dir / "etcfs"
        shutil.copy(testbed.bin_dir() / "etcfs", program)
        config = self.bed.dir / "u.toml"
        config.write_text("")
        argv = self.bed.mount_argv("u", "--foreground", "--config", config)
        self.bed.mountpoint("u").mkdir()
        (self.bed.dir / "nodes" / "u").write_text(json.dumps([str(program), *argv[1:]]))
        point = self.bed.remount("u")
        fd = os.open(point / "f", os.O_RDWR | os.O_CREAT)
        os.write(fd, b"before")
        shutil.copy(program, self.bed.dir / "new")
        os.rename(self.bed.dir / "new", program)
        pid, first = self.bed.pid("u"), self.bed.serving("u")
        config.write_text("no-such-option = 1\n")  # since it was started
        os.kill(pid, signal.SIGUSR2)
        self.bed.wait_for_log("u", "the running one stays", seconds=20)
        self.assertEqual(first, self.bed.serving("u"))
        self.assertEqual(b"before", os.pread(fd, 10, 0))
        config.write_text("")
        for _ in range(20):  # whoever upgrades by hand may be impatient
            os.kill(pid, signal.SIGUSR2)
            time.sleep(0.01)
        wait_for("the successor", lambda: self.bed.serving("u") != first, 20)
        self.assertEqual(b"before", os.pread(fd, 10, 0))
        os.write(fd, b", after")
        self.assertEqual(pid, self.bed.pid("u"))
        self.assertTrue(os.path.samefile(f"/proc/{pid}/exe", program))
        os.close(fd)
        self.assertEqual(b"before, after", (point / "f").read_bytes())
        self.bed.umount("u")

    def test_one_that_cannot_help_dying_gives_its_epoch_up(self):
        top = self.bed.mount("dying", "-o", "on-loss=continue") / self.top.name
        self.expect_error("dying", node_logs.FENCED_WITH_LOSS)
        synced, lost = (os.open(top / n, os.O_RDWR | os.O_CREAT) for n in ("synced", "lost"))
        os.write(synced, b"here")
        os.fsync(synced)
        for i in range(3):
            os.pwrite(lost, b"%d" % i, 0)
            os.kill(self.bed.serving("dying"), signal.SIGABRT)
            self.assertFalse(os.path.exists(top / f"absent {i}"))
        self.assertIn("gives_up_epoch=true", self.bed.log("node-dying").read_text())
        self.assertEqual(b"here", os.pread(synced, 10, 0))
        os.fsync(synced)
        with self.assertRaises(OSError) as caught:
            os.fsync(lost)
        self.assertEqual(errno.EIO, caught.exception.errno)
        self.assertRaisesRegex(OSError, "Input/output", os.pwrite, lost, b"fails", 0)
        with open(top / "lost", "r+b", buffering=0) as reopened:
            reopened.write(b"works")
            os.fsync(reopened)
        self.assertEqual(b"works", os.pread(lost, 10, 0))
        os.close(synced)
        os.close(lost)
        self.bed.umount("dying")


if __name__ == "__main__":
    testbed.main()
