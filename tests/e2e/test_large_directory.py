#!/usr/bin/env python3
"""A directory that is loaded and listed in pages. With ETCFS_E2E_SCALE=25 it has a million files."""

import contextlib
import itertools
import os
import pathlib
import re
import stat
import time

import testbed
from testbed import workers
from testbed.linux_calls import outcome
from testbed.raw_records import Records, entry_key, inode_key, message

MIB = 1 << 20
FILES = workers.rounds(40_000)
FIRST_COOKIE, PER_TRANSACTION = 16, 2000


def name_of(index):
    return f"f{index:07}"


def gauge(port, name):
    return float(re.search(rf"^{name}\S* (\S+)$", testbed.http_get(port, "/metrics"), re.MULTILINE)[1])


@testbed.etcfs_only
class LargeDirectory(testbed.Case):
    nodes = ("a", "b")
    etcd_args = (f"--max-txn-ops={2 * PER_TRANSACTION}",)

    @classmethod
    def set_up_nodes(cls, bed):
        super().set_up_nodes(bed)
        (top := bed.mountpoint("a") / "d").mkdir()
        directory, records = top.stat().st_ino, Records(bed)
        for node in cls.nodes:
            bed.umount(node)
        key, inode = inode_key(directory), message({1: stat.S_IFREG | 0o644, 4: 1})
        records.set(key, records.read(key)[key] + message({17: FILES + 1, 18: FIRST_COOKIE + FILES}))
        for first in range(0, FILES, PER_TRANSACTION):
            changes = []
            for index in range(first, min(first + PER_TRANSACTION, FILES)):
                ino = directory + index + 1
                entry = message({1: ino, 2: stat.S_IFREG >> 12, 3: FIRST_COOKIE + FILES - 1 - index})
                changes += [(inode_key(ino), inode), (entry_key(directory, name_of(index)), entry)]
            records.write(changes)

    def setUp(self):
        self.port = testbed.free_port()
        self.cached_inodes = FILES * 2 // 5
        self.bed.mount("a", "--metrics", self.port, "--cached-inodes", self.cached_inodes)
        self.bed.mount("b")
        for node in self.nodes:
            self.addCleanup(self.bed.umount, node)

    @contextlib.contextmanager
    def reading_at_most(self, limit, what):
        def sent():
            return gauge(self.bed.ports[0][0], "etcd_network_client_grpc_sent_bytes_total")

        before, begin = sent(), time.monotonic()
        yield
        read = sent() - before
        status = pathlib.Path(f"/proc/{self.bed.serving('a')}/status").read_text()
        peak = int(re.search(r"VmHWM:\s*(\d+)", status)[1]) << 10
        print(f"{what}: {time.monotonic() - begin:.1f} s, {read / MIB:.2f} MiB read. So far {peak // MIB} MiB in use, "
              f"longest hold {1000 * gauge(self.port, 'etcfs_event_loop_longest_hold_seconds'):.0f} ms", flush=True)
        self.assertLessEqual(read, limit, what)
        self.assertLessEqual(peak, 512 * MIB, what)

    def test_costs_follow_the_work(self):
        top = self.a / "d"
        with self.reading_at_most(MIB, "the first entry"), os.scandir(top) as entries:
            self.assertEqual(name_of(0), next(entries).name)
        with self.reading_at_most(MIB, "20 creates, each removed by the other node"):
            for index in range(20):
                (top / f"new{index}").touch(exist_ok=False)
                (self.b / f"d/new{index}").unlink()
            self.assertEqual("ENOTEMPTY", outcome(os.rmdir, top))
        with self.reading_at_most(120 * FILES, "a listing"):
            self.assertTrue(list(map(name_of, range(FILES))) == os.listdir(top))
        with self.reading_at_most(240 * FILES, "a listing with stat"):
            self.assertEqual(FILES, sum(entry.stat().st_nlink for entry in os.scandir(top)))
        self.eventually(True, lambda: gauge(self.port, "etcfs_cached_inodes") <= self.cached_inodes)
        with self.reading_at_most(MIB, "changes by the other node"):
            for name in map(name_of, (0, FILES - 1)):
                (self.b / "d" / name).chmod(0o600)
                self.assertEqual(stat.S_IFREG | 0o600, (top / name).stat().st_mode)

    def test_a_listing_continues_across_changes_and_a_restart(self):
        there = self.b / "d"
        moved = set(map(name_of, range(9000, 9020)))
        with os.scandir(self.a / "d") as entries:
            seen = [entry.name for entry in itertools.islice(entries, 100)]
            for name in moved | {seen[-1]}:
                os.rename(there / name, there / f"z{name}")
                self.addCleanup(os.rename, there / f"z{name}", there / name)
            self.bed.kill_serving("a")
            seen += [entry.name for entry in entries]
        self.assertTrue([name for name in map(name_of, range(FILES)) if name not in moved] == seen)


if __name__ == "__main__":
    testbed.main(scale=workers.scale())
