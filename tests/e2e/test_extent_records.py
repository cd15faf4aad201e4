#!/usr/bin/env python3
"""What a synced overwrite sends to etcd, and the conversion of a fragmented file on a mounted filesystem."""

import os
import random
import time

import testbed
from testbed.raw_records import Records
from testbed.workers import opened

BLOCK = 4096
BLOCKS = 4000


@testbed.etcfs_only
class Upgrade(testbed.Case):
    nodes = ("a", "b")
    mkfs_args = ("--no-features",)
    mount_args = ("--ttl", "10", "--power-saving", "--mover-rate", "0")

    def overwrite(self, fd, block):
        data = random.randbytes(BLOCK)
        os.pwrite(fd, data, block * BLOCK)
        self.content[block * BLOCK:(block + 1) * BLOCK] = data

    def write_fragmented(self, path):
        self.content = bytearray(random.randbytes(BLOCKS * BLOCK))
        path.write_bytes(self.content)
        with opened(path, os.O_WRONLY) as fd:
            os.fsync(fd)
            for block in range(0, BLOCKS, 2):
                self.overwrite(fd, block)
            os.fsync(fd)

    def median_bytes_per_synced_write(self, path):
        costs = []
        with opened(path, os.O_WRONLY) as fd:
            for _ in range(15):
                before = self.bed.etcd_counter("etcd_network_client_grpc_received_bytes_total")
                self.overwrite(fd, random.randrange(BLOCKS))
                os.fsync(fd)
                costs.append(self.bed.etcd_counter("etcd_network_client_grpc_received_bytes_total") - before)
        return sorted(costs)[len(costs) // 2]  # some include a lock handoff or heartbeats

    def has_only_range_records(self):
        return all(key.count("/") == 3 for key in Records(self.bed).read("x/"))

    def test_a_fragmented_file_is_converted_while_mounted(self):
        self.write_fragmented(self.a / "file")
        self.assertGreater(self.median_bytes_per_synced_write(self.a / "file"), 30_000)

        self.bed.ctl("upgrade")
        deadline = time.monotonic() + 60
        with opened(self.a / "file", os.O_WRONLY) as fd:
            while not self.has_only_range_records():
                self.assertLess(time.monotonic(), deadline)
                self.overwrite(fd, 7)
                os.fsync(fd)
            self.overwrite(fd, 9)
            self.bed.kill_serving("a")  # the next process replays this write
        for mount in (self.a, self.b):
            self.assertLessEqual(self.median_bytes_per_synced_write(mount / "file"), 4000)
        self.assertTrue((self.a / "file").read_bytes() == self.content)
        self.assertGreater(self.bed.ctl("extents", "/file").stdout.count("written"), BLOCKS * 0.9)
        self.bed.ctl("check")
        (self.b / "file").unlink()
        self.check_a_clone()

    def check_a_clone(self):
        etcfsctl = testbed.bin_dir() / "etcfsctl"
        testbed.run([etcfsctl, "volume", "create", self.a, "v"])
        self.write_fragmented(self.a / "v/file")
        testbed.run([etcfsctl, "snapshot", "create", self.a / "v", "s"])
        testbed.run([etcfsctl, "volume", "clone", self.a / "v/.snapshots/s", "c"])
        self.assertTrue(self.has_only_range_records())
        self.assertTrue((self.b / "v/.snapshots/s/file").read_bytes() == self.content)
        self.assertLessEqual(self.median_bytes_per_synced_write(self.a / "c/file"), 4000)
        self.assertTrue((self.b / "c/file").read_bytes() == self.content)


if __name__ == "__main__":
    testbed.main()
