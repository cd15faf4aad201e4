#!/usr/bin/env python3
"""A filesystem stored by release 0.1.0 opens with every byte and attribute, and stays usable."""

import fcntl
import os
import pathlib
import time

import stored_filesystem
import testbed
from workers import opened

ARCHIVES = pathlib.Path(__file__).with_name("stored")


@testbed.etcfs_only
class Redirect(testbed.Case):
    nodes = ("a", "b")
    mkfs_args = ("--overwrite", "redirect")

    @classmethod
    def set_up_nodes(cls, bed):
        bed.start_etcd()
        cls.manifest = stored_filesystem.restore(bed, ARCHIVES / f"0.1.0-{cls.mkfs_args[1]}.tar.xz")

    def assert_tree(self, expected, top):
        found = stored_filesystem.manifest_of(top)
        self.assertEqual(sorted(expected), sorted(found))
        for path, entry in expected.items():
            self.assertEqual(entry, found[path], repr(path))

    def check(self):
        self.bed.ctl("check", "--device", self.bed.device)

    def modify(self):
        """Overwrites and extends files of every layout on node a, and reads them on node b."""
        for name in ("data/size-0", "data/size-4097", "data/holes", "data/fragmented", "data/unwritten",
                     "data/beyond-end", "data/truncated", "names/link", "busy/locked", "busy/overwritten"):
            content = bytearray((self.a / name).read_bytes()) + bytes(9000) + b"end"
            content[1000:7000] = os.urandom(6000)
            with opened(self.a / name, os.O_WRONLY) as fd:
                fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                os.pwrite(fd, b"end", len(content) - 3)
                os.pwrite(fd, content[1000:7000], 1000)
            self.assertTrue(content == (self.b / name).read_bytes(), name)
            inode = self.manifest[name]["ino"]
            self.expect_change(*(path for path, entry in self.manifest.items() if entry["ino"] == inode))
        content = os.urandom(30 << 20)  # must not be given the blocks of a stored file
        (self.a / "names/many/new").write_bytes(content)
        self.assertTrue(content == (self.b / "names/many/new").read_bytes())
        self.expect_change("names/many", "names/many/new")

    def expect_change(self, *paths):
        for path in paths:
            self.manifest[path] = stored_filesystem.describe(self.b / path)

    def test_read_modify_and_delete(self):
        self.assertLessEqual({"x", "orphan", "lock", "hold", "plock", "beat"}, stored_filesystem.record_kinds(self.bed))
        self.check()
        for node in self.nodes:
            self.assert_tree(self.manifest, self.bed.mount(node, *stored_filesystem.MOUNT_ARGS))

        self.modify()
        for node in self.nodes:
            self.bed.umount(node)
        self.bed.ctl("fenced", "--yes", f"node-{stored_filesystem.DEAD_NODE}")
        self.bed.ctl("upgrade")
        self.check()
        self.assert_tree(self.manifest, self.bed.remount("b"))

        testbed.run(["rm", "-r", *self.b.iterdir()])
        deadline = time.monotonic() + 60
        while (space := os.statvfs(self.b)).f_bfree != space.f_blocks:
            self.assertLess(time.monotonic(), deadline, f"not all blocks were freed: {space}")
            time.sleep(0.1)


class InPlace(Redirect):
    mkfs_args = ("--overwrite", "in-place")


if __name__ == "__main__":
    testbed.main(deadline_s=240)
