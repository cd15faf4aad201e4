#!/usr/bin/env python3
"""What allocated space costs on a large device, and that every tool reads the list of full map chunks."""

import os
import pathlib
import re
import shutil

import testbed
from ctl_case import CtlCase
from testbed.raw_records import Records
from testbed.workers import opened

GIB = 1 << 30
KEY_OVERHEAD = 200  # bytes in etcd's database


@testbed.etcfs_only
class Capacity(CtlCase):
    nodes = ()
    device_size = "2048G"

    def format(self, *args):
        self.bed.mkfs("--force", *args)
        self.records = Records(self.bed)
        self.top = self.mount()

    def mount(self):
        return self.bed.mount("a", "--ttl", "10", "--power-saving")

    def tearDown(self):
        if self.bed.pid("a"):
            self.bed.umount("a")

    def allocate(self, name, size):
        with opened(self.top / name, os.O_WRONLY | os.O_CREAT) as fd:
            os.posix_fallocate(fd, 0, size)
            os.fsync(fd)

    def stored_bytes(self):
        return sum(len(key) + len(value) + KEY_OVERHEAD for key, value in self.records.read().items()
                   if not key.startswith("ballast/"))

    def resident_mib(self):
        """Omits the I/O buffers, which have huge pages (flag hg) and grow with the writes that are in flight."""
        smaps = pathlib.Path(f"/proc/{self.bed.serving('a')}/smaps").read_text()
        mappings = re.findall(r"^Anonymous:\s*(\d+).*?^VmFlags:([^\n]*)", smaps, re.M | re.S)
        return sum(int(kib) for kib, flags in mappings if "hg" not in flags.split()) / 1024

    def test_space_costs_under_5000_bytes_per_gib_and_little_memory(self):
        self.format()
        self.allocate("first", 32 * GIB)  # the daemon's heap grows once
        before, memory = self.stored_bytes(), self.resident_mib()
        self.allocate("f", 256 * GIB)
        self.assertLess(self.stored_bytes() - before, 256 * 5000)
        self.assertLess(self.resident_mib() - memory, 12)  # plain bitmaps would take 24
        self.bed.ctl("check")

    def test_upgrade_converts_the_map_of_an_older_filesystem(self):
        self.format("--no-features")
        self.allocate("unowned", 4 * GIB)
        self.bed.umount("a")
        self.mount()
        self.allocate("owned", 4 * GIB)
        self.assertGreaterEqual(len(self.records.read("amap/")), 8 * 64)
        self.bed.ctl("upgrade")
        self.eventually(True, lambda: len(self.records.read("amap/")) < 20)
        self.bed.ctl("check")

    def test_repair_and_restore_rebuild_the_lists(self):
        self.format()
        self.allocate("f", 3 * GIB)
        self.bed.umount("a")
        good = self.records.read("amap/")
        lists = [key for key in good if key.endswith("/ffffffff")]
        self.records.write(zip(lists, (None, b"\xff", b"\x0a\x01\x05")))
        self.assertEqual(self.bed.ctl("check", check=False).returncode, 1)
        testbed.run([testbed.bin_dir() / "etcfsctl", "fsck", "--repair", "--etcd", self.bed.endpoints, "--fs",
                     self.bed.fs, "--device", self.bed.device], check=False, cwd=self.bed.dir)
        self.assertEqual(self.records.read("amap/"), good)
        self.bed.ctl("check")

        self.mount()
        (self.top / "written").write_bytes(b"x" * (33 << 20))
        directory = self.bed.dir / "backups"
        directory.mkdir()
        self.report("backup", self.top, directory)
        [snapshot] = self.report("snapshot", "list", self.top)["snapshots"]
        self.assertLess(snapshot["exclusive_bytes"], 1 << 20)  # the live file has the same blocks
        self.bed.umount("a")
        self.bed.stop_member(0)
        shutil.rmtree(self.bed.dir / "etcd-0")
        self.bed.start_etcd()
        [backup] = directory.iterdir()
        self.ctl("restore", backup, "--etcd", self.bed.endpoints, "--device", self.bed.device, "--yes", "--ttl", "0.5s")
        self.assertTrue(any(key.endswith("/ffffffff") for key in Records(self.bed).read("amap/")))
        self.bed.ctl("check")


if __name__ == "__main__":
    testbed.main()
