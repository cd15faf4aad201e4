#!/usr/bin/env python3
"""etcfsctl scrub and the scrubber's mount options. sim/scenarios/scrub_test.cc covers the kinds of damage."""

import json
import os
import re
import time

import testbed

MIB = 1 << 20


class Scrub(testbed.Case):
    nodes = ("a", "b")

    def scrub(self, *args, status=0):
        done = testbed.run([testbed.bin_dir() / "etcfsctl", "scrub", *args, "--etcd", self.bed.endpoints,
                            "--fs", self.bed.fs], check=False)
        self.assertEqual(status, done.returncode, done.stdout)
        return json.loads(done.stdout) if "--json" in args else done.stdout

    def until(self, condition):
        """Returns the first status that meets the condition."""
        return testbed.wait_for("the scrubber", lambda: condition(state := self.scrub("status", "--json")) and state,
                                interval=0.1, details=lambda: self.scrub("status"))

    def delete_key(self, key):
        done = self.bed.etcdctl("del", f"/etcfs/{self.bed.fs}/{key}")
        self.assertEqual("1", done.stdout.strip())

    def mount_again(self, **options):
        for node, args in options.items():
            self.bed.umount(node)
            self.bed.mount(node, *args)

    def metric(self, node, name):
        host, port = self.bed.metrics_addresses[node]
        return float(re.search(rf"^etcfs_scrub_{name}\S* (\S+)$", testbed.http_get(port, "/metrics", host), re.M)[1])

    def test_a_leak_is_freed_only_when_nothing_can_own_it(self):
        data = os.urandom(MIB)
        for name in ("kept", "lost"):
            (self.a / name).write_bytes(data)
        ino = (self.a / "lost").stat().st_ino
        self.addCleanup(self.mount_again, b=())
        self.mount_again(a=(), b=("--noscrub",))
        self.delete_key(f"i/{ino >> 24:010x}/{ino & 0xffffff:06x}")
        self.expect_error("a", "the scrubber found damage")
        last = self.scrub("start", "--wait", "--json", status=1)["last"]
        self.assertEqual([("entry-without-inode", "/lost"), ("map-leak", "")],
                         [(f["code"], f["path"]) for f in last["findings"]])
        self.assertEqual(0, last["reclaimed_bytes"])
        self.assertIn("etcfsctl fsck", self.scrub("status"))
        self.assertEqual(2, self.metric("a", "findings"))

        self.delete_key(f"d/{1 << 24:016x}/lost")
        self.mount_again(a=())
        self.expect_error("a", "the scrubber freed leaked blocks")
        last = self.scrub("start", "--wait", "--json", "--rate", "0")["last"]
        self.assertEqual((MIB + 4096, []), (last["reclaimed_bytes"], last["findings"]))  # with its sum block
        self.assertEqual(MIB + 4096, self.metric("a", "reclaimed_bytes_total"))
        self.bed.ctl("check")
        (self.a / "new").write_bytes(bytes(4 * MIB))
        self.assertEqual(data, (self.b / "kept").read_bytes())

    @testbed.etcfs_only
    def test_snapshots_and_clones_are_read_once_and_are_no_finding(self):
        def ctl(*args):
            testbed.run([testbed.bin_dir() / "etcfsctl", *args])

        def scrub():
            ctl("sync", self.a)
            last = self.scrub("start", "--restart", "--wait", "--json", "--rate", "0", "--data-rate", "0")["last"]
            self.assertEqual((0, []), (last["reclaimed_bytes"], last["findings"]))
            return last["read_bytes"]

        before, data = scrub(), os.urandom(MIB)
        ctl("volume", "create", self.a, "volume")
        (self.a / "volume/file").write_bytes(data)
        ctl("snapshot", "create", self.a / "volume", "snapshot")
        ctl("volume", "clone", self.a / "volume/.snapshots/snapshot", "clone")
        self.assertIn(scrub() - before - MIB, range(1, 4096))  # the manifest
        ctl("volume", "remove", self.a, "volume", "--yes", "--force")
        scrub()
        self.assertEqual(data, (self.b / "clone/file").read_bytes())
        ctl("volume", "remove", self.a, "clone", "--yes", "--wait")

    def test_another_node_resumes_after_a_crash(self):
        (self.a / "large").write_bytes(bytes(48 * MIB))
        testbed.run([testbed.bin_dir() / "etcfsctl", "sync", self.a])
        total = self.scrub("start", "--wait", "--json", "--data-rate", "0")["last"]["read_bytes"]
        self.assertGreaterEqual(total, 48 * MIB)
        self.scrub("start", "--data-rate", "12M")
        first = self.until(lambda state: state["current"]["read_bytes"] > 0)["current"]
        node = first["node"].removeprefix("node-")
        self.bed.kill(node)
        self.addCleanup(self.bed.remount, node)
        last = self.scrub("status", "--wait", "--json")["last"]
        self.assertNotEqual(first["node"], last["node"])
        self.assertEqual((first["pass"], True, total), (last["pass"], last["resumed"], last["read_bytes"]))

    def test_cancel_and_restart(self):
        before = self.scrub("start", "--rate", "1", "--json")
        self.assertEqual("running", before["state"])
        self.assertIn("already in progress", self.scrub("start", status=3))
        self.assertEqual(before["current"]["pass"] + 1,
                         self.scrub("start", "--restart", "--rate", "1", "--json")["current"]["pass"])
        self.assertEqual([{"cancelled": True}, {"cancelled": False}], [self.scrub("cancel", "--json") for _ in "12"])
        self.assertEqual({**before, "state": "idle", "current": None}, self.scrub("status", "--json"))
        self.assertIn("--rate", self.scrub("start", "--rate", "fast", status=2))

    def test_mount_options(self):
        number = self.scrub("start", "--wait", "--json")["last"]["pass"]
        self.addCleanup(self.mount_again, a=(), b=())
        self.mount_again(a=("-o", "noscrub"), b=("--noscrub",))
        self.assertIn("no node runs the scrub", self.scrub("start", "--timeout", "1", status=3))
        self.assertEqual("idle", self.scrub("status", "--json")["state"])
        self.mount_again(b=("-o", "scrub-interval=200ms,scrub-rate=0,scrub-data,scrub-data-rate=0"))
        last = self.until(lambda state: state["last"]["pass"] > number + 2)["last"]
        self.assertEqual(("node-b", True), (last["node"], last["read_data"]))
        self.assertAlmostEqual(time.time(), self.metric("b", "last_completed_timestamp_seconds"), delta=60)


if __name__ == "__main__":
    testbed.main()
