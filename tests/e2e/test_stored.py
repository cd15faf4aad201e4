#!/usr/bin/env python3
"""What a release has stored opens with every byte and attribute, and stays usable: filesystems, dumps and backups."""

import errno
import fcntl
import itertools
import json
import os
import pathlib

import testbed
from ctl_case import CtlCase
from test_checksums import DAMAGED, Damage
from test_dump import overwrite
from test_replication import everything
from testbed import stored_filesystem
from testbed.workers import opened

ARCHIVES = pathlib.Path(__file__).with_name("stored")
BLOCK = 4096
MONDAY, TUESDAY = (f"volumes/home/.snapshots/{name}" for name in ("monday", "tuesday"))


class StoredCase(CtlCase):
    def assert_tree(self, expected, top, part=dict):
        expected, found = part(expected), part(stored_filesystem.manifest_of(top))
        self.assertEqual(sorted(expected), sorted(found))
        for path, entry in expected.items():
            self.assertEqual(entry, found[path], repr(path))

    def check(self):
        self.bed.ctl("check", "--device", self.bed.device)

    def stored(self, name):
        return json.loads((self.bed.dir / "volumes.json").read_text())[name]

    def assert_rows(self, expected, found, ignored=frozenset()):
        """A later release may add fields."""
        self.assertEqual(sorted(expected), sorted(found))
        for key, row in expected.items():
            self.assertEqual(*({field: one[field] for field in row.keys() - ignored} for one in (row, found[key])))

    def assert_listing(self, top, kind):
        self.assert_rows(self.stored(kind + "s"), stored_filesystem.listing(top, kind))

    def count_until_refused(self, change):
        for count in itertools.count():
            try:
                change(count)
            except OSError as error:
                self.assertEqual(errno.EDQUOT, error.errno)
                return count


@testbed.etcfs_only
class Redirect1(StoredCase):
    nodes = ("a", "b")
    mkfs_args = ("0.1.0", "redirect")  # each archive gets its own bed
    record_kinds = {"x", "orphan", "lock", "hold", "plock", "beat"}

    @classmethod
    def set_up_nodes(cls, bed):
        bed.start_etcd()
        cls.manifest = stored_filesystem.restore(bed, ARCHIVES / f"{'-'.join(cls.mkfs_args)}.tar.xz")

    def remove_everything(self):
        testbed.run(["rm", "-r", *self.b.iterdir()])

    def modify(self, *more_names):
        """Overwrites and extends files of every layout on node a, and reads them on node b."""
        for name in ("data/size-0", "data/size-4097", "data/holes", "data/fragmented", "data/unwritten",
                     "data/beyond-end", "data/truncated", "names/link", "busy/locked", "busy/overwritten",
                     *more_names):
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
        self.assertLessEqual(self.record_kinds, stored_filesystem.record_kinds(self.bed))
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

        self.remove_everything()
        self.eventually(0, lambda: (space := os.statvfs(self.b)).f_blocks - space.f_bfree, 60)


class InPlace1(Redirect1):
    mkfs_args = ("0.1.0", "in-place")


class Redirect2(Redirect1):
    mkfs_args = ("0.2.0", "redirect")
    record_kinds = Redirect1.record_kinds | {"stamp", "volume", "vfam", "quota", "snapshot", "snapname", "snapmap",
                                             "pin", "clone", "backup"}

    def assert_snapshots(self, top):
        self.assertEqual(2, len(trees := self.stored("trees")))
        for path, tree in trees.items():
            self.assert_tree(tree, top / path, stored_filesystem.renumbered)  # st_ino in a snapshot is not stored

    def assert_room(self, name):
        """The volume accepts exactly what it had room for. Afterwards it is as before, but for its root's times."""
        volume, = (row for row in self.stored("volumes").values() if row["name"] == name)
        top = self.a / volume["path"]
        with opened(top / ("last" if name == "home" else "file"), os.O_WRONLY | os.O_APPEND) as fd:
            size = os.fstat(fd).st_size
            blocks = self.count_until_refused(lambda _: os.write(fd, bytes(BLOCK)))
            os.ftruncate(fd, size)
        inodes = self.count_until_refused(lambda i: os.mkfifo(top / f"new{i}"))
        self.assertEqual((volume["limit_bytes"] - volume["used_bytes"], volume["limit_inodes"] - volume["used_inodes"]),
                         (blocks * BLOCK, inodes))
        for i in range(inodes):
            os.unlink(top / f"new{i}")

    def assert_features(self):
        for words in (("hold", "place", self.b / MONDAY, "audit"),
                      ("snapshot", "schedule", self.b / "volumes/home", "--hourly", "1")):
            self.refused("lacks the feature 'retention'; run etcfsctl upgrade", *words)
        for words in (("rollback", self.b / MONDAY), ("rename", self.b / "volumes/home", "other"),
                      ("flatten", self.b / "volumes/clone"), ("set", self.b / "volumes/home", "--read-only")):
            self.refused("lacks the feature 'volume-changes'; run etcfsctl upgrade", "volume", *words)

    def modify(self):
        self.assert_listing(self.a, "volume")
        self.assert_listing(self.b, "snapshot")
        self.assert_features()
        self.assert_snapshots(self.a)
        for name in ("home", "full"):
            self.assert_room(name)
        self.expect_change("volumes/home", "volumes/home/last", "volumes/full/file")
        super().modify("volumes/home/fragmented", "volumes/clone/changed", "volumes/survivor/borrowed")
        self.assert_snapshots(self.b)
        self.ctl("restore", self.bed.dir / "backup.etcfs", "--check", "--device", self.bed.device)

    def build_on_snapshots(self):
        """Uses them as the origin of a clone, and as the base of an old and a new dump."""
        trees, monday = self.stored("trees"), self.b / "volumes/home/.snapshots/monday"
        self.ctl("volume", "clone", monday, "new-clone", "--parent", self.b)
        self.assert_tree(trees[MONDAY], self.b / "new-clone", stored_filesystem.dumped_part)
        self.ctl("volume", "dump", self.b / TUESDAY, "--since", "monday", "--file", self.bed.dir / "new.inc")
        for name, sources in (("on-snapshot", ("--base", monday, "--file", self.bed.dir / "tuesday.inc")),
                              ("on-dump", ("--file", self.bed.dir / "monday.tar", "--file", self.bed.dir / "new.inc"))):
            self.ctl("volume", "restore", self.b, name, *sources)
            self.assert_tree(trees[TUESDAY], self.b / name, stored_filesystem.dumped_part)

    def schedule_beside_old_snapshots(self):
        """New snapshots share their pins. Those of the release keep their own."""
        home = self.b / "volumes/home"
        self.ctl("hold", "place", self.b / MONDAY, "audit")
        self.ctl("snapshot", "schedule", home, "--weekly", "1")
        self.ctl("snapshot", "create", home, "new")
        self.ctl("snapshot", "remove", home, "new", "--wait")
        self.assertIn("hold 'audit'", self.ctl("volume", "remove", home, "--yes", "--force", status=1).stderr)
        self.ctl("hold", "release", self.b / MONDAY, "audit")
        self.assert_snapshots(self.b)

    def roll_back_to_an_old_snapshot(self):
        self.ctl("volume", "rollback", self.b / MONDAY, "--discard", "--yes", "--wait")
        self.ctl("volume", "flatten", self.b / "volumes/home")
        self.assert_tree(self.stored("trees")[MONDAY], self.b / "volumes/home", stored_filesystem.dumped_part)
        self.assert_snapshots(self.b)

    def remove_everything(self):
        self.schedule_beside_old_snapshots()
        if self.mkfs_args[1] == "redirect":  # dumps do not depend on the mode
            self.build_on_snapshots()
        else:
            self.roll_back_to_an_old_snapshot()
        for volume in stored_filesystem.listing(self.b, "volume").values():
            self.ctl("volume", "remove", self.b / volume["path"], "--yes", "--force")
        backup, = (row for row in self.stored("snapshots").values() if row["name"].startswith("backup-"))
        self.ctl("snapshot", "remove", self.b, backup["name"])
        super().remove_everything()


class InPlace2(Redirect2):
    mkfs_args = ("0.2.0", "in-place")


class Redirect3(Redirect2):
    mkfs_args = ("0.3.0", "redirect")

    def assert_features(self):
        for verb in ("place", "release"):
            self.ctl("hold", verb, self.b / MONDAY, "audit")


class InPlace3(Redirect3):
    mkfs_args = ("0.3.0", "in-place")


class Redirect4(Redirect3):
    mkfs_args = ("0.4.0", "redirect")


class InPlace4(Redirect3):
    mkfs_args = ("0.4.0", "in-place")


@testbed.etcfs_only
class Files2(StoredCase):
    """The backup file and the dumps, with the stored device and an empty etcd."""

    mkfs_args = ("0.2.0",)

    @classmethod
    def set_up_nodes(cls, bed):
        bed.start_etcd()
        stored_filesystem.unpack(bed, ARCHIVES / f"{cls.mkfs_args[0]}-redirect.tar.xz")

    def test_restore(self):
        self.bed.ctl("restore", self.bed.dir / "backup.etcfs", "--device", self.bed.device, "--ttl", "0.5", "--yes")
        self.check()
        expected = self.stored("backup")
        for name in ("data/unwritten", "data/beyond-end"):  # a backup drops preallocated blocks
            expected[name]["blocks"] = sum(-(-end // BLOCK) - start // BLOCK
                                           for start, end in expected[name]["data"]) * BLOCK // 512
        self.assert_tree(expected, self.bed.mount("a", *stored_filesystem.MOUNT_ARGS))
        limits = [{row["name"]: (row["limit_bytes"], row["limit_inodes"]) for row in volumes.values()}
                  for volumes in (self.stored("volumes"), stored_filesystem.listing(self.a, "volume"))]
        self.assertEqual(*limits)

        files = []
        for name, snapshot in (("monday.tar", MONDAY), ("tuesday.inc", TUESDAY)):
            files += ["--file", self.bed.dir / name]
            volume = self.report("volume", "restore", self.a, name, *files)
            self.assertEqual(limits[0]["home"], (volume["limit_bytes"], volume["limit_inodes"]))
            self.assert_tree(self.stored("trees")[snapshot], self.a / name, stored_filesystem.dumped_part)


class Files3(Files2):
    mkfs_args = ("0.3.0",)


class Files4(Files2):
    mkfs_args = ("0.4.0",)


@testbed.etcfs_only
class Features3(StoredCase, Damage):
    """What stored/features.py has made: one directory for use before the upgrade, and one for use after it."""

    nodes = ("a",)
    mkfs_args = ("0.3.0", "features")
    crc32c_blocks = 106

    @classmethod
    def set_up_nodes(cls, bed):
        bed.start_etcd()
        cls.manifest = stored_filesystem.restore(bed, ARCHIVES / f"{'-'.join(cls.mkfs_args)}.tar.xz")

    def setUp(self):
        self.assertLessEqual({"ownlimit", "ownmark", "ownquota", "chain", "lineage", "lock"},
                             stored_filesystem.record_kinds(self.bed))
        self.check()
        self.bed.mount("a", *stored_filesystem.MOUNT_ARGS, "--scrub-interval", "0")  # it would see the damage

    def assert_report(self, expected, *words, ignored=frozenset()):
        found, = (value for value in stored_filesystem.report(self.a, *words).values() if isinstance(value, list))
        self.assert_rows(dict(enumerate(expected)), dict(enumerate(found)), ignored)

    def assert_snapshot(self, path):
        self.assert_tree(self.stored("trees")[str(path.relative_to(self.a))], path, stored_filesystem.renumbered)

    def assert_schedule_goes_on(self, top):
        """The mount takes the snapshot that is due. Of the two stored ones, only the held one stays."""
        volume = top / "scheduled"
        held, expired = sorted(pathlib.Path(path).name for path in self.stored("trees")
                               if (self.a / path).is_relative_to(volume))
        self.eventually([(True, False), (False, True)],
                        lambda: [(name == held, name > expired) for name in self.snapshots(volume)])

    def assert_as_stored(self):
        def without_numbers_of_replicas(manifest):
            numbers = stored_filesystem.renumbered(manifest)
            return {path: numbers[path] if {"replica", "partial"} & set(path.split("/")) else entry
                    for path, entry in manifest.items()}

        def lasting(snapshots):
            return {key: row for key, row in snapshots.items() if row["holds"] or not row["scheduled"]}

        self.assert_tree(self.manifest, self.a, without_numbers_of_replicas)
        self.assert_listing(self.a, "volume")
        snapshots = lasting(self.stored("snapshots"))
        self.assert_rows(snapshots, lasting(stored_filesystem.listing(self.a, "snapshot")))
        for row in snapshots.values():
            if not row["removed"]:
                self.assert_snapshot(self.a / row["path"])
        self.assert_report(self.stored("holds"), "hold", "list", self.a)
        self.assert_report(self.stored("replicas"), "volume", "replicas", self.a, ignored={"lag_seconds"})

    def use_checksums(self, top):
        self.expect_error("a", DAMAGED)
        for name, block in (("in-record", 3), ("in-block", 70)):
            data = (path := top / "sums" / name).read_bytes()
            place = self.flip(path, block)
            for damaged in (path, top / "sums/.snapshots/s" / name):
                self.assertEqual([block], self.bad_blocks(damaged, data, os.O_DIRECT), damaged)
            self.flip_block(place)

    def use_holds(self, top):
        remove = "volume", "remove", "--yes", "--force"
        self.refused("volume 'held' is protected by the hold 'production'", *remove, top / "held")
        for words in ((*remove, top / "has-held"), ("snapshot", "remove", top / "has-held", "s")):
            self.refused("snapshot 's' is protected by the holds 'audit', 'case 7'", *words)
        self.ctl("hold", "release", top / "held", "production")
        self.ctl(*remove, top / "held")

    def use_quotas(self, top):
        volume, owners = top / "owners", self.stored("owners")[top.name]
        self.assert_report(owners, "quota", "report", volume, ignored={"name"})
        user, group = (owner for owner in owners if owner["limit_bytes"])
        for owner, ids in ((user, (user["id"], -1)), (group, (-1, group["id"]))):
            def give_a_file(number):
                os.mkfifo(path := volume / f"{owner['kind']}{number}")
                os.chown(path, *ids)

            with opened(volume / owner["kind"], os.O_WRONLY | os.O_APPEND) as fd:
                blocks = self.count_until_refused(lambda _: os.write(fd, bytes(BLOCK)))
            self.assertEqual((owner["limit_bytes"] - owner["used_bytes"], owner["limit_inodes"] - owner["used_inodes"]),
                             (blocks * BLOCK, self.count_until_refused(give_a_file)))

    def use_rollback(self, top):
        """The volume borrows the blocks of its origin, and outlives it."""
        volume = top / "rolled-back"
        content = bytearray((volume / "changed").read_bytes())
        content[100_000:106_000] = os.urandom(6000)
        overwrite(volume / "changed", 100_000, content[100_000:106_000])
        self.assert_snapshot(volume / ".snapshots/origin")
        self.ctl("snapshot", "remove", volume, "origin")
        self.assertEqual([], self.bad_blocks(volume / "changed", content, os.O_DIRECT))
        self.assert_snapshot(volume / ".snapshots/undone")

    def use_replica(self, top):
        source, replica = top / "source", top / "replica"
        history = [row["name"] for row in sorted(self.stored("snapshots").values(), key=lambda row: -row["id"])
                   if row["path"] and (self.a / row["path"]).is_relative_to(replica)]  # the oldest first
        self.assert_errno(errno.EROFS, (replica / "new").touch)
        overwrite(source / "changed", 2 * BLOCK, os.urandom(BLOCK))
        sent = self.replicate(source, replica)
        self.assertEqual((self.shown(replica), BLOCK), (sent["since"], sent["data_bytes"]))
        self.assertEqual(sorted([*history[1:], sent["snapshot"]]), self.snapshots(replica))  # as --keep 3 has left it
        self.assertEqual(files := everything(source), everything(replica))
        promoted = self.report("volume", "promote", replica)
        self.assertEqual((8 << 20, 50, files), (promoted["limit_bytes"], promoted["limit_inodes"], everything(replica)))
        (replica / "new").write_text("writable")

    def shown(self, replica):
        link, = (link for link in self.stored("replicas") if self.a / link["path"] == replica)
        return link["snapshot"]

    def resume_transfer(self, top):
        source, replica = top / "interrupted", top / "partial"
        volume, = (row for row in self.stored("volumes").values() if self.a / row["path"] == replica)
        staged = self.manifest[f".etcfs-replication/{volume['lineage']:010x}"]["size"]
        sent = self.replicate(source, replica)
        self.assertEqual((staged, self.shown(replica)), (sent["resumed_bytes"], sent["since"]))
        self.assertLess(sent["sent_bytes"], (source / "large").stat().st_size * 2 // 3)
        self.assertEqual(everything(source), everything(replica))

    def steps(self):
        return [self.use_checksums, self.use_holds, self.use_quotas, self.use_rollback, self.use_replica,
                self.resume_transfer]

    def use(self, top):
        for step in self.steps():
            with self.subTest(f"{step.__name__} {top.name} the upgrade"):
                step(top)

    def follow_the_upgrade_steps(self, top):
        """They convert the checksums, and keep the owners at their limits."""
        files = {path: path.read_bytes() for path in (top / "sums").iterdir()}
        report = self.report("checksum", "add", top / "sums")
        self.assertEqual((0, self.crc32c_blocks * BLOCK), (report["added_bytes"], report["converted_bytes"]))
        for path, data in files.items():
            self.assertEqual([], self.bad_blocks(path, data, os.O_DIRECT))
        self.ctl("quota", "recount", top / "owners")
        for name in ("user", "group"):
            self.assert_errno(errno.EDQUOT, overwrite, top / "owners" / name, 1 << 20, b"x")

    def test_read_and_use(self):
        before, after = self.a / "before", self.a / "after"
        for top in (before, after):
            self.assert_schedule_goes_on(top)
        self.assert_as_stored()
        self.use(before)
        self.assertIn("xxh3", self.report("upgrade", self.a)["features"])
        self.use(after)
        self.follow_the_upgrade_steps(after)
        self.ctl("scrub", "start", self.a, "--wait", "--rate", "0", "--data-rate", "0")
        self.bed.umount("a")


class Features4(Features3):
    mkfs_args = ("0.4.0", "features")
    crc32c_blocks = 0

    def use_clusters(self, top):
        """A write to a hole takes a cluster. One to a cluster that the snapshot shares leaves the snapshot as it is."""
        image = top / "disks/image"
        content, before = bytearray(image.read_bytes()), image.stat().st_blocks
        for offset in (10 << 20, 20 << 20, 5000):
            content[offset:offset + 100] = os.urandom(100)
            overwrite(image, offset, content[offset:offset + 100])
        self.ctl("sync", self.a)
        self.assertEqual(64 << 10, (image.stat().st_blocks - before) * 512)
        self.assertTrue(content == image.read_bytes())
        for name in ("disks", "journal"):
            self.assert_snapshot(top / name / ".snapshots/group")

    def use_adopted_blocks(self, top):
        """The heir has adopted one file, and borrows the other together with its sibling."""
        self.assertEqual([{False}, {True}], [{extent["borrowed"] for extent in self.extents(top / "heir" / name)}
                                             for name in ("own", "shared")])
        files = {path: bytearray(path.read_bytes()) for path in (top / "heir").iterdir()}
        for path, data in files.items():
            data[5000:6000] = os.urandom(1000)
            overwrite(path, 5000, data[5000:6000])
        self.ctl("volume", "remove", top / "sibling", "--yes", "--wait")
        for path, data in files.items():
            self.assertEqual([], self.bad_blocks(path, data, os.O_DIRECT))

    def use_receive_limit(self, top):
        (large := top / "source/large").write_bytes(os.urandom(2 << 20))
        self.refused("--receive-limit", "volume", "replicate", top / "source", top / "replica")
        large.unlink()

    def steps(self):
        return [self.use_clusters, self.use_adopted_blocks, self.use_receive_limit, *super().steps()]


if __name__ == "__main__":
    testbed.main()
