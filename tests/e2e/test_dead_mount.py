#!/usr/bin/env python3
"""After its node has ended, a mount gives errors and never bytes that another node has overwritten."""

import errno
import mmap
import os
import pathlib
import signal

import testbed

OLD, NEW = b"o" * 8192, b"n" * 8192


def guard_of(supervisor):
    command = pathlib.Path(f"/proc/{supervisor}/cmdline").read_bytes()
    for process in pathlib.Path("/proc").glob("[0-9]*"):
        try:
            if (process / "comm").read_text() == "mount-guard\n" and (process / "cmdline").read_bytes() == command:
                return int(process.name)
        except (FileNotFoundError, ProcessLookupError):
            continue
    raise AssertionError("the node has no mount guard")


def signal_of_access(mapping):
    if (child := os.fork()) == 0:
        signal.signal(signal.SIGBUS, signal.SIG_DFL)
        os._exit(mapping[0])
    return os.WTERMSIG(os.waitpid(child, 0)[1])


class DeadMount(testbed.Case):
    nodes = ("b",)

    def setUp(self):
        self.node = self.id().rsplit("_", 1)[1]
        (self.b / self.node).write_bytes(OLD)
        self.fd = os.open(self.bed.mount(self.node) / self.node, os.O_RDONLY)
        self.addCleanup(os.closerange, self.fd, self.fd + 1)  # close() fails on a dead mount
        self.assertEqual(OLD, os.pread(self.fd, len(OLD), 0))

    def end_node(self, sig):
        self.bed.signal(self.node, sig)
        self.assertTrue(testbed.wait_gone(self.bed.pid_file(f"node-{self.node}"), 30))

    def assert_read_fails(self):
        (self.b / self.node).write_bytes(NEW)
        with self.assertRaises(OSError) as caught:
            os.pread(self.fd, len(OLD), 0)
        self.assertEqual(errno.ENOTCONN, caught.exception.errno)

    def check_end_by(self, sig):
        with mmap.mmap(self.fd, 0, access=mmap.ACCESS_READ) as mapping:
            self.assertEqual(OLD, mapping[:])
            self.end_node(sig)
            self.bed.kill_dead_mount(self.node)
            self.assert_read_fails()
            self.assertEqual(signal.SIGBUS, signal_of_access(mapping))

    def test_node_killed(self):
        self.check_end_by(signal.SIGKILL)

    def test_busy_mount_terminated(self):
        self.check_end_by(signal.SIGTERM)

    def test_guard_killed_too_and_node_restarted(self):
        supervisor = self.bed.pid(self.node)
        argv = pathlib.Path(f"/proc/{supervisor}/cmdline").read_text().split("\0")[:-1]
        os.kill(guard_of(supervisor), signal.SIGKILL)
        self.end_node(signal.SIGKILL)
        self.bed.spawn(f"node-{self.node}", argv)
        testbed.run(["sh", "-c", 'until stat -f "$0"; do sleep 0.1; done', self.bed.mountpoint(self.node)], timeout=30)
        self.assert_read_fails()


if __name__ == "__main__":
    testbed.main()
