#!/usr/bin/env python3
"""What a copy keeps, accepts and carries, so that it can take over; and the repair of manifests and blocks."""

import base64
import errno
import json
import mmap
import os
import re
import tempfile
import time

import testbed
from test_checksums import BLOCK, DAMAGED, FOUND, Damage
from test_dump import MIB
from test_replication import RECEIVE, TwoSites, everything
from testbed.raw_records import Records, message


class Standby(TwoSites):
    def setUp(self):
        self.p = self.shared_site().mountpoint("p")
        self.addCleanup(self.remove_all, self.p)
        self.addCleanup(self.remove_all, self.a)
        self.volume, self.copy = self.p / "home", self.a / "copy"
        self.ctl("volume", "create", self.volume)

    def run_times(self, count, *options):
        for _ in range(count):
            sent = self.change_and_replicate(self.volume, self.copy, *options)
        return sent

    def forget_retention(self):
        """Sets `copy.keep` to 0, as in a record of release 0.3."""
        records = Records(self.bed)
        for key, value in records.read("volume/").items():
            records.set(key, value + message({52: message({1: 0})}))

    def test_the_copy_remembers_its_retention(self):
        self.run_times(1, "--keep=4")
        self.assertEqual([], self.run_times(3)["removed_snapshots"])
        self.assertEqual(1, len(self.run_times(1, "--keep=unchanged")["removed_snapshots"]))
        self.assertEqual(4, len(self.snapshots(self.copy)))

        self.assertEqual(3, self.report("volume", "set", self.copy, "--min-keep=3")["min_keep"])
        self.assertIn("keeps 3 snapshots", self.ctl("volume", "replicate", self.volume, self.copy, "--keep=1").stderr)
        self.run_times(1)
        self.assertEqual(3, len(self.snapshots(self.copy)))
        self.ctl("volume", "set", self.copy, "--min-keep=none")
        self.assertEqual(3, len(self.run_times(1)["removed_snapshots"]))
        self.refused("not a replica", "volume", "set", self.volume, "--min-keep=3")
        self.refused("at most 1000", "volume", "set", self.copy, "--min-keep=5G")

    def test_a_copy_without_a_stored_retention_keeps_what_it_has(self):
        self.run_times(3, "--keep=3")
        self.ctl("hold", "place", self.copy / ".snapshots" / self.link(self.copy)["snapshot"], "audit")
        for _ in range(5):
            self.forget_retention()
            self.run_times(1)
        self.assertEqual(4, len(self.snapshots(self.copy)))
        (held,) = (hold for hold in self.report("hold", "list", self.a)["holds"] if hold["tag"] == "audit")
        self.ctl("hold", "release", held["path"], "audit")

    def test_a_reversal_leaves_the_history_of_the_promoted_volume(self):
        self.run_times(3, "--keep=3")
        history = self.snapshots(self.copy)
        self.ctl("volume", "promote", self.copy)
        self.replicate(self.copy, self.volume, "--reverse")
        last = self.change_and_replicate(self.copy, self.volume)["snapshot"]
        self.assertEqual(sorted([*history, last]), self.snapshots(self.copy))
        self.ctl("snapshot", "remove", self.copy, history[0])

    def test_a_history_without_a_stored_retention_stays_when_it_gets_shorter(self):
        self.run_times(3, "--keep=3")
        history = self.snapshots(self.copy)
        self.forget_retention()
        self.ctl("volume", "promote", self.copy)
        self.replicate(self.copy, self.volume, "--reverse")
        self.ctl("snapshot", "remove", self.copy, history.pop(0))
        for run in (self.replicate, self.change_and_replicate):
            last = run(self.copy, self.volume)["snapshot"]
            self.assertEqual(sorted([*history, last]), self.snapshots(self.copy))

    def test_a_run_without_changes_only_resets_the_lag(self):
        (self.volume / "dir").mkdir()
        (self.volume / "dir/file").write_text("text")
        name = self.replicate(self.volume, self.copy, "--keep=1")["snapshot"]
        taken = self.link(self.copy)["taken"]
        with open(self.b / "copy/dir/file", "rb", buffering=0) as file:
            time.sleep(1)
            for _ in range(2):
                self.assertEqual(name, self.replicate(self.volume, self.copy)["snapshot"])
            self.assertEqual(b"text", file.read())
        for side in (self.volume, self.copy):
            self.assertEqual([name], self.snapshots(side))
            self.assertGreater(self.link(side)["taken"], taken)
        self.ctl("volume", "resize", self.volume, "--size=5M")
        self.assertNotEqual(name, self.replicate(self.volume, self.copy)["snapshot"])

    def test_readers_outlast_runs_that_change_other_files(self):
        names = {f"{number:0200}" for number in range(400)}  # several replies of one listing
        for directory in ("same", "changing"):
            (self.volume / directory / "sub").mkdir(parents=True)
            for name in names:
                (self.volume / directory / name).touch()
        (self.volume / "changing/sub/file").write_bytes(data := os.urandom(MIB))
        self.run_times(1, "--keep=1")
        seen = self.b / "copy"
        directory = os.open(seen / "changing", os.O_RDONLY)
        self.addCleanup(os.close, directory)
        with open(seen / "changing/sub/file", "rb", buffering=0) as file, os.scandir(seen / "same") as same, \
                os.scandir(seen / "changing") as changing:
            first, numbers = next(same).name, [os.fstat(fd).st_ino for fd in (directory, file.fileno())]
            next(changing)
            for run in range(3):
                (self.volume / f"a{run}").mkdir()
                (self.volume / "changing" / f"new{run}").touch()
                self.run_times(1)
                self.eventually(1, lambda: len(self.report("snapshot", "list", self.a)["snapshots"]))
                self.assertEqual(data[run * 300_000:][:300_000], file.read(300_000))
            self.assertEqual(numbers, [os.fstat(fd).st_ino for fd in (directory, file.fileno())])
            self.assertEqual(sorted({*names, "sub"}), sorted([first, *(entry.name for entry in same)]))
            self.assert_errno(errno.ESTALE, list, changing)
        self.assertEqual({*names, "sub", "new0", "new1", "new2"}, set(os.listdir(directory)))
        self.assertEqual(MIB, os.stat("sub/file", dir_fd=directory).st_size)

    def test_an_incremental_archive_gets_a_change_that_arrives_late(self):
        def archive():
            return testbed.run(["tar", "-g", "state", "-cvf", "archive", "-C", self.copy, "."], cwd=scratch)

        scratch = self.enterContext(tempfile.TemporaryDirectory())
        (self.volume / "dir").mkdir()
        (self.volume / "dir/file").write_text("old")
        self.replicate(self.volume, self.copy)
        (self.volume / "dir/file").write_text("new")
        archive()
        self.replicate(self.volume, self.copy)
        self.assertIn("./dir/file", archive().stdout)

    def test_a_snapshot_that_the_copy_cannot_take_stops_no_other(self):
        self.ctl("snapshot", "create", self.volume, "older")
        (self.volume / "large").write_bytes(os.urandom(2 * MIB))
        self.ctl("snapshot", "create", self.volume, "large")
        (self.volume / "large").unlink()
        time.sleep(1)  # times of creation are in seconds
        self.ctl("snapshot", "create", self.volume, "newer")
        self.assertEqual(3, len(self.replicate(self.volume, self.copy, "--snapshots", "--dry-run")["sent_snapshots"]))
        self.run_times(1)
        self.ctl("volume", "set", self.copy, "--receive-limit=1M")
        for options in (["--dry-run"], []):
            done = self.ctl("volume", "replicate", self.volume, self.copy, "--snapshots", "--json", *options)
            self.assertIn("lacks the snapshot 'large'", done.stderr)
            self.assertEqual(["newer", "older"], json.loads(done.stdout)["sent_snapshots"])
        carried = self.copy / ".snapshots"
        self.ctl("volume", "dump", carried / "newer", "--since=older", "--file", "/dev/null")
        self.refused("is newer than", "volume", "dump", carried / "older", "--since=newer", "--file", "/dev/null")

    def test_the_snapshots_of_the_source_are_carried(self):
        def listed(volume):
            return {snapshot["name"]: (snapshot["created"], everything(volume / ".snapshots" / snapshot["name"]))
                    for snapshot in self.report("snapshot", "list", volume)["snapshots"]
                    if not snapshot["name"].startswith("replica-") and not snapshot["removed"]}

        (self.volume / "old").write_bytes(os.urandom(2 * MIB))
        for name in ("first", "it's second"):
            (self.volume / name).write_text(name)
            self.ctl("snapshot", "create", self.volume, name)
        self.ctl("volume", "rollback", self.volume, "first", "--discard", "--yes")
        (self.volume / "old").unlink()
        self.ctl("snapshot", "schedule", self.volume, "--weekly=1")
        sent = self.run_times(1, "--snapshots")
        self.assertEqual((3, listed(self.volume)), (len(sent["sent_snapshots"]), listed(self.b / "copy")))
        self.assertLess(sent["data_bytes"], 3 * MIB, "two snapshots share the large file")
        self.assertEqual(everything(self.volume), everything(self.copy))
        self.ctl("snapshot", "remove", self.volume, "it's second")
        self.ctl("snapshot", "create", self.volume, "third")
        self.assertEqual(["third"], self.replicate(self.volume, self.copy, "--snapshots")["sent_snapshots"])
        self.assertEqual({*listed(self.volume), "it's second"}, set(listed(self.copy)))
        self.ctl("volume", "promote", self.copy, "it's second")
        self.assertEqual(["first", "it's second", "old"], sorted(os.listdir(self.copy)))

    def test_a_dry_run_names_what_a_run_removes(self):
        self.assertIn("everything", self.ctl("volume", "replicate", self.volume, self.copy, "--dry-run").stdout)
        self.assertEqual(([], []), (os.listdir(self.a), self.snapshots(self.volume)))
        self.run_times(3, "--keep=3")
        self.assertIn("first on ", self.link(self.copy)["peer_name"])
        before = self.snapshots(self.copy)
        planned = self.replicate(self.volume, self.copy, "--keep=2", "--dry-run")["removed_snapshots"]
        self.assertEqual((2, before), (len(planned), self.snapshots(self.copy)))
        self.assertCountEqual(planned, self.run_times(1, "--keep=2")["removed_snapshots"])
        self.ctl("volume", "promote", self.copy)
        self.refused("has been promoted", "volume", "replicate", self.volume, self.copy, "--dry-run")
        said = self.ctl("volume", "replicate", self.copy, self.volume, "--reverse", "--discard", "--dry-run").stdout
        self.assertEqual((1, 2), (said.count("would discard"), said.count("would remove the received")))
        self.assertEqual("source", self.link(self.volume)["role"])

    def test_a_transfer_above_the_limit_is_refused_before_its_data(self):
        self.run_times(1)
        before = everything(self.copy)
        self.assertIn("counts bytes", self.ctl("volume", "set", self.copy, "--receive-limit=500").stderr)
        self.ctl("volume", "set", self.copy, "--receive-limit=1M")
        (self.volume / "large").write_bytes(os.urandom(2 * MIB))
        self.refused("--receive-limit", "volume", "replicate", self.volume, self.copy)
        self.refused("--receive-limit", "volume", "replicate", self.volume, self.copy, "--dry-run")
        self.refused("--via 'ssh HOST'", "volume", "replicate", self.volume, f"standby:{self.copy}")
        self.assertEqual((before, ["copy"]), (everything(self.copy), os.listdir(self.a)))
        (self.volume / "large").unlink()
        self.run_times(1)
        self.assertEqual(everything(self.volume), everything(self.copy))

    def test_a_promoted_volume_has_the_settings_of_its_source(self):
        def settings(volume):
            shown = self.report("volume", "show", volume)
            return [shown[name] for name in
                    ("schedule", "owners", "limit_bytes", "limit_metadata_bytes", "overwrite", "cluster_bytes")]

        self.ctl("volume", "set", self.volume, "--size=50M", "--metadata=3M", "--overwrite=in-place",
                 "--cluster-size=64K")
        self.ctl("quota", "set", self.volume, "--user=5", "--user=6", "--size=1M")
        self.ctl("snapshot", "schedule", self.volume, "--weekly=2")
        self.replicate(self.volume, self.copy)
        self.assertEqual(settings(self.volume), settings(self.copy))

        # A group of settings that the destination has changed stays until the source changes it too.
        self.ctl("snapshot", "schedule", self.copy, "--weekly=9")
        self.ctl("quota", "set", self.volume, "--user=6", "--size=none")
        self.ctl("quota", "set", self.volume, "--group=7", "--inodes=10")
        self.replicate(self.volume, self.copy)
        self.ctl("volume", "promote", self.copy)
        self.assertEqual([{"hourly": 0, "daily": 0, "weekly": 9}, *settings(self.volume)[1:]], settings(self.copy))

    def test_a_copy_that_etcd_cannot_take_is_reported(self):
        small = self.new_site(self.addCleanup)
        small.umount("p")
        mount = small.mount("q", "--etcd-quota=16M")
        tree = self.volume / "tree"
        tree.touch()
        self.assertEqual("", self.ctl("volume", "replicate", self.volume, mount / "copy").stderr)
        self.assertEqual("ok", self.doctor(mount)["replicas"])
        for number in range(600):
            (path := self.volume / str(number)).touch()
            os.setxattr(path, "user.large", bytes(16_000))
        self.assertIn("cannot be promoted", self.ctl("volume", "replicate", self.volume, mount / "copy").stderr)
        self.assertEqual("warning", self.doctor(mount)["replicas"])
        self.refused("etcd has no room", "volume", "promote", mount / "copy")


class DamagedCopy(Damage):
    def manifest_blocks(self, volume, name):
        """Without the token. The manifests of these tests take one block."""
        (snapshot,) = self.report("snapshot", "list", volume, name)["snapshots"]
        prefix = f"/etcfs/{self.bed.fs}/snapmap/{snapshot['id']:010x}"
        listing = json.loads(self.etcdctl("get", "--prefix", prefix, "-wjson"))
        blocks = []
        for part in listing["kvs"]:
            numbers = [sum((byte & 127) << 7 * place for place, byte in enumerate(varint))
                       for varint in re.findall(rb"[\x80-\xff]*[\0-\x7f]", base64.b64decode(part["value"]))]
            blocks += [block for first, count in zip(numbers[3::6], numbers[5::6])
                       for block in range(first, first + count)]
        return blocks[1:]

    def erase(self, block):
        with mmap.mmap(-1, BLOCK) as zeros, open(os.open(self.bed.device, os.O_RDWR | os.O_DIRECT)) as device:
            os.pwrite(device.fileno(), zeros, block * BLOCK)

    def scrub(self, status=0):
        last = self.report("scrub", "start", self.a, "--wait", "--rate=0", "--data-rate=0", status=status)["last"]
        if status != 0:
            self.expect_error(last["node"].removeprefix("node-"), FOUND)

    def test_the_scrubber_replaces_a_damaged_copy_of_a_manifest(self):
        data = self.put("file", 10)
        self.ctl("snapshot", "create", self.volume, "s")
        for copies in (2, 3, 4):
            blocks = self.manifest_blocks(self.volume, "s")
            self.assertEqual(copies, len(blocks))
            self.erase(blocks[-2])
            self.assertEqual(data, (self.seen / ".snapshots/s/file").read_bytes())
            self.scrub()
        self.scrub()
        self.assertEqual(5, len(self.manifest_blocks(self.volume, "s")))
        self.ctl("volume", "clone", self.volume, "s", "clone")
        self.assertEqual(data, (self.b / "clone/file").read_bytes())
        self.bed.ctl("check")

    def test_a_copy_with_a_destroyed_manifest_is_promoted_from_another_snapshot(self):
        copy, seen = self.a / "copy", self.b / "copy"
        data = self.put("file", 10)
        older = self.replicate(self.volume, copy)["snapshot"]
        newest = self.change_and_replicate(self.volume, copy)["snapshot"]
        for block in self.manifest_blocks(copy, newest):
            self.erase(block)
        self.assert_errno(errno.EIO, (seen / "file").read_bytes)
        self.assertEqual(data, (seen / ".snapshots" / older / "file").read_bytes())
        self.assertEqual(newest, self.link(seen)["snapshot"])
        self.refused("name another one", "volume", "promote", seen)
        self.refused("no snapshot", "volume", "promote", seen, "other")
        self.assertEqual(older, self.report("volume", "promote", seen / ".snapshots" / older)["snapshot"])
        self.assertEqual({"file": data}, {path.name: path.read_bytes() for path in copy.iterdir()})

    def test_blocks_are_repaired_from_the_other_side(self):
        copy = self.a / "copy"
        files = {"small": self.put("small", 5000), "large": self.put("large", 2 * MIB), "both": self.put("both", BLOCK)}
        os.truncate(self.volume / "small", 4500)
        files["small"] = files["small"][:4500]
        snapshot = self.replicate(self.volume, copy)["snapshot"]
        self.ctl("snapshot", "create", self.volume, "s")
        for name, block in (("small", 1), ("large", 7), ("large", 300)):
            self.flip(self.volume / name, block)
        (self.volume / "large").rename(self.volume / "moved")
        self.scrub(status=1)

        def repair(*args, status=0):
            report = self.report("volume", "repair", *args, status=status)
            self.assertEqual(snapshot, report["snapshot"])
            return report["read_files"], {f["path"]: (f["damaged_blocks"], f["repaired_blocks"])
                                          for f in report["files"]}

        for options in (["--dry-run"], []):
            self.assertEqual((2, {"small": (1, 1), "large": (2, 2)}), repair(self.seen, copy, *options))
        self.assertEqual((2, {}), repair(self.seen, copy))
        self.assertEqual([], self.bad_blocks(self.seen / "moved", files["large"], os.O_DIRECT))
        self.assertEqual(files["small"], (self.seen / ".snapshots/s/small").read_bytes())
        self.scrub()

        # The other direction. A block that both sides have lost stays damaged.
        self.ctl("volume", "clone", copy, snapshot, "clone")
        for path in (self.a / "clone/small", self.a / "clone/both", self.volume / "both"):
            self.flip(path, 0)
        self.expect_error("a", DAMAGED)
        self.assertEqual((3, {"small": (1, 1), "both": (1, 0)}), repair(copy, self.volume, "--all", status=1))
        self.assertEqual(files["small"], (self.b / "copy/small").read_bytes())
        self.put("later", BLOCK)
        self.flip(self.volume / "later", 0)
        self.scrub(status=1)
        self.assertEqual(["later"], self.report("volume", "repair", self.volume, copy, status=1)["not_covered"])
        self.refused("no transfer", "volume", "repair", self.volume, self.a / "clone")
        self.refused("not a volume", "volume", "repair", self.volume, self.a / "none")
        self.refused("accepts only", "volume", "repair", self.volume, copy, "--command", f"{RECEIVE} {self.volume}")


if __name__ == "__main__":
    testbed.main()
