#!/usr/bin/env python3
"""Holds, snapshot schedules and the size of pins, through etcfsctl on two nodes."""

import os
import pathlib
import random
import shutil
import tempfile

import testbed
from ctl_case import CtlCase
from test_volumes import BLOCK, MIB, VolumeCase, overwrite
from testbed.raw_records import Records
from testbed.workers import new_seed


class RetentionCase(VolumeCase):
    nodes = ("a", "b")

    def names(self, volume):
        return [snapshot["name"] for snapshot in self.snapshots(volume) if not snapshot["removed"]]

    def holds(self, path):
        return [(hold["tag"], hold["kind"], hold["name"]) for hold in self.report("hold", "list", path)["holds"]]


class Holds(RetentionCase):
    def test_a_held_snapshot_refuses_every_removal(self):
        a, b = self.create("v")
        for name in ("free", "kept"):
            self.ctl("snapshot", "create", a, name)
        self.assertEqual(f"placed hold 'case 7' on snapshot {a}/.snapshots/kept\n",
                         self.ctl("hold", "place", a / ".snapshots/kept", "case 7").stdout)
        for _ in range(2):
            self.assertEqual(["audit", "case 7"], self.report("hold", "place", b / ".snapshots/kept", "audit")["holds"])
        for path in (self.a, b, b / ".snapshots/kept"):
            self.assertEqual([("audit", "snapshot", "kept"), ("case 7", "snapshot", "kept")], self.holds(path))
        self.assertRegex(self.ctl("snapshot", "list", b).stdout, r"free .* ready .*\nkept .* held ")
        cause = "snapshot 'kept' is protected by the holds 'audit', 'case 7'"
        self.refused(cause, "snapshot", "remove", b, "kept")
        self.refused(cause, "volume", "remove", b, "--yes", "--force")
        self.assertEqual(["free", "kept"], self.names(a))

        self.ctl("hold", "release", b / ".snapshots/kept", "case 7")
        self.refused("has no hold 'case 7'", "hold", "release", a / ".snapshots/kept", "case 7")
        self.refused("the hold 'audit'", "snapshot", "remove", a, "kept")
        self.ctl("hold", "release", self.a, "audit", "--id", str(self.snapshots(a)[1]["id"]))
        self.ctl("snapshot", "remove", b, "kept")

    def test_a_held_volume_stays_and_its_clone_is_free(self):
        a, b = self.create("v")
        self.ctl("hold", "place", a, "production")
        (b / "file").write_text("still writable")
        self.ctl("volume", "resize", b, "--size", "1M")
        self.assertIn(f"{a} (held)", self.ctl("volume", "list", self.a).stdout)
        self.refused("volume 'v' is protected by the hold 'production'", "volume", "remove", b, "--yes", "--force")
        self.ctl("snapshot", "create", a, "s")
        self.assertEqual([], self.report("volume", "clone", a / ".snapshots/s", "clone")["holds"])
        self.ctl("snapshot", "remove", a, "s")
        self.assertEqual([("production", "volume", "v")], self.holds(self.b))
        self.ctl("hold", "release", b, "production")

    def test_holds_and_the_schedule_survive_a_rollback_and_a_rename(self):
        a, b = self.create("v")
        (a / "file").write_text("first")
        scheduled, = self.report("snapshot", "schedule", a, "--weekly", "2")["created_snapshots"]
        for path in (a, a / ".snapshots" / scheduled):
            self.ctl("hold", "place", path, "audit")
        (a / "file").write_text("second")
        self.refused("volume 'v' is protected", "volume", "rollback", b, scheduled, "--discard", "--yes")
        self.assertEqual("second", (b / "file").read_text())
        self.ctl("volume", "rollback", b, scheduled, "--keep-as", "before", "--wait")
        self.ctl("volume", "rename", a, "w")
        moved = self.b / "w"
        self.assertEqual([("audit", "volume", "w"), ("audit", "snapshot", scheduled)], self.holds(moved))
        row, = self.report("snapshot", "schedule", self.a)["schedules"]
        self.assertEqual(("w", 2, 1), (row["name"], row["weekly"], row["snapshots"]))
        self.ctl("hold", "release", moved, "audit")
        self.refused(f"snapshot '{scheduled}' is protected", "volume", "remove", moved, "--yes", "--force")
        self.ctl("hold", "release", moved / ".snapshots" / scheduled, "audit")
        self.ctl("check", self.a, "--device", self.bed.device)

    def test_a_held_backup_keeps_its_snapshot_and_its_file(self):
        directory = pathlib.Path(tempfile.mkdtemp(dir=self.bed.dir))
        file = directory / "nightly"
        held = self.report("backup", self.a, file)
        self.assertEqual("backup", self.report("hold", "place", self.b, "audit", "--backup", file)["kind"])
        second = self.report("backup", self.a, file, "--keep", "1")
        third = self.report("backup", self.b, directory, "--keep", "1")
        self.assertEqual(([held["snapshot"]], [second["snapshot"]], [second["file"]]),
                         (third["held_snapshots"], third["removed_snapshots"], third["removed_files"]))
        self.assertEqual({str(file), third["file"]}, set(map(str, directory.iterdir())))
        self.refused("the hold 'audit'", "snapshot", "remove", self.a, held["snapshot"])
        self.ctl("restore", file, "--check", "--device", self.bed.device)

        self.ctl("hold", "release", self.a, "audit", "--backup", held["snapshot"])
        last = self.report("backup", self.a, directory, "--keep", "1")
        self.assertEqual([last["file"]], list(map(str, directory.iterdir())))
        self.ctl("snapshot", "remove", self.a, last["snapshot"], "--wait")

    def test_bad_input(self):
        a, _ = self.create("v")
        (a / "dir").mkdir()
        for tag in ("two\nlines", "x" * 129):
            self.refused("is not a valid tag", "hold", "place", a, tag)
        self.refused("not the root directory of a volume", "hold", "place", a / "dir", "t")
        self.refused("has no backup 'none'", "hold", "place", self.a, "t", "--backup", "none")
        self.refused("not a readable backup file", "hold", "place", self.a, "t", "--backup", a / "dir")
        self.refused("has no snapshot with the ID", "hold", "place", self.a, "t", "--id", str(2**63))
        self.ctl("hold", "place", self.a, "t", status=2)
        self.ctl("hold", "place", a, "t", "--id", "5", status=2)
        for count in ("-1", "1001", "many"):
            self.assertIn("0 to 1000", self.ctl("snapshot", "schedule", a, f"--daily={count}", status=2).stderr)
        self.ctl("snapshot", "schedule", a, "--daily", "1", "--off", status=2)
        self.refused("not the root directory of a volume", "snapshot", "schedule", self.a, "--daily", "1")
        tags = [f'"{n}" \\ $(ü)' for n in range(16)]
        for tag in tags:
            self.ctl("hold", "place", a, tag)
        self.refused("has 16 holds", "hold", "place", a, "another")
        self.assertEqual(sorted(tags), self.volumes()[0]["holds"])
        for tag in tags:
            self.ctl("hold", "release", a, tag)


class Pins(RetentionCase):
    def pin_bytes(self):
        records = Records(self.bed)
        return sum(len(key) + len(value) for kind in ("pin/", "chain/") for key, value in records.read(kind).items())

    def test_pins_grow_with_the_changes_and_any_snapshot_can_go(self):
        print("seed", seed := new_seed())
        chance = random.Random(seed)
        a, b = self.create("v")
        data = bytearray(chance.randbytes(16 * MIB))
        overwrite(a / "file", data)
        expected, sizes = {}, {}
        for number in range(1, 21):
            for block in chance.sample(range(len(data) // BLOCK), 20):
                data[block * BLOCK:(block + 1) * BLOCK] = new = chance.randbytes(BLOCK)
                overwrite(a / "file", new, block * BLOCK)
            self.ctl("snapshot", "create", (a, b)[number % 2], str(number))
            expected[str(number)], sizes[number] = hash(bytes(data)), self.pin_bytes()
        self.assertLess(sizes[20], 5 * sizes[5])
        self.ctl("volume", "clone", a / ".snapshots/7", "clone")
        self.ctl("fsck", self.a, "--volume", "clone", "--device", self.bed.device)
        for name in chance.sample(sorted(expected), 17):
            self.ctl("snapshot", "remove", b, name)
        self.eventually({}, lambda: Records(self.bed).read("job/"))
        self.reuse_free_space()
        self.ctl("check", self.a, "--device", self.bed.device)
        self.assertEqual(3, len(names := self.names(a)))
        self.assertEqual([expected[name] for name in names],
                         [hash((b / ".snapshots" / name / "file").read_bytes()) for name in names])
        self.assertEqual(expected["7"], hash((self.b / "clone/file").read_bytes()))


class Schedules(RetentionCase):
    """An hour has two seconds."""

    device_size = "96M"  # for a bed of its own

    @classmethod
    def set_up_nodes(cls, bed):
        os.environ["ETCFS_TEST_SCHEDULE_HOUR"] = "2"
        cls.addClassCleanup(os.environ.pop, "ETCFS_TEST_SCHEDULE_HOUR")
        super().set_up_nodes(bed)

    def await_replacement(self, volume, count, others):
        """Waits until `count` new scheduled snapshots stand beside the others, and no further one."""
        before = set(self.names(volume))
        self.eventually((others, count), lambda: ([name for name in self.names(volume) if name in before],
                                                  len(set(self.names(volume)) - before)))

    def test_a_schedule_replaces_only_its_own_snapshots_and_outlives_a_rollback_and_a_node(self):
        a, b = self.create("v")
        (a / "file").write_text("first")
        self.ctl("snapshot", "create", a, "auto-19990101T00Z")
        self.ctl("snapshot", "schedule", a, "--hourly", "9")
        self.eventually(True, lambda: len(self.names(b)) > 1)
        manual, held = self.names(b)[:2]
        self.ctl("hold", "place", b / ".snapshots" / held, "audit")
        self.eventually(True, lambda: len(self.names(b)) > 3)
        preview = self.report("snapshot", "schedule", b, "--hourly", "2", "--dry-run")
        self.assertEqual((True, 2), (preview["dry_run"], preview["hourly"]))
        self.assertTrue(preview["removed_snapshots"])
        self.assertLessEqual(set(preview["removed_snapshots"]), set(os.listdir(b / ".snapshots")))
        changed = self.ctl("snapshot", "schedule", b, "--hourly", "2")
        self.assertIn(f"volume {b} keeps 2 hourly snapshots", changed.stdout)
        self.ctl("volume", "rollback", a, held, "--discard", "--yes")
        (a / "file").write_text("second")
        self.bed.umount("a")
        self.await_replacement(b, 2, [manual, held])
        self.bed.mount("a")

        self.ctl("snapshot", "schedule", a, "--off")
        self.eventually({}, lambda: Records(self.bed).read("job/"))
        names = self.names(a)
        self.assertEqual(["first", "first", "second"],
                         [(a / ".snapshots" / name / "file").read_text() for name in (*names[:2], names[-1])])
        self.assertEqual([], self.report("snapshot", "schedule", self.a)["schedules"])
        row, = self.report("snapshot", "schedule", a)["schedules"]
        self.assertEqual((0, len(names) - 1, self.snapshots(a)[-1]["created"]),
                         (row["hourly"], row["snapshots"], row["newest"]))
        self.ctl("hold", "release", a / ".snapshots" / held, "audit")
        self.ctl("check", self.a, "--device", self.bed.device)


@testbed.etcfs_only
class Restore(CtlCase):
    nodes = ("a",)
    device_size = "64M"

    def test_a_restored_filesystem_has_its_holds_and_follows_its_schedules(self):
        volume, file = self.a / "v", self.bed.dir / "backup"
        self.ctl("volume", "create", volume)
        (volume / "file").write_text("data")
        self.ctl("hold", "place", volume, "production")
        first = self.report("snapshot", "schedule", volume, "--weekly", "4")
        self.assertRegex(first["created_snapshots"][0], r"^auto-\d{8}T\d\dZ$")
        self.ctl("snapshot", "schedule", volume, "--daily", "7")
        self.ctl("backup", self.a, file)
        self.bed.kill("a")
        self.bed.stop_member(0)
        shutil.rmtree(self.bed.dir / "etcd-0")
        self.bed.start_etcd()
        self.ctl("restore", file, "--etcd", self.bed.endpoints, "--device", self.bed.device, "--yes", "--ttl", "0.5s")
        self.bed.mount("a")
        restored, = self.report("volume", "list", self.a)["volumes"]
        self.assertEqual((["production"], {"hourly": 0, "daily": 7, "weekly": 4}),
                         (restored["holds"], restored["schedule"]))
        self.eventually(["data"], lambda: [path.read_text() for path in (volume / ".snapshots").glob("auto-*/file")])


if __name__ == "__main__":
    testbed.main()
