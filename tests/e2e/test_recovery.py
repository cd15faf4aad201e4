#!/usr/bin/env python3
"""Getting a file back: snapshot diff, the snapshots of backups, and volume restore --check."""

import errno
import os
import pathlib
import shutil
import subprocess
import tarfile
import tempfile

import testbed
from ctl_case import CtlCase
from test_dump import describe, overwrite, populate

BACKUPS = ".etcfs-backups"


class RecoveryCase(CtlCase):
    nodes = ("a", "b")
    device_size = "256M"

    def setUp(self):
        self.scratch = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.addCleanup(self.remove_all)

    def remove_all(self):
        for volume in self.report("volume", "list", self.a)["volumes"]:
            if not volume["removing"]:
                self.ctl("volume", "remove", volume["path"], "--yes", "--force")
        for snapshot in self.report("snapshot", "list", self.a)["snapshots"]:
            if snapshot["volume_id"] == 0 and not snapshot["removed"] and not snapshot["temporary"]:
                self.ctl("snapshot", "remove", self.a, snapshot["name"])

    def create(self, name, *args, files=()):
        self.ctl("volume", "create", self.a / name, *args)
        for file in files:
            (self.a / name / file).parent.mkdir(exist_ok=True)
            (self.a / name / file).write_text(file * 2000)
        return self.a / name

    def snapshot(self, volume, name):
        self.ctl("snapshot", "create", volume, name)
        return volume / ".snapshots" / name

    def backup(self):
        self.ctl("backup", self.a, self.scratch)
        return self.report("snapshot", "list", self.a)["snapshots"][-1]["name"]

    def diff(self, *args):
        return self.ctl("snapshot", "diff", *args).stdout.replace("\t", " ").splitlines()


class Diff(RecoveryCase):
    def test_every_kind_of_change(self):
        v = self.create("v", files=("same", "edited", "saved", "gone/f", "dir/kept", "dir/lost", "dir/edited", "mode",
                                    "xattr", "linked", "x", "y", "log", "becomes-dir", "stealthy", "rewritten"))
        os.link(v / "linked", v / "linked2")
        one = self.snapshot(v, "one")
        self.assertEqual([], self.diff(one))
        w = self.b / "v"
        (w / "same").read_bytes()
        (w / "tmp").write_text("new")
        (w / "mode").chmod(0o600)
        os.setxattr(w / "xattr", "user.a", b"b")
        shutil.rmtree(w / "gone")
        for name in ("dir/lost", "becomes-dir"):
            (w / name).unlink()
        for name in ("edited", "dir/edited", "linked", "log"):
            overwrite(w / name, 0, b"!")
        for old, new in (("tmp", "saved"), ("dir", "moved"), ("x", "t"), ("y", "x"), ("t", "y"), ("log", "log.1")):
            (w / old).rename(w / new)
        (w / "becomes-dir").mkdir()
        for name in ("log", "becomes-dir/f", r"z\x0a", os.fsdecode(b"odd\n\xff")):
            (w / name).touch()
        for name, data in (("stealthy", b"!"), ("rewritten", (w / "rewritten").read_bytes())):
            before = (w / name).stat()
            overwrite(w / name, 0, data)
            os.utime(w / name, ns=(before.st_atime_ns, before.st_mtime_ns))
        w.chmod(0o700)
        expected = ["M ./", "- becomes-dir", "+ becomes-dir/", "+ becomes-dir/f", "- dir/lost", "M edited", "- gone/",
                    "- gone/f", "M linked", "M linked2", "+ log", "R log log.1", "M log.1", "M mode", "R dir/ moved/",
                    "M moved/edited", r"+ odd\x0a\xff", "M saved", "M stealthy", "R y x", "M xattr", "R x y",
                    r"+ z\x5cx0a"]
        self.assertEqual(expected, self.diff(one))
        two = self.snapshot(v, "two")
        for args in ((one, "two"), (one, two), (one, v), (w, "one", "two"), (v, "one")):
            self.assertEqual(expected, self.diff(*args), args)
        self.assertIn("+ gone/f", self.diff(two, one))
        report = self.report("snapshot", "diff", one)
        self.assertEqual(("one", None), (report["from"], report["to"]))
        self.assertIn({"change": "renamed", "type": "file", "old_path": "log", "path": "log.1", "modified": True},
                      report["changes"])
        self.eventually(["one", "two"], lambda: sorted(os.listdir(v / ".snapshots")))

    def test_a_clone_and_a_restored_dump_are_compared_by_path_and_bytes(self):
        v = self.create("v")
        populate(v)
        one = self.snapshot(v, "one")
        self.ctl("volume", "clone", one, "clone")
        self.ctl("volume", "dump", one, "--file", self.scratch / "dump")
        self.ctl("volume", "restore", self.a, "restored", "--file", self.scratch / "dump")
        for other in (self.a / "clone", self.a / "restored"):
            (other / "fifo").rename(other / "pipe")
            self.assertEqual(["- fifo", "+ pipe"], self.diff(one, other))

    def test_across_a_rollback_and_a_rename(self):
        v = self.create("v", files=("same", "dir/f"))
        self.snapshot(v, "one")
        (v / "dir/f").unlink()
        two, backup = self.snapshot(v, "two"), self.a / BACKUPS / self.backup()
        self.ctl("volume", "rollback", v, "one")
        self.assertEqual(([], ["+ dir/f"], ["+ v/dir/f"]), (self.diff(v, "one"), self.diff(two), self.diff(backup)))
        self.ctl("volume", "rename", v, "w")
        self.assertEqual(["+ dir/f"], self.diff(backup / "v"))

    def test_bad_arguments(self):
        v = self.create("v", files=("dir/f",))
        one = self.snapshot(v, "one")
        for cause, *args in (("the volume has no snapshot 'none'", v, "none"), ("has no snapshot 'none'", one, "none"),
                             ("not the root directory of a volume", v / "dir", "one"), ("not a snapshot", one / "dir"),
                             ("on the same mount", one, self.b / "v")):
            self.refused(cause, "snapshot", "diff", *args)
        for args in ((v,), (one, "one", "one")):
            self.assertIn("VOLUME_PATH FROM", self.ctl("snapshot", "diff", *args, status=2).stderr)


class Backups(RecoveryCase):
    def test_only_root_can_browse_and_only_while_the_backup_exists(self):
        v = self.create("v")
        populate(v)
        (self.a / "outside").write_text("old")
        self.addCleanup((self.a / "outside").unlink)
        self.eventually(False, (self.b / BACKUPS).exists)
        name = self.backup()
        expected, top = describe(v), self.b / BACKUPS / name
        shutil.rmtree(v / "dir")
        (self.a / "outside").write_text("new")
        self.assertEqual(([name], ["outside", "v"]), (os.listdir(top.parent), sorted(os.listdir(self.b))))
        self.assertEqual(expected, describe(top / "v"))
        self.assertEqual("old", (top / "outside").read_text())
        self.assertTrue((top / "../..").samefile(self.b))
        with self.assertRaises(OSError) as refusal:
            (top / "outside").write_text("x")
        self.assertEqual(errno.EROFS, refusal.exception.errno)
        for path, status in (("outside", 0), (f"{BACKUPS}/{name}/outside", 1)):
            user = subprocess.run(["cat", path], cwd=self.b, user=1000, group=1000, capture_output=True)
            self.assertEqual(status, user.returncode, user.stderr)
        self.refused("cannot be cloned", "volume", "clone", top, self.b / "clone")
        with open(top / "v/second", "rb", buffering=0) as file:
            self.bed.kill_serving("b")
            self.assertEqual((v / "second").read_bytes(), file.read())
            self.ctl("snapshot", "remove", self.a, name, "--wait")
            with self.assertRaises(OSError) as refusal:
                os.fstat(file.fileno())
            self.assertEqual(errno.ESTALE, refusal.exception.errno)
        self.assertFalse(top.parent.exists())

    def test_a_file_of_that_name_takes_precedence(self):
        self.eventually(False, (self.a / BACKUPS).exists)
        (self.a / BACKUPS).write_text("mine")
        name = self.backup()
        self.assertEqual(("mine", [BACKUPS]), ((self.b / BACKUPS).read_text(), os.listdir(self.b)))
        (self.a / BACKUPS).rename(self.a / "aside")
        for node in (self.a, self.b):
            self.assertEqual([name], os.listdir(node / BACKUPS))
        (self.a / "aside").unlink()

    def test_dump_and_diff_of_a_backup_and_of_a_volume_in_it(self):
        v, other = self.create("v", "--inodes", "500"), self.create("other", files=("dir/f",))
        populate(v)
        first = self.a / BACKUPS / self.backup()
        (v / "dir/sub").rename(v / "sub")
        (other / "dir/f").rename(other / "f")
        self.create("late")
        second = self.a / BACKUPS / self.backup()
        self.assertEqual(["R dir/sub/ sub/"], self.diff(first / "v"))
        for args in ((first,), (first, second.name)):
            self.assertEqual(["+ late/", "R other/dir/f other/f", "R v/dir/sub/ v/sub/"], self.diff(*args))
        full, changes = self.scratch / "full", self.scratch / "changes"
        for name, path, limit in (("one", "v", 500), ("all", "", None)):
            self.ctl("volume", "dump", first / path, "--file", full)
            self.ctl("volume", "dump", second / path, "--since", first.name, "--file", changes)
            restored = self.report("volume", "restore", self.a, name, "--file", full, "--file", changes)
            self.assertEqual((describe(second / path), limit), (describe(self.a / name), restored["limit_inodes"]))
        for cause, *args in (("'v/dir' is not a volume in the backup", first / "v/dir"),
                             ("'late' is not a volume in the backup", second / "late", "--since", first.name),
                             ("has another volume", second / "v", "--since", first / "other"),
                             ("has another volume", second, "--since", first / "v"),
                             ("there is no backup 'none'", second, "--since", "none")):
            self.refused(cause, "volume", "dump", *args, "--file", full)
        self.refused("not a backup", "volume", "restore", self.a, "new", "--base", first, "--file", changes)

    def test_status_and_doctor_say_whether_a_backup_is_recent(self):
        self.assertIn("backup      no recent backup: there is none\n", self.ctl("status", self.a).stdout)
        self.backup()
        self.assertEqual("ok", self.doctor(self.a)["backup"])
        key = self.etcdctl("get", "--prefix", "--keys-only", f"/etcfs/{self.bed.fs}/backup/").strip()
        self.etcdctl("put", key, "\x08\x01")
        self.assertEqual("warning", self.doctor(self.a)["backup"])
        status = self.report("status", self.a)
        self.assertEqual(("1970-01-01T00:00:01Z", False), (status["last_backup"], status["recent_backup"]))


class Check(RecoveryCase):
    def test_verifies_chains_without_a_mount(self):
        v = self.create("v", files=("f", "g"))
        one, two, three = (self.scratch / name for name in ("one", "two", "three"))
        for file, since in ((one, ()), (two, ("--since", "one")), (three, ("--since", "two"))):
            overwrite(v / "f", 0, file.name.encode() * 50)
            self.ctl("volume", "dump", self.snapshot(v, file.name), *since, "--file", file)

        def check(*files):
            return "volume", "restore", "--check", *(f"--file={file}" for file in files)

        self.assertEqual({"snapshot": "three", "needs": None, "used_bytes": 8192, "used_inodes": 3, "streams": 3,
                          "members": 7, "warnings": []}, self.report(*check(one, two, three)))
        self.assertEqual("one", self.report(*check(two, three))["needs"])
        with open(one) as stdin:
            program = shutil.copy(testbed.bin_dir() / "etcfsctl", self.scratch)
            self.scratch.chmod(0o755)
            self.assertEqual(b"the dump of snapshot 'one' is valid (inodes: 3, size: 8.0 KiB)\n",
                             subprocess.check_output([program, *check()], stdin=stdin, user=1000))
        self.refused("it follows snapshot 'one'", *check(one, three))
        self.refused("not an incremental dump since snapshot 'three'", *check(three, two))
        self.refused("more than --inodes", *check(one), "--inodes", "2")
        self.refused("No such file", *check(self.scratch / "none"))
        bad = self.scratch / "bad"
        for file in (one, two):
            good = file.read_bytes()
            for cause, data in (("checksum", good.replace(file.name.encode() * 50, b"bad" * 50)),
                                ("truncated", good[:len(good) // 2])):
                bad.write_bytes(data)
                self.refused(cause, *check(bad))
        with tarfile.open(bad, "w") as archive:
            archive.add(v / "f", "f")
        self.assertIn("has no checksum", self.ctl(*check(bad)).stderr)
        for cause, *args in (("name the input with --file", *check(), one), ("--base", *check(one), "--base", v),
                             ("NAME is required", "volume", "restore", self.a)):
            self.assertIn(cause, self.ctl(*args, status=2).stderr)


if __name__ == "__main__":
    testbed.main()
