#!/usr/bin/env python3
"""A mount passes between unrelated processes, as between the pods of a DaemonSet."""

import concurrent.futures
import contextlib
import errno
import itertools
import json
import os
import pathlib
import signal
import socket
import stat
import subprocess
import threading
from unittest import mock

import testbed
from test_dead_mount import guard_of
from testbed import wait_for
from testbed.processes import waits_for_lock

ETCFS = testbed.bin_dir() / "etcfs"
CLONE_FILES = 0x400
SERIALS = itertools.count()


class MountHandover(testbed.Case):
    nodes = ("b",)

    def setUp(self):
        self.node = f"a{next(SERIALS)}"
        self.point = self.bed.mountpoint(self.node)
        self.directory = self.bed.dir / (self.node + "-longer than a socket address" * 4)
        self.file = self.point / self.node
        self.processes = []
        self.addCleanup(self.stop_all)

    def stop_all(self):
        self.assertTrue(testbed.unmount(self.point))
        for process in self.processes:
            if "--keep-mount" in process.args:
                process.terminate()
            process.wait(30)

    def start(self, argv, ready):
        name = f"node-{self.node}-{next(SERIALS)}"
        process = self.bed.spawn(name, [*argv, "--ready-file", self.bed.dir / name])
        process.ready, process.log = self.bed.dir / name, self.bed.log(name)
        self.processes.append(process)
        if ready:
            wait_for(f"{name} to be ready", lambda: process.ready.exists() or process.poll() is not None)
            self.assertIsNone(process.poll(), process.log.read_text())
        return process

    def etcfs(self, *args, ready=True, device=None, ttl=10):
        if device is None:  # a container runtime makes a device node for each container
            device = self.bed.dir / f"device-{next(SERIALS)}"
            os.mknod(device, stat.S_IFBLK | 0o600, os.stat(self.bed.device).st_rdev)
        return self.start(self.bed.mount_argv(self.node, "-f", "--handover-dir", self.directory, "--ttl", ttl, *args,
                                              device=device), ready)

    def keeper(self):
        return self.start([ETCFS, "--keep-mount", self.directory], ready=True)

    def wait_for_log(self, process, text):
        wait_for(f"{process.log.name} to say {text!r}", lambda: text in process.log.read_text())

    def kill_container(self, process):
        os.kill(guard_of(process.pid), signal.SIGKILL)
        process.kill()
        process.wait()

    def terminate(self, process):
        process.terminate()
        self.assertEqual(0, process.wait(30))
        self.assertFalse(process.ready.exists())

    def epoch(self):
        return next(node["epoch"] for node in self.bed.status()["nodes"] if node["name"] == f"node-{self.node}")

    @contextlib.contextmanager
    def undisturbed_writer(self):
        """Appends through one descriptor. No call may fail, no byte may be lost, and the epoch must last."""
        epoch, done, written = self.epoch(), threading.Event(), []

        def write(fd):
            while not written or not done.wait(0.002):
                written.append(os.urandom(1000))
                self.assertEqual(1000, os.write(fd, written[-1]))
            os.fsync(fd)

        def write_privately():
            # A child that inherited the file would wait in exec() for a FLUSH that only it can answer.
            self.unshare_files()
            with open(self.file, "ab", buffering=0) as file:
                write(file.fileno())

        with concurrent.futures.ThreadPoolExecutor() as pool:
            writer = pool.submit(write_privately)
            wait_for("the first write", lambda: written or writer.done())
            try:
                yield
            finally:
                done.set()
            writer.result()
        self.assertEqual(b"".join(written), (self.b / self.node).read_bytes())
        self.assertEqual(epoch, self.epoch())

    def unshare_files(self):
        self.assertEqual(0, testbed.libc.unshare(CLONE_FILES))

    def test_rolling_upgrade_of_both_pods(self):
        owner, keeper = self.etcfs(), self.keeper()
        with self.undisturbed_writer():
            for _ in range(3):
                old = owner, keeper
                owner, keeper = self.etcfs(), self.keeper()
                for process in old:
                    self.terminate(process)
        device = os.stat(self.point).st_dev
        record = pathlib.Path(f"/run/etcfs/{os.major(device)}:{os.minor(device)}")
        self.assertEqual(owner.pid, int(record.read_text().split()[0]))

    def test_a_wait_for_a_directory_lock_passes_to_the_next_pod(self):
        owner, keeper = self.etcfs(), self.keeper()
        self.file.mkdir()
        with subprocess.Popen(["flock", self.b / self.node, "sh", "-c", "echo; read x"], stdin=subprocess.PIPE,
                              stdout=subprocess.PIPE) as holder:
            holder.stdout.readline()
            self.eventually(1, lambda: subprocess.run(["flock", "-n", self.file, "true"]).returncode)
            waiter = subprocess.Popen(["flock", self.file, "touch", self.file / "done"])
            wait_for("the wait", lambda: waits_for_lock(waiter.pid))
            self.kill_container(owner)
            self.etcfs()
            self.keeper()
            self.terminate(keeper)
            self.assertEqual([], os.listdir(self.file))
            self.assertIsNone(waiter.poll())
        self.assertEqual(0, waiter.wait(30))

    def test_new_pod_takes_over_the_only_peer_port(self):
        def peer_checks():
            checks = json.loads(self.bed.ctl("doctor", "--json", check=False).stdout)["checks"]
            return [check["detail"] for check in checks if check["name"] == "peer-channel"]

        options = ("--peer-address", "127.0.0.1", "--peer-ports", testbed.free_port())
        old = self.etcfs(*options)
        self.etcfs(*options)
        self.eventually(["this host reaches 2 of 2 nodes"], peer_checks)  # with the key that the new one has published
        self.terminate(old)
        self.assertEqual(["this host reaches 2 of 2 nodes"], peer_checks())

    def test_terminated_owner_serves_until_its_successor_starts(self):
        owner = self.etcfs()
        with self.undisturbed_writer():
            owner.terminate()
            self.wait_for_log(owner, "stopping once")
            os.statvfs(self.point)
            self.etcfs()
            self.assertEqual(0, owner.wait(30))

    def test_keeper_bridges_kills(self):
        owner, keeper = self.etcfs(), self.keeper()
        with self.undisturbed_writer():
            self.kill_container(owner)
            owner = self.etcfs()
            keeper.kill()
            keeper = self.keeper()
            owner.kill()  # its mount guard survives, and must leave the mount alone
            self.wait_for_log(keeper, "no daemon serves the mount")
            self.etcfs()

    @mock.patch.dict(os.environ, ETCFS_TEST_NO_SYNCFS="1")
    def test_sync_barrier_passes_through_a_keeper(self):
        owner, _ = self.etcfs(), self.keeper()
        self.kill_container(owner)
        port = testbed.free_port()
        self.etcfs("--metrics", port)
        self.file.write_bytes(os.urandom(100_000))
        testbed.syncfs(self.point)
        self.assertRegex(testbed.http_get(port, "/metrics"), r"\netcfs_dirty_bytes\S* 0\n")

    def test_last_keeper_waits_for_another_holder(self):
        owner, keeper = self.etcfs(), self.keeper()
        with self.undisturbed_writer():
            self.kill_container(owner)
            self.wait_for_log(keeper, "no daemon serves the mount")
            keeper.terminate()
            self.wait_for_log(keeper, "waiting for another holder")
            self.keeper()
            self.assertEqual(0, keeper.wait(30))
            self.etcfs()

    def test_replaced_owner_resumes_if_its_successor_dies(self):
        self.etcfs()
        with self.undisturbed_writer():
            self.kill_container(self.etcfs())

    def test_standby_serves_until_the_killed_container_restarts(self):
        owner, standby = self.etcfs(), self.etcfs("--standby")
        self.assertNotIn("yielded", owner.log.read_text())
        with self.undisturbed_writer():
            for _ in range(2):
                self.kill_container(owner)
                os.statvfs(self.point)
                owner = self.etcfs()
            self.terminate(standby)

    def test_terminated_owner_resumes_if_the_next_one_cannot_start(self):
        owner = self.etcfs()
        with self.undisturbed_writer():
            wrong = self.etcfs(device=self.bed.make_device(name="empty.img"), ready=False)
            self.wait_for_log(wrong, "cannot take the mount over yet")
            owner.terminate()
            self.wait_for_log(wrong, "yielded")
            os.statvfs(self.point)
            self.terminate(wrong)

    def test_detached_mount_is_written_back_and_ended(self):
        owner, _ = self.etcfs(), self.keeper()
        with self.cached_file():
            self.file.write_bytes(b"unsynced")
            testbed.run(["umount", "-l", self.point])
            self.kill_container(owner)
            self.assertEqual(0, self.etcfs(ready=False).wait(30))
        self.assertEqual(b"unsynced", (self.b / self.node).read_bytes())

    def test_wrong_settings_do_not_displace_the_owner(self):
        owner = self.etcfs()
        with self.undisturbed_writer():
            wrong = self.etcfs(device=self.bed.make_device(name="other.img"), ready=False)
            self.wait_for_log(wrong, "cannot take the mount over yet")
            self.assertFalse(wrong.ready.exists())
            self.terminate(wrong)
            renamed = testbed.run(self.bed.mount_argv("other", "-f", "--handover-dir", self.directory,
                                                      mountpoint=self.point), check=False)
            self.assertEqual(1, renamed.returncode)
            self.assertRegex(renamed.stdout, f"it has .*node=node-{self.node} .*settings say .*node=node-other")
        self.assertNotIn("yielded", owner.log.read_text())

    def test_owner_without_a_successor_unmounts_in_order(self):
        owner, keeper = self.etcfs("--handover-wait", "100ms"), self.keeper()
        self.file.write_bytes(b"unsynced")
        self.terminate(owner)
        self.assertEqual([], testbed.mounts_under(self.point))
        self.wait_for_log(keeper, "the kept mount has ended")
        self.etcfs()
        self.assertEqual(b"unsynced", self.file.read_bytes())
        wait_for("the new mount to be kept", lambda: keeper.log.read_text().count("keeping a mount") == 2)

    @contextlib.contextmanager
    def cached_file(self):
        """Yields a function that starts to read an open, cached file in another thread."""
        (self.b / self.node).write_bytes(b"old")
        with concurrent.futures.ThreadPoolExecutor(1, initializer=self.unshare_files) as thread:
            fd = thread.submit(os.open, self.file, os.O_RDONLY).result()
            self.assertEqual(b"old", thread.submit(os.pread, fd, 3, 0).result())
            yield lambda: thread.submit(os.pread, fd, 3, 0)
            thread.submit(os.closerange, fd, fd + 1).result()

    def test_no_stale_read_while_the_mount_has_no_owner(self):
        owner, _ = self.etcfs(ttl=1), self.keeper()
        with self.cached_file() as read:
            self.kill_container(owner)
            (self.b / self.node).write_bytes(b"new")
            reading = read()
            rival = self.etcfs(ttl=1, ready=False)  # both must wait a TTL before they can serve
            self.etcfs(ttl=1)
            wait_for("the rival to serve", rival.ready.exists)
            self.assertEqual(b"new", reading.result(30))

    def test_mount_without_any_holder_is_replaced(self):
        owner = self.etcfs(ttl=1)
        with self.cached_file() as read:
            owner.kill()
            (self.b / self.node).write_bytes(b"new")
            self.assertEqual(errno.ENOTCONN, read().exception(30).errno)
        self.etcfs()
        self.assertEqual(b"new", self.file.read_bytes())

    def test_only_root_gets_the_descriptors(self):
        self.etcfs()
        [path] = self.directory.glob("owner.*")
        self.assertEqual([0o700, 0o600], [stat.S_IMODE(p.stat().st_mode) for p in (self.directory, path)])
        path.chmod(0o666)
        os.link(path, self.bed.dir / "socket")
        for uid, expected in ((65534, 0), (0, 5)):
            with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as client:
                os.seteuid(uid)
                try:
                    client.connect(str(self.bed.dir / "socket"))
                finally:
                    os.seteuid(0)
                descriptors = socket.recv_fds(client, 8192, 8)[1]
            for fd in descriptors:
                os.close(fd)
            self.assertEqual(expected, len(descriptors))

    def test_bad_arguments(self):
        precious = self.bed.dir / "precious"
        precious.write_text("data")
        self.directory.mkdir()
        self.directory.chmod(0o777)
        for argv, status, text in (
                ([ETCFS, "--keep-mount", self.directory], 1, "no other user may write"),
                ([ETCFS, "--keep-mount", precious], 1, "Not a directory"),
                ([ETCFS, "--keep-mount", self.bed.dir / "new", "--ready-file", precious], 1, "not an empty file"),
                ([ETCFS, "--keep-mount", self.directory, "--fs", "x"], 2, "takes no other argument"),
                (self.bed.mount_argv(self.node, "--handover-dir", self.directory), 2, "needs --foreground"),
                (self.bed.mount_argv(self.node, "--ready-file", precious), 2, "needs --handover-dir")):
            with self.subTest(text):
                done = testbed.run(argv, check=False)
                self.assertEqual(status, done.returncode)
                self.assertIn(text, done.stdout)
        self.assertEqual("data", precious.read_text())


if __name__ == "__main__":
    testbed.main()
