#!/usr/bin/env python3
"""A node of this build (a) and one of a release (b) in one cluster. `./dev suite mixed` runs this."""

import concurrent.futures
import errno
import fcntl
import itertools
import os
import random
import shutil
import signal
import subprocess
import sys
import threading

import mixed_case
import testbed
from ctl_case import CtlCase
from mixed_case import MixedCase, receiver
from test_checksums import DAMAGED, Damage
from test_dump import overwrite
from test_replication import everything
from testbed import stored_filesystem
from testbed.stored_filesystem import dumped_part, manifest_of
from testbed.workers import opened, together

BLOCK, MIB = 4096, 1 << 20
HOLDER = """
import fcntl, sys
with open(sys.argv[1]) as lock:
    fcntl.flock(lock, fcntl.LOCK_EX)
    print(flush=True)
    sys.stdin.read()
"""


def fill(path):
    with opened(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND) as fd:
        try:
            while True:
                os.write(fd, b"x" * BLOCK)
        except OSError as error:
            if error.errno != errno.EDQUOT:
                raise
        os.fsync(fd)


def populate(top):
    (top / "directory").mkdir()
    for name, size in (("large", MIB + 5), ("removed", 9000), ("directory/small", 10)):
        (top / name).write_bytes(os.urandom(size))
    os.link(top / "large", top / "directory/link")
    os.symlink("large", top / "symlink")
    os.setxattr(top / "large", "user.note", b"\0value")
    testbed.run(["setfacl", "-m", "u:1234:r", top / "directory/small"])


def change(top):
    with opened(top / "large", os.O_WRONLY) as fd:
        os.pwrite(fd, os.urandom(20_000), 100_000)
    os.unlink(top / "removed")
    os.rename(top / "directory", top / "moved")


class Fence(CtlCase):
    nodes = ("a", "b")
    device_size = "256M"

    def test_a_lock_that_the_release_has_held_meanwhile_is_lost(self):
        """Node b does not know that a fenced node takes locks back. It has even unlocked before node a returns."""
        holders = []
        for name in ("only-on-a", "seen-by-b"):
            (self.a / name).touch()
            holders.append(self.enterContext(subprocess.Popen([sys.executable, "-c", HOLDER, self.a / name],
                                                              stdin=subprocess.PIPE, stdout=subprocess.PIPE)))
            self.assertEqual(b"\n", holders[-1].stdout.readline())
        with opened(self.b / "seen-by-b", os.O_RDWR) as fd:
            self.assertRaises(BlockingIOError, fcntl.flock, fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        testbed.syncfs(self.a)

        self.bed.signal("a", signal.SIGSTOP)
        try:
            for name in ("only-on-a", "seen-by-b"):
                with opened(self.b / name, os.O_RDWR) as fd:
                    fcntl.flock(fd, fcntl.LOCK_EX)
                    fcntl.flock(fd, fcntl.LOCK_UN)
        finally:
            self.bed.signal("a", signal.SIGCONT)
        self.expect_error("a", "killed a process whose advisory lock was lost")
        self.assertEqual([-signal.SIGKILL] * 2, [holder.wait(60) for holder in holders])


class BothVersions(MixedCase):
    """Each etcfsctl also talks to the other version's daemon, as during an upgrade."""

    nodes = ("a", "b")
    device_size = "256M"

    def combinations(self):
        """Yields two versions of etcfsctl, and two mounts."""
        for programs, nodes in itertools.product(("ab", "ba"), repeat=2):
            yield *programs, *map(self.bed.mountpoint, nodes)


class Volumes(BothVersions):
    """For releases from 0.2.0 on."""

    def tearDown(self):
        for snapshot in stored_filesystem.listing(self.a, "snapshot").values():
            if not snapshot["removed"]:
                self.command("b", "snapshot", "remove", self.a, "--id", snapshot["id"])
        for node, volume in zip(itertools.cycle(self.nodes), stored_filesystem.listing(self.a, "volume").values()):
            self.command("a", "volume", "remove", self.bed.mountpoint(node), volume["name"], "--yes")
        self.eventually(0, lambda: self.report("df", self.a)["used_bytes"])

    def test_both_nodes_share_one_quota(self):
        for i, (one, other, here, there) in enumerate(self.combinations()):
            self.command(one, "volume", "create", here, name := f"v{i}", "--size", "1M", "--inodes", "12")
            for limit in (MIB, 2 * MIB):
                together(*((top.name, fill, top / name / f"{top.name}{limit}") for top in (here, there)))
                self.assertEqual(limit, sum(path.stat().st_size for path in (here / name).iterdir()))
                self.command(other, "volume", "resize", there / name, "--size", 2 * MIB)
            for k, top in zip(range(7), itertools.cycle((here, there))):
                (top / name / str(k)).mkdir()
            for top in (here, there):
                with self.assertRaises(OSError) as refusal:
                    (top / name / "more").mkdir()
                self.assertEqual(errno.EDQUOT, refusal.exception.errno)
                testbed.syncfs(top)
            for version, top in ((one, there), (other, here)):
                volume, = self.report_of(version, "volume", "list", top, name)["volumes"]
                self.assertEqual((2 * MIB, 12), (volume["used_bytes"], volume["used_inodes"]))

    def test_snapshots_clones_and_dumps(self):
        for i, (one, other, here, there) in enumerate(self.combinations()):
            self.command(one, "volume", "create", here, name := f"v{i}")
            trees, files = {}, []
            for day, modify, since in (("monday", populate, ()), ("tuesday", change, ("--since", "monday"))):
                modify(there / name)
                self.command(one, "snapshot", "create", here / name, day)
                trees[day] = dumped_part(manifest_of(there / name))
                files += ["--file", self.bed.dir / day]
                self.command(one, "volume", "dump", here / name / ".snapshots" / day, *since, *files[-2:])
            self.command(other, "volume", "clone", there / name / ".snapshots/monday", f"clone{i}")
            self.command(other, "volume", "restore", there, f"restored{i}", *files)
            (here / name / "large").write_bytes(bytes(MIB))
            for top in (here, there):
                for path, day in ((f"{name}/.snapshots/monday", "monday"), (f"{name}/.snapshots/tuesday", "tuesday"),
                                  (f"clone{i}", "monday"), (f"restored{i}", "tuesday")):
                    self.assertEqual(trees[day], dumped_part(manifest_of(top / path)), top / path)

    def test_this_build_restores_the_backups_of_both(self):
        self.command("b", "volume", "create", self.b, "v", "--size", "8M")
        populate(self.b / "v")
        testbed.syncfs(self.b)
        expected, directory = manifest_of(self.a / "v"), self.bed.dir / "backups"
        directory.mkdir()
        for version, top in (("a", self.a), ("b", self.a), ("a", self.b), ("b", self.b)):
            self.command(version, "backup", top, directory, "--keep", "3")
        change(self.a / "v")
        self.assertEqual(3, len(backups := sorted(directory.iterdir())))
        for backup in backups:
            self.ctl("restore", backup, "--check", "--device", self.bed.device)

        with testbed.Testbed.temporary(self.deadline_s) as copy:
            copy.start_etcd()
            testbed.run(["cp", "--sparse=always", self.bed.dir / "disk.img", copy.dir])
            copy.device = testbed.attach_loop(copy.dir / "disk.img")
            copy.ctl("restore", backups[-1], "--device", copy.device, "--ttl", "0.5", "--yes")
            for node in self.nodes:
                self.assertEqual(expected, manifest_of(copy.mount(node) / "v"))
            self.assertEqual([], testbed.finish(copy))
        shutil.rmtree(directory)


class FeatureCase(BothVersions, Damage):
    def setUp(self):
        self.addCleanup(self.remove_all, self.a)
        for version in self.nodes:
            self.addCleanup(self.command, version, "check", self.a)

    def volumes(self):
        """Like combinations(), with a new volume's path on each mount."""
        for i, (one, other, here, there) in enumerate(self.combinations()):
            self.command(one, "volume", "create", here / f"v{i}")
            yield one, other, here / f"v{i}", there / f"v{i}"


class Features(FeatureCase):
    """For releases from 0.3.0 on."""

    def test_each_node_verifies_the_checksums_of_the_other(self):
        for writer, reader in itertools.permutations((self.a, self.b)):
            self.expect_error(reader.name, DAMAGED)
            self.ctl("volume", "create", volume := writer / f"of-{writer.name}")
            for name, size, block in (("in-record", 5 * BLOCK + 200, 3), ("in-block", 5 * MIB, 1100)):
                (volume / name).write_bytes(data := bytearray(os.urandom(size)))
                data[BLOCK:BLOCK + 100] = os.urandom(100)
                overwrite(seen := reader / volume.name / name, BLOCK, data[BLOCK:BLOCK + 100])
                self.ctl("snapshot", "create", volume, name)
                self.assertEqual([], self.bad_blocks(volume / name, data, os.O_DIRECT))
                place = self.flip(seen, block)
                for path in (seen, seen.parent / ".snapshots" / name / name):
                    self.assertEqual([block], self.bad_blocks(path, data, os.O_DIRECT), path)
                self.flip_block(place)

    def test_holds(self):
        for one, other, here, there in self.volumes():
            self.command(one, "snapshot", "create", here, "s")
            for held, removal in ((".", ("volume", "remove", there, "--yes", "--force")),
                                  (".snapshots/s", ("snapshot", "remove", there, "s"))):
                self.command(one, "hold", "place", here / held, "audit")
                self.assertEqual(["audit"], [h["tag"] for h in self.report_of(other, "hold", "list", there)["holds"]])
                self.refused_by(other, "is protected by the hold 'audit'", *removal)
                self.command(other, "hold", "release", there / held, "audit")
            self.command(one, "snapshot", "remove", here, "s")

    def test_schedules(self):
        for one, other, here, there in self.volumes():
            (there / "file").write_text("text")
            self.command(one, "snapshot", "schedule", here, "--weekly", 2)
            self.command(other, "snapshot", "schedule", there, "--daily", 3)
            row, = self.report_of(one, "snapshot", "schedule", here)["schedules"]
            self.assertEqual((0, 3, 2), (row["hourly"], row["daily"], row["weekly"]))
            self.assertEqual({"text"}, {path.read_text() for path in there.glob(".snapshots/auto-*/file")})
            self.command(one, "snapshot", "schedule", here, "--off")
            self.assertEqual([], self.report_of(other, "snapshot", "schedule", there.parent)["schedules"])

    def test_both_nodes_share_the_quotas_of_owners(self):
        for one, other, here, there in self.volumes():
            for kind, ids in (("user", (61001, -1)), ("group", (-1, 61500))):
                files = [top / f"{kind}-{top.parent.name}" for top in (here, there)]
                for path in files:
                    path.write_bytes(bytes(BLOCK))
                    os.chown(path, *ids)
                owner = f"--{kind}", max(ids)
                for version, top, limit in ((one, here, MIB), (other, there, 2 * MIB)):
                    self.command(version, "quota", "set", top, *owner, "--size", limit, "--inodes", 2)
                    together(*((path.name, fill, path) for path in files))
                    self.assertEqual(limit, sum(path.stat().st_size for path in files))
                for top in (here, there):
                    (top / "more").touch()
                    self.assert_errno(errno.EDQUOT, os.chown, top / "more", *ids)
                self.command(one, "quota", "recount", there)
                row, = self.report_of(other, "quota", "report", here, *owner)["owners"]
                self.assertEqual((2 * MIB, 2), (row["used_bytes"], row["used_inodes"]))

    def test_rollbacks(self):
        for one, other, here, there in self.volumes():
            populate(there)
            self.command(one, "snapshot", "create", here, "early")
            early = everything(there)
            change(there)
            late = everything(there)
            self.command(other, "volume", "rollback", here / ".snapshots/early", "--keep-as", "late", "--wait")
            for top in (here, there):
                self.assertEqual((early, late), (everything(top), everything(top / ".snapshots/late")))
            change(there)
            changed = everything(there)
            self.command(one, "volume", "flatten", there)
            self.command(other, "snapshot", "remove", here, "early", "--wait")
            self.assertEqual(changed, everything(here))

    def test_the_other_version_resumes_a_transfer_and_promotes_the_replica(self):
        for one, other, here, there in self.volumes():
            replicas = [top.with_name(f"{top.name}-replica") for top in (here, there)]
            populate(here)
            self.command(one, "volume", "replicate", here, replicas[1], *receiver(other))
            first = everything(here)
            change(there)
            (there / "new").write_bytes(os.urandom(3 * MIB))
            self.refused_by(one, "closed the connection", "volume", "replicate", here, replicas[0],
                            *receiver(one, cut_after=5 * MIB // 2))
            self.assertEqual([first] * 2, list(map(everything, replicas)))
            sent = self.report_of(other, "volume", "replicate", there, replicas[1], *receiver(other))
            self.assertGreater(sent["resumed_bytes"], MIB)
            self.assertEqual([last := everything(here)] * 2, list(map(everything, replicas)))
            self.command(one, "volume", "promote", replicas[0])
            self.assertEqual(last, everything(replicas[1]))
            (replicas[1] / "new").write_text("promoted")
            self.command(other, "volume", "replicate", replicas[1], there, *receiver(one), "--reverse")
            self.assertEqual(everything(replicas[0]), everything(here))

    def test_a_clone_keeps_the_settings_on_either_node(self):
        self.ctl("volume", "create", self.a / "v", "--overwrite", "in-place", "--size", "1M", "--metadata", "2M")
        self.ctl("snapshot", "create", self.a / "v", "s")
        for top in (self.a, self.b):
            clone = self.report("volume", "clone", top / "v/.snapshots/s", f"on-{top.name}", "--keep-settings")
            self.assertEqual(("in-place", MIB), (clone["overwrite"], clone["limit_bytes"]))


class Release3(FeatureCase):
    """What release 0.3.0 lacks."""

    def replicated_volume(self, top):
        """Returns a volume with the snapshot `s`, its replica, and the replica's earlier snapshot with its files."""
        volume, replica = top / f"on-{top.name}", top / f"replica-on-{top.name}"
        self.ctl("volume", "create", volume)
        populate(volume)
        self.ctl("snapshot", "create", volume, "s")
        earlier = self.replicate(volume, replica)["snapshot"], everything(replica)
        change(volume)
        self.replicate(volume, replica)
        return volume, replica, earlier

    def test_newer_options_are_refused_or_only_look(self):
        for top in (self.a, self.b):
            volume, replica, _ = self.replicated_volume(top)
            self.ctl("volume", "create", second := top / f"second-on-{top.name}")

            def state():
                return [(everything(path), self.snapshots(path)) for path in (volume, replica, second)]

            before = state()
            for feature, *words in (
                    ("copy-settings", "volume", "set", replica, "--min-keep", "3"),
                    ("copy-settings", "volume", "set", replica, "--receive-limit", "1M"),
                    ("snapshot-groups", "snapshot", "create", volume, "group", "--with", second),
                    ("open-guard", "volume", "rollback", volume, "s", "--if-unused", "--discard", "--yes"),
                    ("open-guard", "volume", "remove", second, "--if-unused", "--yes")):
                self.refused(f"lacks the feature '{feature}'; run etcfsctl upgrade" if top == self.a
                             else "the daemon does not know this request; upgrade it", *words)
            for words in (("volume", "replicate", volume, replica), ("volume", "unreplicate", volume),
                          ("volume", "rollback", volume, "s"), ("volume", "remove", second),
                          ("snapshot", "remove", volume, "s"), ("snapshot", "schedule", volume, "--daily", "1")):
                self.assertIn("would", self.ctl(*words, "--dry-run").stdout)
            self.assertEqual(before, state())
            self.refused("--snapshots", "volume", "replicate", volume, replica, "--snapshots")
            self.assertEqual(everything(volume), everything(replica))

        clusters = "--overwrite", "in-place", "--cluster-size", "256K"
        self.refused("lacks the feature 'clusters'", "volume", "create", self.a / "disks", *clusters)
        self.assertIn("the daemon is of an older release, and has ignored --cluster-size",
                      self.ctl("volume", "create", self.b / "disks", *clusters).stderr)

    def test_only_this_build_promotes_an_earlier_snapshot(self):
        _, replica, (name, files) = self.replicated_volume(self.b)
        newest = everything(replica)
        self.refused("upgrade it", "volume", "promote", replica, name)
        self.assertEqual(("copy", newest), (self.link(replica)["role"], everything(replica)))
        self.ctl("volume", "promote", self.a / replica.name, name)
        self.assertEqual(files, everything(replica))


class Disks(FeatureCase):
    """For releases from 0.4.0 on."""

    def test_both_nodes_write_whole_clusters(self):
        for one, other, here, there in self.volumes():
            self.command(one, "volume", "set", here, "--overwrite", "in-place", "--cluster-size", "64K")
            (here / "image").touch()
            os.truncate(here / "image", len(content := bytearray(20 * MIB)))
            for turn, top in enumerate((here, there, here)):
                self.command(other, "snapshot", "create", top, f"s{turn}")
                before = bytes(content)
                for offset in (turn * BLOCK, (turn + 1) * MIB):
                    content[offset:offset + 100] = os.urandom(100)
                    overwrite(top / "image", offset, content[offset:offset + 100])
                self.assertTrue(before == (there / f".snapshots/s{turn}/image").read_bytes())
            testbed.syncfs(here)
            self.assertTrue(content == (there / "image").read_bytes())
            self.assertEqual(4 * 64 << 10, (there / "image").stat().st_blocks * 512)

    def test_a_snapshot_of_two_volumes(self):
        for one, _, here, there in self.volumes():
            self.command(one, "volume", "create", second := there.with_name(f"{there.name}-second"))
            for top in (there, second):
                (top / "file").write_text(top.name)
            self.command(one, "snapshot", "create", here, "s", "--with", here.with_name(second.name))
            for top in (there, second):
                (top / "file").unlink()
                self.assertEqual(top.name, (top / ".snapshots/s/file").read_text())

    def test_a_file_that_is_open_on_the_other_node_keeps_its_volume(self):
        for one, _, here, there in self.volumes():
            with opened(there / "file", os.O_WRONLY | os.O_CREAT):
                self.refused_by(one, "has a file of the volume open", "volume", "remove", here, "--if-unused", "--yes")

    def test_a_clone_adopts_the_blocks_of_its_origin(self):
        for one, other, here, there in self.volumes():
            populate(here)
            files, clone = everything(here), there.with_name(f"{there.name}-clone")
            self.command(one, "volume", "clone", there, clone)
            self.command(other, "volume", "remove", here, "--yes", "--force", "--wait")
            self.eventually(None, lambda: self.report_of(one, "volume", "list", clone)["volumes"][0]["origin"], 60)
            self.assertEqual(files, everything(here.with_name(clone.name)))


class RollingUpgrade(CtlCase):
    """Follows docs/runbooks/upgrade.md from release 0.2.0 on, while each node writes to an open file."""

    nodes = ("a", "b")
    device_size = "256M"

    def install(self, node, programs):
        path = self.bed.dir / f"bin-{node}/etcfs"
        path.parent.mkdir(exist_ok=True)
        os.rename(shutil.copy(programs / "etcfs", path.with_name("new")), path)
        return path

    def keep_writing(self, path, elsewhere, stop):
        expected = bytearray(os.urandom(6 * MIB))
        with opened(path, os.O_RDWR | os.O_CREAT) as fd:
            os.write(fd, expected)
            while not stop.wait(0.02):
                at, data = random.randrange(3 * MIB), os.urandom(random.choice((100, BLOCK, 200_000)))
                os.pwrite(fd, data, at)
                expected[at:at + len(data)] = data
                self.assertTrue(expected == elsewhere.read_bytes())

    def test_no_node_unmounts(self):
        for node in self.nodes:
            program = self.install(node, testbed.release_bin_dir("b"))
            self.bed.mount_by(node, [program, *self.bed.mount_argv(node, "--foreground")[1:]])
        stop = threading.Event()
        version = testbed.run([program, "--version"]).stdout.split()[1]
        new_sums = {"0.2.0": ["added_bytes"], "0.3.0": ["converted_bytes"]}.get(version, [])
        refusals = []
        with concurrent.futures.ThreadPoolExecutor() as pool:
            writers = [pool.submit(self.keep_writing, here / here.name, there / here.name, stop)
                       for here, there in itertools.permutations((self.a, self.b))]
            try:
                for node in self.nodes:
                    early = testbed.run([testbed.bin_dir() / "etcfsctl", "upgrade", self.a], check=False)
                    refusals.append((early.returncode, f"node-{node}" in early.stdout))
                    self.install(node, testbed.bin_dir())
                    logged = len(self.bed.log(f"node-{node}").read_text())
                    self.bed.signal(node, signal.SIGUSR2)
                    self.bed.wait_for_log(node, " mounted ", logged)
                upgrade = self.report("upgrade", self.a)
                self.assertIn("checksums", upgrade["features"])
                self.assertEqual([(1, True) if upgrade["changed"] else (0, False)] * 2, refusals)
                report = self.report("checksum", "add", self.a, "--rate", "8M")
                for field in ("added_bytes", "converted_bytes"):
                    self.assertTrue(report[field] > 5 * MIB if field in new_sums else report[field] == 0, report)
                self.ctl("scrub", "start", self.a, "--wait", "--data")
            finally:
                stop.set()
            for writer in writers:
                writer.result()
        for node in self.nodes:
            self.assertEqual({"xxh3"}, {e["algorithm"] for e in self.report("extents", self.a / node)["extents"]})


if __name__ == "__main__":
    mixed_case.main()
