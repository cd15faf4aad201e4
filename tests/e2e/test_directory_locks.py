#!/usr/bin/env python3
"""flock on a directory, for which the kernel sends no request, on two nodes."""

import errno
import fcntl
import os
import re
import signal
import subprocess
from fcntl import LOCK_EX, LOCK_NB, LOCK_SH, LOCK_UN

import testbed
from testbed import bin_dir, run, wait_for
from testbed.processes import waits_for_lock
from testbed.programs import Program
from testbed.raw_records import Records


def open_directory(state, path, flags=0):
    state.path, state.fd = path, os.open(path, os.O_RDONLY | flags)


def close(state):
    os.close(state.fd)


def errno_of(function, *args):
    try:
        function(*args)
    except OSError as error:
        return error.errno
    return 0


def lock(state, mode):
    return errno_of(fcntl.flock, state.fd, mode)


def write(state, name="data"):
    return errno_of((state.path / name).write_text, str(os.getpid()))


def read(state):
    return (state.path / "data").read_text()


def lock_and_write(state, mode):
    return lock(state, mode), write(state)


def lock_and_overwrite(state, file):
    lock(state, LOCK_EX)
    return errno_of(os.pwrite, file, b"x", 0)


def replace(state):
    (state.path / "new").write_text("replaced")
    (state.path / "new").rename(state.path / "data")


def every_change(state, file):
    path = state.path
    return [errno_of(*call) for call in (
        (os.write, file, b"x"), (os.ftruncate, file, 0), (os.posix_fallocate, file, 0, 1), (os.fchmod, file, 0o600),
        (os.setxattr, file, "user.x", b""), (os.mkdir, path / "sub/new"), (os.rmdir, path / "sub"),
        (os.unlink, path / "data"), (os.rename, path.parent / "outside", path / "new"), (os.symlink, "x", path / "new"),
        (os.link, path / "data", path / "new"), (os.mkfifo, path / "new"), (open, path / "data"))]


def open_data(state):
    return os.open(state.path / "data", os.O_RDWR)


class DirectoryLocks(testbed.Case):
    nodes = ("a", "b")
    device_size = "256M"
    mount_args = ("--ttl", "20")

    def setUp(self):
        self.name = self._testMethodName
        (self.a / self.name).mkdir()
        self.addCleanup(self.eventually, {}, self.lists)  # after the programs have ended

    def lists(self):
        return Records(self.bed).read("ballast/use/")

    def opener(self, point, flags=0):
        program = self.enterContext(Program())
        self.assertIsNone(program.call(open_directory, point / self.name, flags))
        return program

    def holder(self, point, mode=LOCK_EX):
        program = self.opener(point)
        self.assertEqual((0, 0), program.call(lock_and_write, mode))
        return program

    def try_lock(self, point, option="-x"):
        return run(["flock", "-n", option, point / self.name, "true"], check=False).returncode == 0

    def waiter(self, point, mode=LOCK_EX):
        program = self.opener(point)
        program.begin(lock_and_write, mode)
        wait_for("the program to wait in the kernel", lambda: waits_for_lock(program.pid))
        return program

    def restart(self, node, how):
        self.bed.replace_serving(node, kill=how == signal.SIGKILL)
        os.statvfs(self.bed.mountpoint(node))

    def rivals(self, mode=LOCK_EX):
        """A holder on node a, and a program that has locked on node b before that node could know of it."""
        (self.a / self.name / "data").write_text("old")
        winner, loser = self.opener(self.a), self.opener(self.b, os.O_DIRECTORY | os.O_NONBLOCK)
        file = loser.call(open_data)
        self.bed.signal("b", signal.SIGSTOP)
        self.addCleanup(self.bed.signal, "b", signal.SIGCONT)
        self.assertEqual(0, winner.call(lock, LOCK_EX))
        wait_for("the lock to be published", self.lists)
        self.assertEqual(0, loser.call(lock, mode))
        self.bed.signal("b", signal.SIGCONT)
        self.assertEqual(0, winner.call(write))
        return winner, loser, file

    def test_a_conflicting_lock_fails_until_the_holder_closes_or_unlocks(self):
        for release in ((close,), (lock, LOCK_UN)):
            holder = self.holder(self.a)
            self.eventually((False, False), lambda: (self.try_lock(self.b), self.try_lock(self.b, "-s")))
            (self.b / self.name / "data").write_text("by a program without a lock")
            holder.call(*release)
            self.eventually(True, lambda: self.try_lock(self.b))

    def test_a_holder_that_only_sleeps_is_found(self):
        self.assertEqual(0, self.opener(self.a).call(lock, LOCK_EX))
        wait_for("the lock to be published", self.lists)
        self.eventually(False, lambda: self.try_lock(self.b))

    def test_shared_locks_coexist_and_exclude_a_writer(self):
        readers = [self.holder(point, LOCK_SH | LOCK_NB) for point in (self.a, self.b)]
        writer = self.waiter(self.a)
        readers[0].call(close)
        self.assertEqual(0, readers[1].call(write))
        self.assertFalse(writer.is_done())
        readers[1].call(lock, LOCK_UN)
        self.assertEqual((0, 0), writer.result())

    def test_waiters_of_two_nodes_go_one_at_a_time(self):
        holder = self.holder(self.a)
        self.eventually(False, lambda: self.try_lock(self.b))
        waiters = [self.waiter(point) for point in (self.b, self.a, self.b)]
        while waiters:
            self.assertEqual(str(holder.pid), holder.call(read))
            holder.call(close)
            holder = wait_for("the next holder", lambda: next(filter(Program.is_done, waiters), None))
            self.assertEqual((0, 0), holder.result())
            waiters.remove(holder)

    def test_scripts_count_under_the_lock(self):
        (self.a / self.name / "n").write_text("0")
        script = 'for i in $(seq 20); do flock . sh -ec \'n=$(cat n); echo $((n + 1)) > n\' && echo; done'
        shells = [subprocess.Popen(script, shell=True, cwd=point / self.name, stdout=subprocess.PIPE)
                  for point in (self.a, self.b) * 2]
        counted = sum(len(shell.communicate()[0]) for shell in shells)
        self.assertEqual(f"{counted}\n", (self.b / self.name / "n").read_text())

    def test_the_loser_of_a_race_is_refused_there_until_it_locks_again(self):
        (self.a / self.name / "sub").mkdir()
        (self.a / "outside").touch()
        winner, loser, file = self.rivals()
        self.assertEqual([errno.ENOLCK] * 13, loser.call(every_change, file))
        self.assertEqual(str(winner.pid), (self.b / self.name / "data").read_text())
        (self.b / self.name / "other").write_text("by a program without a lock")
        winner.call(close)
        self.eventually({}, self.lists)
        self.assertEqual(errno.ENOLCK, loser.call(write))
        self.restart("b", signal.SIGUSR2)
        self.assertEqual(errno.ENOLCK, loser.call(write))
        loser.call(close)
        loser.call(open_directory, self.b / self.name)
        self.assertEqual((0, 0), loser.call(lock_and_write, LOCK_EX))

    def test_a_loser_that_begins_with_a_read_waits_and_finds_the_new_file(self):
        winner, loser, _ = self.rivals(LOCK_SH)
        os.stat(self.b / self.name / "data")
        loser.begin(read)
        self.assertIsNone(winner.call(replace))
        winner.call(close)
        self.assertEqual("replaced", loser.result())

    def test_the_lock_outlasts_a_restart_of_the_serving_process(self):
        holder = self.holder(self.a)
        self.bed.kill_serving("a")
        self.assertEqual(0, holder.call(write))
        self.assertFalse(self.try_lock(self.b))

    def test_a_lock_that_is_taken_during_a_restart_is_honoured(self):
        holder = self.opener(self.a)
        supervisor, serving = self.bed.pid("a"), self.bed.serving("a")
        os.kill(supervisor, signal.SIGSTOP)
        try:
            os.kill(serving, signal.SIGKILL)
            self.assertEqual(0, holder.call(lock, LOCK_EX))
        finally:
            os.kill(supervisor, signal.SIGCONT)
        self.assertEqual(0, holder.call(write))
        self.assertFalse(self.try_lock(self.b))

    def test_a_waiter_outlasts_a_restart_a_reload_and_a_fence(self):
        point = self.bed.mount("waiting", "--ttl", "2")
        holder = self.holder(self.a)
        waiter, prober = self.waiter(point), self.opener(point)
        for how in (signal.SIGKILL, signal.SIGUSR2, signal.SIGKILL):
            self.restart("waiting", how)
            self.assertEqual(errno.EWOULDBLOCK, prober.call(lock, LOCK_SH | LOCK_NB))
        self.bed.signal("waiting", signal.SIGSTOP)
        wait_for("the fence", lambda: any(re.search("fenced a silent node.* node=node-waiting", log.read_text())
                                          for log in self.bed.log("node-a").parent.glob("node-*")))
        self.bed.signal("waiting", signal.SIGCONT)
        self.bed.wait_for_log("waiting", "joined again; the mount is serving requests")
        self.assertEqual(errno.EWOULDBLOCK, prober.call(lock, LOCK_SH | LOCK_NB))
        self.assertFalse(waiter.is_done())
        holder.call(close)
        self.assertEqual((0, 0), waiter.result())
        for program in (waiter, prober):
            program.call(close)
        self.eventually({}, self.lists)
        self.bed.umount("waiting")

    def test_a_waiter_changes_nothing_while_its_node_stops(self):
        point = self.bed.mount("stopping")
        self.holder(self.a)
        waiter = self.opener(point)
        file = waiter.call(open_data)
        waiter.begin(lock_and_overwrite, file)
        wait_for("the node to queue", lambda: any(b"node-stopping" in value for value in self.lists().values()))
        self.bed.signal("stopping", signal.SIGTERM)
        self.assertNotEqual(0, waiter.result())
        self.assertRegex((self.b / self.name / "data").read_text(), r"^\d+$")

    def test_the_lock_ends_with_its_node(self):
        self.holder(self.bed.mount("dying", "--ttl", "2"))
        self.eventually(False, lambda: self.try_lock(self.b))
        waiter = self.waiter(self.b)
        self.bed.kill("dying")
        self.assertEqual((0, 0), waiter.result())

    def test_a_fenced_holder_goes_on_only_if_nobody_has_had_its_lock(self):
        point = self.bed.mount("fenced", "--ttl", "2")
        kept = self.holder(point)
        self.name += "-lost"
        (self.a / self.name).mkdir()
        lost = self.holder(point)
        run([bin_dir() / "etcfsctl", "sync", point])
        self.eventually(False, lambda: self.try_lock(self.b))
        self.bed.signal("fenced", signal.SIGSTOP)
        self.holder(self.b).call(close)
        self.bed.signal("fenced", signal.SIGCONT)
        self.assertEqual(0, kept.call(write))
        self.assertEqual(errno.ENOLCK, lost.call(write))

    def test_localflocks_keeps_the_lock_to_its_node(self):
        self.holder(self.a)
        self.holder(self.bed.mount("local", "-o", "localflocks"), LOCK_EX | LOCK_NB)


if __name__ == "__main__":
    testbed.main()
