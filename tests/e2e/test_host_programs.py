#!/usr/bin/env python3
"""What programs expect of a local filesystem: access times, lock files and change events."""

import os
import subprocess

import testbed
from testbed import bin_dir, run, wait_for
from testbed.linux_calls import as_namespace_root


class HostPrograms(testbed.Case):
    nodes = ("a", "b")
    device_size = "256M"

    def start(self, *argv):
        process = self.enterContext(subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0))
        self.addCleanup(process.kill)
        return process

    def test_relatime_counts_a_cached_read_and_outlasts_a_remount(self):
        point = self.bed.mount("times", "-o", "relatime")
        self.assertEqual("etcfs: warning: option 'noatime' has no effect in a remount; unmount and mount again\n",
                         run([bin_dir() / "mount.etcfs", "none", point, "-o", "remount,noatime"]).stdout)
        self.assertEqual(os.ST_RELATIME | os.ST_NODIRATIME, os.statvfs(point).f_flag)
        (point / "read").write_bytes(bytes(4096))
        before = (point / "read").stat()
        (point / "read").read_bytes()
        wait_for("the access time", lambda: (point / "read").stat().st_atime_ns > before.st_mtime_ns)
        self.assertEqual(before.st_ctime_ns, (self.a / "read").stat().st_ctime_ns)

    def test_a_lock_file_keeps_the_second_instance_out(self):
        self.start("flock", self.a / "guard", "sh", "-c", "echo; read _").stdout.readline()
        self.assertEqual(1, run(["flock", "-n", self.b / "guard", "true"], check=False).returncode)

    def test_tail_follows_another_nodes_appends(self):
        with open(self.a / "log", "ab", 0) as log:
            tail = self.start("tail", "-f", "-s", "0.05", self.b / "log")
            for line in (b"one\n", b"two\n", b"three\n"):
                log.write(line)
                self.assertEqual(line, tail.stdout.readline())

    def test_a_user_namespace_works_in_a_directory_of_its_id_range(self):
        (self.a / "pod").mkdir(0o700)
        os.chown(self.a / "pod", 100000, 100000)
        self.assertEqual(1, as_namespace_root("0 100000 65536", lambda: (self.a / "pod/f").write_text("x")))
        self.assertEqual(100000, (self.b / "pod/f").stat().st_uid)


if __name__ == "__main__":
    testbed.main()
