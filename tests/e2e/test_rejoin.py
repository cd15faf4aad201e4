#!/usr/bin/env python3
"""What programs see after their node was fenced and has joined again."""

import errno
import fcntl
import json
import os
import select
import shutil
import signal
import subprocess
import sys

import testbed
from test_cut_off import ThroughForwarder
from testbed import node_logs

KILLED = "killed a process whose advisory lock was lost"
BARRED = "a process has lost its advisory lock, and its changes fail from now on"
UNIDENTIFIED = ("cannot find the process that holds a lost advisory lock, so every descriptor that is open for "
                "writing fails; restart the programs that use this mount")
FAILED_ON_LOSS = "this mount has lost changes or locks, and fails all calls until it is mounted again (on-loss=fail)"
FAILED_ON_FENCE = "this node was fenced, and fails all calls until it is mounted again (norejoin)"

INTERPRETER = """
import ctypes, errno, fcntl, mmap, os, struct, subprocess, sys, time
os.chdir(sys.argv[1])
RW, EX, SH = os.O_RDWR | os.O_CREAT, fcntl.LOCK_EX, fcntl.LOCK_SH
def ofd_lock(fd): fcntl.fcntl(fd, fcntl.F_OFD_SETLK, struct.pack("hhqqi4x", fcntl.F_WRLCK, 0, 0, 0, 0))
def put(path, data, flags=os.O_TRUNC):
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | flags)
    try: os.write(fd, data)
    finally: os.close(fd)
for line in sys.stdin:
    try:
        exec(line); print("ok", flush=True)
    except OSError as e:
        print(errno.errorcode[e.errno], flush=True)
"""


class Program:
    """A process that executes lines of Python, and answers each with "ok" or the name of an errno."""

    def __init__(self, directory, prefix=(), new_session=True):
        self.process = subprocess.Popen([*prefix, sys.executable, "-c", INTERPRETER, directory], text=True,
                                        stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=new_session)

    def begin(self, line):
        self.process.stdin.write(line + "\n")
        self.process.stdin.flush()

    def answer(self):
        assert select.select([self.process.stdout], [], [], 60)[0], "the program does not answer"
        return self.process.stdout.readline().strip() or "dead"

    def __call__(self, line):
        self.begin(line)
        return self.answer()

    def end(self):
        self.process.kill()
        self.process.communicate()


class Fenced(ThroughForwarder, testbed.Case):
    nodes = ("b",)

    def mount_a(self, *options):
        self.forwarder, port = self.start_forwarder()
        self.addCleanup(self.forwarder.wait)
        self.addCleanup(self.forwarder.kill)
        self.dir_a, self.dir_b = self.mount_through(port, *options) / "d", self.b / "d"
        self.addCleanup(lambda: shutil.rmtree(self.dir_b))
        self.addCleanup(self.bed.umount, "a")
        self.addCleanup(self.go_on)
        self.dir_a.mkdir()

    def program(self, setup="pass", prefix=(), directory=None, new_session=True):
        program = Program(directory or self.dir_a, prefix, new_session)
        self.addCleanup(program.end)
        self.addCleanup(self.go_on)
        self.assertEqual("ok", program(setup))
        return program

    def partition(self):
        testbed.syncfs(self.dir_a)
        self.start_a, self.start_b = (len(self.bed.log(f"node-{n}").read_text()) for n in "ab")
        self.cut()

    def await_fence(self):
        self.bed.wait_for_log("b", "fenced a silent node", self.start_b)

    def heal(self, until="joined again; the mount is serving requests"):
        self.await_fence()
        self.go_on()
        self.bed.wait_for_log("a", until, self.start_a)

    def assert_logged(self, pattern):
        self.assertRegex(self.bed.log("node-a").read_text()[self.start_a:], pattern)

    def on_b(self, line):
        self.assertEqual("ok", self.program(directory=self.dir_b)(line))

    def metric(self, name):
        host, port = self.bed.metrics_addresses["a"]
        lines = testbed.http_get(port, "/metrics", host).splitlines()
        name, _, label = name.partition(" ")
        return [float(line.split()[-1]) for line in lines if line.startswith(f"etcfs_{name}{{") and label in line][0]

    def assert_fails(self, call, *args):
        with self.assertRaises(OSError) as caught:
            call(*args)
        self.assertEqual(errno.EIO, caught.exception.errno)


class NobodyWantedIt(Fenced):
    def test_locks_and_changes_survive(self):
        self.mount_a()
        holder = self.program("flock, posix, shared = (os.open(n, RW) for n in ('flock', 'posix', 'shared')); "
                              "fcntl.flock(flock, EX); fcntl.lockf(posix, EX); fcntl.flock(shared, SH); "
                              "data = os.open('data', RW); os.write(data, b'old' * 3000); os.fsync(data)")
        self.on_b("fcntl.flock(os.open('shared', RW), SH)")
        self.assertEqual("ok", holder("os.mkdir('own'); put('own/log', b'1'); put('own/young', b'')"))
        self.assertEqual("ok", holder("os.pwrite(data, b'old', 0); os.fsync(data); "
                                      "log = os.open('own/log', os.O_WRONLY | os.O_APPEND | os.O_DSYNC)"))
        self.partition()
        self.assertEqual("ok", holder(
            "os.ftruncate(data, 10); os.pwrite(data, b'new', 5000); fcntl.flock(os.open('own/young', RW), EX); "
            "os.mkdir('own/sub'); put('own/sub/tmp', b'x' * 9000); os.rename('own/sub/tmp', 'own/final'); "
            "fcntl.lockf(os.open('own/sub/created', RW), EX)"))
        holder.begin("os.write(log, b'2')")
        self.assertEqual(b"old" * 3000, (self.dir_b / "data").read_bytes())  # reading is no conflict
        self.on_b("fcntl.flock(os.open('shared', RW), SH)")
        self.heal()
        self.assertEqual("ok", holder.answer())
        self.assertEqual("ok", holder("os.fsync(data); os.close(data)"))
        self.assertEqual(b"oldoldoldo" + bytes(4990) + b"new", (self.dir_b / "data").read_bytes())
        self.assertEqual(b"x" * 9000, (self.dir_b / "own/final").read_bytes())
        self.assertEqual(b"12", (self.dir_b / "own/log").read_bytes())
        standby = self.program(directory=self.dir_b)
        for call, name in (("flock", "flock"), ("lockf", "posix"), ("flock", "own/young"),
                           ("lockf", "own/sub/created")):
            self.assertEqual("EAGAIN", standby(f"fcntl.{call}(os.open('{name}', RW), EX | fcntl.LOCK_NB)"), name)
        testbed.syncfs(self.dir_a)
        self.assertEqual([1, 0, 0], [self.metric(m) for m in ("fenced_total", "data_losses_total", "lost_locks_total")])


class LostLock(Fenced):
    TAKE = "lock = os.open('lock', RW); fcntl.flock(lock, EX); journal = os.open('journal', RW); os.fsync(journal)"
    TAKE_OVER = "fcntl.flock(os.open('lock', RW), EX); put('journal', b'standby')"

    def test_holders_are_killed_and_nobody_else(self):
        self.expect_error("a", KILLED)
        self.mount_a()
        flock = self.program(self.TAKE)
        posix = self.program("fcntl.lockf(os.open('posix', RW), EX)")
        ofd_in_pod = self.program("ofd_lock(os.open('ofd', RW))", ["unshare", "-pmf", "--kill-child"])
        shell = self.program("fd = os.open('shell', RW); subprocess.run(['flock', str(fd)], pass_fds=[fd], check=True)")
        parent = self.program("fd = os.open('forked', RW); fcntl.flock(fd, EX); "
                              "child = subprocess.Popen(['sleep', '60'], pass_fds=[fd]); os.close(fd)")
        bystander = self.program("os.open('lock', RW); os.open('posix', RW); own = os.open('own', RW)")
        keeper = self.program("fcntl.flock(os.open('kept', RW), EX); os.fsync(os.open('kept', RW))")
        self.partition()
        self.on_b("fcntl.lockf(os.open('posix', RW), EX); ofd_lock(os.open('ofd', RW)); "
                  "[fcntl.flock(os.open(name, RW), EX) for name in ('shell', 'forked')]; " + self.TAKE_OVER)
        flock.begin("os.write(journal, b'master'); os.fsync(journal)")
        bystander.begin("os.write(own, b'own')")
        self.heal()
        for program in (flock, posix, shell):
            self.assertEqual(-signal.SIGKILL, program.process.wait(30))
        self.assertEqual("dead", ofd_in_pod.answer())
        self.assertEqual("ok", parent("assert child.wait(30) == -9"))
        self.assertEqual("ok", bystander.answer())
        self.assertEqual("ok", keeper("put('kept', b'1')"))
        self.assertEqual(b"standby", (self.dir_a / "journal").read_bytes())
        self.assert_logged(f"{KILLED} pid={posix.process.pid} .* path={self.dir_a}/posix\n")
        self.assertEqual([5, 5], [self.metric("lost_locks_total"), self.metric("lock_holders_stopped_total kill")])

    def test_a_lost_lock_costs_only_what_relies_on_it(self):
        self.expect_error("a", KILLED)
        self.expect_error("a", node_logs.FENCED_WITH_LOSS)
        self.mount_a()
        server = self.program("fd = os.open('posix', RW); [put(n, b'') for n in ('job', 'by-job', 'contested')]")
        ofd_server = self.program("fd = os.open('ofd', RW)")
        for program, lock in ((server, "fcntl.lockf(fd, EX)"), (ofd_server, "ofd_lock(fd)")):
            self.assertEqual("ok", program("worker = subprocess.Popen(['sleep', '60'], pass_fds=[fd], "
                                           f"preexec_fn=lambda: {lock})"))
        primary = self.program("fd = os.open('primary', RW); fcntl.flock(fd, SH); os.fsync(fd)")
        loser = self.program("fd = os.open('loser', RW); fcntl.flock(fd, EX); os.fsync(fd)")
        script = self.program()
        self.partition()
        self.assertEqual("ok", script("assert os.system('(flock 9; /bin/echo new >> by-job) 9< job') == 0"))
        self.assertEqual(["ok", "ok"], [primary("os.write(fd, b'1')"), loser("put('contested', b'a')")])
        self.on_b("fcntl.lockf(os.open('posix', RW), SH); ofd_lock(os.open('ofd', RW)); put('contested', b'b'); "
                  "[fcntl.flock(os.open(name, RW), SH) for name in ('job', 'primary')]")
        self.heal()
        self.assertEqual([-signal.SIGKILL] * 2, [program.process.wait(30) for program in (ofd_server, loser)])
        self.assertEqual("ok", server("assert worker.wait(30) == -9; fcntl.lockf(fd, SH); os.write(fd, b'pid')"))
        self.assertEqual("ok", primary("os.write(fd, b'2'); os.fsync(fd)"))
        self.on_b("fcntl.flock(os.open('loser', RW), EX | fcntl.LOCK_NB)")
        self.assertEqual([b"12", b""], [(self.dir_b / name).read_bytes() for name in ("primary", "by-job")])
        self.assertEqual([4, 2], [self.metric("lock_holders_stopped_total kill"), self.metric("discarded_files")])
        doctor = testbed.run([testbed.bin_dir() / "etcfsctl", "doctor", self.bed.mountpoint("a")], check=False)
        self.assertRegex(doctor.stdout, "warning +lost-changes +marked files and directories: 2\n")
        self.assert_fails(testbed.syncfs, self.dir_a)

    def test_with_eio_the_holder_changes_nothing(self):
        self.expect_error("a", BARRED)
        self.mount_a("-o", "lost-locks=eio")
        holder = self.program(self.TAKE + "; put('mapped', b'0' * 4096); fd = os.open('mapped', RW); "
                              "memory = mmap.mmap(fd, 4096)")
        bystander = self.program("os.open('lock', RW); own = os.open('journal', RW)")
        self.partition()
        self.on_b(self.TAKE_OVER)
        holder.begin("os.write(journal, b'master')")
        self.heal()
        self.assertEqual("EIO", holder.answer())
        changes = ["os.write(journal, b'm')", "os.ftruncate(journal, 0)", "os.fsync(journal)", "put('journal', b'm')",
                   "os.unlink('journal')", "os.rename('journal', 'x')", "os.mkdir('x')", "os.chmod('journal', 0)",
                   "memory[0:1] = b'm'; memory.flush()", "fcntl.flock(lock, SH)"]
        self.assertEqual(["EIO"] * len(changes), [holder(change) for change in changes])
        self.assertEqual("ok", holder("assert subprocess.run(['rm', 'journal'], pass_fds=[lock], "
                                      "stderr=subprocess.DEVNULL).returncode == 1"))
        self.assertEqual("EIO", holder("os.close(lock); os.unlink('journal')"))
        self.bed.kill_serving("a")
        self.assertEqual("EIO", holder("os.unlink('journal')"))
        self.assertEqual("ok", holder("assert os.pread(journal, 99, 0) == b'standby'"))
        self.assertEqual("EIO", bystander("os.pwrite(own, b'!', 7)"))  # B has changed the file
        self.assertEqual("ok", bystander("own = os.open('journal', RW); os.pwrite(own, b'!', 7); os.fsync(own)"))
        self.assertEqual(b"standby!", (self.dir_b / "journal").read_bytes())
        self.assertEqual(b"0" * 4096, (self.dir_b / "mapped").read_bytes())

    def test_with_eio_a_posix_lock_bars_later_children_and_orphans(self):
        self.expect_error("a", BARRED)
        self.mount_a("-o", "lost-locks=eio")
        # The child takes the lock and answers until it exits. Then the server answers again.
        owner = self.program("fd = os.open('lock', RW); child = os.fork(); "
                             "os.waitpid(child, 0) if child else fcntl.lockf(fd, EX)",
                             ["unshare", "-pf", "--kill-child", "sh", "-c", '"$@"; exit', "init"])
        self.partition()
        self.on_b("fcntl.lockf(os.open('lock', RW), EX)")
        self.heal()
        run = ("shell = subprocess.Popen(['bash', '-c', f'{}'], pass_fds=[fd], stderr=subprocess.PIPE); "
               "shell.wait(); shell.communicate()").format
        self.assertEqual("ok", owner(run("(while kill -0 $$; do sleep 0.01; done; echo orphan >&{fd}) &")))
        self.bed.kill_serving("a")
        self.assertEqual("ok", owner(run("echo child >&{fd}")))
        self.assertEqual(["ok", "ok"], [owner("os._exit(0)"), owner("os.write(fd, b'server')")])
        self.assertEqual(b"server", (self.dir_b / "lock").read_bytes())

    def test_with_report_the_descriptor_fails_once(self):
        self.mount_a("-o", "lost-locks=report")
        holder = self.program(self.TAKE)
        self.partition()
        self.on_b(self.TAKE_OVER)
        self.heal()
        self.assertEqual(["ok", "EIO", "ok"], [holder(f"os.fsync({fd})") for fd in ("journal", "lock", "lock")])
        self.assert_logged(f"lost an advisory lock pid={holder.process.pid} ino=\\d+ path=/d/lock\n")

    def test_without_a_holder_all_writers_fail(self):
        """The lock's descriptor is in transit on a socket, where /proc does not show it."""
        self.expect_error("a", UNIDENTIFIED)
        self.mount_a()
        holder = self.program(self.TAKE + "; import socket; ends = socket.socketpair(); "
                              "socket.send_fds(ends[0], [b'x'], [lock]); os.close(lock)")
        other = self.program("own = os.open('own', RW)")
        self.partition()
        self.on_b(self.TAKE_OVER)
        other.begin("os.fchmod(own, 0o600)")
        self.heal()
        self.assertEqual("EIO", other.answer())
        self.assertEqual(["EIO", "EIO"], [holder("os.write(journal, b'm')"), other("os.write(own, b'o')")])
        self.assertEqual("ok", other("put('own', b'reopened')"))

    def test_a_restart_during_the_partition(self):
        self.expect_error("a", KILLED)
        self.mount_a()
        loser = self.program(self.TAKE)
        keeper = self.program("kept = os.open('kept', RW); fcntl.flock(kept, EX); os.fsync(kept)")
        self.partition()
        self.bed.kill_serving("a")
        self.on_b(self.TAKE_OVER)
        self.heal(until=KILLED)
        self.assertEqual(-signal.SIGKILL, loser.process.wait(30))
        self.assertEqual("ok", keeper("os.fsync(kept)"))
        with open(self.dir_b / "kept") as kept, self.assertRaises(BlockingIOError):
            fcntl.flock(kept, fcntl.LOCK_EX | fcntl.LOCK_NB)


class LostChanges(Fenced):
    def test_nothing_builds_on_them(self):
        self.expect_error("a", node_logs.FENCED_WITH_LOSS)
        self.mount_a("-o", "on-loss=continue")  # by default, the program could change nothing at all
        names = ["tmp", "log", "tree/sub/file", "open"]
        program = self.program(f"os.makedirs('tree/sub'); os.mkdir('clean'); [put(n, b'old') for n in {names}]; "
                               "put('config', b'config'); put('untouched', b'old'); fd = os.open('open', RW)")
        self.partition()
        self.assertEqual("ok", program("put('tmp', b'new'); put('log', b'1', os.O_APPEND); put('untouched', b'new'); "
                                       "put('tree/sub/file', b'new'); os.ftruncate(fd, 0)"))
        self.on_b(f"[os.utime(n) for n in {names}]")
        self.heal()
        refused = ["os.rename('tmp', 'config')"] * 2 + [
            "os.link('tmp', 'link')", "os.rename('tree', 'published')", "os.rename('tree/sub', 'published')",
            "os.write(fd, b'n')", "os.write(fd, b'n')", "os.ftruncate(fd, 9)", "os.posix_fallocate(fd, 0, 9)",
            "put('log', b'2', os.O_APPEND)"]
        self.assertEqual(["EIO"] * len(refused), [program(call) for call in refused])
        self.assert_logged("refused to rename or link .* path=/d/tmp\n")
        self.bed.kill_serving("a")
        self.assertEqual(["EIO"] * 2, [program(call) for call in ("os.link('tmp', 'link')", "os.write(fd, b'n')")])
        self.assertEqual([b"old"] * 4 + [b"config", b"new"],
                         [(self.dir_b / n).read_bytes() for n in (*names, "config", "untouched")])
        self.assertEqual("ok", program("os.rename('clean', 'moved'); put('log', b'3', os.O_APPEND); "
                                       "put('tmp', b'again'); os.rename('tmp', 'config')"))
        accept = [testbed.bin_dir() / "etcfsctl", "accept-loss", self.bed.mountpoint("a")]
        self.assertEqual({"accepted": 3}, json.loads(testbed.run([*accept, "--json"]).stdout))
        self.assertEqual("files and directories whose lost changes were accepted: 0\n", testbed.run(accept).stdout)
        self.assertEqual("ok", program("os.rename('tree', 'published')"))
        self.assert_fails(testbed.syncfs, self.dir_a)

    def assert_failed_until_remounted(self, program):
        self.assertEqual("EIO", program("os.mkdir('x')"))
        self.bed.kill_serving("a")
        self.assert_fails(os.listdir, self.dir_a)
        self.assertGreater(os.statvfs(self.bed.mountpoint("a")).f_blocks, 0)
        doctor = testbed.run([testbed.bin_dir() / "etcfsctl", "doctor", self.bed.mountpoint("a")], check=False)
        self.assertRegex(doctor.stdout, "error +mount +it fails all calls")
        for command in (["sync"], ["volume", "list"], ["volume", "dump"], ["trim"]):
            refused = testbed.run([testbed.bin_dir() / "etcfsctl", *command, self.bed.mountpoint("a")], check=False)
            self.assertIn("has failed: it fails all calls", refused.stdout)
        program.end()
        self.bed.remount("a")
        self.assertEqual(["lock.d"], os.listdir(self.dir_a))

    def test_on_loss_fail(self):
        self.expect_error("a", node_logs.FENCED_WITH_LOSS)
        self.expect_error("a", FAILED_ON_LOSS)
        self.mount_a("-o", "on-loss=fail")
        program = self.program()
        self.partition()
        self.heal()
        self.assertEqual("ok", program("os.mkdir('lock.d'); os.rmdir('lock.d')"))
        self.partition()
        self.assertEqual("ok", program("os.mkdir('lock.d')"))
        self.on_b("os.mkdir('lock.d')")
        self.heal(until=FAILED_ON_LOSS)
        self.assert_failed_until_remounted(program)

    def test_norejoin(self):
        self.expect_error("a", FAILED_ON_FENCE)
        self.expect_error("a", KILLED)
        self.mount_a("-o", "norejoin")
        holder = self.program("os.mkdir('lock.d'); fd = os.open('lock.d/lock', RW); fcntl.flock(fd, EX); os.fsync(fd)")
        program = self.program()
        self.partition()
        self.heal(until=FAILED_ON_FENCE)
        self.assertEqual(-signal.SIGKILL, holder.process.wait(30))
        self.assert_failed_until_remounted(program)


if __name__ == "__main__":
    testbed.main()
