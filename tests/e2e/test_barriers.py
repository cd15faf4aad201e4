#!/usr/bin/env python3
"""Durability barriers, the reporting of lost data, and metrics in every state of a node."""

import concurrent.futures
import contextlib
import ctypes
import errno
import json
import mmap
import os
import pathlib
import platform
import signal
import struct
import subprocess
import sys
from unittest import mock

import testbed
from testbed import bin_dir, libc, node_logs, run, wait_for

DATA = os.urandom(64 << 10)
SYS_IO_SETUP, SYS_IO_SUBMIT, SYS_IO_GETEVENTS = {"x86_64": (206, 209, 208), "aarch64": (0, 2, 4)}[platform.machine()]


def syncfs(path):
    """Returns 0 or the errno."""
    fd = os.open(path, os.O_RDONLY)
    error = 0 if libc.syncfs(fd) == 0 else ctypes.get_errno()
    os.close(fd)
    return error


def aio_write(fd, buffer, flags):
    context, one = ctypes.c_ulong(), ctypes.c_long(1)
    assert libc.syscall(SYS_IO_SETUP, 1, ctypes.byref(context)) == 0
    address = ctypes.addressof(ctypes.c_char.from_buffer(buffer))
    iocb = ctypes.c_char_p(struct.pack("QIIHhIQQq16x", 0, 0, flags, 1, 0, fd, address, len(buffer), 0))
    assert libc.syscall(SYS_IO_SUBMIT, context, one, ctypes.byref(iocb)) == 1
    event = (ctypes.c_int64 * 4)()
    assert libc.syscall(SYS_IO_GETEVENTS, context, one, one, event, None) == 1
    return event[2]


class Base(testbed.Case):
    nodes = ()
    device_size = "4G"
    sync_host = False  # sync(2) waits for every mount of the machine, so only test_host_sync.py calls it

    def mount(self, *args):
        self.node, self.port = self._testMethodName[5:45].replace("_", "-"), testbed.free_port()
        self.point = self.bed.mount(self.node, "--metrics", self.port, "--power-saving", *args)
        self.addCleanup(testbed.unmount, self.point)
        self.d = self.point / self.node
        self.d.mkdir()
        self.f = self.d / "f"
        self.assertEqual(0, syncfs(self.d))

    def open(self, path, flags):
        fd = os.open(path, flags | os.O_CREAT)
        self.addCleanup(libc.close, fd)  # close fails after the node's death
        return fd

    def metrics(self, *names):
        lines = testbed.http_get(self.port, "/metrics").splitlines()
        values = {line.partition("{")[0]: line.rpartition(" ")[2] for line in lines}
        return [float(values["etcfs_" + name]) for name in names]

    def log(self):
        return self.bed.log(f"node-{self.node}").read_text()

    def ctl_sync(self, path):
        return run([bin_dir() / "etcfsctl", "sync", path], check=False)

    @contextlib.contextmanager
    def etcd_stopped(self):
        etcd = self.bed.member_pid(0)
        os.kill(etcd, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(etcd, signal.SIGCONT)

    def assert_survives_death(self, path, data=DATA):
        self.bed.kill(self.node)
        self.bed.remount(self.node)
        self.assertTrue(data == path.read_bytes(), f"{path} has other contents")


class Barriers(Base):
    def test_syncfs(self):
        self.mount()
        self.f.write_bytes(DATA)
        self.assertEqual(0, syncfs(self.d))
        self.assert_survives_death(self.f)

    def test_sync_includes_mapped_pages(self):
        self.mount()
        data = DATA * 256
        fd = self.open(self.f, os.O_RDWR)
        os.ftruncate(fd, len(data))
        with mmap.mmap(fd, 0) as mapping:
            mapping[:] = data
            if self.sync_host:
                os.sync()
            else:
                self.assertEqual(0, syncfs(self.d))
            self.assert_survives_death(self.f, data)

    def test_syncfs_keeps_the_page_cache(self):
        self.mount()
        fd = self.open(self.f, os.O_RDWR)
        os.write(fd, DATA)
        self.keep_from_reclaim(fd)
        self.assertEqual(0, syncfs(self.d))
        self.assertTrue(DATA == os.pread(fd, len(DATA), 0))
        self.assertEqual([0], self.metrics("read_bytes_total"))

    def test_remount_read_only(self):
        self.mount()
        self.f.write_bytes(DATA)
        ms_remount_rdonly = 32 | 1
        self.assertEqual(0, libc.mount(None, bytes(self.point), None, ms_remount_rdonly, None))
        self.assertEqual([0, 0], self.metrics("dirty_bytes", "uncommitted_steps"))
        self.assertEqual(0, self.ctl_sync(self.point).returncode)

    def test_etcfsctl_sync_on_plain_fuse(self):
        self.mount("-o", "nofuseblk")
        self.assertEqual("fuse.etcfs", testbed.mounts_under(self.point)[0][2])
        self.f.write_bytes(DATA)
        self.assertEqual(0, self.ctl_sync(self.point).returncode)
        self.assert_survives_death(self.f)
        self.assertIn("not an EtcFS mount", self.ctl_sync("/proc").stdout)

    def test_synchronous_calls_leave_nothing_pending(self):
        self.mount()
        self.f.write_bytes(DATA)
        source, aligned = self.open(self.f, os.O_RDONLY), mmap.mmap(-1, len(DATA))
        os.fsync(source)

        def msync(fd):
            mapping = mmap.mmap(fd, 0)
            mapping[:5] = b"hello"
            mapping.flush()

        calls = {
            "O_SYNC": (os.O_SYNC, lambda fd: os.write(fd, aligned)),
            "RWF_SYNC": (0, lambda fd: os.pwritev(fd, [aligned], 0, os.RWF_SYNC)),
            "RWF_DSYNC": (0, lambda fd: os.pwritev(fd, [aligned], 0, os.RWF_DSYNC)),
            "AIO O_DSYNC": (os.O_DSYNC, lambda fd: self.assertEqual(len(DATA), aio_write(fd, aligned, 0))),
            "AIO RWF_DSYNC": (0, lambda fd: self.assertEqual(len(DATA), aio_write(fd, aligned, os.RWF_DSYNC))),
            "fallocate": (os.O_SYNC, lambda fd: os.posix_fallocate(fd, 0, 1 << 20)),
            "msync": (0, msync),
        }
        copies = {
            "copy_file_range": (os.O_SYNC, lambda fd: os.copy_file_range(source, fd, len(DATA), 0, 0)),
            "sendfile": (os.O_SYNC, lambda fd: os.sendfile(fd, source, 0, len(DATA))),
        }
        for kind, cases in ((0, calls | copies), (os.O_DIRECT, calls | copies), (os.O_APPEND, calls)):
            for name, (flags, call) in cases.items():
                with self.subTest(kind=kind, call=name):
                    path = self.d / f"{kind} {name}"
                    path.write_bytes(DATA)
                    call(self.open(path, os.O_RDWR | kind | flags))
                    self.assertEqual([0, 0], self.metrics("dirty_bytes", "uncommitted_steps"))

    def test_truncate_on_a_sync_mount(self):
        self.mount("-o", "sync")
        self.f.write_bytes(DATA)
        os.truncate(self.f, 100)
        self.assert_survives_death(self.f, DATA[:100])

    def test_a_new_name_has_the_whole_file(self):
        self.mount()
        (self.d / "staging/sub").mkdir(parents=True)
        for name in ("a", "b", "c", "d", "staging/sub/e"):
            (self.d / name).write_bytes(DATA)
        os.rename(self.d / "a", self.d / "renamed")
        os.link(self.d / "b", self.d / "linked")
        testbed.renameat2(self.d / "c", self.d / "d", testbed.RENAME_EXCHANGE)
        os.rename(self.d / "staging", self.d / "final")
        run(["sync", self.d])  # commits the names, and no data
        self.assert_survives_death(self.d / "renamed")
        for name in ("linked", "c", "d", "final/sub/e"):
            self.assertTrue(DATA == (self.d / name).read_bytes(), name)

    def test_barriers_wait_across_a_crash(self):
        self.mount("--ttl", "10")
        for call in ("syncfs(0)", "sync() and 0" if self.sync_host else "syncfs(0)",
                     f"umount({bytes(self.point)})"):
            with self.subTest(call), open(self.f, "ab", buffering=0) as f:
                f.write(DATA)
                with self.etcd_stopped():
                    os.utime(f.fileno())
                    script = f"import ctypes; c = ctypes.CDLL(None); print(flush=True); exit(c.{call})"
                    if call != "syncfs(0)":
                        f.close()
                    caller = subprocess.Popen([sys.executable, "-c", script], stdout=subprocess.PIPE,
                                              stdin=None if f.closed else f)
                    caller.stdout.readline()
                    self.assertRaises(subprocess.TimeoutExpired, caller.wait, 0.3)
                    self.bed.kill_serving(self.node)
                    self.assertRaises(subprocess.TimeoutExpired, caller.wait, 0.3)
                caller.communicate(timeout=30)
                self.assertEqual(0, caller.returncode)
        self.assertRegex(self.bed.ctl("nodes").stdout, f"node-{self.node} .*left")
        self.bed.umount(self.node)
        self.bed.remount(self.node)
        self.assertTrue(DATA * 3 == self.f.read_bytes())


class Mounting(Base):
    def test_unmount_is_quiet_and_frees_the_loop(self):
        self.mount()
        device = os.stat(self.point).st_dev
        sequence = pathlib.Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/diskseq")
        attached = sequence.read_text()
        for i in range(50):
            (self.d / str(i)).write_bytes(b"x")
        self.bed.umount(self.node)
        self.assertNotIn("notification failed", self.log())
        wait_for("the loop device to go", lambda: sequence.read_text() != attached)

    def test_the_mount_table_shows_the_source(self):
        for source in ("http://[::1]:2379/a b", "/no/such/device", "etcfs-mount", "../outside"):
            point = self.bed.mount("source", "-o", f"fsname={source}")
            kind, shown = run(["findmnt", "-no", "FSTYPE,SOURCE", point]).stdout.strip().split(None, 1)
            self.assertEqual("fuseblk.etcfs", kind)
            self.assertEqual("/dev/loop" if ".." in source else source, shown.rstrip("0123456789"))
            run(["umount", shown])
            self.bed.umount("source")

    def test_plain_fuse_without_loop_devices(self):
        script = 'mount --bind /dev/null /dev/loop-control; "$@"; findmnt -no FSTYPE "$0"; umount "$0"'
        self.node, point = "noloop", self.bed.mountpoint("noloop")
        point.mkdir()
        argv = self.bed.mount_argv("noloop", "--log-file", self.bed.log("node-noloop"))
        self.assertEqual("fuse.etcfs\n", run(["unshare", "-m", "sh", "-ec", script, point, *argv]).stdout)
        self.assertIn("cannot mount as fuseblk", self.log())
        wait_for("the node to end", lambda: " ended node=" in self.log())

    def test_killed_as_last_process_of_a_namespace(self):
        self.node = f"alone-{type(self).__name__}"
        point = self.bed.mountpoint(self.node)
        point.mkdir()
        node = self.bed.spawn(f"node-{self.node}", ["unshare", "-m", *self.bed.mount_argv(self.node, "--foreground")])
        wait_for("the mount", lambda: " mounted " in self.log())
        device = os.stat(f"/proc/{node.pid}/root{point}").st_dev
        pids = [node.pid, self.bed.serving(self.node)]
        node.kill()
        try:
            wait_for("the processes to end", lambda: all(testbed.start_time(pid) is None for pid in pids))
        except testbed.BedError:
            testbed.abort_connection(os.major(device) << 20 | os.minor(device))
            raise


class Losses(Base):
    def crash(self):
        pid = self.bed.serving(self.node)
        os.kill(pid, signal.SIGABRT)
        wait_for("the crash", lambda: testbed.start_time(pid) is None)

    def lose_a_write(self):
        """The third and any later crash within a minute gives up the epoch."""
        with open(self.f, "ab", buffering=0) as f:
            f.write(DATA)
            os.fsync(f.fileno())
            with self.etcd_stopped():
                f.write(DATA)
                self.crash()
            self.assertRaisesRegex(OSError, "Input/output", f.close)

    def test_every_loss_is_counted_and_reported(self):
        self.mount("-o", "on-loss=continue")
        self.expect_error(self.node, node_logs.FENCED_WITH_LOSS)
        for _ in range(2):
            self.crash()
            self.assertEqual(0, syncfs(self.d))
        self.lose_a_write()
        self.assertIn(f" W lost changes ino={self.f.stat().st_ino} ", self.log())
        if self.sync_host:
            os.sync()  # has no result, and must leave the report to syncfs
        self.bed.kill_serving(self.node)
        self.assertEqual([errno.EIO, 0], [syncfs(self.d), syncfs(self.d)])
        self.assertEqual([4, 1, 1, 1],
                         self.metrics("restarts_total", "fenced_total", "data_losses_total", "lost_files_total"))
        self.lose_a_write()
        self.assertIn("data was lost", self.ctl_sync(self.point).stdout)
        self.lose_a_write()
        helper = run([bin_dir() / "umount.fuseblk.etcfs", self.point], check=False)
        self.assertEqual(2, helper.returncode)
        self.assertIn("data was lost", helper.stdout)
        self.assertEqual(3, self.log().count(" E unsynced data was lost"))

    def test_mapped_pages_of_a_fenced_node(self):
        self.mount()
        self.expect_error(self.node, node_logs.MAPPED_PAGES_LOST)
        self.f.write_bytes(DATA)
        self.assertEqual(0, syncfs(self.d))
        other = self.bed.mount("survivor")
        with mmap.mmap(self.open(self.f, os.O_RDWR), 0) as mapping:
            mapping[:4] = b"lost"
            self.bed.signal(self.node, signal.SIGSTOP)
            self.assertTrue(DATA == (other / self.node / "f").read_bytes())  # returns after the fence
            self.bed.kill_serving(self.node)
            self.bed.signal(self.node, signal.SIGCONT)
            self.assertEqual(errno.EIO, syncfs(self.d))
        self.assertEqual([1, 1], self.metrics("fenced_total", "lost_files_total"))


class WithoutSyncfs(Base):
    """The sync barrier of older kernels. The daemon refuses this kernel's SYNCFS."""

    test_syncfs_again = Barriers.test_syncfs
    test_mapped_pages = Barriers.test_sync_includes_mapped_pages
    test_waits_across_a_crash = Barriers.test_barriers_wait_across_a_crash
    test_frees_the_loop = Mounting.test_unmount_is_quiet_and_frees_the_loop
    test_last_process = Mounting.test_killed_as_last_process_of_a_namespace
    test_fenced_mapping = Losses.test_mapped_pages_of_a_fenced_node

    def setUp(self):
        self.enterContext(mock.patch.dict(os.environ, ETCFS_TEST_NO_SYNCFS="1"))

    def assert_syncfs_commits(self):
        for _ in range(20):
            self.f.write_bytes(DATA)
            self.assertEqual(0, syncfs(self.d))
            self.assertEqual([0, 0], self.metrics("dirty_bytes", "uncommitted_steps"))

    def test_survives_a_reload(self):
        self.mount()
        self.assert_syncfs_commits()
        old = self.bed.serving(self.node)
        os.kill(self.bed.pid(self.node), signal.SIGUSR2)
        wait_for("the reload", lambda: testbed.start_time(old) is None)
        self.assert_syncfs_commits()
        device = os.stat(self.point).st_dev
        self.assertIn("sync-barrier=true",
                      pathlib.Path(f"/run/etcfs/{os.major(device)}:{os.minor(device)}.settings").read_text())
        checks = json.loads(run([bin_dir() / "etcfsctl", "doctor", "--json", self.point], check=False).stdout)["checks"]
        self.assertEqual(["ok"], [check["result"] for check in checks if check["name"] == "sync"])

    def test_changes_are_synchronous_while_the_page_stays_clean(self):
        self.mount()
        self.assert_syncfs_commits()
        thread, = (int(name.parent.name) for name in pathlib.Path(f"/proc/{self.bed.serving(self.node)}").glob(
            "task/*/comm") if name.read_text() == "sync-page\n")
        seize, interrupt, detach = 0x4206, 0x4207, 17
        self.assertEqual([0, 0], [libc.ptrace(request, thread, None, None) for request in (seize, interrupt)])
        os.waitpid(thread, 0)
        try:
            self.assert_syncfs_commits()
        finally:
            libc.ptrace(detach, thread, None, None)
        self.assert_syncfs_commits()

    def test_a_killed_node_ends_a_waiting_call(self):
        self.mount()
        fd = self.open(self.f, os.O_WRONLY)
        os.write(fd, DATA)
        with self.etcd_stopped(), concurrent.futures.ThreadPoolExecutor() as pool:
            os.write(fd, DATA)
            calls = [pool.submit(libc.syncfs, fd) for _ in range(2)]
            self.assertFalse(concurrent.futures.wait(calls, 0.3).done)
            self.bed.kill(self.node)
            self.assertIn(-1, [call.result(30) for call in calls])  # the kernel gives an error to one caller
        if self.sync_host:
            os.sync()

    def test_a_forced_unmount_while_the_next_process_joins(self):
        self.mount("--ttl", "10")
        with self.etcd_stopped():
            self.bed.kill_serving(self.node)
            run(["umount", "-f", "-c", "-i", self.point], timeout=5)
            self.bed.kill(self.node)

    def test_loop_device_has_the_uuid(self):
        self.mount()
        device = os.stat(self.point).st_dev
        name = pathlib.Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve().name
        self.assertIn('LABEL="EtcFS-mount"', run(["blkid", "-p", f"/dev/{name}"]).stdout)


class Metrics(Base):
    device_size = "128M"

    def test_idle_full_suspended_and_rejoining(self):
        self.mount()
        other = self.bed.mount("other")
        self.assertIn("No space", run(["dd", "if=/dev/zero", f"of={other}/fill", "bs=1M"], check=False).stdout)
        self.assertEqual(0, syncfs(other))
        wait_for("a full device", lambda: self.metrics("free_bytes")[0] < 16 << 20)  # the idle node notices
        self.bed.signal(self.node, signal.SIGSTOP)
        try:
            os.rmdir(other / self.node)  # returns once the stopped node is fenced
        finally:
            self.bed.signal(self.node, signal.SIGCONT)
        wait_for("the rejoin", lambda: self.metrics("fenced_total", "suspended") == [1, 0])
        self.assertEqual(0, syncfs(self.point))
        self.assertEqual(os.stat(other).st_nlink, os.stat(self.point).st_nlink)
        self.bed.umount("other")
        with self.etcd_stopped():
            wait_for("the suspension", lambda: self.metrics("suspended") == [1])
            self.assertEqual([0, 0], self.metrics("restarts_total", "data_losses_total"))
            run(["umount", self.point], timeout=20)  # nothing is unsynced, so it needs no etcd
        self.bed.umount(self.node)


if __name__ == "__main__":
    testbed.main()
