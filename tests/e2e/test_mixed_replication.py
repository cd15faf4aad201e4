#!/usr/bin/env python3
"""Replication between a filesystem of this build (node a) and one of a release (node b), each with its own etcd.

`./dev suite mixed` runs this for releases from 0.3.0 on.
"""

import errno
import os

import mixed_case
import testbed
from mixed_case import MixedCase, program, receiver
from test_checksums import BLOCK, Damage
from test_dump import MIB, overwrite, populate
from test_replication import everything


class Sites(MixedCase, Damage):
    """Each site runs only its own programs, and has all the features that they know."""

    nodes = ("a",)
    sender = destination = None  # the versions

    @classmethod
    def set_up_nodes(cls, bed):
        cls.beds["release"] = old = testbed.Testbed.temporary(cls.deadline_s, fs="release")
        for version, site in (("a", bed), ("b", old)):
            site.start_etcd()
            site.make_device(cls.device_size)
            testbed.run([program(version), "mkfs", "--etcd", site.endpoints, "--fs", site.fs, "--device", site.device])
            site.mount(version)

    def setUp(self):
        self.b = self.beds["release"].mountpoint("b")
        for version in "ab":
            self.addCleanup(self.remove_all, getattr(self, version))
            self.addCleanup(self.command, version, "check", getattr(self, version))
        self.volume, self.replica = getattr(self, self.sender) / "home", getattr(self, self.destination) / "standby"
        self.on(self.volume, "volume", "create", self.volume, "--size", "100M", "--inodes", 1000)

    def version_at(self, path):
        return "a" if path.is_relative_to(self.a) else "b"

    def on(self, path, *args):
        """Runs the etcfsctl of that path's site."""
        return self.report_of(self.version_at(path), *args)

    def transfer(self, volume, replica, *options, cut_after=0):
        """The arguments of command() for a run."""
        return (self.version_at(volume), "volume", "replicate", volume, replica,
                *receiver(self.version_at(replica), cut_after), *options)

    def send(self, volume, replica, *options):
        sent = self.report_of(*self.transfer(volume, replica, *options))
        self.assertEqual(everything(volume), everything(replica))
        for path, role in ((volume, "source"), (replica, "copy")):
            link, = self.on(path, "volume", "replicas", path)["replicas"]
            self.assertEqual((role, sent["snapshot"], False), (link["role"], link["snapshot"], link["unfinished"]))
        return sent

    def fail_to_send(self, cause, volume, replica, *options, cut_after=0):
        version, *args = self.transfer(volume, replica, *options, cut_after=cut_after)
        self.refused_by(version, cause, *args)

    def interrupt(self, volume, replica, *options):
        """Leaves a part of a new file at the destination, whose files stay."""
        look, before = (everything, everything(replica)) if replica.exists() else (os.listdir, [])
        (volume / "large").write_bytes(os.urandom(6 * MIB))
        self.fail_to_send("closed the connection", volume, replica, *options, cut_after=7 * MIB // 2)
        self.assertEqual(before, look(replica))
        self.assertTrue(self.link(volume)["unfinished"])

    def resume(self, volume, replica, *options):
        (volume / "later").write_bytes(os.urandom(10))
        sent = self.send(volume, replica, *options)
        self.assertGreater(sent["resumed_bytes"], 2 * MIB)
        self.assertLess(sent["sent_bytes"] + sent["resumed_bytes"], 6 * MIB + 50_000)
        return sent

    def replace_with_another_volume(self):
        """Returns the result of --full, and the snapshot that the replica has shown before."""
        other = self.volume.with_name("other")
        self.on(other, "volume", "create", other)
        (other / "only here").write_text("text")
        replaced = self.send(other, self.replica)["snapshot"]
        (self.volume / "file").write_text("new")
        self.fail_to_send("--full", self.volume, self.replica)
        done = self.command(*self.transfer(self.volume, self.replica, "--full"))
        self.assertEqual(everything(self.volume), everything(self.replica))
        return done, replaced


class EitherDirection:
    def test_full_and_incremental(self):
        volume, replica = self.volume, self.replica
        populate(volume)
        first = self.send(volume, replica)
        self.assertIsNone(first["since"])
        overwrite(volume / f"dir/size-{3 * MIB + 7}", MIB, os.urandom(2 * BLOCK))
        (volume / "dir").rename(volume / "moved")
        (volume / "fifo").unlink()
        os.chown(volume / "second", 5, 6)
        second = self.send(volume, replica)
        self.assertEqual((first["snapshot"], 2 * BLOCK), (second["since"], second["data_bytes"]))
        self.assertEqual(0, self.send(volume, replica)["data_bytes"])
        self.assertEqual((1, 2), (len(self.snapshots(volume)), len(self.snapshots(replica))))
        self.assert_errno(errno.EROFS, (replica / "new").touch)

    def test_interrupted_transfers_resume(self):
        for _ in range(2):  # a full one, and an incremental one
            self.interrupt(self.volume, self.replica)
            self.resume(self.volume, self.replica)

    def test_promotion_and_reversal(self):
        volume, replica = self.volume, self.replica
        populate(volume)
        self.send(volume, replica)
        for turn in range(2):  # the second one restores the first direction
            replicated = everything(volume)
            (volume / "unreplicated").write_text(str(turn))
            abandoned = everything(volume)
            promoted = self.on(replica, "volume", "promote", replica)
            self.assertEqual((100 * MIB, 1000), (promoted["limit_bytes"], promoted["limit_inodes"]))
            self.assertEqual(replicated, everything(replica))
            self.fail_to_send("has been promoted", volume, replica)

            volume, replica = replica, volume
            self.fail_to_send("--reverse", volume, replica)
            self.interrupt(volume, replica, "--reverse")
            kept = self.resume(volume, replica, "--reverse")["kept_snapshot"]
            self.assertEqual(abandoned, everything(replica / ".snapshots" / kept))
            self.assert_errno(errno.EROFS, (replica / "new").touch)
            overwrite(volume / "large", MIB, os.urandom(BLOCK))
            self.assertEqual(BLOCK, self.send(volume, replica)["data_bytes"])

    def test_a_rollback_of_the_source_sends_no_data_again(self):
        populate(self.volume)
        self.on(self.volume, "snapshot", "create", self.volume, "early")
        (self.volume / "fifo").unlink()
        self.send(self.volume, self.replica)
        self.on(self.volume, "volume", "rollback", self.volume / ".snapshots/early", "--wait")
        self.assertEqual(0, self.send(self.volume, self.replica)["data_bytes"])

    def test_keep(self):
        names = []
        for number in range(4):
            (self.volume / "file").write_text(str(number))
            names.append(self.send(self.volume, self.replica, "--keep", 3)["snapshot"])
        self.assertEqual(sorted(names[1:]), self.snapshots(self.replica))


class FromTheRelease(EitherDirection, Sites):
    sender, destination = "b", "a"

    def test_full_keeps_the_replaced_files(self):
        done, _ = self.replace_with_another_volume()
        kept, = (self.replica / ".snapshots").glob("before-full-*")
        self.assertIn(kept.name, done.stdout)
        self.assertEqual("text", (kept / "only here").read_text())

    def test_the_settings_of_the_destination_apply(self):
        names = [self.send(self.volume, self.replica)["snapshot"]]
        self.ctl("volume", "set", self.replica, "--min-keep", "3", "--receive-limit", "1M")
        for number in range(2):
            (self.volume / "file").write_text(str(number))
            names.append(self.send(self.volume, self.replica, "--keep", 1)["snapshot"])
        self.assertEqual(sorted(names), self.snapshots(self.replica))
        before = everything(self.replica)
        (self.volume / "file").write_bytes(os.urandom(2 * MIB))
        self.fail_to_send("--receive-limit", self.volume, self.replica)
        self.assertEqual(before, everything(self.replica))
        self.ctl("volume", "set", self.replica, "--receive-limit", "none")
        self.send(self.volume, self.replica)


class ToTheRelease(EitherDirection, Sites):
    sender, destination = "a", "b"

    def test_a_volume_with_newer_settings_sends_its_files(self):
        self.ctl("volume", "set", self.volume, "--overwrite", "in-place", "--cluster-size", "256K")
        self.ctl("quota", "set", self.volume, "--user", "5", "--size", "1M")
        self.ctl("snapshot", "schedule", self.volume, "--weekly", "1")
        (disk := self.volume / "disk").touch()
        for offset in (5 * MIB, 5 * MIB + 9 * BLOCK, 100):
            overwrite(disk, offset, os.urandom(5000))
            self.send(self.volume, self.replica)
        self.on(self.replica, "volume", "promote", self.replica)
        self.assertEqual(everything(self.volume), everything(self.replica))


class FromRelease3(Sites):
    sender, destination = "b", "a"

    def test_the_release_refuses_newer_options(self):
        for option in ("--snapshots", "--dry-run"):
            self.assertIn(option, self.command(*self.transfer(self.volume, self.replica, option), status=2).stderr)
        self.assertEqual(([], []), (self.snapshots(self.volume), os.listdir(self.a)))


class ToRelease3(Sites):
    sender, destination = "a", "b"

    def test_full_warns_that_the_replaced_files_will_go(self):
        done, replaced = self.replace_with_another_volume()
        self.assertIn("hold the replica's previous snapshot now", done.stderr)
        self.assertEqual("text", (self.replica / ".snapshots" / replaced / "only here").read_text())

    def test_snapshots_is_refused_after_the_current_files(self):
        (self.volume / "file").write_text("old")
        self.ctl("snapshot", "create", self.volume, "own")
        (self.volume / "file").write_text("new")
        self.fail_to_send("the replica is current, but the destination runs release 0.3, which lacks --snapshots",
                          self.volume, self.replica, "--snapshots")
        self.assertEqual(everything(self.volume), everything(self.replica))
        self.assertEqual("old", (self.volume / ".snapshots/own/file").read_text())
        self.assertEqual(0, self.send(self.volume, self.replica)["data_bytes"])

    def assert_refused_without_effect(self, verb, *options):
        (self.volume / "file").write_text("first")
        self.send(self.volume, self.replica)
        (self.volume / "file").write_text("second")

        def state():
            return [(everything(path), self.snapshots(path)) for path in (self.volume, self.replica)]

        before = state()
        errors = self.ctl("volume", verb, self.volume, self.replica, *receiver("b"), *options, status=1).stderr
        self.assertEqual(before, state())
        self.assertEqual(BLOCK, self.send(self.volume, self.replica)["data_bytes"])
        self.assertIn("release 0.3", errors)

    def test_a_dry_run_is_refused(self):
        self.assert_refused_without_effect("replicate", "--dry-run")

    def test_a_repair_is_refused(self):
        self.assert_refused_without_effect("repair", "--all")


if __name__ == "__main__":
    mixed_case.main()
