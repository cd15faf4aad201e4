#!/usr/bin/env python3
"""Metadata backups: the drill of losing etcd in both overwrite modes, retention, and what is refused."""

import errno
import fcntl
import hashlib
import itertools
import os
import pathlib
import re
import shutil
import signal
import socket
import stat
import struct
import subprocess
import sys
import tempfile

import testbed
from ctl_case import CtlCase
from testbed import stored_filesystem
from testbed.workers import Counters, Team, opened

BLOCK, MIB = 4096, 1 << 20


def write(path, data, offset=0):
    with opened(path, os.O_WRONLY | os.O_CREAT) as fd:
        assert os.pwrite(fd, data, offset) == len(data)
        os.fsync(fd)


def numbered(n):
    return n.to_bytes(8, "little") * (BLOCK // 8)


def keep_writing(top, done, stop):
    """Each round overwrites one file and creates another, and is synced before the next."""
    for n in itertools.count(1):
        write(top / "rewritten", numbered(n))
        write(top / "new", numbered(n))
        os.rename(top / "new", top / str(n))
        done[0] = n
        if stop[0]:
            return


def fill(path):
    """Overwrites all free space."""
    with opened(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND) as fd:
        for size in (MIB, BLOCK):
            try:
                while True:
                    os.write(fd, b"\xee" * size)
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
        os.fsync(fd)
        return os.fstat(fd).st_size


def populate(top):
    (top / "dir/sub").mkdir(parents=True)
    write(top / "large", os.urandom(3 * MIB + 5))
    os.link(top / "large", top / "dir/link")
    write(top / "sparse", os.urandom(100), 1 << 40)
    with opened(top / "fragmented", os.O_WRONLY | os.O_CREAT) as fd:
        for block in range(0, 200, 2):
            os.pwrite(fd, os.urandom(BLOCK), block * BLOCK)
        os.fsync(fd)
    write(top / os.fsdecode(b"dir/sub/\xff\n"), b"odd name")
    os.symlink("../large", top / "dir/symlink")
    os.mkfifo(top / "fifo")
    os.setxattr(top / "large", "user.note", b"\0value")
    os.chown(top / "dir", 1000, 1001)


class BackupCase(CtlCase):
    device_size = "96M"

    def setUp(self):
        self.directory = pathlib.Path(tempfile.mkdtemp(dir=self.bed.dir))

    def backup(self, *args, to=None):
        return self.report("backup", self.a, to or self.directory, *args)

    def snapshots(self):
        return sorted(snapshot["name"] for snapshot in self.report("snapshot", "list", self.a)["snapshots"])

    def restore_args(self, file, device=None, bed=None):
        return "restore", file, "--etcd", (bed or self.bed).endpoints, "--device", device or self.bed.device


class Drill(BackupCase):
    nodes = ("a", "b")

    def lose_etcd(self):
        for node in self.nodes:
            self.bed.kill(node)
        self.bed.stop_member(0)
        shutil.rmtree(self.bed.dir / "etcd-0")
        self.bed.start_etcd()

    def tree(self, top):
        return {name: stored_filesystem.manifest_of(top / name) for name in ("plain", "source", "clone")}

    def overwrite_and_delete(self):
        for top in (self.b / "plain", self.a / "source", self.b / "clone"):
            write(top / "large", b"\xee" * 3 * MIB)
            write(top / "fragmented", b"\xee" * 200 * BLOCK)
        for name in ("plain", "busy"):
            shutil.rmtree(self.a / name)
        for name in ("clone", "source"):
            self.ctl("volume", "remove", self.a, name, "--yes", "--force", "--wait")

    def test_every_file_is_as_at_the_backup(self):
        self.ctl("volume", "create", self.a, "source", "--size", "20M")
        populate(self.a / "source")
        populate(self.b / "plain")
        self.ctl("snapshot", "create", self.a / "source", "origin")
        self.ctl("volume", "clone", self.a / "source/.snapshots/origin", "clone")
        write(self.b / "clone/large", b"own", MIB)
        (self.a / "source/fragmented").unlink()  # only the clone has these blocks now
        (self.b / "busy").mkdir()
        expected = self.tree(self.a)
        earlier = self.backup()
        self.refused("on the filesystem itself", "backup", self.a, self.b)

        done, stop = Counters(1), Counters(1)
        with Team() as team, tempfile.TemporaryFile(dir=self.a) as orphan:
            os.write(orphan.fileno(), bytes(MIB))
            os.fsync(orphan.fileno())
            team.go("writer", keep_writing, self.b / "busy", done, stop)
            self.eventually(True, lambda: done[0] > 2)
            synced = done[0]
            backup = self.backup()
            stop[0] = 1
            team.join()
        volumes = self.report("volume", "list", self.a)["volumes"]
        self.ctl("snapshot", "remove", self.a, earlier["snapshot"])
        self.overwrite_and_delete()
        self.eventually([backup["snapshot"]], self.snapshots)
        self.assertGreater(fill(self.a / "filler") + fill(self.b / "filler"), 70 * MIB)
        self.lose_etcd()

        self.refused("etcfsctl restore", "status", *self.config("lost"))
        self.refused("snapshot was deleted", *self.restore_args(earlier["file"]), "--yes")
        os.truncate(self.bed.dir / "disk.img", 128 * MIB)
        testbed.run(["losetup", "-c", self.bed.device])
        restored = self.report(*self.restore_args(backup["file"]), typed=self.bed.fs + "\n")
        self.assertNotEqual(backup["uuid"], restored["uuid"])
        self.bed.ctl("check", "--device", self.bed.device)
        for node in self.nodes:
            self.bed.mount(node)
        self.assertEqual(["busy", "clone", "plain", "source"], sorted(os.listdir(self.a)))
        self.assertEqual(expected, self.tree(self.b))
        self.check_busy(synced)
        self.assertEqual(volumes, self.report("volume", "list", self.a)["volumes"])
        self.assertEqual([backup["snapshot"], "lost-in-restore"], self.snapshots())
        self.assertRegex(self.ctl("snapshot", "list", self.a).stdout, r"lost-in.* kept for clones .*\(unknown\)")
        self.eventually(True, lambda: self.gauge("a") > 0)

        # The restored pins protect the clone, which borrows, and then the backup.
        self.eventually(128 * MIB - BLOCK, lambda: shutil.disk_usage(self.a).total)
        self.after_restore(backup, expected)

    def after_restore(self, backup, expected):
        """The same file is still valid."""
        self.overwrite_and_delete()
        self.eventually([backup["snapshot"]], self.snapshots)
        later = self.backup()
        self.assertGreater(fill(self.a / "filler"), 100 * MIB)
        self.lose_etcd()
        self.ctl(*self.restore_args(backup["file"]), "--yes", "--ttl", "0.5s")
        self.refused("another backup has been restored", *self.restore_args(later["file"]), "--check")
        self.assertEqual(expected, self.tree(self.bed.mount("a")))

    def check_busy(self, synced):
        top = self.a / "busy"
        last = max(int(name) for name in os.listdir(top) if name.isdigit())
        self.assertGreaterEqual(last, synced - 1)  # the last rename was not synced
        for n in range(1, last + 1):
            self.assertEqual(numbered(n), (top / str(n)).read_bytes())
        self.assertIn((top / "rewritten").read_bytes(), [numbered(last), numbered(last + 1)])

    def gauge(self, node):
        host, port = self.bed.metrics_addresses[node]
        page = testbed.http_get(port, "/metrics", host)
        return float(re.search(r"^etcfs_backup_last_completed_timestamp_seconds\S* (\S+)", page, re.M)[1])


class DrillInPlace(Drill):
    mkfs_args = ("--overwrite", "in-place")

    def after_restore(self, backup, expected):
        """The clone outlives the backup, and in the end all space returns."""
        self.ctl("snapshot", "remove", self.a, backup["snapshot"], "--wait")
        write(self.a / "source/large", b"\xee" * 3 * MIB)
        self.ctl("volume", "remove", self.a, "source", "--yes", "--wait")
        fill(self.a / "filler")
        self.bed.remount("b")
        self.assertEqual(expected["clone"], stored_filesystem.manifest_of(self.b / "clone"))
        (self.a / "filler").unlink()
        for name in ("plain", "busy"):
            shutil.rmtree(self.a / name)
        self.ctl("volume", "remove", self.a, "clone", "--yes", "--wait")
        self.eventually([], self.snapshots)
        self.eventually(0, lambda: shutil.disk_usage(self.a).used)


class Commands(BackupCase):
    def tearDown(self):
        for snapshot in self.report("snapshot", "list", self.a)["snapshots"]:
            if not snapshot["removed"]:
                self.ctl("snapshot", "remove", self.a, "--id", str(snapshot["id"]))
        self.eventually([], self.snapshots)

    def test_keep_removes_only_older_backups(self):
        self.ctl("volume", "create", self.a, "volume")
        self.ctl("snapshot", "create", self.a / "volume", "backup-of-a-user")
        (self.directory / "notes.etcfs").write_text("EtcFSbk1, but no backup")
        elsewhere = self.backup(to=self.bed.dir / "elsewhere")
        first, second = self.backup(), self.backup()
        planned = self.report("backup", self.a, self.directory, "--keep", "2", "--dry-run")
        third = self.backup("--keep", "2")
        for field in ("removed_snapshots", "removed_files"):
            self.assertEqual(third[field], planned[field])
        self.assertEqual([first["snapshot"], elsewhere["snapshot"]], third["removed_snapshots"])
        self.assertEqual(([first["file"]], 2), (third["removed_files"], third["retained"]))
        self.assertEqual({second["file"], third["file"], str(self.directory / "notes.etcfs")},
                         set(map(str, self.directory.iterdir())))
        self.assertEqual(0o600, stat.S_IMODE(os.stat(third["file"]).st_mode))
        self.eventually(sorted([second["snapshot"], third["snapshot"], "backup-of-a-user"]), self.snapshots)
        self.assertFalse(self.report("restore", second["file"], "--check", "--device", self.bed.device)["restored"])
        self.refused("snapshot was deleted", "restore", elsewhere["file"], "--check", "--device", self.bed.device)
        self.ctl("backup", self.a, self.directory, "--keep", "0", status=2)

    def test_a_failed_backup_leaves_no_snapshot_and_keeps_the_previous_file(self):
        testbed.run(["mount", "-t", "tmpfs", "-o", "size=64k", "tmpfs", self.directory])
        self.addCleanup(testbed.unmount, self.directory)
        file = self.directory / "backup"
        previous = self.backup(to=file)["snapshot"]
        contents = file.read_bytes()
        port = testbed.free_port()
        link = self.bed.spawn("link", [sys.executable, pathlib.Path(__file__).with_name("forwarder.py"), port,
                                       self.bed.ports[0][0]])
        with opened(self.directory, os.O_RDONLY) as fd:
            def lock_name(name):  # as another backup does
                fcntl.lockf(fd, fcntl.LOCK_SH, 1, struct.unpack_from("I", hashlib.sha256(name.encode()).digest())[0])

            lock_name(self.bed.fs)
            with subprocess.Popen([testbed.bin_dir() / "etcfsctl", "backup", self.a, file, "--etcd",
                                   f"127.0.0.1:{port}", "--timeout", "60s"], stderr=subprocess.PIPE) as process:
                try:
                    self.assertIn(b"waiting for another backup", process.stderr.readline())
                    self.assertEqual([previous], self.snapshots())
                    link.send_signal(signal.SIGSTOP)  # the command's next read of etcd follows its snapshot
                    fcntl.lockf(fd, fcntl.LOCK_UN)
                    lock_name("another filesystem")
                    self.eventually(2, lambda: len(self.snapshots()))
                finally:
                    process.kill()
                    link.kill()
        self.eventually([previous], self.snapshots)
        fill(self.directory / "filler")
        self.refused("No space left on device", "backup", self.a, file, "--keep", "1")
        self.eventually([previous], self.snapshots)
        self.assertEqual((["backup", "filler"], contents), (sorted(os.listdir(self.directory)), file.read_bytes()))

    def test_a_backup_is_not_published_while_the_directory_is_locked(self):
        with opened(self.directory, os.O_RDONLY) as fd:
            fcntl.flock(fd, fcntl.LOCK_SH)
            with subprocess.Popen([testbed.bin_dir() / "etcfsctl", "backup", self.a, self.directory / "backup"],
                                  stdout=subprocess.DEVNULL, stderr=subprocess.PIPE) as process:
                try:
                    self.assertIn(b"waiting for the program that has locked", process.stderr.readline())
                    self.assertEqual([], os.listdir(self.directory))
                finally:
                    fcntl.flock(fd, fcntl.LOCK_UN)
        self.assertEqual((0, ["backup"]), (process.returncode, os.listdir(self.directory)))

    def test_a_backup_of_damage_replaces_no_other(self):
        file, stray = self.directory / "backup", f"/etcfs/{self.bed.fs}/stray"
        good = self.backup(to=file)
        self.etcdctl("put", stray, "")
        try:
            damaged = self.report("backup", self.a, file, "--keep", "1", status=1)
        finally:
            self.etcdctl("del", stray)
        self.assertIn("the metadata is damaged (1 findings, the first is key-unknown)", damaged["problem"])
        self.assertEqual(([], 2), (damaged["removed_snapshots"], damaged["retained"]))
        self.assertEqual(good["snapshot"], self.report("restore", "--check", file, self.a)["snapshot"])
        self.assertTrue(self.report("restore", "--check", self.a, damaged["file"])["damaged"])
        self.refused("pass --accept-damage", *self.restore_args(damaged["file"]), "--yes")
        self.assertEqual([], self.backup("--keep", "2")["removed_snapshots"])  # the damaged one does not count
        self.assertEqual([damaged["snapshot"], good["snapshot"]], self.backup("--keep", "2")["removed_snapshots"])

    def fill_quickly(self, name):
        with opened(self.a / name, os.O_WRONLY | os.O_CREAT) as fd:
            os.posix_fallocate(fd, 0, max(shutil.disk_usage(self.a).free - MIB, BLOCK))
        fill(self.a / name)

    def test_keep_works_on_a_full_device(self):
        (self.a / "full").mkdir()
        self.addCleanup(shutil.rmtree, self.a / "full")
        first = self.backup()
        self.fill_quickly("full/filler")
        self.refused("no room for the snapshot", "backup", self.a, self.directory)
        self.refused("no room for the snapshot", "backup", self.a, self.directory, "--keep", "2")
        self.assertEqual([first["snapshot"]], self.backup("--keep", "1")["removed_snapshots"])

        (self.a / "full/filler").unlink()
        for n in range(40):  # the manifest no longer fits into the overwrite reserve
            (self.a / f"full/{n}").touch()
            os.setxattr(self.a / f"full/{n}", "user.large", bytes(60_000))
        self.eventually(True, lambda: shutil.disk_usage(self.a).free > 50 * MIB)
        older, newer = self.backup(), self.backup("--keep", "2")
        self.eventually(2, lambda: len(self.snapshots()))
        self.fill_quickly("full/filler")
        newest = self.backup("--keep", "1")
        self.assertEqual([newer["snapshot"], older["snapshot"]], newest["removed_snapshots"])
        self.eventually([newest["snapshot"]], self.snapshots)
        self.fill_quickly("full/second")
        self.refused("no room for the snapshot", "backup", self.a, self.directory, "--keep", "1")
        self.ctl("restore", "--check", newest["file"], self.a)

    def test_a_backup_outlives_destroy(self):
        device = self.bed.make_device("64M", "gone.img")
        config = self.config("gone", fs="gone", device=device, node="node-c")
        self.ctl("mkfs", *config, "--device", device)
        # With -f, the bed does not add the option `metrics`.
        top = self.bed.mount_by("c", [testbed.bin_dir() / "etcfs", "-f", *config, self.bed.mountpoint("c")])
        write(top / "file", b"data")
        file = self.report("backup", top, self.directory)["file"]
        self.bed.umount("c")

        def assert_refused_when_partitioned(*options):
            with opened(device, os.O_RDWR | os.O_SYNC) as fd:
                sector = os.pread(fd, 512, 0)  # sfdisk keeps the boot code
                os.pwrite(fd, struct.pack("<4xB3xII48x", 0x83, 2048, 4096) + b"\x55\xaa", 446)
            self.refused("used for something else (dos partition table)", "restore", *config, file, *options)
            with opened(device, os.O_RDWR | os.O_SYNC) as fd:
                os.pwrite(fd, sector, 0)

        assert_refused_when_partitioned("--check")
        self.assertIn("Its backups can be restored until", self.ctl("destroy", *config, typed="gone\n").stdout)
        with opened(device, os.O_RDONLY | os.O_EXCL):
            self.refused(f", pid {os.getpid()})", "restore", *config, file, "--yes")
        assert_refused_when_partitioned("--yes")
        self.ctl("restore", *config, file, "--yes", "--ttl", "0.5s")
        self.assertEqual(b"data", (self.bed.remount("c") / "file").read_bytes())
        with socket.socket(socket.AF_UNIX) as monitor:
            monitor.connect(f"/run/etcfs/{os.major(top.stat().st_dev)}:{os.minor(top.stat().st_dev)}.sock")
            monitor.sendall(b"GET /metrics HTTP/1.0\r\n\r\n")
            self.assertRegex(monitor.makefile().read(), r"\netcfs_backup_last_completed_timestamp_seconds\S* [1-9]")
        self.bed.umount("c")

    def test_bad_destinations(self):
        (self.directory / "link").symlink_to(self.a)
        (self.directory / "other").write_text("precious")
        for cause, path in (("on the filesystem itself", self.a / "backup"),
                            ("on the filesystem itself", self.directory / "link"),
                            ("is not a backup", self.directory / "other"),
                            ("is not a backup", self.bed.device),
                            ("No such file or directory", f"{self.directory}/missing/")):
            self.refused(cause, "backup", self.a, path)
        self.assertEqual(("precious", []), ((self.directory / "other").read_text(), self.snapshots()))

    def test_refused_restores_change_nothing(self):
        file = pathlib.Path(self.backup()["file"])
        contents = file.read_bytes()
        same_disk = testbed.attach_loop(self.bed.dir / "disk.img")  # as another host sees it
        self.refused("etcd has a filesystem of this name", *self.restore_args(file, same_disk), "--yes")
        with testbed.Testbed.temporary(60) as other:
            other.start_etcd()
            other.make_device("96M")

            def refused(cause, device=same_disk, data=contents):
                file.write_bytes(data)
                revision = other.etcd_revision()
                self.refused(cause, *self.restore_args(file, device, other), "--yes")
                self.assertEqual(revision, other.etcd_revision())

            in_manifest = contents.index(b"/etcfs/m/") + 20
            refused("is damaged", data=contents[:in_manifest] + b"\xa5" + contents[in_manifest + 1:])
            refused("is truncated", data=contents[:-1])
            refused("is empty", data=b"")
            refused("the device is mounted", self.bed.device)
            refused("no EtcFS identity", other.device)
            other.ctl("mkfs", "--device", other.device)
            refused("another EtcFS filesystem", other.device)
            other.ctl("destroy", "--yes")
            with open(same_disk, "rb") as disk:
                (self.directory / "short").write_bytes(disk.read(MIB))
            refused("too small", self.directory / "short")

            (self.a / "busy").mkdir()
            done, stop = Counters(1), Counters(1)
            with Team() as team:
                team.go("writer", keep_writing, self.a / "busy", done, stop)
                refused("stop or fence every node")
                stop[0] = 1
                team.join()

            other.etcdctl("put", f"/etcfs/{other.fs}/restore", "another")
            refused("unfinished restore of another backup")
            for command in (["status"], ["fsck", "--repair"]):
                self.assertIn("run etcfsctl restore again", other.ctl(*command, check=False).stdout)
        self.bed.ctl("check", "--device", self.bed.device)


if __name__ == "__main__":
    testbed.main()
