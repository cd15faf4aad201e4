#!/usr/bin/env python3
"""What a hypervisor needs from volumes: live clones, --if-unused, a listing without locks, and group snapshots."""

import errno
import mmap
import os

import testbed
from test_volumes import VolumeCase
from testbed.workers import repeating


class DiskCase(VolumeCase):
    nodes = ("a", "b")

    def volumes(self):
        return [volume for volume in super().volumes() if not volume["removing"]]


class Clones(DiskCase):
    def test_a_live_volume_is_cloned_with_or_without_its_settings(self):
        on_a, on_b = self.create("v", "--overwrite", "in-place", "--cluster-size", "64K")
        with open(on_b / "disk", "wb", buffering=0) as disk:
            disk.write(b"not synced")
            clones = [self.report("volume", "clone", on_a, str(n), *options) for n, options in enumerate((
                [], ["--keep-settings"], ["--keep-settings", "--overwrite", "redirect"]))]
            disk.write(b", and later")
        self.assertEqual([("redirect", None), ("in-place", 65536), ("redirect", None)],
                         [(clone["overwrite"], clone["cluster_bytes"]) for clone in clones])
        self.refused("exists", "volume", "clone", on_a, "0")
        self.assertEqual([], os.listdir(on_a / ".snapshots"))
        self.ctl("volume", "remove", on_a, "--yes")
        self.reuse_free_space()
        self.assertEqual(b"not synced", (self.b / "1/disk").read_bytes())


class IfUnused(DiskCase):
    def setUp(self):
        super().setUp()
        self.on_a, self.on_b = self.create("v")
        (self.on_a / "d").mkdir()
        (self.on_a / "d/disk").write_text("old")
        self.ctl("snapshot", "create", self.on_a, "s")
        self.roll_back = ("volume", "rollback", self.on_a, "s", "--if-unused")
        self.remove = ("volume", "remove", self.on_a, "--force", "--yes", "--if-unused")

    def test_a_refusal_names_the_node_and_does_not_disturb_it(self):
        with open(self.on_b / "d/disk", "r+b") as disk, repeating(lambda: os.pwrite(disk.fileno(), b"new", 0)):
            for command in (self.roll_back, self.remove):
                self.refused("node 'node-b' has a file of the volume open", *command)
            self.bed.kill_serving("b")
            self.refused("node 'node-b' has", *self.remove)
        with open(self.on_a / "d/disk", "rb") as disk:
            mapping = mmap.mmap(disk.fileno(), 0, prot=mmap.PROT_READ)
        with mapping:
            self.refused("node 'node-a' has", *self.remove)
        self.assertEqual(["s"], os.listdir(self.on_b / ".snapshots"))
        with open(self.b / "outside", "w"), open(self.on_b / ".snapshots/s/d/disk"), os.scandir(self.on_b):
            self.ctl(*self.roll_back)
        self.assertEqual("old", (self.on_b / "d/disk").read_text())
        self.ctl(*self.remove)

    def test_a_dry_run_says_that_it_does_not_look_for_open_files(self):
        for command in (self.roll_back, self.remove):
            self.assertIn("does not test whether a file is open", self.ctl(*command, "--dry-run").stderr)

    def test_no_open_file_is_ever_cut_off(self):
        def use():
            try:
                fd = os.open(self.on_b / "new", os.O_RDWR | os.O_CREAT)
            except OSError as error:
                self.assertIn(error.errno, (errno.ENOENT, errno.ESTALE))
                return
            try:
                os.pwrite(fd, b"data", 0)
                os.fsync(fd)
            finally:
                os.close(fd)

        with repeating(use):
            for _ in range(5):
                self.ctl(*self.roll_back, "--discard", "--yes")
            self.ctl(*self.remove)


class Listing(DiskCase):
    def test_sizes_are_listed_without_a_lock(self):
        on_a, on_b = self.create("v")
        self.create("empty")
        many = self.create("many")[0]
        for number in range(20):
            (many / f"{number:02}").write_bytes(bytes(number))
        (on_a / "d").mkdir()
        (on_a / "d/born").write_text("elsewhere")
        (on_a / "d/born").rename(on_a / 'a "name"\n')
        families = [f"{path.stat().st_ino >> 24:010x}" for path in (on_a, on_a / "d", many)]

        def lock_keys(node):
            """Not of all directories, because the volumes of earlier tests may still be being deleted."""
            prefixes = [f"/etcfs/{self.bed.fs}/lock/{family}/node-{node}/" for family in families]
            return {key for prefix in prefixes
                    for key in self.etcdctl("get", "--prefix", prefix, "--keys-only").split()}

        with open(on_a / "disk", "wb") as disk:
            disk.truncate(1 << 40)
            self.ctl("sync", self.a)
            self.report("volume", "list", self.b)
            before = lock_keys("b")
            found = {volume["name"]: ({file["name"]: file["size_bytes"] for file in volume["files"]},
                                      volume["more_names"])
                     for volume in self.report("volume", "list", self.b, "--files")["volumes"]}
            self.assertEqual(set(), lock_keys("b") - before)
            self.assertEqual(set(families), {key.split("/")[4] for key in lock_keys("a")})
        self.assertEqual({"v": ({'a "name"\n': 9, "disk": 1 << 40}, False), "empty": ({}, False),
                          "many": ({f"{number:02}": number for number in range(16)}, True)}, found)
        self.assertRegex(self.ctl("volume", "list", self.b, "v", "--files").stdout, rf"1.0+ TiB .* {on_b}/disk\n")


class Groups(DiskCase):
    def test_the_snapshots_keep_the_order_of_writes_on_all_nodes(self):
        first, second = self.create("first", "--overwrite", "in-place")[0], self.create("second")[1]
        with open(first / "n", "wb", buffering=0) as one, open(second / "n", "wb", buffering=0) as other:
            def count():
                number = b"%09d" % next(numbers)
                for file in (one, other):
                    os.pwrite(file.fileno(), number, 0)

            numbers = iter(range(10 ** 9))
            count()
            with repeating(count):
                for name in "abcde":
                    made = self.report("snapshot", "create", self.a / "second", name, "--with", first)
        self.assertEqual([f"{self.a}/{volume}/.snapshots/e" for volume in ("second", "first")],
                         [snapshot["path"] for snapshot in (made, *made["with"])])
        for name in "abcde":
            ahead, behind = (int((volume / ".snapshots" / name / "n").read_text()) for volume in (first, second))
            self.assertIn(ahead - behind, (0, 1))

    def test_a_refusal_leaves_no_snapshot(self):
        first, second = self.create("first")[0], self.create("second")[0]
        self.ctl("snapshot", "create", second, "taken")
        for cause, name, other in (("already has a snapshot 'taken'", "taken", second), ("named twice", "s", first),
                                   ("not the root directory", "s", self.a), ("a path is empty", "s", ""),
                                   ("same mount", "s", self.b / "second")):
            self.refused(cause, "snapshot", "create", first, name, "--with", other)
        self.refused("1 to 31 volumes", "snapshot", "create", first, *["--with", second] * 31)
        self.assertEqual([], self.snapshots(first))


if __name__ == "__main__":
    testbed.main()
