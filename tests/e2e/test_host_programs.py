#!/usr/bin/env python3
"""What programs expect of a local filesystem: access times, locks on directories, shared memory and change events."""

import contextlib
import fcntl
import json
import os
import sqlite3
import subprocess
import sys

import testbed
from testbed import bin_dir, run, wait_for
from testbed.linux_calls import as_namespace_root

SQLITE_WRITER = """
import sqlite3, sys
db = sqlite3.connect(sys.argv[1], isolation_level=None)
db.execute("pragma synchronous=" + sys.argv[2])
for line in sys.stdin:
    db.execute("insert into t values (?)", (int(line),))
    print(line, end="", flush=True)
"""


class HostPrograms(testbed.Case):
    nodes = ("a", "b")
    device_size = "256M"

    def start(self, *argv):
        process = self.enterContext(subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0))
        self.addCleanup(process.kill)
        return process

    def doctor_warnings(self, text):
        checks = json.loads(self.bed.ctl("doctor", "--json", check=False).stdout)["checks"]
        return [check["detail"].partition(",")[0] for check in checks
                if (check["name"], check["result"]) == ("unsafe-sharing", "warning") and text in check["detail"]]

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

    def test_conflicting_directory_locks_are_reported(self):
        for name, modes in (("readers", (fcntl.LOCK_SH, fcntl.LOCK_SH)), ("store", (fcntl.LOCK_EX, fcntl.LOCK_SH))):
            (self.a / name).mkdir()
            for point, mode in zip((self.a, self.b), modes):
                directory = os.open(point / name, os.O_RDONLY)
                self.addCleanup(os.close, directory)
                fcntl.flock(directory, mode | fcntl.LOCK_NB)
        self.bed.wait_for_log("b", "two nodes lock one directory")
        self.eventually(["node-a and node-b have both locked the directory '/store'"],
                        lambda: self.doctor_warnings("directory"))

    def test_a_lock_file_keeps_the_second_instance_out(self):
        self.start("flock", self.a / "guard", "sh", "-c", "echo; read _").stdout.readline()
        self.assertEqual(1, run(["flock", "-n", self.b / "guard", "true"], check=False).returncode)

    def test_sqlite_commits_survive_the_writers_node(self):
        point = self.bed.mount("writer")
        pairs = []
        for journal, synchronous in (("delete", "extra"), ("wal", "full"), ("wal", "normal")):
            (self.a / synchronous).mkdir()
            db = self.enterContext(contextlib.closing(sqlite3.connect(self.a / synchronous / "db", timeout=60)))
            db.executescript(f"pragma journal_mode={journal}; create table t (v)")
            pairs.append((db, self.start(sys.executable, "-c", SQLITE_WRITER, point / synchronous / "db", synchronous)))
        for row in (b"1\n", b"2\n", b"3\n"):
            for _, writer in pairs:
                writer.stdin.write(row)
                self.assertEqual(row, writer.stdout.readline())
            if row == b"1\n":
                self.eventually(2, lambda: len(self.doctor_warnings("mapped and locked")))
        self.bed.kill("writer")
        for db, _ in pairs:
            self.assertEqual([(1,), (2,), (3,)], db.execute("select v from t").fetchall())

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
