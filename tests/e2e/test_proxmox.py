#!/usr/bin/env python3
"""The Proxmox plugin with a stand-in for Proxmox's library. `./dev suite proxmox` repeats this with the real one."""

import contextlib
import errno
import json
import os
import signal

import testbed
from ctl_case import CtlCase
from testbed.proxmox import STAND_IN, ProxmoxHost

MIB = 1 << 20


def write(path, data):
    with open(path, "r+b", buffering=0) as image:
        image.write(data)
        os.fsync(image.fileno())


def head(path):
    with open(path, "rb") as image:
        return image.read(5)


class PluginCase(CtlCase):
    nodes = ("a", "b")
    library = STAND_IN

    def setUp(self):
        self.one, self.two = ProxmoxHost(self.a, self.library), ProxmoxHost(self.b, self.library)

    def tearDown(self):
        """Proxmox can see and remove whatever takes space."""
        for volid in self.two.sizes():
            self.two("vdisk_free", volid)
        self.eventually(([], [], 0), lambda: (self.report("volume", "list", self.b)["volumes"],
                                              self.report("snapshot", "list", self.b)["snapshots"],
                                              self.report("df", self.b)["used_bytes"]), 90)

    def fails(self, cause, host, function, *arguments):
        done = host.attempt(function, *arguments)
        self.assertRegex(done.stderr, cause)
        self.assertNotEqual(0, done.returncode)


class Disks(PluginCase):
    def test_a_disk_from_its_creation_to_a_template(self):
        one, two = self.one, self.two
        disk, second = one.alloc(100, 64), two("vdisk_alloc", "san", 100, "raw", None, 1.5)
        self.assertEqual({"san:100/vm-100-disk-0.raw": 64 * MIB, "san:100/vm-100-disk-1.raw": 1536}, two.sizes())
        for name in ("first", "later"):
            write(one.image(disk), name.encode())
            two("volume_snapshot", disk, name)
        two("volume_resize", disk, 65 * MIB, 0)
        self.assertEqual([65 * MIB, "raw", 256 << 10], one.results("volume_size_info", disk)[:3])
        one("volume_snapshot_rollback", disk, "first")
        self.assertEqual((b"first", 64 * MIB), (head(two.image(disk)), two.sizes(100)[disk]))
        of_snapshot = two("vdisk_clone", disk, 101, "later")
        for name in ("first", "later", "later"):
            one("volume_snapshot_delete", disk, name, 0)
        of_disk = one("vdisk_clone", disk, 101)
        template = one("vdisk_create_base", disk)
        self.assertEqual("san:100/base-100-disk-0.raw", template)
        with self.assertRaises(OSError) as refused:
            write(two.image(template), b"wrong")
        self.assertEqual(errno.EROFS, refused.exception.errno)
        of_template = two("vdisk_clone", template, 101)
        one("vdisk_free", template)
        moved = one("rename_volume", of_template, 102)
        self.assertEqual([b"later", b"first", b"first"], [head(two.image(d)) for d in (of_snapshot, of_disk, moved)])
        self.assertEqual({second, of_snapshot, of_disk, "san:102/vm-102-disk-0.raw"}, set(one.sizes()))
        self.assertEqual({("in-place", 256 << 10)}, {(volume["overwrite"], volume["cluster_bytes"])
                                                     for volume in self.report("volume", "list", self.a)["volumes"]})

    def test_a_disk_in_use_on_another_host_is_safe(self):
        disk = self.one.alloc(100, 1)
        self.one("volume_snapshot", disk, "empty")
        with open(self.one.image(disk), "r+b", buffering=0) as image:
            self.fails("node 'node-a' has a file of the volume open", self.two, "volume_snapshot_rollback", disk,
                       "empty")
            self.fails("node 'node-a' has a file of the volume open", self.two, "vdisk_free", disk)
            image.write(b"alive")
        self.assertEqual(b"alive", head(self.two.image(disk)))

    def test_refusals(self):
        one = self.one
        disk = one.alloc(100, 2)
        for cause, vmid, fmt, name, kib in (("exists", 100, "raw", "vm-100-disk-0.raw", 1),
                                            ("not the name of a disk", 101, "raw", "vm-100-disk-5.raw", 1),
                                            ("not the name of a disk", 100, "raw", "vm-100-$(id);.raw", 1),
                                            ("not the name of a disk", 100, "raw", "vm-100-a/../b.raw", 1),
                                            ("must end with '.raw'", 100, "raw", "vm-100-disk-1.qcow2", 1),
                                            ("format raw, not qcow2", 100, "qcow2", None, 1),
                                            ("needs a size", 100, "subvol", None, 0),
                                            ("cannot resize", 100, "raw", None, 2 ** 53)):
            self.fails(cause, one, "vdisk_alloc", "san", vmid, fmt, name, kib)
        self.fails("not the name of a disk", one, "vdisk_free", "san:101/vm-100-disk-0.raw")
        self.fails("cannot shrink", one, "volume_resize", disk, MIB, 0)
        self.fails("not the name of a snapshot", one, "volume_snapshot", disk, "--help")
        self.fails("has no snapshot 'none'", one, "volume_snapshot_rollback", disk, "none")
        self.fails("exists", one, "rename_volume", disk, 101, one.alloc(101, 1).partition("/")[2])
        self.assertEqual({disk: 2 * MIB}, one.sizes(100))

    def test_features(self):
        def offered(volid, snapshot=None, running=0):
            return [feature for feature in ("snapshot", "clone", "template", "rename", "replicate")
                    if self.one("volume_has_feature", feature, volid, snapshot, running)]

        self.assertEqual(["snapshot", "template", "rename"], offered("san:1/vm-1-disk-0.raw", running=1))
        self.assertEqual(["snapshot", "clone"], offered("san:1/vm-1-disk-0.raw", "old", 1))
        self.assertEqual(["clone"], offered("san:1/base-1-disk-0.raw"))

    def test_the_storage_is_inactive_without_the_mount_or_etcd(self):
        def state(host):
            done = host.attempt("storage_info")
            return bool(json.loads(done.stdout)[0]["san"]["active"]), done.stderr

        @contextlib.contextmanager
        def stopped(pid):
            os.kill(pid, signal.SIGSTOP)
            try:
                yield
            finally:
                os.kill(pid, signal.SIGCONT)

        self.assertEqual(1, self.one("storage_info")["san"]["shared"])
        unmounted = ProxmoxHost(self.bed.dir / "unmounted", self.library)
        self.assertRegex(str(state(unmounted)), "False.*is not on a mounted EtcFS")
        self.assertFalse(unmounted.path.exists())
        for pid in (self.bed.member_pid(0), self.bed.serving("a")):
            with stopped(pid):
                self.assertRegex(str(state(self.one)), "False.*no reply within 1.7 s")
            self.eventually(True, lambda: state(self.one)[0] and state(self.two)[0])


if __name__ == "__main__":
    testbed.main()
