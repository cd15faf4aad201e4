#!/usr/bin/env python3
"""A node that cannot reach etcd for a while: what it may answer, and what it says of what it has lost."""

import errno
import os
import pathlib
import signal
import stat
import subprocess
import sys
import time

import testbed
from testbed import node_logs, workers
from testbed.workers import opened

TTL_S = 3


class ThroughForwarder:
    """A reaches etcd through a program that can be stopped."""

    def start_forwarder(self):
        port = testbed.free_port()
        program = pathlib.Path(__file__).with_name("forwarder.py")
        p = self.bed.spawn("forwarder", [sys.executable, program, port, self.bed.ports[0][0]])
        testbed.wait_for("the forwarder", lambda: testbed.run(
            ["etcdctl", "--endpoints", f"127.0.0.1:{port}", "endpoint", "health"], check=False).returncode == 0, 20)
        return p, port

    def mount_through(self, port, *options):
        argv = self.bed.mount_argv("a", "--foreground", *options)
        argv[argv.index("--etcd") + 1] = f"127.0.0.1:{port}"
        return self.bed.mount_by("a", argv)

    def cut(self):
        os.kill(self.forwarder.pid, signal.SIGSTOP)
        os.waitpid(self.forwarder.pid, os.WUNTRACED)

    def rename_in_another_service(self, old, new):
        """This process does not depend on the rename while that service lives."""
        service = subprocess.Popen(["sh", "-c", 'mv "$0" "$1" && echo renamed && exec cat', old, new],
                                   stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)
        self.addCleanup(service.communicate)
        self.assertEqual(b"renamed\n", service.stdout.readline())

    def go_on(self):
        os.kill(self.forwarder.pid, signal.SIGCONT)


@testbed.etcfs_only
class CutOff(ThroughForwarder, testbed.Case):
    """A cannot reach etcd for longer than its TTL; the others go on; then A can again."""

    nodes = ("b",)
    device_size = "512M"

    FILES = {f"new{i}" for i in range(100)}

    def first_listing(self, a):
        """A's first listing that is answered. Errors are allowed: a node that is fenced ends."""
        deadline = time.monotonic() + 60
        while True:
            try:
                return set(os.listdir(a / "d"))
            except OSError as e:
                mounted = testbed.mounts_under(self.bed.mountpoint("a"))
                self.assertIn(e.errno, (errno.EIO, errno.ENOTCONN, errno.ECONNABORTED)
                              + (() if mounted else (errno.ENOENT,)), e)
            self.assertLess(time.monotonic(), deadline, "A does not come back")
            pid_file = self.bed.dir / "pids" / "node-a"
            if testbed.recorded_pid(pid_file) is None:
                if testbed.mounts_under(self.bed.mountpoint("a")):
                    subprocess.run(["umount", "-l", self.bed.mountpoint("a")], check=True)
                self.bed.remount("a")
            testbed.reap()
            time.sleep(0.05)

    def setUp(self):
        self.forwarder, port = self.start_forwarder()
        a = self.mount_through(port)
        os.mkdir(a / "d")
        self.old = {f"old{i}" for i in range(10)}
        for name in self.old:
            (a / "d" / name).write_bytes(b"old")
        with opened(a / "d", os.O_RDONLY) as fd:
            os.fsync(fd)
        self.assertEqual(self.old, set(os.listdir(self.b / "d")))
        (a / "d" / "old0").write_bytes(b"old")  # A has the directory again, when it is cut off
        with opened(a / "d" / "old0", os.O_RDONLY) as fd:
            os.fsync(fd)
        self.assertEqual(self.old, set(os.listdir(a / "d")))
        self.dir_a = a

    def tearDown(self):
        subprocess.run(["rm", "-rf", self.b / "d"], check=True)
        self.bed.umount("a")  # while the forwarder still runs
        self.forwarder.kill()
        self.forwarder.wait()

    def cut_and_create(self):
        """Cuts A off for longer than its TTL; meanwhile B fences it and creates the files."""
        self.cut()
        stopped = time.monotonic()
        log = self.bed.log("node-b")
        before = log.read_text()
        for name in self.FILES:
            (self.b / "d" / name).write_bytes(name.encode())
        self.bed.wait_for_log("b", "fenced a silent node", len(before))
        fenced = [line for line in log.read_text()[len(before):].splitlines()
                  if "fenced a silent node" in line]
        self.assertEqual(1, len(fenced), fenced)
        self.assertIn("node-a", fenced[0])
        time.sleep(max(0, stopped + TTL_S + 1 - time.monotonic()))  # the fault's length

    def go_on_during(self, name, body, seconds):
        """The cut ends while the body waits for its answer."""
        with workers.Team(seconds) as team:
            w = team.go(name, body)
            w.read(1)  # time for a wrong answer
            self.go_on()
            team.join()

    def expect_fence(self):
        """A's files are synced, but an internal record may still be uncommitted when the partition begins."""
        self.expect_error("a", node_logs.FENCED_WITH_LOSS, or_warning=node_logs.FENCED_WITHOUT_LOSS)

    def same_again(self):
        for name in self.FILES:
            self.assertEqual(name.encode(), (self.dir_a / "d" / name).read_bytes())
        (self.dir_a / "d" / "after").write_bytes(b"after")
        self.assertEqual(b"after", (self.b / "d" / "after").read_bytes())

    def test_first_listing_after_a_cut(self):
        """When A knows that it had been cut off."""
        self.expect_fence()
        before = len(self.bed.log("node-a").read_text())
        try:
            self.cut_and_create()
        finally:
            self.go_on()
        self.bed.wait_for_log("a", "this node was fenced", before)
        self.assertEqual(self.old | self.FILES, self.first_listing(self.dir_a))
        self.same_again()

    def test_listing_that_begins_during_a_cut(self):
        """It waits or fails: it does not show what was before, and neither does one after it."""
        self.expect_fence()

        def list_once():
            try:
                found = set(os.listdir(self.dir_a / "d"))
            except OSError as e:
                assert e.errno in (errno.EIO, errno.ENOTCONN, errno.ECONNABORTED), e
                return
            assert found == self.old | self.FILES, "old names"

        try:
            self.cut_and_create()
            self.go_on_during("listing", list_once, 60)
        finally:
            self.go_on()
            listing = self.first_listing(self.dir_a)
        self.assertEqual(self.old | self.FILES, listing)
        self.same_again()

    def test_a_lost_rename_is_told(self):
        """write, fsync, rename, fsync of the directory: the last step says whether the rename stands."""
        self.expect_error("a", node_logs.FENCED_WITH_LOSS)
        other = self.dir_a / "d2"
        other.mkdir()
        (self.dir_a / "d" / "tmp").write_bytes(b"new")
        for path in ("d", "d/tmp", "d2", "."):
            with opened(self.dir_a / path, os.O_RDONLY) as fd:
                os.fsync(fd)
        self.assertEqual([], os.listdir(self.b / "d2"))
        (self.dir_a / "d" / "old0").write_bytes(b"old")  # both directories are A's when it is cut off
        (other / "x").touch()
        with opened(other, os.O_RDONLY) as fd:
            os.fsync(fd)

        def waits():
            with opened(self.dir_a / "d", os.O_RDONLY) as fd:
                os.fsync(fd)

        def told(body):
            with self.assertRaises(OSError) as caught:
                body()
            self.assertEqual(errno.EIO, caught.exception.errno)

        def sync_later():
            with opened(other, os.O_RDONLY) as fd:
                os.fsync(fd)

        before = len(self.bed.log("node-a").read_text())
        self.cut()
        try:
            self.rename_in_another_service(self.dir_a / "d" / "tmp", other / "final")
            with workers.Team(60) as team:
                team.go("fsync", told, waits)
                (self.b / "d" / "by b").touch()  # waits until A is fenced
                self.go_on()
                team.join()
        finally:
            self.go_on()
        self.bed.wait_for_log("a", "joined again", before)
        told(sync_later)  # opened when all was over
        sync_later()
        self.assertEqual(b"new", (self.dir_a / "d" / "tmp").read_bytes())
        self.assertFalse((other / "final").exists())
        subprocess.run(["rm", "-rf", self.b / "d2"], check=True)
        self.assertRegex(self.bed.log("node-a").read_text()[before:], r" W lost changes ino=\d+ path=/d\n")

    def test_pages_of_a_process_that_died_during_a_cut(self):
        """Its successor cannot ask etcd: nobody reads what others may have written over."""
        path = self.dir_a / "d" / "page"
        path.write_bytes(b"old" * 4000)
        with opened(path, os.O_RDONLY) as fd:
            os.fsync(fd)
            self.assertEqual(b"old" * 4000, os.pread(fd, 12000, 0))  # from now on in the kernel
            self.cut()
            try:
                self.bed.kill_serving("a")
                (self.b / "d" / "page").write_bytes(b"new" * 4000)  # waits until A is fenced

                def read():
                    found = os.pread(fd, 12000, 0)
                    assert found == b"new" * 4000, found[:10]

                self.go_on_during("read", read, 90)
            finally:
                self.go_on()


@testbed.etcfs_only
class CutOffAlone(ThroughForwarder, testbed.Case):
    """Nobody else is there to fence a node that cannot reach etcd: it goes on where it was."""

    nodes = ()
    device_size = "512M"

    def tearDown(self):
        self.go_on()
        self.bed.umount("a")
        self.forwarder.kill()
        self.forwarder.wait()

    def test_a_suspended_node(self):
        """The mount point answers, the rest waits (soft: for a time), and nothing is lost."""
        self.forwarder, port = self.start_forwarder()
        a = self.mount_through(port, "-o", "soft,timeout=2")
        (a / "read").write_bytes(b"r" * 10000)
        with opened(a / "f", os.O_RDWR | os.O_CREAT) as fd:
            os.write(fd, b"not synced")
            self.cut()

            def is_suspended():
                os.statvfs(a)
                os.stat(a)
                return "this node is suspended" in self.bed.log("node-a").read_text()
            testbed.wait_for("the suspension", is_suspended, interval=0.05)
            for _ in range(20):
                self.assertGreater(os.statvfs(a).f_blocks, 0)
                self.assertTrue(stat.S_ISDIR(os.stat(a).st_mode))
            with self.assertRaises(OSError) as caught:
                (a / "read").read_bytes()
            self.assertEqual(errno.ETIMEDOUT, caught.exception.errno)
            self.go_on()
            self.bed.wait_for_log("a", "heartbeats are acknowledged again")
            self.assertEqual(b"not synced", os.pread(fd, 100, 0))
            os.fsync(fd)
        self.assertEqual(b"r" * 10000, (a / "read").read_bytes())
        self.assertNotIn("fenced", self.bed.log("node-a").read_text())


if __name__ == "__main__":
    testbed.main()
