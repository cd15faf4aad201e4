#!/usr/bin/env python3
"""The daemon on ordinary hosts: a blocked log, an automounter, inherited descriptors and mounts that move."""

import contextlib
import fcntl
import json
import os
import select
import signal
import subprocess
import sys

import testbed
from testbed import bin_dir, children_of, run, wait_for

PAGE = 4096
MAPPED_READER = """
import ctypes, os, sys
libc = ctypes.CDLL(None)
libc.mmap.restype = ctypes.c_void_p
at = libc.mmap(None, 1 << 20, 1, 1, os.open(sys.argv[1], os.O_RDONLY), ctypes.c_long(0))
for _ in sys.stdin:
    page = ctypes.string_at(at, 1)[0]
    print(ctypes.string_at(at + page * 4096, 1)[0], flush=True)
"""


class HostSetups(testbed.Case):
    device_size = "256M"

    def directory(self, name):
        self.bed.mountpoint(name).mkdir()
        return self.bed.mountpoint(name)

    def background_argv(self, node, *args):
        return self.bed.mount_argv(node, "--log-file", self.bed.log(f"node-{node}"), *args,
                                   mountpoint=self.directory(node))

    def test_a_node_serves_while_its_log_is_blocked(self):
        os.mkfifo(fifo := self.bed.dir / "fifo")
        log = os.open(fifo, os.O_RDWR | os.O_NONBLOCK)
        self.addCleanup(os.close, log)
        point = self.bed.mount("logger", "--log-file", fifo)
        with contextlib.suppress(BlockingIOError):
            while os.write(log, b"\n"):
                pass
        self.bed.kill_serving("logger")  # the supervisor logs that
        run([bin_dir() / "etcfsctl", "volume", "create", point / "v"], timeout=60)
        (point / "v/f").write_text("stored")
        self.assertEqual("stored", (self.a / "v/f").read_text())
        text = os.read(log, 1 << 20)
        self.assertNotIn(b"volume created", text)
        while b" I volume created" not in text or b" W the serving process has died" not in text:
            self.assertEqual([log], select.select([log], [], [], 60)[0])
            text += os.read(log, 1 << 20)
        self.bed.umount("logger")

    def test_the_mount_comes_from_the_process_group_that_autofs_admits(self):
        etcd = self.bed.member_pid(0)
        os.kill(etcd, signal.SIGSTOP)  # holds the start before the mount
        try:
            launcher = subprocess.Popen(self.background_argv("auto"))
            supervisor, = wait_for("the supervisor", lambda: children_of(launcher.pid), 30, 0.01)
            serving, = wait_for("the serving process", lambda: children_of(supervisor), 30, 0.01)
            wait_for("its threads", lambda: len(os.listdir(f"/proc/{serving}/task")) > 1, 30, 0.01)
            self.assertEqual(os.getpgrp(), os.getpgid(serving))
        finally:
            os.kill(etcd, signal.SIGCONT)
        self.assertEqual(0, launcher.wait(60))
        self.addCleanup(run, ["umount", self.bed.mountpoint("auto")])
        self.assertNotIn(os.getsid(0), (os.getsid(supervisor), os.getsid(serving)))

    def test_the_daemon_keeps_only_the_descriptors_that_its_options_name(self):
        with open(self.bed.dir / "job", "w") as lock, open(self.bed.device, "rb") as device:
            fcntl.flock(lock, fcntl.LOCK_EX)
            argv = self.background_argv("job")
            argv[argv.index("--device") + 1] = f"/dev/fd/{device.fileno()}"
            subprocess.run(argv, pass_fds=[lock.fileno(), device.fileno()], check=True, timeout=60)
        self.addCleanup(run, ["umount", self.bed.mountpoint("job")])
        with open(self.bed.dir / "job") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def test_a_mapping_follows_appends_when_only_a_bind_mount_is_left(self):
        (self.a / "www").mkdir()
        root, bound = self.bed.mount("bound"), self.directory("www")
        run(["mount", "--bind", root / "www", bound])
        self.addCleanup(run, ["umount", bound])
        run(["umount", root])
        with open(self.a / "www/db", "wb", buffering=0) as db:
            db.write(bytes(PAGE))
            with subprocess.Popen([sys.executable, "-c", MAPPED_READER, bound / "db"], stdin=subprocess.PIPE,
                                  stdout=subprocess.PIPE, bufsize=0) as reader:
                for page in range(1, 101):
                    db.write(bytes([page]) * PAGE)
                    os.pwrite(db.fileno(), bytes([page]), 0)
                    reader.stdin.write(b"\n")
                    self.assertEqual(b"%d\n" % page, reader.stdout.readline())

    def test_doctor_names_a_daemon_without_a_path_to_its_mount(self):
        def warnings():
            checks = json.loads(self.bed.ctl("doctor", "--json", check=False).stdout)["checks"]
            return [check["detail"] for check in checks if check["name"] == "mount-path"]

        expected = ["the daemon of node-hidden has no path to its mount"]
        root, parent = self.bed.mount("hidden"), self.directory("parent")
        (bound := parent / "bound").mkdir()
        run(["mount", "--bind", root, bound])
        run(["umount", root])
        run(["mount", "-t", "tmpfs", "cover", parent])
        self.eventually(expected, warnings)
        run(["umount", parent])
        self.eventually([], warnings)
        with open(bound / "in-use", "w"):
            run(["umount", "-l", bound])
            self.eventually(expected, warnings)
        self.eventually(None, lambda: self.bed.pid("hidden"))

    def test_a_mount_over_files_is_reported(self):
        def reports(node):
            done = run([bin_dir() / "etcfsctl", "doctor", "--json", self.bed.mountpoint(node)], check=False)
            (check,) = [check for check in json.loads(done.stdout)["checks"] if check["name"] == "mount-point"]
            return check["result"], check["detail"], self.bed.log(f"node-{node}").read_text().count("example=nightly")

        (self.directory("covering") / "nightly").touch()
        self.bed.mount("covering")
        self.assertEqual(("warning", "the mount hides local files, such as 'nightly'", 1), reports("covering"))
        self.assertEqual(("ok", "no local files lie beneath the mount", 0), reports("a"))
        self.bed.umount("covering")

    def test_a_signal_unmounts_a_mount_that_has_moved(self):
        point, moved = self.bed.mount("moving"), self.directory("moved")
        run(["mount", "--move", point, moved])
        (moved / "moved").write_text("stored")
        self.bed.stop("node-moving", signal.SIGTERM)
        self.assertFalse(testbed.mounts_under(moved))
        self.assertEqual("stored", (self.a / "moved").read_text())


if __name__ == "__main__":
    testbed.main()
