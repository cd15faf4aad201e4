#!/usr/bin/env python3
"""Damaged blocks on the real device, through every path that reads them, and the ways to recover."""

import errno
import mmap
import os
import re
import shutil
import signal
import subprocess
import sys

import testbed
from test_dump import MIB, overwrite
from test_replication import TwoSites
from testbed.raw_records import Records, inode_key

BLOCK = 4096
DAMAGED = "damaged file data; restore the file, or run etcfsctl salvage"
FOUND = "the scrubber found damage"
TOUCH_MAPPING = """
import mmap, os, sys
mmap.mmap(os.open(sys.argv[1], os.O_RDONLY), 0, prot=mmap.PROT_READ)[int(sys.argv[2])]
"""


class Damage(TwoSites):
    """Node a writes. Node b reads, so that no page cache hides the device."""

    def setUp(self):
        self.addCleanup(self.remove_all, self.a)
        self.volume, self.seen = self.a / "v", self.b / "v"
        self.ctl("volume", "create", self.volume)

    def put(self, name, size):
        data = os.urandom(size)
        (self.volume / name).write_bytes(data)
        self.ctl("sync", self.a)
        return data

    def extents(self, path):
        return self.report("extents", path)["extents"]

    def device_block(self, path, block):
        (extent,) = (e for e in self.extents(path) if 0 <= block - e["file_block"] < e["blocks"])
        return extent["device_block"] + block - extent["file_block"]

    def flip(self, path, block):
        return self.flip_block(self.device_block(path, block))

    def flip_block(self, place, offsets=(100,)):
        with mmap.mmap(-1, BLOCK) as buffer, open(os.open(self.bed.device, os.O_RDWR | os.O_DIRECT)) as device:
            os.preadv(device.fileno(), [buffer], place * BLOCK)
            for offset in offsets:
                buffer[offset] ^= 4
            os.pwrite(device.fileno(), buffer, place * BLOCK)
        return place

    def bad_blocks(self, path, data, flags=0):
        """Also compares all other blocks."""
        bad = []
        with mmap.mmap(-1, BLOCK) as buffer, open(os.open(path, os.O_RDONLY | flags)) as file:
            for at in range(0, len(data), BLOCK):
                try:
                    self.assertEqual(data[at:at + BLOCK], buffer[:os.preadv(file.fileno(), [buffer], at)])
                except OSError as error:
                    self.assertEqual(errno.EIO, error.errno)
                    bad.append(at // BLOCK)
        return bad

    def scratch(self, name):
        path = self.bed.dir / name
        self.addCleanup(path.unlink, missing_ok=True)
        return path


class Checksums(Damage):
    def test_only_the_damaged_block_fails_until_it_is_overwritten(self):
        self.expect_error("b", DAMAGED)
        for name, size, block in (("small", 3 * BLOCK + 5, 2), ("large", 5 * MIB, 1100)):
            data, path = self.put(name, size), self.seen / name
            place = self.flip(self.volume / name, block)
            self.assertEqual([block], self.bad_blocks(path, data))
            self.assertEqual([block], self.bad_blocks(path, data, os.O_DIRECT))
            self.bed.wait_for_log("b", f"path=/v/{name}")
            self.bed.wait_for_log("b", f"at file offset {block * BLOCK} (device block {place})")
            self.assertEqual([-signal.SIGBUS, 0], [
                subprocess.run([sys.executable, "-c", TOUCH_MAPPING, path, str(b * BLOCK)]).returncode
                for b in (block, block + 1)])
            self.assert_errno(errno.EIO, shutil.copyfile, path, self.seen / "copy")
            self.assert_errno(errno.EIO, overwrite, path, block * BLOCK + 1, b"x")
            overwrite(path, block * BLOCK, data[block * BLOCK:][:BLOCK])
            self.assertEqual([], self.bad_blocks(self.volume / name, data, os.O_DIRECT))
        host, port = self.bed.metrics_addresses["b"]
        self.assertRegex(testbed.http_get(port, "/metrics", host), r"\netcfs_checksum_errors_total\S* [1-9]")

    def test_readahead_of_small_files_verifies_them(self):
        files = {str(i): self.put(str(i), 5000) for i in range(30)}
        self.flip(self.volume / "20", 0)
        self.expect_error("b", DAMAGED)
        self.assertEqual(["20"], [name for name, data in files.items() if self.bad_blocks(self.seen / name, data)])

    def test_snapshots_clones_and_dumps(self):
        data, dump = self.put("file", MIB), self.scratch("good.dump")
        self.ctl("snapshot", "create", self.volume, "s")
        self.ctl("volume", "dump", self.volume / ".snapshots/s", "--file", dump)
        self.ctl("volume", "clone", self.volume / ".snapshots/s", "clone")
        place = self.flip(self.volume / "file", 9)
        self.expect_error("b", DAMAGED)
        for path in (self.seen / ".snapshots/s/file", self.b / "clone/file"):
            self.assertEqual([9], self.bad_blocks(path, data))
        self.bed.wait_for_log("b", "path=/v/.snapshots/s/file")
        mismatch = f"checksum mismatch at file offset {9 * BLOCK} (device block {place})"
        self.refused(f"'file': {mismatch}", "volume", "dump", self.volume, "--file", dump)
        self.refused(mismatch, "volume", "flatten", self.b / "clone")
        last = self.report("scrub", "start", self.a, "--wait", "--rate", "0", "--data-rate", "0", status=1)["last"]
        self.expect_error(last["node"].removeprefix("node-"), FOUND)
        self.assertEqual({path: mismatch for path in ("/v/file", "/clone/file", "/v/.snapshots/s/file")},
                         {finding["path"]: finding["message"] for finding in last["findings"]})
        self.assertIn("/clone/file", self.ctl("scrub", "start", self.a, "--wait", "--rate", "0").stdout)
        subprocess.run(["tar", "-xf", dump, "-C", self.volume, "./file"], check=True, capture_output=True)
        self.assertEqual([], self.bad_blocks(self.seen / "file", data))

    def test_restored_files_have_checksums_outside_etcd(self):
        sizes = [5000, 300_000, 7, *[100_000] * 5, 5 * MIB, 900_000, 700_000]
        files, dump = {str(i): self.put(str(i), size) for i, size in enumerate(sizes)}, self.scratch("all.dump")
        self.ctl("volume", "dump", self.volume, "--file", dump)
        self.ctl("volume", "restore", self.a, "restored", "--file", dump)
        self.expect_error("b", DAMAGED)
        for name, data in files.items():
            path = self.a / "restored" / name
            (record,) = Records(self.bed).read(inode_key(path.stat().st_ino)).values()
            self.assertLess(len(record), 250, name)
            self.flip(path, 0)
            self.assertEqual([0], self.bad_blocks(self.b / "restored" / name, data, os.O_DIRECT))
            path.unlink()
            self.ctl("sync", self.a)
            self.bed.ctl("check")

    def test_damage_does_not_reach_a_replica(self):
        site = self.shared_site()
        copy = site.mountpoint("p") / "copy"
        self.addCleanup(self.remove_all, copy.parent)
        data = self.put("old", MIB)
        self.replicate(self.volume, copy)
        self.put("new", MIB)
        for name in ("old", "new"):
            self.flip(self.volume / name, 3)
        self.refused("'new': checksum mismatch at file offset 12288", "volume", "replicate", self.volume, copy)
        self.assertEqual(["old"], os.listdir(copy))
        (self.volume / "new").unlink()
        shutil.copyfile(copy / "old", self.volume / "old")
        self.replicate(self.volume, copy)
        self.ctl("volume", "promote", copy)
        self.assertEqual({True}, {extent["checksums"] for extent in self.extents(copy / "old")})
        self.assertEqual(data, (copy / "old").read_bytes())

    def test_defragmentation_reports_damage_and_keeps_it_visible(self):
        data, path = self.put("file", MIB), self.volume / "file"
        for at in range(0, MIB, 64 * BLOCK):
            overwrite(path, at, data[at:at + BLOCK])
        self.flip(path, 70)
        self.expect_error("b", DAMAGED)
        self.refused("file: Input/output error", "defrag", self.seen)
        self.assertEqual([70], self.bad_blocks(self.seen / "file", data))

    def test_salvage(self):
        data, path, output = bytearray(self.put("file", 2 * MIB)), self.volume / "file", self.scratch("saved")
        overwrite(path, 9 * MIB, b"x" * 200)
        flipped = data.ljust(9 * MIB, b"\0") + b"x" * 200
        for block in (0, 300, 301, 9 * 256):
            flipped[block * BLOCK + 100] ^= 4
            self.flip(path, block)
        self.expect_error("b", DAMAGED)
        report = self.report("salvage", self.seen / "file", output, status=1)
        self.assertEqual([(0, BLOCK), (300 * BLOCK, 2 * BLOCK), (9 * MIB, 200)],
                         [(part["offset"], part["length"]) for part in report["damaged"]])
        for block in (0, 300, 301):
            data[block * BLOCK:(block + 1) * BLOCK] = bytes(BLOCK)
        self.assertIn("exists already", self.ctl("salvage", path, output, status=3).stderr)
        self.assertEqual(data.ljust(9 * MIB + 200, b"\0"), output.read_bytes())
        self.assertLess(output.stat().st_blocks * 512, 3 * MIB)
        self.assertIn("not a regular file", self.ctl("salvage", self.volume, self.scratch("no"), status=3).stderr)
        self.ctl("snapshot", "create", self.volume, "s")
        for number, damaged in enumerate((self.seen / "file", self.seen / ".snapshots/s/file")):
            report = self.report("salvage", "--unverified", damaged, raw := self.scratch(f"raw{number}"), status=1)
            self.assertEqual(report["damaged_bytes"], report["unverified_bytes"])
            self.assertEqual(flipped, raw.read_bytes())
        self.assertIn("copied all", self.ctl("salvage", output, self.volume / "whole").stdout)

    def test_a_change_of_the_overwrite_mode(self):
        data, path = self.put("disk", 8 * MIB), self.volume / "disk"
        place = self.device_block(path, 0)
        self.ctl("volume", "set", self.volume, "--overwrite", "in-place")
        overwrite(path, 0, b"new")
        self.assertEqual(place, self.device_block(path, 0))
        skipped = self.report("checksum", "add", self.volume)["in_place_bytes"]
        self.assertIn(skipped, range(BLOCK, 4 * MIB + 1))
        self.ctl("volume", "set", self.volume, "--overwrite", "redirect")
        self.assertEqual(skipped, self.report("checksum", "add", self.seen)["added_bytes"])
        self.assertEqual(place, self.flip(path, 0))
        self.expect_error("b", DAMAGED)
        self.assertEqual([0], self.bad_blocks(self.seen / "disk", data))


class KnownDamage(Damage):
    device_size = "320M"  # no other class uses this bed, so it has none of their findings

    def scrub(self, *options, status=0):
        last = self.report("scrub", "start", self.a, "--wait", "--rate", "0", *options, status=status)["last"]
        if status != 0:
            self.expect_error(last["node"].removeprefix("node-"), FOUND)

    def test_reports_show_it_and_backups_keep_the_last_good_version(self):
        (backups := self.bed.dir / "backups").mkdir()
        self.ctl("volume", "create", self.a / "db", "--overwrite", "in-place")
        (self.a / "db/table").write_bytes(bytes(3 * BLOCK))
        good = self.put("file", BLOCK)
        first = self.report("backup", self.a, backups, "--keep=1")["snapshot"]
        self.put("file", BLOCK)
        self.flip(self.volume / "file", 0)
        self.scrub("--data-rate", "0", status=1)
        self.scrub()  # of the metadata alone
        status = self.report("status", self.a)
        self.assertEqual((1, 0, 3 * BLOCK),
                         (status["damaged_files"], status["metadata_findings"], status["unverified_bytes"]))
        self.assertEqual("warning", self.doctor(self.a)["data"])
        self.refused("has findings", "backup", self.a, backups, "--keep=1")
        self.assertEqual(good, (self.b / ".etcfs-backups" / first / "v/file").read_bytes())

        self.put("file", BLOCK)
        self.scrub("--data-rate", "0", status=1)  # the second backup has the damage
        last = self.report("backup", self.a, backups, "--keep=1")
        self.assertEqual(2, len(last["removed_snapshots"]))
        self.ctl("snapshot", "remove", self.a, last["snapshot"])


class Upgrade(Damage):
    mkfs_args = ("--no-checksums",)

    def test_old_files_get_checksums_where_they_are(self):
        files = {"small": self.put("small", BLOCK), "large": self.put("large", 9 * MIB)}
        self.ctl("snapshot", "create", self.volume, "s")
        self.ctl("volume", "clone", self.volume / ".snapshots/s", "clone")
        before = {name: (self.extents(self.volume / name), (self.volume / name).stat()) for name in files}
        self.refused("run etcfsctl upgrade", "checksum", "add", self.a)
        self.refused("not on an EtcFS mount", "checksum", "add", sys.executable)
        self.assertIn("checksums", re.split(r"[, \n]", self.ctl("upgrade", self.a).stdout))
        report = self.report("checksum", "add", self.b, "--rate", "100M")
        self.assertEqual((9 * MIB + BLOCK,) * 2, (report["added_bytes"], report["borrowed_bytes"]))
        self.ctl("volume", "flatten", self.a / "clone")
        report = self.report("checksum", "add", self.a)
        self.assertEqual((0, 0), (report["added_bytes"], report["borrowed_bytes"]))
        self.expect_error("b", DAMAGED)
        for name, (extents, status) in before.items():
            self.assertEqual([{**e, "checksums": True, "algorithm": "xxh3"} for e in extents],
                             self.extents(self.volume / name))
            self.assertEqual(status.st_ctime_ns, (self.volume / name).stat().st_ctime_ns)
            self.flip(self.volume / name, 0)
            self.assertEqual([0], self.bad_blocks(self.seen / name, files[name]))
        self.ctl("snapshot", "create", self.volume, "t")
        self.assertEqual(*((self.volume / f".snapshots/{name}/large").stat().st_ino for name in "st"))
        last = self.report("scrub", "start", self.a, "--wait", "--rate", "0", "--data-rate", "0", status=1)["last"]
        self.expect_error(last["node"].removeprefix("node-"), FOUND)
        self.assertEqual({f"/v/{place}{name}" for place in ("", ".snapshots/s/", ".snapshots/t/") for name in files},
                         {finding["path"] for finding in last["findings"]})


if __name__ == "__main__":
    testbed.main()
