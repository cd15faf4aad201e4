#!/usr/bin/env python3
"""Disk images: allocation clusters, the defragmentation of running files, and the report of costly files."""

import os
import random
import re

import testbed
from test_volumes import VolumeCase
from testbed import workers

BLOCK, MIB = 4096, 1 << 20
SIZE = 20 * MIB
SEED = workers.new_seed()


class Images(VolumeCase):
    nodes = ("a", "b")
    device_size = "1G"
    mount_args = ("--etcd-quota", "64M")

    def setUp(self):
        super().setUp()
        self.random, self.data = random.Random(SEED), bytearray(SIZE)

    def image(self, *options):
        paths = [volume / "disk" for volume in self.create("v", *options)]
        paths[0].touch()
        os.truncate(paths[0], SIZE)
        return paths

    def write(self, path, blocks):
        with workers.opened(path, os.O_RDWR) as fd:
            for count, block in enumerate(blocks, 1):
                self.data[block * BLOCK:(block + 1) * BLOCK] = new = self.random.randbytes(BLOCK)
                os.pwrite(fd, new, block * BLOCK)
                if count % 64 == 0:
                    os.fdatasync(fd)
            os.fsync(fd)

    def scatter(self, path, count):
        self.write(path, self.random.sample(range(SIZE // BLOCK), count))

    def extents(self, path):
        return [(e["file_block"], e["blocks"]) for e in self.report("extents", path)["extents"]]

    def test_no_write_splits_a_cluster(self):
        here, there = self.image("--overwrite", "in-place")
        states = {}
        for name, path in ("thin", here), ("shared", here), ("migrated", there):
            self.scatter(path, 150)
            self.assertEqual([], [e for e in self.extents(path) if e[0] % 64 or e[1] % 64], name)
            self.ctl("snapshot", "create", here.parent, name)
            states[here.parent / ".snapshots" / name / "disk"] = bytes(self.data)
        self.ctl("volume", "clone", here.parent / ".snapshots/migrated", "w", "--overwrite", "in-place")
        self.scatter(self.a / "w/disk", 150)
        self.assertEqual([], [e for e in self.extents(self.a / "w/disk") if e[0] % 64 or e[1] % 64])
        for path, data in {**states, self.b / "w/disk": self.data}.items():
            self.assertTrue(path.read_bytes() == data, path)

    def test_a_punch_beside_a_snapshot_is_exact(self):
        here, there = self.image("--overwrite", "in-place")
        self.write(here, range(64))
        self.ctl("snapshot", "create", here.parent, "s")
        testbed.run(["fallocate", "--punch-hole", "--offset", 8 * BLOCK, "--length", BLOCK, here])
        self.ctl("sync", self.a)
        self.assertEqual([(0, 8), (9, 55)], self.extents(here))
        self.assertTrue((there.parent / ".snapshots/s/disk").read_bytes() == self.data)

    def test_writes_are_exact_at_the_limit_of_the_volume(self):
        here, _ = self.image("--overwrite", "in-place", "--size", "264K")
        self.write(here, [5, 105, 205])
        self.assertEqual([(0, 64), (105, 1), (205, 1)], self.extents(here))

    def test_the_cluster_size_applies_on_all_nodes(self):
        here, there = self.image()
        self.refused("allocation clusters need the overwrite mode in-place", "volume", "set", here.parent,
                     "--cluster-size", "1M")
        for bad in "0", "2M", "96K", "big":
            self.assertIn("power of two", self.ctl("volume", "set", here.parent, "--cluster-size", bad,
                                                   status=2).stderr)
        for step, (options, size) in enumerate([(["--read-write"], None), (["--overwrite", "in-place"], MIB // 4),
                                                (["--cluster-size", "1M"], MIB), (["--cluster-size", "none"], None),
                                                (["--overwrite", "in-place"], None)]):
            self.assertEqual(size, self.report("volume", "set", here.parent, *options)["cluster_bytes"])
            self.write(there, [512 * step])
            self.assertEqual((512 * step, (size or BLOCK) // BLOCK), self.extents(there)[-1])

    def test_a_running_file_is_defragmented(self):
        here, there = self.image()
        here.write_bytes(self.data)
        self.ctl("sync", self.a)
        self.write(here, range(0, SIZE // BLOCK, 8))
        self.eventually(True, lambda: self.write(here, [0]) or len(self.extents(here)) < 300)
        self.assertTrue(there.read_bytes() == self.data)

    def test_a_costly_file_is_named_with_what_keeps_it_fragmented(self):
        here, _ = self.image()
        self.write(here, range(0, SIZE // BLOCK, 2))
        (check,) = (c for c in self.report("doctor", self.b)["checks"] if c["name"] == "extents")
        self.assertTrue(re.search("most for ./v/disk. ", check["detail"]), check)
        self.ctl("snapshot", "create", here.parent, "first")
        self.write(here, range(0, 64, 4))
        self.assertRegex(self.ctl("defrag", here).stdout, "0 B moved, [123] parts left alone: shared with a snapshot")


if __name__ == "__main__":
    testbed.main()
