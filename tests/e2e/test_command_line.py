#!/usr/bin/env python3
"""The commands for volumes and snapshots accept the same operands and options, and can preview a removal."""

import os

import testbed
from test_volumes import VolumeCase


class CommandLine(VolumeCase):
    nodes = ("a",)

    def setUp(self):
        super().setUp()
        self.volume, = self.create("v")
        (self.volume / "file").write_text("monday")
        self.monday = self.volume / ".snapshots/monday"
        self.ctl("snapshot", "create", self.monday, "-y")
        (self.volume / "file").write_text("tuesday")

    def test_a_snapshot_is_a_path_or_a_volume_and_a_name(self):
        dump = self.bed.dir / "dump"
        for number, snapshot in enumerate(([self.monday], [self.volume, "monday"])):
            self.ctl("volume", "clone", *snapshot, f"clone-{number}")
            self.ctl("volume", "dump", *snapshot, "--file", dump)
            self.ctl("volume", "restore", self.a / f"restored-{number}", "--file", dump)
            for name in ("clone", "restored"):
                self.assertEqual("monday", (self.a / f"{name}-{number}/file").read_text())
            self.assertEqual(["monday"], [s["name"] for s in self.report("snapshot", "list", *snapshot)["snapshots"]])
            self.assertEqual("snapshot", self.report("hold", "place", *snapshot, "tag")["kind"])
            self.assertEqual(["tag"], [hold["tag"] for hold in self.report("hold", "list", *snapshot)["holds"]])
            self.assertEqual([], self.report("hold", "release", *snapshot, "tag")["holds"])
        self.assertEqual(["v"], [volume["name"] for volume in self.report("volume", "list", self.volume)["volumes"]])
        self.assertIn("not the name", self.ctl("volume", "clone", self.volume, "../x", "new", status=2).stderr)
        self.assertIn("No such file", self.ctl("volume", "dump", self.volume, "sunday", status=2).stderr)

    def test_likely_slips_keep_their_meaning_and_get_a_warning(self):
        self.assertIn("does not protect its snapshot", self.ctl("hold", "place", self.volume, "monday").stderr)
        self.assertEqual("volume", self.report("hold", "release", self.volume, "monday")["kind"])
        self.assertEqual("", self.ctl("hold", "place", self.volume, "audit").stderr)
        self.ctl("hold", "release", self.volume, "audit")
        self.assertIn("counts bytes", self.ctl("quota", "set", self.volume, "--user=7", "--size=500").stderr)
        self.assertEqual("", self.ctl("quota", "set", self.volume, "--user=7", "--size=5000000").stderr)

    def test_status_says_that_the_data_is_not_verified(self):
        self.assertIn("no scrub has verified", self.ctl("status", self.a).stdout)

    def test_show_has_all_settings(self):
        self.ctl("volume", "set", self.volume, "--size=10M", "--inodes=1M", "--overwrite=in-place")
        self.ctl("quota", "set", self.volume, "--user=7", "--inodes=1,000")
        self.ctl("snapshot", "schedule", self.volume, "--hourly=024", "--daily=08")
        shown = self.report("volume", "show", self.volume)
        self.assertEqual([10 << 20, 10**6, "in-place", {"hourly": 24, "daily": 8, "weekly": 0}, []],
                         [shown[key] for key in ("limit_bytes", "limit_inodes", "overwrite", "schedule", "replicas")])
        self.assertEqual([(7, 1000)], [(owner["id"], owner["limit_inodes"]) for owner in shown["owners"]])
        self.assertEqual("monday", shown["snapshots"][0])
        self.assertRegex(self.ctl("volume", "show", self.a, "v").stdout,
                         r"(?s)size +\S+ \S+ of 10.0 MiB.*schedule +24 hourly, 8 daily.*\nuser +7 ")

    def test_a_dry_run_names_what_would_go_and_changes_nothing(self):
        self.assertIn("would remove snapshot monday", self.ctl("volume", "remove", self.volume, "--force",
                                                               "--dry-run").stdout)
        self.assertGreater(self.report("snapshot", "remove", self.monday, "--dry-run")["exclusive_bytes"], 4096)
        self.assertIn("delete all changes", self.ctl("volume", "rollback", self.monday, "--discard",
                                                     "--dry-run").stdout)
        self.ctl("hold", "place", self.monday, "tag")
        self.refused("tag", "snapshot", "remove", self.monday, "--dry-run")
        self.ctl("hold", "release", self.monday, "tag")
        self.assertEqual(("tuesday", ["monday"]), ((self.volume / "file").read_text(), os.listdir(self.monday.parent)))
        self.assertIn("removed snapshot monday", self.ctl("volume", "remove", self.volume, "--force", "-y",
                                                          "--wait").stdout)

    def test_the_commands_for_a_local_mount_print_json(self):
        self.assertEqual({}, self.report("sync", self.a, "--yes"))
        self.assertEqual(2, self.report("defrag", self.volume / "file", self.volume / "file")["files"])
        self.assertIn("emptied_arenas", self.report("evacuate", self.a, "--used", "1%"))


if __name__ == "__main__":
    testbed.main()
