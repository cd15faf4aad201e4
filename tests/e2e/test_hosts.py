#!/usr/bin/env python3
"""What real hosts do to a node: seccomp profiles, restarts over a dead mount, late devices and containers."""

import ctypes
import errno
import fcntl
import os
import pathlib
import signal
import struct
import subprocess
import sys
import time

import testbed
from testbed import mounts_under, run, wait_for

OPTIONS = ("--ttl", "10", "--power-saving")
RESTRICTED = (sys.executable, __file__, "--restricted")


def exec_restricted(argv):
    """Runs a program under a seccomp filter that forbids io_uring_setup and epoll_pwait2."""
    load, jump_if_equal, give = 0x20, 0x15, 0x06
    allow, fail = 0x7fff0000, 0x50000
    io_uring_setup, epoll_pwait2 = 425, 441
    set_seccomp, mode_filter = 22, 2
    rules = [(load, 0, 0, 0), (jump_if_equal, 2, 0, io_uring_setup), (jump_if_equal, 1, 0, epoll_pwait2),
             (give, 0, 0, allow), (give, 0, 0, fail | errno.EPERM)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *rule) for rule in rules))
    assert testbed.libc.prctl(set_seccomp, mode_filter, struct.pack("HP", len(rules), ctypes.addressof(code))) == 0
    os.execv(argv[0], argv)


def write_synced(path, data):
    with open(path, "wb") as f:
        f.write(data)
        f.flush()
        os.fsync(f.fileno())


def is_locked(device):
    reply = fcntl.fcntl(device, fcntl.F_OFD_GETLK, struct.pack("hhqqq", fcntl.F_WRLCK, 0, 0, 0, 0))
    return struct.unpack("hhqqq", reply)[0] != fcntl.F_UNLCK


def is_stuck(task):
    def progress():
        return [line for line in (task / "status").read_text().splitlines() if line.startswith(("State", "voluntary"))]

    if "disk sleep" not in (before := progress())[0]:
        return False
    time.sleep(0.2)
    return before == progress()


def has_frozen_worker(pid):
    for task in pathlib.Path(f"/proc/{pid}/task").iterdir():
        try:
            if (task / "comm").read_text() == "device-io\n" and is_stuck(task):
                return True
        except (FileNotFoundError, ProcessLookupError):  # another thread has just ended
            continue
    return False


class Hosts(testbed.Case):
    nodes = ()
    device_size = "256M"

    def argv(self, node, *args, **options):
        self.bed.mountpoint(node).mkdir(exist_ok=True)
        return self.bed.mount_argv(node, "--foreground", *OPTIONS, *args, **options)

    def log(self, node):
        return self.bed.log(f"node-{node}").read_text()

    def wait_for_mounts(self, node, count):
        wait_for("the mount", lambda: self.log(node).count(" mounted mountpoint=") == count)

    def kill(self, node):
        """Kills the node and leaves its mount."""
        serving = self.bed.serving(node)
        self.bed.signal(node, signal.SIGKILL)
        wait_for("the node to end", lambda: self.bed.pid(node) is None and testbed.start_time(serving) is None)

    def assert_refused(self, argv, message):
        result = run(argv, check=False)
        self.assertEqual(1, result.returncode, result.stdout)
        self.assertIn(message, result.stdout)

    def mount_without_server(self, node, kind):
        """Returns the connection of a FUSE mount that never answers. Closing it makes the mount dead."""
        point = self.bed.mountpoint(node)
        point.mkdir()
        connection = open("/dev/fuse", "r+b", buffering=0)
        options = f"fd={connection.fileno()},rootmode=40000,user_id=0,group_id=0"
        self.assertEqual(0, testbed.libc.mount(b"none", bytes(point), kind.encode(), 0, options.encode()))
        self.addCleanup(testbed.libc.umount2, bytes(point), testbed.MNT_DETACH)
        self.addCleanup(connection.close)
        return connection

    def test_ending_the_launcher_cancels_the_mount(self):
        point, log = self.bed.mountpoint("cancelled"), self.bed.dir / "cancelled.log"
        point.mkdir()
        with subprocess.Popen([testbed.bin_dir() / "etcfs", "--etcd", self.bed.endpoints, "--fs", self.bed.fs,
                               "--device", self.bed.dir / "absent", "--log-file", log, point],
                              stderr=subprocess.PIPE, text=True) as launcher:
            run(["sh", "-c", 'until grep "waiting for the device" "$0"; do sleep 0.05; done', log], timeout=20)
            launcher.terminate()
            self.assertIn("ended by a signal while starting", launcher.communicate()[1])
        self.assertEqual(1, launcher.returncode)

    def test_without_io_uring_the_lock_outlasts_the_write_of_a_killed_node(self):
        store = self.bed.dir / "store"
        store.mkdir()
        loop = self.bed.make_device("256M", "store.img")
        run(["mkfs.ext4", "-q", loop])
        run(["mount", loop, store])
        device = store / "device"
        run(["truncate", "-s", "128M", device])
        where = ("--etcd", self.bed.endpoints, "--fs", "threads", "--device", device)
        run([*RESTRICTED, testbed.bin_dir() / "etcfsctl", "mkfs", *where])
        point = self.bed.mount_by("threads", [*RESTRICTED, testbed.bin_dir() / "etcfs", *where, *OPTIONS,
                                              "--foreground", self.bed.mountpoint("threads")])
        data = os.urandom(3 << 20)
        write_synced(point / "synced", data)
        with open(device, "rb") as probe, subprocess.Popen(  # the shell thaws even if this test is killed
                ["sh", "-ec", 'fsfreeze -f "$0"; echo frozen; read _ || fsfreeze -u "$0"', store],
                stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True) as freezer:
            self.assertEqual(b"frozen\n", freezer.stdout.readline())
            writer = self.bed.spawn("writer", ["dd", "if=/dev/urandom", f"of={point}/late", "count=512", "conv=fsync"])
            wait_for("a frozen worker", lambda: has_frozen_worker(self.bed.serving("threads")))
            self.kill("threads")
            self.assertEqual(1, writer.wait(30))  # the stuck worker does not keep the mount connected
            self.assertTrue(is_locked(probe))
            freezer.stdin.close()
            wait_for("the unlock", lambda: not is_locked(probe))
        self.bed.kill_dead_mount("threads")
        self.assertEqual(data, (self.bed.remount("threads") / "synced").read_bytes())
        self.bed.umount("threads")

    def test_a_start_replaces_the_mount_of_a_killed_node(self):
        for node, options in (("blk", ()), ("plain", ("-o", "nofuseblk"))):
            point = self.bed.mount_by(node, self.argv(node, *options))
            write_synced(point / node, b"kept")
            self.addCleanup(os.close, os.open(point, os.O_PATH))  # keeps the dead mount busy
            self.assert_refused(self.argv(node, *options), "already mounted")
            self.kill(node)
            self.assert_refused(self.argv(node, device="/dev/null"), "neither a block device")
            self.assertEqual(1, len(mounts_under(point)))  # a failed start does not expose the directory below
            self.bed.start_node(node, self.argv(node, *options, mountpoint=f"{point}/"))
            self.wait_for_mounts(node, 2)
            self.assertEqual(1, len(mounts_under(point)))
            self.assertEqual(b"kept", (point / node).read_bytes())

    def test_a_dead_mount_of_another_type_stays(self):
        self.mount_without_server("foreign", "fuse.other").close()
        self.assert_refused(self.bed.mount_argv("foreign", "-f"), "a dead mount is there")
        self.assertEqual(["fuse.other"], [m[2] for m in mounts_under(self.bed.mountpoint("foreign"))])

    def test_a_silent_mount_that_is_still_connected_stays(self):
        self.mount_without_server("silent", "fuse.etcfs")
        self.assert_refused(self.bed.mount_argv("silent", "-f"), "does not answer")
        self.assertEqual(["fuse.etcfs"], [m[2] for m in mounts_under(self.bed.mountpoint("silent"))])

    def test_a_start_waits_for_the_device(self):
        link = self.bed.dir / "late-device"
        self.assert_refused(self.argv("late", "--start-timeout", "1s", device=link), f"device {link}: no such")
        self.bed.start_node("late", self.argv("late", device=link))
        wait_for("the log line", lambda: "waiting for the device" in self.log("late"))
        link.symlink_to(self.bed.device)
        self.wait_for_mounts("late", 1)
        write_synced(self.bed.mountpoint("late") / "late", b"works")

    def test_successors_do_not_inherit_the_oom_score_of_the_supervisor(self):
        def score(pid):
            return pathlib.Path(f"/proc/{pid}/oom_score_adj")

        self.bed.mount_by("oom", self.argv("oom"))
        self.wait_for_mounts("oom", 1)
        first = score(self.bed.serving("oom")).read_text()
        for count, replace in ((2, self.bed.kill_serving), (3, lambda node: self.bed.signal(node, signal.SIGUSR2))):
            score(self.bed.pid("oom")).write_text("999")  # stands in for -1000, which needs CAP_SYS_RESOURCE
            replace("oom")
            self.wait_for_mounts("oom", count)
            self.assertEqual(first, score(self.bed.serving("oom")).read_text())

    def test_each_confinement_is_logged(self):
        wrappers = {"pid namespace": ("unshare", "--pid", "--kill-child"),
                    "CAP_SYS_PTRACE": ("setpriv", "--inh-caps=-all", "--bounding-set=-sys_ptrace"),
                    "CAP_DAC_READ_SEARCH": ("setpriv", "--inh-caps=-all", "--bounding-set=-dac_read_search")}
        inherited = set() if os.readlink("/proc/self/ns/pid") == "pid:[4026531836]" else {"pid namespace"}
        for i, (cause, wrapper) in enumerate(wrappers.items()):
            node = f"confined{i}"
            self.bed.mount_by(node, [*wrapper, *self.argv(node)])
            self.bed.umount(node)
            self.assertEqual({cause} | inherited, {name for name in wrappers if name in self.log(node)})


if __name__ == "__main__":
    if sys.argv[1:2] == ["--restricted"]:
        exec_restricted(sys.argv[2:])
    testbed.main()
