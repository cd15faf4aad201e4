#!/usr/bin/env python3
"""User and group quotas through etcfsctl, on several nodes. sim/volumes/owners_test.cc has the races."""

import collections
import errno
import itertools
import os
import pathlib
import re
import shutil
import time

import testbed
from ctl_case import CtlCase
from test_volumes import BLOCK, MIB, overwrite, write_until
from testbed.linux_calls import as_user, outcome
from testbed.raw_records import Records, message
from testbed.workers import Counters, Team, opened

ANN, BOB, CAROL, STAFF = 61001, 61002, 61003, 61500


def fill(uid, path, chunk=BLOCK):
    return as_user(uid, write_until, errno.EDQUOT, path, bytes(chunk))


def files_by_owner(top):
    """What the report must show, from stat. The files have no holes."""
    usage = collections.defaultdict(lambda: (0, 0))
    for status in {status.st_ino: status for status in map(os.lstat, [top, *top.rglob("*")])}.values():
        for owner in (("user", status.st_uid), ("group", status.st_gid)):
            usage[owner] = usage[owner][0] + status.st_blocks * 512, usage[owner][1] + 1
    return dict(usage)


@testbed.etcfs_only
class QuotaCase(CtlCase):
    nodes = ("a", "b")
    device_size = "64M"

    def setUp(self):
        self.bed.dir.chmod(0o755)
        self.on_a, self.on_b = self.a / "v", self.b / "v"

    def create(self):
        self.ctl("volume", "create", self.on_a)
        self.on_a.chmod(0o777)

    def limit(self, kind, owner, *limits, volume=None):
        return self.ctl("quota", "set", volume or self.on_a, f"--{kind}", str(owner), *limits)

    def owners(self, volume=None):
        for node in self.nodes:
            self.ctl("sync", self.bed.mountpoint(node))
        return {(owner["kind"], owner["id"]): owner
                for owner in self.report("quota", "report", volume or self.on_b)["owners"]}

    def usage(self, volume=None):
        return {key: (owner["used_bytes"], owner["used_inodes"])
                for key, owner in self.owners(volume).items() if owner["used_inodes"]}

    def assert_exact(self, volume=None):
        self.eventually(files_by_owner(volume or self.on_b), lambda: self.usage(volume))


class VolumeCase(QuotaCase):
    """Each test gets a new volume, whose removal must leave no usage records."""

    def setUp(self):
        super().setUp()
        self.create()

    def tearDown(self):
        self.ctl("check", self.a)
        for volume in reversed(self.report("volume", "list", self.a)["volumes"]):
            if not volume["removing"]:
                self.ctl("volume", "remove", volume["path"], "--yes", "--force", "--wait")
        self.eventually({}, lambda: Records(self.bed).read("own"))


class Quotas(VolumeCase):
    def test_limits_hold_across_nodes_and_only_for_their_owner(self):
        self.limit("user", ANN, "--size", "1M", "--inodes", "3")
        as_user(ANN, overwrite, self.on_a / "first", bytes(MIB // 4))
        self.assertEqual(3 * MIB // 4, fill(ANN, self.on_b / "second"))
        as_user(ANN, os.mkdir, self.on_a / "dir")
        for volume in (self.on_a, self.on_b):
            for call in (pathlib.Path.touch, os.mkdir, os.mkfifo, lambda path: os.symlink("x", path)):
                self.assertEqual("EDQUOT", as_user(ANN, call, volume / "more"))
            with opened(volume / "first", os.O_WRONLY) as fd:
                self.assertEqual("EDQUOT", outcome(os.posix_fallocate, fd, MIB, BLOCK))
        self.assertIsNone(as_user(ANN, overwrite, self.on_b / "first", os.urandom(MIB // 4)))
        self.assertIsNone(as_user(ANN, os.link, self.on_a / "first", self.on_a / "link"))
        self.assertIsNone(as_user(BOB, overwrite, self.on_a / "other", bytes(2 * MIB)))
        self.assertEqual({"kind": "user", "id": ANN, "name": None, "used_bytes": MIB, "limit_bytes": MIB,
                          "used_inodes": 3, "limit_inodes": 3, "metadata_bytes": 1088,
                          "metadata_limit_bytes": 268 << 10},
                         self.owners()["user", ANN])
        self.assertEqual([["KIND", "ID", "USED", "SIZE LIMIT", "INODES", "INODE LIMIT", "NAME"],
                          ["user", str(ANN), "1.0 MiB", "1.0 MiB", "3", "3", "-"],
                          ["group", "0", "0 B", "-", "1", "-", "root"]],
                         [re.split(r"  +", line) for line in self.ctl(
                             "quota", "report", self.on_a, "--user", str(ANN), "--group", "root").stdout.splitlines()])

        self.assertIn("which is above the limit of 512.0 KiB", self.limit("user", ANN, "--size", "512K").stderr)
        self.limit("user", ANN, "--size", "2M", volume=self.on_b)
        self.assertEqual(MIB + MIB // 4, fill(ANN, self.on_a / "first", 16 * BLOCK))
        self.limit("user", ANN, "--size", "none", "--inodes", "none")
        self.assertEqual({}, Records(self.bed).read("own"))
        self.assertIsNone(as_user(ANN, overwrite, self.on_b / "more", bytes(MIB)))
        self.assert_exact()

    def test_the_metadata_of_an_owner_has_a_limit(self):
        def link_until_refusal(path):
            for count in range(5000):
                if (error := outcome(os.link, path, f"{path}-{count}")) is not None:
                    return count, error

        self.limit("user", ANN, "--size", "1M", "--inodes", "10")
        as_user(ANN, overwrite, self.on_a / "file", b"x")
        limit = self.owners()["user", ANN]["metadata_limit_bytes"]
        self.assertEqual((256 + 10 * 4) << 10, limit)
        self.assertEqual(((limit - 320) // 128, "EDQUOT"), as_user(ANN, link_until_refusal, self.on_b / "file"))
        self.assertEqual("EDQUOT", as_user(ANN, outcome, os.setxattr, self.on_a / "file", "user.a", bytes(200)))
        self.assertEqual("EDQUOT", as_user(ANN, outcome, os.symlink, "x", self.on_a / "link"))
        self.assertIn("of metadata", self.ctl("quota", "report", self.on_a).stderr)
        as_user(BOB, overwrite, self.on_a / "other", b"x")
        self.assertEqual("EDQUOT", outcome(os.chown, self.on_a / "other", ANN, -1))
        os.chown(self.on_a / "file", CAROL, -1)
        as_user(ANN, os.symlink, "x", self.on_b / "link")
        self.assertEqual(321, self.owners()["user", ANN]["metadata_bytes"])

    def test_a_limit_is_set_while_both_nodes_write(self):
        done, stop = Counters(2), Counters(1)

        def work(number, directory):
            directory.mkdir()
            for step in itertools.count():
                path = directory / str(step % 20)
                path.write_bytes(bytes(step % 5 * BLOCK))
                os.chown(path, ANN + step % 3, STAFF + step % 2)
                if step % 7 == 0:
                    path.unlink()
                done[number] = step
                if stop[0]:
                    return

        def progress():
            start = done[0], done[1]
            self.eventually(True, lambda: done[0] > start[0] + 25 and done[1] > start[1] + 25)

        with Team() as team:
            team.go("a", work, 0, self.on_a / "a")
            team.go("b", work, 1, self.on_b / "b")
            for size in ("4M", "none", "4M"):
                progress()
                self.limit("user", ANN, "--size", size)
            progress()
            stop[0] = 1
            team.join()
        self.assert_exact()
        self.assertEqual(4 * MIB - self.usage().get(("user", ANN), [0])[0], fill(ANN, self.on_b / "rest"))

    def test_chown_chgrp_and_setgid_directories(self):
        self.limit("user", ANN, "--size", "1M")
        self.limit("group", STAFF, "--size", "2M", "--inodes", "3")
        (self.on_a / "large").write_bytes(bytes(MIB + 1))
        self.assertEqual("EDQUOT", outcome(os.chown, self.on_b / "large", ANN, STAFF))
        self.assertEqual((0, 0), ((self.on_a / "large").stat().st_uid, (self.on_a / "large").stat().st_gid))
        os.truncate(self.on_b / "large", MIB)
        os.chown(self.on_b / "large", ANN, STAFF)
        self.assertEqual(0, fill(ANN, self.on_a / "own"))
        os.chown(self.on_b / "large", BOB, -1)
        self.assertEqual(MIB, fill(ANN, self.on_a / "own", 16 * BLOCK))

        (self.on_a / "team").mkdir()
        os.chown(self.on_a / "team", 0, STAFF)
        (self.on_a / "team").chmod(0o2777)
        self.assertEqual(MIB, fill(BOB, self.on_b / "team/shared", 16 * BLOCK))
        self.assertEqual("EDQUOT", as_user(BOB, (self.on_a / "team/more").touch))
        self.assertEqual("EDQUOT", as_user(ANN, os.chown, self.on_a / "own", -1, STAFF, groups=[STAFF]))
        self.assert_exact()

    def test_a_deleted_file_counts_until_its_last_close(self):
        self.assertEqual(None, as_user(ANN, overwrite, self.on_a / "deleted", bytes(MIB)))
        with opened(self.on_a / "deleted", os.O_RDONLY):
            (self.on_b / "deleted").unlink()
            self.ctl("sync", self.b)
            self.limit("user", ANN, "--size", "1M")
            self.assertEqual(0, fill(ANN, self.on_b / "new"))
        self.eventually(MIB, lambda: fill(ANN, self.on_b / "new", 16 * BLOCK))

    def test_a_restart_and_a_dead_node(self):
        self.limit("user", ANN, "--size", "4M")
        as_user(ANN, (self.on_b / "dirty").write_bytes, bytes(MIB))
        self.bed.kill_serving("b")
        as_user(ANN, overwrite, self.on_b / "synced", bytes(MIB))
        self.assert_exact()
        self.bed.kill("b")
        try:
            self.assertEqual(2 * MIB, fill(ANN, self.on_a / "rest", 16 * BLOCK))
        finally:
            self.bed.remount("b")
        (self.on_b / "dirty").unlink()
        self.assertEqual(3 * MIB, fill(ANN, self.on_a / "rest", 16 * BLOCK))

    def test_a_full_device(self):
        size = as_user(ANN, write_until, errno.ENOSPC, self.on_a / "filler", bytes(MIB))
        self.limit("user", ANN, "--size", "1G", volume=self.on_b)
        self.assertLess(as_user(ANN, write_until, errno.ENOSPC, self.on_b / "more", bytes(MIB)), 8 * MIB)
        self.limit("user", BOB, "--size", str(size))
        os.chown(self.on_b / "filler", BOB, -1)
        self.assert_exact()

    def test_a_clone_has_the_limits_and_its_own_usage(self):
        as_user(ANN, overwrite, self.on_a / "old", bytes(MIB))
        self.ctl("snapshot", "create", self.on_a, "s")
        self.limit("user", ANN, "--size", "2M")
        self.assertEqual(MIB, fill(ANN, self.on_a / "new", 16 * BLOCK))
        self.ctl("volume", "clone", self.on_a / ".snapshots/s", "clone")
        self.assertEqual(MIB, fill(ANN, self.b / "clone/own", 16 * BLOCK))
        (self.b / "clone/old").unlink()
        self.assertEqual(2 * MIB, fill(ANN, self.a / "clone/own", 16 * BLOCK))
        self.assert_exact(self.b / "clone")
        self.assert_exact()

    def test_limits_survive_a_rollback_and_a_rename(self):
        as_user(ANN, overwrite, self.on_a / "old", bytes(MIB))
        self.ctl("snapshot", "create", self.on_a, "s")
        self.limit("user", ANN, "--size", "2M")
        os.chown(self.on_b / "old", BOB, STAFF)
        self.assertEqual(2 * MIB, fill(ANN, self.on_b / "new", 16 * BLOCK))
        self.ctl("volume", "rollback", self.on_a / ".snapshots/s", "--keep-as", "full")
        self.assertEqual(MIB, fill(ANN, self.on_b / "new", 16 * BLOCK))
        self.assert_exact()

        self.ctl("volume", "rename", self.on_a, self.a / "w")
        self.assertEqual(0, fill(ANN, self.b / "w/more"))
        self.limit("user", ANN, "--size", "1M", volume=self.b / "w")
        self.ctl("volume", "rollback", self.b / "w/.snapshots/full", "--discard", "--yes")
        ann = self.owners(self.a / "w")["user", ANN]
        self.assertEqual((2 * MIB, MIB), (ann["used_bytes"], ann["limit_bytes"]))
        (self.a / "w/new").unlink()
        self.assertEqual(MIB, fill(ANN, self.b / "w/more", 16 * BLOCK))
        self.assert_exact(self.a / "w")

    def test_a_wrong_count_is_found_and_corrected_while_mounted(self):
        as_user(ANN, overwrite, self.on_a / "file", bytes(MIB))
        self.limit("user", ANN, "--size", "2M")
        key, = (key for key in Records(self.bed).read("ownquota/") if key.endswith(f"u/{ANN:08x}/folded"))
        Records(self.bed).set(key, message({1: 2 * 7, 2: 2 * 1}))
        wrong = f"the usage of user {ANN} is 7 blocks and 1 inodes, its files have 256 and 1"
        self.assertIn(wrong, self.ctl("check", self.a, status=1).stdout)
        self.assertIn(wrong, self.ctl("fsck", "--volume", self.on_a, status=4).stdout)
        self.bed.umount("b")
        self.expect_error("a", "the scrubber found damage")
        last = self.report("scrub", "start", self.a, "--restart", "--wait", "--rate", "0", status=1)["last"]
        self.assertEqual([("owner-usage", "/v")], [(finding["code"], finding["path"]) for finding in last["findings"]])
        self.bed.remount("b")
        self.ctl("quota", "recount", self.on_b)
        self.assert_exact()
        self.assertEqual(MIB, fill(ANN, self.on_b / "rest", 16 * BLOCK))
        self.ctl("scrub", "start", self.a, "--restart", "--wait", "--rate", "0")

    def test_bad_input(self):
        (self.on_a / "dir").mkdir()
        for status, cause, *args in (
                (2, "--user or --group is required", self.on_a, "--size", "1M"),
                (2, "--size or --inodes is required", self.on_a, "--user", "0"),
                (2, "knows no user 'no\\x0abody'", self.on_a, "--user", "no\nbody", "--size", "1M"),
                (2, "knows no group ''", self.on_a, "--group", "", "--size", "1M"),
                (2, "above the largest ID", self.on_a, "--user", "4294967295", "--size", "1M"),
                (2, "--size", self.on_a, "--user", "0", "--size", "-1"),
                (1, "not the root directory of a volume", self.on_a / "dir", "--user", "0", "--size", "1M"),
                (1, "not on an EtcFS mount", self.bed.dir, "--user", "0", "--size", "1M")):
            self.assertIn(cause, self.ctl("quota", "set", *args, status=status).stderr)
        self.assertEqual({}, Records(self.bed).read("own"))


class Forwarded(VolumeCase):
    nodes = ("a", "b", "c")  # two nodes start a service only if their handoffs are fast

    def test_forwarded_calls_are_charged_to_their_caller(self):
        def forwarded():
            pages = (testbed.http_get(port, "/metrics", host) for host, port in self.bed.metrics_addresses.values())
            return sum(int(re.search(r'^etcfs_forwarded_operations_total{.*outcome="done".*} (\d+)$', page, re.M)[1])
                       for page in pages)

        def use_up(volume, name):
            for step in range(2):
                overwrite(volume / f"{name}{step}", bytes(BLOCK))
            results = outcome((volume / f"{name}2").touch), write_until(errno.EDQUOT, volume / f"{name}0", b"x")
            for step in range(2):
                (volume / f"{name}{step}").unlink()
            return results

        def work(uid, volume):
            while not stop[0]:
                self.eventually(("EDQUOT", BLOCK), lambda: as_user(uid, use_up, volume, uid))
                time.sleep(0.005)

        stop, before = Counters(1), forwarded()
        users = dict(zip(self.nodes, (ANN, BOB, CAROL)))
        self.ctl("quota", "set", self.on_a, *(f"--user={uid}" for uid in users.values()), "--size=8K", "--inodes=2")
        with Team() as team:
            for node, uid in users.items():
                team.go(node, work, uid, self.bed.mountpoint(node) / "v")
            self.eventually(True, lambda: forwarded() > before + 50)
            stop[0] = 1
            team.join()
        self.assert_exact()


class Upgrade(QuotaCase):
    device_size = "80M"  # a bed of its own

    def test_limits_need_the_feature_and_survive_the_loss_of_etcd(self):
        self.create()
        as_user(ANN, overwrite, self.on_a / "file", bytes(MIB))
        for node in self.nodes:
            self.bed.umount(node)
        records = Records(self.bed)
        stored = bytearray(records.read("super")["super"])
        stored[re.search(rb"\x32\x20.{32}\x38.", stored, re.S).end()] ^= 4096 >> 7  # the features' second byte
        records.set("super", bytes(stored))
        for node in self.nodes:
            self.bed.remount(node)
        self.refused("lacks the feature 'owner-quota'", "quota", "set", self.on_a, "--user", "0", "--size", "1M")
        self.assert_exact()
        self.bed.ctl("upgrade")
        self.limit("user", ANN, "--size", "2M")

        backup = self.report("backup", self.a, self.bed.dir)
        for node in self.nodes:
            self.bed.umount(node)
        self.bed.stop_member(0)
        shutil.rmtree(self.bed.dir / "etcd-0")
        self.bed.start_etcd()
        self.ctl("restore", backup["file"], "--etcd", self.bed.endpoints, "--device", self.bed.device, "--yes",
                 "--ttl", "0.5s")
        for node in self.nodes:
            self.bed.mount(node)
        self.assert_exact()
        self.assertEqual(MIB, fill(ANN, self.on_b / "rest", 16 * BLOCK))


if __name__ == "__main__":
    testbed.main()
