#!/usr/bin/env python3
"""Damaged records, stale copies of the device or of etcd, and other programs that meet the device."""

import errno
import json
import os
import pathlib
import pty
import re
import shutil
import subprocess

import testbed
from testbed import stored_filesystem
from testbed.workers import opened

DAMAGED = "damaged record; unmount all nodes and run etcfsctl fsck --repair"
QUARANTINED = "arena quarantined; unmount all nodes and run etcfsctl fsck --repair"
MOUNT_ARGS = ("--ttl", "10", "--power-saving", "--mover-rate", "0")


def write_synced(path, data):
    with opened(path, os.O_WRONLY | os.O_CREAT) as fd:
        os.write(fd, data)
        os.fsync(fd)


@testbed.etcfs_only
class Case(testbed.Case):
    """Each test starts with a new filesystem and no mount."""

    nodes = ()
    device_size = "64M"

    def tearDown(self):
        for point, _, _ in testbed.mounts_under(self.bed.dir):
            self.bed.umount(os.path.basename(point))
        self.etcdctl("del", "--prefix", self.key(""))
        self.bed.mkfs("--force", "--foreign")

    def mount(self, node, *args):
        return self.bed.mount(node, *MOUNT_ARGS, *args)

    def key(self, name):
        return f"/etcfs/{self.bed.fs}/{name}"

    def inode_key(self, path):
        family, index = divmod(path.stat().st_ino, 1 << 24)
        return self.key(f"i/{family:010x}/{index:06x}")

    def etcdctl(self, *args):
        return self.bed.etcdctl(*args).stdout

    def damage(self, key, value):
        self.etcdctl(*(("del", key) if value is None else ("put", key, value)))

    def refusal(self, device=None):
        self.bed.mountpoint("z").mkdir(exist_ok=True)
        result = testbed.run(self.bed.mount_argv("z", "--foreground", *MOUNT_ARGS, device=device), check=False)
        self.assertEqual(1, result.returncode, result.stdout)
        return result.stdout

    def findings(self, device=None):
        result = self.bed.ctl("check", "--json", "--device", device or self.bed.device, check=False)
        codes = [finding["code"] for finding in json.loads(result.stdout)["findings"]]
        self.assertEqual(1 if codes else 0, result.returncode)
        return codes

    def metric(self, node, name):
        host, port = self.bed.metrics_addresses[node]
        return float(re.search(rf"^{name}\S* (\S+)$", testbed.http_get(port, "/metrics", host), re.M)[1])

    def assert_fails(self, code, action, *args):
        with self.assertRaises(OSError) as caught:
            action(*args)
        self.assertEqual(code, caught.exception.errno)


class Records(Case):
    def test_arena_with_a_lost_map_is_neither_reused_nor_discarded(self):
        top = self.mount("a")
        content = os.urandom(200_000)
        write_synced(top / "kept", content)
        self.assertEqual(0, self.metric("a", "etcfs_quarantined_arenas"))
        self.bed.umount("a")
        self.etcdctl("del", "--prefix", self.key("amap/"))
        self.expect_error("a", QUARANTINED)
        self.mount("a", "--discard")
        self.assert_fails(errno.ENOSPC, (top / "filler").write_bytes, b"x" * (64 << 20))
        self.assertLess(os.statvfs(top).f_bavail, 512)
        self.assertEqual(1, self.metric("a", "etcfs_quarantined_arenas"))
        (top / "filler").unlink()
        self.bed.remount("a")
        self.assertTrue(content == (top / "kept").read_bytes())

    def test_one_bad_record_fails_one_name(self):
        top = self.mount("a") / "top"
        files, directories = ["garbage", "missing", "entry"], ["garbage-dir", "missing-dir"]
        for name in directories:
            (top / name / "below").mkdir(parents=True)
        for name in ["good", *files]:
            (top / name).write_text(name)
        keys = {name: self.inode_key(top / name) for name in files + directories}
        keys["entry"] = self.key(f"d/{top.stat().st_ino:016x}/entry")
        self.assertEqual(0, self.metric("a", "etcfs_damaged_records_total"))
        self.bed.umount("a")
        for name, key in keys.items():
            self.damage(key, None if name.startswith("missing") else "garbage")
            self.expect_error("a", f"{DAMAGED} key={key} path=/top/{name}")
        self.mount("a")
        for directory in (top, self.mount("b") / "top"):
            self.assertCountEqual(["good", *keys], os.listdir(directory))
            self.assertEqual("good", (directory / "good").read_text())
            for name in files:
                self.assert_fails(errno.EIO, os.stat, directory / name)
                self.assert_fails(errno.EIO, (directory / name).write_text, "")
            for name in directories:
                self.assert_fails(errno.EIO, os.listdir, directory / name)
                self.assert_fails(errno.EIO, os.mkdir, directory / name / "new")
        self.expect_error("b", DAMAGED)
        self.assertEqual(len(keys), self.metric("a", "etcfs_damaged_records_total"))
        testbed.run(["mv", top / "missing-dir", top / "moved"])
        testbed.run(["rm", top / "garbage"])
        testbed.run(["rm", "-rf", top])
        self.assertEqual([], os.listdir(self.bed.mountpoint("b")))

    def test_bad_extents_are_not_read_as_holes(self):
        path = self.mount("a") / "fragmented"
        with opened(path, os.O_WRONLY | os.O_CREAT) as fd:
            for block in range(100):
                os.pwrite(fd, b"data", block * 8192)
        prefix = self.key(f"x/{path.stat().st_ino:016x}/")
        first, *others = (f"{prefix}00000000/{block:016x}" for block in (0, 95, 191))
        for value, named in (("garbage", first), (None, prefix)):
            self.bed.umount("a")
            for key in (first, *others):
                self.damage(key, value)
            self.expect_error("a", f"{DAMAGED} key={named} path=/fragmented")
            self.mount("a")
            self.assert_fails(errno.EIO, path.read_bytes)
        path.unlink()

    def test_a_vital_key_is_named(self):
        (self.mount("z") / "directory").mkdir()
        self.bed.umount("z")
        for name, value in (("counter/family", "\x08\x02"), ("counter/family", None),
                            ("seq/node-z", ""), ("epoch/node-z", None), ("epoch/node-z", "garbage"),
                            ("i/0000000001/000000", None), ("super", "garbage"), ("super", None)):
            self.damage(self.key(name), value)
            self.assertIn(f"{self.key(name)} is missing or damaged; run etcfsctl fsck", self.refusal())
        self.assertIn("super is missing; run etcfsctl fsck", self.bed.ctl("status", check=False).stdout)
        self.assertEqual("", self.etcdctl("get", "--prefix", self.key("beat/")))

    def test_a_damaged_stamp_record_is_rebuilt(self):
        self.damage(self.key("stamp"), "garbage")
        self.assertEqual(["record-corrupt"], self.findings())
        self.mount("a")
        self.assertEqual([], self.findings())


class StaleCopies(Case):
    def copy_device(self):
        copy = self.bed.dir / "copy.img"
        testbed.run(["dd", f"if={self.bed.device}", f"of={copy}", "bs=1M", "iflag=direct", "conv=sparse"])
        return copy

    def save_etcd(self):
        self.etcdctl("snapshot", "save", self.bed.dir / "snapshot.db")

    def restore_etcd(self):
        self.bed.stop_member(0)
        data = self.bed.dir / "etcd-0"
        shutil.rmtree(data)
        self.bed.restore_snapshot(self.bed.dir / "snapshot.db", data, "--initial-cluster-token", self.bed.dir.name)
        self.bed.start_member(0)
        self.bed.wait_member(0)

    def test_a_copy_is_refused_beside_the_original(self):
        copy = self.copy_device()
        top = self.mount("a")
        self.assertIn("is a stale copy", self.refusal(copy))
        self.assertIn("is a stale copy", self.refusal(self.copy_device()))
        self.assertEqual(["device-stale"], self.findings(copy))
        write_synced(top / "f", b"data")
        self.assertEqual(b"data", (self.mount("b") / "f").read_bytes())

    def test_etcd_from_the_same_mount_is_refused(self):
        top = self.mount("a")
        self.save_etcd()
        write_synced(top / "f", b"data")
        self.bed.umount("a")
        self.restore_etcd()
        self.assertRegex(self.refusal(), "etcd was restored from an older snapshot.*--accept-restored")
        self.assertEqual(["etcd-stale"], self.findings())

    def test_a_backup_of_both_mounts(self):
        write_synced(self.mount("a") / "f", b"old")
        self.bed.umount("a")
        copy = self.copy_device()
        self.assertEqual(b"old", (self.mount("a", "-o", "ro") / "f").read_bytes())
        self.bed.umount("a")
        self.save_etcd()
        write_synced(self.mount("a") / "f", b"new")
        self.bed.umount("a")
        self.restore_etcd()
        testbed.run(["dd", f"if={copy}", f"of={self.bed.device}", "bs=1M", "oflag=direct", "conv=fsync"])
        self.assertEqual([], self.findings())
        self.assertEqual(b"old", (self.mount("a") / "f").read_bytes())

    def test_upgrade_protects_a_filesystem_of_the_release(self):
        self.etcdctl("del", "--prefix", self.key(""))
        self.addCleanup(self.bed.mkfs, "--force", "--foreign")
        (self.bed.dir / "disk.img").rename(self.bed.dir / "first.img")
        self.addCleanup(setattr, self.bed, "device", self.bed.device)
        stored_filesystem.restore(self.bed, pathlib.Path(__file__).with_name("stored") / "0.1.0-redirect.tar.xz")
        self.bed.ctl("fenced", "--yes", f"node-{stored_filesystem.DEAD_NODE}")
        copy = self.copy_device()
        self.save_etcd()
        top = self.mount("a")
        self.assertEqual([], self.findings(copy))
        self.bed.ctl("upgrade")
        write_synced(top / "new", b"data")
        self.bed.umount("a")
        self.assertEqual(["device-stale"], self.findings(copy))
        self.restore_etcd()
        self.assertEqual(["etcd-stale"], self.findings())


class Device(Case):
    def formatted_image(self, name):
        """An image that held ext4 before, whose backup superblocks are still there."""
        image = self.bed.dir / f"{name}.img"
        testbed.run(["mkfs.ext4", "-q", "-b", "4096", image, "320M"])
        other = testbed.load(self.bed.dir, name)
        return image, json.loads(other.ctl("mkfs", "--device", image, "--force", "--json").stdout)["uuid"]

    def test_damaged_is_told_from_another_device(self):
        other, _ = self.formatted_image("other")
        self.assertEqual(["device-foreign"], self.findings(other))
        self.assertIn("it is another device", self.refusal(other))
        with opened(self.bed.device, os.O_RDWR | os.O_SYNC) as fd:
            for offset in (4000, 3000):
                os.pwrite(fd, b"x", offset)
                self.assertEqual(["identity-damaged"], self.findings())
                self.assertIn("identity block is damaged; run etcfsctl fsck", self.refusal())
        testbed.run(["mkfs.ext4", "-q", "-F", self.bed.device])
        self.assertEqual(["identity-missing"], self.findings())

    def test_other_programs_see_it_in_use_and_leave_it_alone(self):
        image, uuid = self.formatted_image("signed")
        modified = image.stat().st_mtime_ns
        tags = testbed.run(["blkid", "-p", "-o", "export", image]).stdout.split()
        self.assertLessEqual({"LABEL=EtcFS", f"UUID={uuid}", "USAGE=other"}, set(tags))
        self.assertIn("EtcFS", testbed.run(["wipefs", image]).stdout)
        for command, message in ((["mkfs.xfs"], "existing filesystem"), (["e2fsck", "-fy"], "revision too high"),
                                 (["tune2fs", "-f", "-L", "x"], "revision too high")):
            self.assertIn(message, testbed.run([*command, image], check=False).stdout)
        mounted = testbed.run(["mount", image, self.bed.dir / "mnt"], check=False)
        self.assertIn("unknown filesystem type", mounted.stdout)
        user, terminal = pty.openpty()
        for fd in (user, terminal):
            self.addCleanup(os.close, fd)
        os.write(user, b"n\n")
        declined = subprocess.run(["mkfs.ext4", image], stdin=terminal, stdout=terminal, stderr=terminal)
        self.assertEqual(1, declined.returncode)
        self.assertEqual(modified, image.stat().st_mtime_ns)


if __name__ == "__main__":
    testbed.main()
