#!/usr/bin/env python3
"""Deaths of serving processes where the next one has something in its way."""

import contextlib
import errno
import fcntl
import os
import signal
import subprocess
import sys
import threading
import time

import testbed
import test_cut_off
from testbed import node_logs, workers
from testbed.workers import opened

WAIT_FOR_LOCK = """import fcntl, os, sys
fd = os.open(sys.argv[1], os.O_RDWR)
print("asks", flush=True)
fcntl.lockf(fd, fcntl.LOCK_EX)
"""


def told(body):
    """The body fails with EIO."""
    try:
        body()
    except OSError as e:
        return e.errno == errno.EIO
    return False


def sync(path):
    with opened(path, os.O_RDONLY) as fd:
        os.fsync(fd)


@testbed.etcfs_only
class Heirs(testbed.Case):
    nodes = ("b",)
    device_size = "512M"

    def tearDown(self):
        if testbed.mounts_under(self.bed.mountpoint("a")):
            self.bed.umount("a")

    def test_pages_while_none_can_start(self):
        """Its device cannot be opened: nobody reads what others have written over meanwhile."""
        link = self.bed.dir / "disk"
        link.symlink_to(self.bed.device)
        a = self.bed.mount_by("a", self.bed.mount_argv("a", "--foreground", device=link))
        (a / "page").write_bytes(b"old" * 4000)
        with opened(a / "page", os.O_RDONLY) as fd:
            os.fsync(fd)
            self.assertEqual(b"old" * 4000, os.pread(fd, 12000, 0))  # from now on in the kernel
            link.unlink()
            self.bed.kill_serving("a")
            (self.b / "page").write_bytes(b"new" * 4000)  # waits until A is fenced

            def read():
                found = os.pread(fd, 12000, 0)
                assert found == b"new" * 4000, found[:10]

            with workers.Team(60) as team:
                w = team.go("read", read)
                w.read(1)  # time for a wrong answer
                link.symlink_to(self.bed.device)
                team.join()

    def test_a_waiter_that_ends_meanwhile(self):
        """Who waited for an advisory lock and is gone is not given it."""
        a = self.bed.mount("a")
        (a / "f").write_bytes(b"0123456789")
        with opened(self.b / "f", os.O_RDWR) as mine:
            fcntl.lockf(mine, fcntl.LOCK_EX)
            key = f"/etcfs/{self.bed.fs}/plock/"
            since = self.bed.etcd_revision()
            with subprocess.Popen([sys.executable, "-c", WAIT_FOR_LOCK, a / "f"], stdout=subprocess.PIPE) as p:
                p.stdout.readline()
                testbed.wait_for("A's wait in etcd",
                                 lambda: any(k.startswith(key) for _, k in self.bed.etcd_events(since)), 60, 0.05)
                self.bed.kill_serving("a")
                p.terminate()
            fcntl.lockf(mine, fcntl.LOCK_UN)
            with opened(a / "f", os.O_RDWR) as other:
                fcntl.lockf(other, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def test_a_second_mount_under_the_name(self):
        """It is refused, also if the first one's serving process dies while it is being tried."""
        a = self.bed.mount("a")
        second = self.bed.mountpoint("second")
        second.mkdir()
        with opened(a / "f", os.O_RDWR | os.O_CREAT) as fd:
            with subprocess.Popen(self.bed.mount_argv("a", "--foreground", mountpoint=second),
                                  stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as p:
                os.write(fd, b"acknowledged")
                while p.poll() is None:
                    self.bed.kill_serving("a")
                    self.assertEqual(b"acknowledged", os.pread(fd, 100, 0))
                    time.sleep(0.2)
                self.assertIn("in use", p.stdout.read())
            self.assertEqual([], testbed.mounts_under(second))
            os.fsync(fd)

    def test_told_to_end_while_it_is_upgraded(self):
        """SIGTERM in the moment in which the old serving process has been killed."""
        for _ in range(5):
            self.bed.mount("a")
            supervisor, serving = self.bed.pid("a"), self.bed.serving("a")
            os.kill(supervisor, signal.SIGUSR2)
            with contextlib.suppress(OSError):
                while open(f"/proc/{serving}/stat").read().rpartition(")")[2].split()[0] not in "ZX":
                    pass
            os.kill(supervisor, signal.SIGTERM)
            self.assertTrue(testbed.wait_gone(self.bed.dir / "pids" / "node-a", 20))


@testbed.etcfs_only
class HeirsCutOff(test_cut_off.ThroughForwarder, testbed.Case):
    nodes = ("b",)
    device_size = "512M"

    def setUp(self):
        self.forwarder, port = self.start_forwarder()
        self.a = self.mount_through(port)
        for name in ("d", "d2"):
            (self.a / name).mkdir()
        for path in (self.a / "d", self.a / "d2", self.a):
            sync(path)

    def tearDown(self):
        self.go_on()
        if testbed.mounts_under(self.bed.mountpoint("a")):
            self.bed.umount("a")
        subprocess.run(["rm", "-rf", self.b / "d", self.b / "d2"], check=True)
        self.forwarder.kill()
        self.forwarder.wait()

    def test_fenced_after_a_successor(self):
        """It joins again like any other, and what is lost is still told after one more death."""
        self.expect_error("a", node_logs.FENCED_WITH_LOSS)
        self.bed.kill_serving("a")
        (self.a / "d" / "tmp").write_bytes(b"new")
        for path in ("d", "d/tmp", "d2"):
            sync(self.a / path)
        serving, start = self.bed.serving("a"), len(self.bed.log("node-a").read_text())
        self.cut()
        self.rename_in_another_service(self.a / "d" / "tmp", self.a / "d2" / "final")
        (self.b / "d" / "by b").touch()  # waits until A is fenced
        self.go_on()
        self.bed.wait_for_log("a", "joined again", start)
        self.assertEqual(serving, self.bed.serving("a"))
        self.bed.kill_serving("a")
        self.assertTrue(told(lambda: sync(self.a / "d2")))
        self.assertFalse(told(lambda: sync(self.a / "d2")))
        self.assertEqual(["tmp"], [n for n in os.listdir(self.a / "d") if n != "by b"])

    def test_pages_when_one_after_the_other_dies(self):
        path = self.a / "d" / "page"
        path.write_bytes(b"old" * 4000)
        with opened(path, os.O_RDONLY) as fd:
            os.fsync(fd)
            self.assertEqual(b"old" * 4000, os.pread(fd, 12000, 0))
            self.cut()
            cut = time.monotonic()

            def kill():
                for at in (0.9, 1.5, 2.1, 2.7):
                    time.sleep(max(0, cut + at - time.monotonic()))
                    self.bed.kill_serving("a")

            def read():
                found = os.pread(fd, 12000, 0)
                assert found == b"new" * 4000, found[:10]

            killer = threading.Thread(target=kill)  # a process would have the descriptor, and wait at its end
            killer.start()
            (self.b / "d" / "page").write_bytes(b"new" * 4000)  # waits until A is fenced
            killer.join()
            with workers.Team(60) as team:
                r = team.go("read", read)
                r.read(0.5)  # time for a wrong answer
                self.go_on()
                team.join()

    def test_another_mount_in_its_place(self):
        """What is left of a mount that was taken away does not touch the next one there."""
        (self.a / "f").write_bytes(b"x")
        self.cut()
        supervisor, start = self.bed.pid("a"), len(self.bed.log("node-a").read_text())
        self.expect_error("a", node_logs.FORCED_SHUTDOWN)
        self.bed.spawn("umount", ["umount", self.a])  # waits for the node
        self.bed.wait_for_log("a", "FUSE connection ended", start)
        self.bed.kill_serving("a")
        os.rename(self.bed.dir / "pids" / "node-a", self.bed.dir / "pids" / "left")
        try:
            self.bed.mount_by("a", self.bed.mount_argv("other", "--foreground", mountpoint=self.a))
            with opened(self.a / "g", os.O_RDWR | os.O_CREAT) as fd:
                for _ in range(2):  # the second is taken for impatience: it ends at once
                    os.kill(supervisor, signal.SIGTERM)
                    time.sleep(0.7)
                self.go_on()
                self.assertTrue(testbed.wait_gone(self.bed.dir / "pids" / "left", 60))
                self.assertEqual(2, os.write(fd, b"ok"))
                os.fsync(fd)
        finally:
            self.go_on()


del test_cut_off  # its own tests

if __name__ == "__main__":
    testbed.main()
