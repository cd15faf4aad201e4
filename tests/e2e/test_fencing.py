#!/usr/bin/env python3
"""A node is killed while it has locks and space: the others get both back, and wait where they must."""

import concurrent.futures
import contextlib
import json
import os
import pathlib
import sys
import tempfile
import time

import testbed

AGENT = pathlib.Path(__file__).resolve().parent / "fence_recorder.sh"
LOG = pathlib.Path(tempfile.mkdtemp(prefix="etcfs-fence-")) / "calls"
os.environ["E2E_FENCE_LOG"] = str(LOG)  # the daemons hand it on
TTL_S = 3
SLACK_S = 15  # for a loaded machine
MIB = 1 << 20


def write_synced(path, data, flags=os.O_CREAT):
    fd = os.open(path, flags | os.O_WRONLY)
    try:
        at = 0
        while at < len(data):
            at += os.write(fd, data[at:at + 4 * MIB])
        os.fsync(fd)
    finally:
        os.close(fd)


class Fencing(testbed.Case):
    nodes = ("a", "b")
    device_size = "512M"
    mkfs_args = ("--arena-size", "16M")

    def node(self, name):
        nodes = json.loads(self.bed.ctl("nodes", "--json").stdout)["nodes"]
        return next(n for n in nodes if n["name"] == f"node-{name}")

    def fill_and_kill_a(self):
        """Node a has written most of the device and owns what is left; returns its synced file's bytes."""
        kept = os.urandom(8 * MIB)
        write_synced(self.a / "kept", kept)
        write_synced(self.a / "big", bytes(330 * MIB))
        os.unlink(self.a / "big")
        fd = os.open(self.a / "lost", os.O_CREAT | os.O_WRONLY)
        os.write(fd, bytes(8 * MIB))  # under way when it dies
        self.bed.kill("a")
        with contextlib.suppress(OSError):
            os.close(fd)
        return kept


class WithAnAgent(Fencing):
    mount_args = ("--fence-agent", f"command:{AGENT}")

    @testbed.etcfs_only
    def test_space_comes_back(self):
        pathlib.Path(f"{LOG}.fail").touch()
        kept = self.fill_and_kill_a()
        start = time.monotonic()
        self.assertEqual(kept, (self.b / "kept").read_bytes())
        took = time.monotonic() - start
        print(f"taken over after {took:.1f} s", file=sys.stderr)
        self.assertLess(took, TTL_S + SLACK_S)
        testbed.wait_for("free arenas", lambda: self.node("a")["quarantined_arenas"] == 0, 20, 0.1)
        self.assertEqual(["node-a 1 by node-b"] * 2, LOG.read_text().splitlines())  # the first try failed
        self.assertNotIn("fence", self.node("a"))
        write_synced(self.b / "big", bytes(400 * MIB))  # not without the space that a had
        os.unlink(self.b / "big")
        self.bed.remount("a")
        self.assertEqual(kept, (self.a / "kept").read_bytes())
        time.sleep(1)
        self.assertEqual(2, len(LOG.read_text().splitlines()))  # nobody fences the one that came back


class WithoutAnAgent(Fencing):
    @testbed.etcfs_only
    def test_space_waits_for_the_operators_word(self):
        kept = self.fill_and_kill_a()
        self.assertEqual(kept, (self.b / "kept").read_bytes())
        self.assertGreater(self.node("a")["quarantined_arenas"], 15)
        with self.assertRaises(OSError):
            write_synced(self.b / "big", bytes(400 * MIB))
        os.unlink(self.b / "big")
        refused = self.bed.ctl("fenced", "node-b", "--yes", check=False)
        self.assertIn("is alive", refused.stdout)
        self.bed.ctl("fenced", "node-a", "--yes")
        self.assertEqual(0, self.node("a")["quarantined_arenas"])
        write_synced(self.b / "big", bytes(400 * MIB))
        os.unlink(self.b / "big")
        self.bed.remount("a")


class InPlace(Fencing):
    mkfs_args = ("--overwrite", "in-place")
    mount_args = ("--longest-request", "5")

    @testbed.etcfs_only
    def test_only_overwritten_files_are_waited_for(self):
        os.mkdir(self.a / "d")
        for name in ("overwritten", "written"):
            write_synced(self.a / "d" / name, b"x" * 100_000)
        write_synced(self.a / "d" / "overwritten", b"y" * 100_000, flags=0)
        self.bed.kill("a")
        start = time.monotonic()
        self.assertEqual(b"x" * 100_000, (self.b / "d" / "written").read_bytes())
        first = time.monotonic() - start
        self.assertEqual(b"y" * 100_000, (self.b / "d" / "overwritten").read_bytes())
        second = time.monotonic() - start
        print(f"taken over after {first:.1f} s, the one overwritten in place after {second:.1f} s", file=sys.stderr)
        self.assertGreater(second - first, 0.5, "the first read waited for the grace period too")
        self.assertGreater(second, TTL_S - 1 + 5)
        self.assertLess(second, TTL_S + 5 + SLACK_S)
        self.bed.remount("a")


class InPlaceWithoutABound(Fencing):
    """A loop device has no timeouts, on any host."""
    mkfs_args = ("--overwrite", "in-place")

    def awaited_proofs(self):
        return json.loads(self.bed.ctl("status", "--json").stdout)["awaited_proofs"]

    def overwrite_and_kill_a(self, name):
        write_synced(self.a / name, b"x" * 100_000)
        write_synced(self.a / name, b"y" * 100_000, flags=0)
        self.bed.kill("a")

    @testbed.etcfs_only
    def test_the_log_and_status_name_the_command_that_releases_the_file(self):
        with concurrent.futures.ThreadPoolExecutor() as pool:
            self.overwrite_and_kill_a("confirmed")
            read = pool.submit((self.b / "confirmed").read_bytes)
            try:
                self.bed.wait_for_log("b", "etcfsctl fenced node-a --etcd")
                self.assertEqual(["node-a"], [proof["node"] for proof in self.awaited_proofs()])
                self.assertRegex(self.bed.ctl("status").stdout,
                                 r"node-a: files .* stay locked: .*\nOnce host .*: etcfsctl fenced node-a ")
                self.assertFalse(read.done())
            finally:
                self.bed.ctl("fenced", "node-a", "--yes")
            self.assertEqual(b"y" * 100_000, read.result())
        self.assertEqual([], self.awaited_proofs())
        self.bed.remount("a")

    @testbed.etcfs_only
    def test_a_mount_on_the_same_host_releases_the_file(self):
        self.overwrite_and_kill_a("remounted")
        self.bed.remount("a")
        self.assertEqual(b"y" * 100_000, (self.b / "remounted").read_bytes())


if __name__ == "__main__":
    testbed.main()
