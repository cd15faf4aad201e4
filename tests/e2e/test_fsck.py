#!/usr/bin/env python3
"""etcfsctl fsck on a real etcd: damage a key, repair, mount, and compare every file."""

import json
import os
import pathlib
import random
import signal
import stat
import subprocess

import testbed
from testbed import stored_filesystem
from testbed.raw_records import Records, entry_key, inode_key, message
from testbed.workers import opened

GARBAGE = b"\xff\xff\xff"
BLOCK = 4096
MOUNT_ARGS = ("--mover-rate", "0", "--ttl", "10", "--power-saving")


def files_of(top):
    return {str(path.relative_to(top)): path.read_bytes() for path in top.rglob("*") if path.is_file()}


class FsckCase(testbed.Case):
    nodes = ()

    def argv(self, *args):
        return [str(a) for a in (testbed.bin_dir() / "etcfsctl", "fsck", "--etcd", self.bed.endpoints,
                                 "--fs", self.bed.fs, *args)]

    def fsck(self, status, *args, device=True):
        done = testbed.run(self.argv(*args, *(("--device", self.bed.device) if device else ())),
                           check=False, cwd=self.bed.dir)
        self.assertEqual(done.returncode, status, done.stdout)
        return done.stdout

    def repair(self, *args):
        """Returns the report."""
        done = subprocess.run(self.argv("--repair", "--json", "--device", self.bed.device, *args),
                              cwd=self.bed.dir, capture_output=True, text=True, timeout=120)
        self.assertEqual(done.returncode, 1, done.stderr + done.stdout)
        report = json.loads(done.stdout)
        self.assertEqual((report["clean"], report["remaining"]), (True, []))
        self.bed.ctl("check", "--device", self.bed.device)
        return report

    def mount(self):
        return self.bed.mount("a", *MOUNT_ARGS)

    def tearDown(self):
        if self.bed.pid("a"):
            self.bed.umount("a")


@testbed.etcfs_only
class Repair(FsckCase):
    device_size = "64M"

    def setUp(self):
        self.bed.mkfs("--force")
        self.records = Records(self.bed)
        self.top = top = self.mount()
        (top / "d/sub").mkdir(parents=True)
        for name in ("d/victim", "d/other", "d/sub/deep", "outside"):
            (top / name).write_bytes(os.urandom(3 * BLOCK))
            os.chown(top / name, 1000, 1000)
        with opened(top / "d/sparse", os.O_WRONLY | os.O_CREAT) as fd:  # its extents get keys of their own
            for n in range(80):
                os.pwrite(fd, os.urandom(BLOCK), 2 * n * BLOCK)
        self.files = files_of(top)
        self.ino = {name: (top / name).stat().st_ino for name in ("d", *self.files)}
        self.victim = inode_key(self.ino["d/victim"])
        self.victim_entry = entry_key(self.ino["d"], "victim")
        self.bed.umount("a")

    def assert_files(self):
        """Mounts, overwrites all free space, and compares."""
        self.mount()
        (self.top / "d/new").mkdir()
        with self.assertRaisesRegex(OSError, "No space"):
            (self.top / "d/filler").write_bytes(b"x" * (64 << 20))
        with opened(self.top / "d/filler", os.O_RDONLY) as fd:
            os.fsync(fd)
        (self.top / "d/filler").unlink()
        found = files_of(self.top)
        self.assertEqual(sorted(found), sorted(self.files))
        self.assertTrue(found == self.files)

    def assert_private(self, name, mode):
        status = (self.top / name).stat()
        self.assertEqual((status.st_uid, stat.S_IMODE(status.st_mode)), (0, mode))

    def paths(self, report, code):
        return sorted(action["path"][1:] for action in report["actions"] if action["code"] == code)

    def refused_mount(self):
        done = testbed.run(self.bed.mount_argv("a", "--foreground"), check=False, timeout=30)
        self.assertNotEqual(done.returncode, 0)
        return done.stdout

    def lose_inode(self, value):
        self.records.set(self.victim, value)
        for text in (self.fsck(4), self.bed.ctl("check", check=False).stdout):
            self.assertIn("\n  path /d/victim\n", text)
            self.assertIn("\nnext step: unmount all nodes and run 'etcfsctl fsck --repair", text)
        report = self.repair()
        self.assertEqual(self.paths(report, "data-lost"), ["d/victim"])
        [salvaged] = self.paths(report, "salvaged")
        self.files[salvaged] = self.files.pop("d/victim")
        self.assert_files()
        self.assert_private(salvaged, 0o600)
        testbed.run(["rm", "-r", *self.top.iterdir()])
        self.bed.umount("a")
        self.fsck(0)

    def test_garbage_inode(self):
        self.lose_inode(GARBAGE)

    def test_deleted_inode(self):
        self.lose_inode(None)

    def test_deleted_inode_with_external_extents(self):
        self.records.set(inode_key(self.ino["d/sparse"]), None)
        self.repair()
        self.assert_files()
        self.assert_private("d/sparse", 0o600)

    def test_no_extent_record_is_a_loss_only_if_blocks_are_left_over(self):
        with opened(self.mount() / "hole", os.O_WRONLY | os.O_CREAT) as fd:
            hole = inode_key(os.fstat(fd).st_ino)
        self.bed.umount("a")
        self.records.set(hole, self.records.read()[inode_key(self.ino["d/sparse"])])  # as release 0.1 can leave it
        report = self.repair()
        self.assertEqual((self.paths(report, "corrected"), self.paths(report, "data-lost")), (["hole"], []))
        self.records.write((key, None) for key in self.records.read("x/"))
        self.assertEqual(self.paths(self.repair(), "data-lost"), ["d/sparse"])

    def test_one_deleted_extent_record_of_several_is_a_loss(self):
        _, second, *_ = sorted(self.records.read(f"x/{self.ino['d/sparse']:016x}/"))
        self.records.set(second, None)
        self.assertEqual(self.paths(self.repair(), "data-lost"), ["d/sparse"])

    def lose_entry(self, value, directory):
        self.records.set(self.victim_entry, value)
        self.repair()
        self.files[f"{directory}/#{self.ino['d/victim']}"] = self.files.pop("d/victim")
        self.assert_files()
        self.assert_private(directory, 0o700)

    def test_garbage_entry(self):
        self.lose_entry(GARBAGE, "lost+found")

    def test_deleted_entry_beside_a_public_lost_and_found(self):
        (self.mount() / "lost+found").mkdir(0o755)
        self.bed.umount("a")
        self.lose_entry(None, "lost+found.1")

    def test_deleted_directory_inode(self):
        self.records.set(inode_key(self.ino["d"]), None)
        self.assertEqual(self.paths(self.repair(), "access-reset"), ["d"])
        self.assert_files()
        self.assert_private("d", 0o700)

    def test_deleted_counter(self):
        self.records.set("counter/family", None)
        self.assertIn("fsck --repair", self.refused_mount())
        self.fsck(1, "--repair", device=False)
        self.assert_files()

    def test_derived_records_come_back_exactly(self):
        good = self.records.read()
        chunk = next(key for key in good if key.startswith("amap/") and any(good[key][3:]))
        for key in ("super", chunk, "arena/" + chunk.split("/")[1]):
            for value in (None, GARBAGE):
                with self.subTest(key=key, value=value):
                    self.records.set(key, value)
                    self.repair()
                    self.assertEqual(self.records.read(), good)
        self.assert_files()

    def test_cross_linked_files_become_independent(self):
        self.records.set(self.victim, self.records.read()[inode_key(self.ino["outside"])])
        self.assertIn("add --device", self.fsck(8, "--repair", device=False))
        report = self.repair()
        self.assertEqual(self.paths(report, "suspect"), ["d/victim", "outside"])
        (self.mount() / "outside").unlink()
        self.bed.umount("a")
        self.files[self.paths(report, "salvaged")[0]] = self.files["d/victim"]
        self.files["d/victim"] = self.files.pop("outside")
        self.assert_files()

    def test_identity_block(self):
        def overwrite(data, offset):
            with opened(self.bed.device, os.O_WRONLY | os.O_SYNC) as fd:
                os.pwrite(fd, data, offset)

        overwrite(b"x", 3000)
        self.repair()
        overwrite(bytes(BLOCK), 0)
        self.assertIn("--adopt-device", self.fsck(8, "--repair"))
        self.repair("--adopt-device")
        self.assert_files()

    def test_the_device_of_another_filesystem_is_refused(self):
        other = ("--device", self.bed.make_device("64M", "other.img"))
        testbed.run([testbed.bin_dir() / "etcfsctl", "mkfs", "--etcd", self.bed.endpoints, "--fs", "other", *other])
        self.assertIn("identity of another", self.fsck(8, "--repair", "--adopt-device", *other, device=False))
        self.records.set("super", None)
        self.assertIn("no stamp proves", self.fsck(8, "--repair", *other, device=False))
        self.assertIn("of filesystem 'other'", self.fsck(8, "--repair", "--rebuild-super", *other, device=False))
        self.repair()

    def test_restored_etcd(self):
        snapshot = self.records.read()
        (self.mount() / "later").write_bytes(b"later")
        self.bed.umount("a")
        self.records.write({**dict.fromkeys(self.records.read()), **snapshot}.items())
        self.assertIn("--accept-restored", self.refused_mount())
        self.assertIn("etcd is older", self.fsck(8, "--repair"))
        self.assertEqual(self.paths(self.repair("--accept-restored"), "suspect"), sorted(self.files))
        self.assert_files()

    def test_dry_run_undo_and_exit_codes(self):
        self.assertIn("100%", self.fsck(0, "--repair", "--progress"))
        self.fsck(16, "--no-such-option")
        self.fsck(16, "--repair", "--undo", "file")
        self.records.set(self.victim_entry, GARBAGE)
        damaged = self.records.read()
        self.assertIn("plan [reconnected] /lost+found/#", self.fsck(4, "--dry-run"))
        self.assertIn("No such file", self.fsck(8, "--repair", "--undo-file", "missing/undo"))
        self.assertEqual(self.records.read(), damaged)
        self.fsck(0, "--undo", self.repair()["undo_file"])
        self.assertEqual(self.records.read(), damaged)
        undo_file = self.repair()["undo_file"]
        (self.mount() / "later").touch()
        self.bed.umount("a")
        self.assertIn("does not fit", self.fsck(8, "--undo", undo_file))

    def test_mounted_and_dead_nodes(self):
        self.mount()
        self.assertIn("clean", testbed.run([testbed.bin_dir() / "etcfsctl", "fsck", self.top]).stdout)
        self.assertIn("node 'node-a' has the filesystem mounted", self.fsck(8, "--repair", "--fenced", "node-a"))
        self.bed.kill("a")
        self.records.set("epoch/node-a", GARBAGE)
        self.assertIn("add --fenced node-a", self.fsck(8, "--repair"))
        self.repair("--fenced", "node-a")
        self.assert_files()

    def test_no_mount_until_an_interrupted_repair_has_finished(self):
        for batch in range(20):  # entries without inodes keep the repair busy
            self.records.write((entry_key(self.ino["d"], f"{batch}-{n}"), message({1: self.ino["d"] + 9999, 2: 8}))
                               for n in range(100))
        args = ("--repair", "--undo-file", self.bed.dir / "interrupted.undo")
        self.records.set(self.victim, self.records.read()[inode_key(self.ino["outside"])])
        log = self.bed.dir / "interrupted.log"
        with log.open("w") as stderr, subprocess.Popen(self.argv(*args, "--json", "--device", self.bed.device),
                                                       stdout=subprocess.DEVNULL, stderr=stderr) as first:
            try:
                while first.poll() is None and not self.records.read("repair"):
                    pass
                first.send_signal(signal.SIGSTOP)
                self.assertIn("is being repaired", self.refused_mount())
                self.assertIn("is in use", self.fsck(8, "--repair"))
            finally:
                first.send_signal(signal.SIGINT)
                first.send_signal(signal.SIGCONT)
        for text in ("repair [suspect] /d/victim:", "repair [suspect] /outside:", "run the same command again"):
            self.assertIn(text, log.read_text())
        self.assertEqual(first.returncode, 32)
        self.assertIn("is being repaired", self.refused_mount())
        self.assertIn("repair unfinished", self.bed.ctl("status").stdout)
        self.fsck(1, *args)
        [salvaged] = (path for path in (self.mount() / "lost+found").iterdir() if path.is_file())
        salvaged.replace(self.top / "d/victim")
        self.bed.umount("a")
        self.assert_files()


@testbed.etcfs_only
class Volumes(FsckCase):
    device_size = "64M"

    def ctl(self, *args):
        return json.loads(testbed.run([testbed.bin_dir() / "etcfsctl", *args, "--json"]).stdout)

    def test_check_and_repair_of_a_volume_with_a_snapshot_and_a_clone(self):
        records, top, old, new = Records(self.bed), self.mount(), os.urandom(256 * BLOCK), os.urandom(256 * BLOCK)
        volume = self.ctl("volume", "create", top, "v", "--size", "8M")["id"]
        (top / "v/dir").mkdir()
        (top / "v/dir/file").write_bytes(old)
        self.ctl("snapshot", "create", top / "v", "s")
        self.ctl("volume", "clone", top / "v/.snapshots/s", "c")
        (top / "v/dir/file").write_bytes(new)
        directory, file = ((top / name).stat().st_ino for name in ("v/dir", "v/dir/file"))
        self.assertEqual({True}, {extent["borrowed"] for extent in self.ctl("extents", top / "c/dir/file")["extents"]})
        for path in ("v", "/c", top / "c"):
            report = self.ctl("fsck", top, "--volume", path)
            self.assertEqual((str(path), 3, True), (report["volume"], report["inodes"], report["clean"]))
        self.assertEqual(3, self.ctl("fsck", "--volume", top / "c")["inodes"])
        self.assertIn("not the root directory of a volume", self.fsck(8, "--volume", "v/dir"))
        self.assertIn("unmount it on all nodes", self.fsck(16, "--volume", "v", "--repair"))
        self.bed.umount("a")

        lost = ("amap/", "arena/", "pin/", "clone/", "snapname/", f"vfam/{volume:010x}/", f"quota/{volume:010x}/")
        records.write((key, None) for key in records.read() if key.startswith(lost))
        records.set(entry_key(directory, "file"), None)
        self.assertIn("borrowed-unpinned", self.fsck(4, "--volume", "c"))
        self.assertIn("add --device", self.fsck(8, "--repair", device=False))
        report = self.repair()
        self.assertEqual([("suspect", "/v/.snapshots/s"), ("reconnected", f"/v/lost+found/#{file}")],
                         [(action["code"], action["path"]) for action in report["actions"]
                          if action["code"] not in ("rebuilt", "corrected")])
        self.assertEqual(len(old) + 4096,  # with its sum block
                         json.loads(self.bed.ctl("df", "--json").stdout)["retained_bytes"])

        self.mount()
        with self.assertRaisesRegex(OSError, "No space"):
            (top / "filler").write_bytes(b"x" * (64 << 20))
        (top / "filler").unlink()
        for path, data in (("v/.snapshots/s/dir/file", old), ("c/dir/file", old), (f"v/lost+found/#{file}", new)):
            self.assertTrue((top / path).read_bytes() == data, path)
        [listed] = self.ctl("volume", "list", top, "v")["volumes"]
        self.assertEqual((len(new), 4, 8 << 20), (listed["used_bytes"], listed["used_inodes"], listed["limit_bytes"]))


@testbed.etcfs_only
class StoredByTheRelease(FsckCase):
    @classmethod
    def set_up_nodes(cls, bed):
        bed.start_etcd()
        archive = pathlib.Path(__file__).with_name("stored") / "0.1.0-redirect.tar.xz"
        cls.manifest = stored_filesystem.restore(bed, archive)

    def test_lost_super_and_random_keys(self):
        seed = int(os.environ.get("ETCFS_E2E_SEED", "1"))
        testbed.say(f"ETCFS_E2E_SEED={seed}")
        chance = random.Random(seed)
        records = Records(self.bed)
        self.fsck(0)
        keys = {"super", *chance.sample(sorted(records.read()), 19)}
        records.write((key, chance.choice((None, GARBAGE))) for key in sorted(keys))
        self.repair("--rebuild-super", "--fenced", f"node-{stored_filesystem.DEAD_NODE}")
        self.assertEqual(self.bed.status()["features"], [])
        found = {entry["ino"]: entry for entry in stored_filesystem.manifest_of(self.mount()).values()}
        for path, entry in self.manifest.items():
            ino = entry["ino"]
            if not any(key.startswith((inode_key(ino), f"x/{ino:016x}/")) for key in keys):
                for field in ("sha256", "target", "mode", "uid", "xattrs", "mtime_ns"):
                    self.assertEqual(found[ino].get(field), entry.get(field), (path, field))


if __name__ == "__main__":
    testbed.main()
