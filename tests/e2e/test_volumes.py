#!/usr/bin/env python3
"""Volumes, quotas, snapshots and clones through etcfsctl, on three nodes."""

import ctypes
import errno
import itertools
import mmap
import os
import pathlib
import pty
import re
import stat
import struct
import subprocess

import testbed
from ctl_case import CtlCase
from testbed import run, stored_filesystem
from testbed.linux_calls import as_user, checked, outcome
from testbed.workers import Counters, Team, new_seed, opened, scale

BLOCK, MIB = 4096, 1 << 20
OWNER, FRIEND, STRANGER = 1000, 1001, 1002
ZERO_RANGE = 0x10


def write_until(refusal, path, chunk):
    """Appends until a write fails with this errno. Returns the file's size."""
    with opened(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND) as fd:
        try:
            while True:
                os.write(fd, chunk)
        except OSError as error:
            if error.errno != refusal:
                raise
        os.fsync(fd)
        return os.fstat(fd).st_size


def overwrite(path, data, offset=0):
    with opened(path, os.O_WRONLY | os.O_CREAT) as fd:
        assert os.pwrite(fd, data, offset) == len(data)
        os.fsync(fd)


def contents(top):
    """The tree without what a snapshot or a clone may change: inode numbers and block counts."""
    return {path: {field: value for field, value in entry.items() if field not in ("ino", "blocks")}
            for path, entry in stored_filesystem.manifest_of(top).items()}


def populate(top):
    (top / "dir/sub").mkdir(parents=True)
    (top / "dir/sub/small").write_bytes(b"small")
    (top / "large").write_bytes(os.urandom(3 * MIB + 5))
    (top / "zeroed").write_bytes(os.urandom(16 * BLOCK))
    overwrite(top / "sparse", os.urandom(BLOCK), 2 * MIB)
    os.link(top / "large", top / "dir/link")
    os.symlink("sub/small", top / "dir/symlink")
    os.mkfifo(top / "fifo")
    os.setxattr(top / "large", "user.note", b"kept")


@testbed.etcfs_only
class VolumeCase(CtlCase):
    nodes = ("a", "b", "c")
    device_size = "128M"

    def setUp(self):
        self.mounts = [self.bed.mountpoint(node) for node in self.nodes]

    def tearDown(self):
        """Whatever a test has made, all space must return."""
        for volume in reversed(self.volumes()):
            path = pathlib.Path(volume["path"])
            self.ctl("volume", "remove", path.parent, path.name, "--yes", "--force", "--wait")
        run(["find", self.a, "-mindepth", "1", "-delete"])
        self.eventually(0, self.used_blocks)

    def used_blocks(self):
        space = self.report("df", self.a)
        return space["used_bytes"] // BLOCK

    def create(self, name, *options):
        """Creates a volume on node a, and returns its path on each node."""
        self.ctl("volume", "create", self.a, name, *options)
        return [mount / name for mount in self.mounts]

    def volumes(self):
        return self.report("volume", "list", self.a)["volumes"]

    def snapshots(self, path):
        return self.report("snapshot", "list", path)["snapshots"]

    def assert_usage(self, name, used_bytes, used_inodes):
        def usage():
            volume, = self.report("volume", "list", self.b, name)["volumes"]
            return volume["used_bytes"], volume["used_inodes"]
        self.eventually((used_bytes, used_inodes), usage)

    def reuse_free_space(self):
        for mount in self.mounts:
            write_until(errno.ENOSPC, mount / "filler", b"\xee" * MIB)
        self.ctl("check", self.a)
        (self.a / "filler").unlink()


class Commands(VolumeCase):
    def test_a_volume_is_usable_at_once_on_all_nodes(self):
        (self.a / "teams").mkdir()
        name = "it's a \"name\"\n$(x)"
        self.assertEqual([False] * 3, [(mount / "teams" / name).exists() for mount in self.mounts])
        created = self.report("volume", "create", self.a / "teams", name, "--size", "1.5T", "--inodes", "10")
        for mount in self.mounts:
            (mount / "teams" / name / mount.name).touch()
            self.assertEqual([name], os.listdir(mount / "teams"))
        expected = {"name": name, "path": str(self.a / "teams" / name), "limit_bytes": 3 << 39, "limit_inodes": 10,
                    "id": (self.c / "teams" / name).stat().st_ino >> 24, "used_inodes": 1, "origin": None}
        self.assertEqual(expected, {field: created[field] for field in expected})
        _, row = self.ctl("volume", "list", self.b).stdout.splitlines()
        self.assertIn(f"{self.b}/teams/it's a \"name\"\\x0a$(x)", row)

    def test_a_volume_is_replaced_just_after_a_restart(self):
        volume, *_ = self.create("v")
        log = len(self.bed.log("node-a").read_text())
        old = volume.stat().st_ino
        self.bed.kill_serving("a")
        self.bed.wait_for_log("a", "mounted", log)
        self.ctl("volume", "remove", self.a, "v", "--yes")
        self.assertFalse(volume.exists())
        self.create("v")
        self.assertNotEqual(old, volume.stat().st_ino)
        (volume / "file").touch()

    def test_bad_input(self):
        volume, *_ = self.create("v")
        (volume / "dir").mkdir()
        (self.a / "plain").mkdir()
        (self.a / "link").symlink_to("v")
        self.ctl("snapshot", "create", volume, "s")
        for cause, *args in (("exists", "volume", "create", self.b, "v"),
                             ("exists", "volume", "create", self.b, "plain"),
                             ("exists", "snapshot", "create", volume, "s"),
                             ("volume", "volume", "create", volume / "dir", "nested"),
                             ("not on an EtcFS mount", "volume", "list", self.bed.dir),
                             ("has no volume 'plain'", "volume", "remove", self.a, "plain", "--yes"),
                             ("has no volume 'link'", "volume", "remove", self.a, "link", "--yes"),
                             ("has no volume 'link'", "volume", "remove", f"{self.a}/link/", "--yes"),
                             ("not the root directory of a volume", "volume", "remove", self.a, "--yes"),
                             ("not the root directory of a volume", "volume", "remove", volume / "dir", "--yes"),
                             ("not the root directory of a volume", "snapshot", "remove", self.a / ".snapshots/s"),
                             ("other than '.' and '..'", "volume", "create", self.a, ".."),
                             ("not the root directory of a volume", "snapshot", "create", volume / "dir"),
                             ("has no snapshot 'other'", "snapshot", "remove", volume, "other"),
                             ("belongs to a volume", "snapshot", "remove", self.a, "s"),
                             ("not a snapshot", "volume", "clone", volume / ".snapshots/s/dir", "c"),
                             ("nor is it a volume", "volume", "clone", volume / "dir", "c")):
            with self.subTest(args):
                self.refused(cause, *args)
        for name in ("..", "x/y", "n" * 256):
            self.refused("name", "volume", "create", self.a, name)
            self.refused("name", "snapshot", "create", volume, name)
        for options in ((), ("--size", "+1G"), ("--size", "1X"), ("--size", "7E"), ("--inodes", "1.5"),
                        ("--size", "0.5"), ("--size", "0.5B")):
            self.ctl("volume", "resize", self.a, "v", *options, status=2)
        self.ctl("snapshot", "remove", volume, status=2)
        self.assertEqual((1, 1), (len(self.volumes()), len(self.snapshots(self.a))))

    def test_boundaries_of_a_volume(self):
        (first, *_), (second, *_) = self.create("first"), self.create("second")
        (first / "file").touch()
        (self.a / "outside").touch()
        for source, target in ((first / "file", second / "x"), (first / "file", self.a / "x"),
                               (self.a / "outside", first / "x")):
            self.assertEqual(["EXDEV"] * 2, [outcome(call, source, target) for call in (os.rename, os.link)])
        self.assertEqual("EBUSY", outcome(os.rename, self.b / "second", self.b / "third"))
        self.assertEqual("EBUSY", outcome(os.rmdir, self.b / "second"))
        self.assertEqual("EEXIST", outcome(os.mkdir, first / ".snapshots"))

    def test_removal_asks_and_protects_snapshots(self):
        on_a, on_b, _ = self.create("v")
        populate(on_b)
        names = [self.report("snapshot", "create", on_a)["name"] for _ in range(2)]
        self.assertRegex(names[0], r"^\d{8}T\d{6}Z$")
        self.assertEqual(names, sorted(os.listdir(on_b / ".snapshots")))
        self.refused("has 2 snapshots", "volume", "remove", self.a, "v", "--yes")
        self.refused("nothing was done", "volume", "remove", self.a, "v", "--force", typed="yes\n")
        self.assertEqual(2, len(self.snapshots(on_a)))
        removed = self.report("volume", "remove", self.a, "v", "--force", typed="v\n")
        self.assertEqual(2, removed["removed_snapshots"])
        self.assertEqual([False] * 3, [(mount / "v/large").exists() for mount in self.mounts])
        self.create("v")
        self.assertEqual([], os.listdir(on_b))
        self.eventually((1, []), lambda: (len(self.volumes()), self.snapshots(self.a)))

    def test_a_refused_removal_keeps_the_snapshots(self):
        (self.a / "parent").mkdir()
        self.ctl("volume", "create", self.a / "parent/v")
        self.ctl("snapshot", "create", self.a / "parent/v", "s")
        run(["chattr", "+i", self.a / "parent"])
        self.refused("immutable", "volume", "remove", self.a / "parent/v", "--yes", "--force")
        run(["chattr", "-i", self.a / "parent"])
        self.assertEqual(["s"], os.listdir(self.b / "parent/v/.snapshots"))

    def test_printed_paths_follow_renames_on_another_node(self):
        for parent in ("current", "next"):
            (self.a / parent / "deep").mkdir(parents=True)
        self.ctl("volume", "create", self.a / "current/deep/data")
        self.ctl("snapshot", "create", self.a / "current/deep/data", "s")
        self.ctl("volume", "clone", self.a / "current/deep/data/.snapshots/s", self.a / "next/deep/data")
        (self.b / "current").rename(self.b / "old")
        (self.b / "next").rename(self.b / "current")
        for mount in (self.a, self.c):  # c has never seen the directories
            origin, clone = mount / "old/deep/data", mount / "current/deep/data"
            volumes = self.report("volume", "list", mount)["volumes"]
            self.assertEqual({False: str(origin), True: str(clone)}, {bool(v["origin"]): v["path"] for v in volumes})
            self.assertEqual([f"{origin}/.snapshots/s"], [snapshot["path"] for snapshot in self.snapshots(mount)])
            self.assertIn(f"{clone} (clone of {origin}/.snapshots/s)", self.ctl("volume", "list", mount).stdout)

    def test_a_removed_volume_accepts_nothing_new(self):
        _, on_b, _ = self.create("v")
        (on_b / "file").write_bytes(b"data")
        with opened(on_b, os.O_RDONLY) as top, opened(on_b / "file", os.O_RDWR) as fd:
            os.ftruncate(fd, 2 * BLOCK)
            self.ctl("volume", "remove", self.a / "v", "--yes")
            self.assertIn(outcome(lambda: os.mkdir("new", dir_fd=top)), ("ESTALE", "ENOENT"))
            self.assertEqual("ESTALE", outcome(os.pwrite, fd, b"x", MIB))
            with mmap.mmap(fd, 2 * BLOCK) as mapping:
                mapping[BLOCK] = 1
                self.assertEqual("ESTALE", outcome(mapping.flush))
            self.assertEqual(b"data", os.pread(fd, 4, 0))
        self.eventually([], self.volumes)

    def test_control_requests_need_cap_sys_admin(self):
        on_a, *_ = self.create("v")
        (on_a / "file").write_bytes(bytes(2 * BLOCK))
        self.bed.mount_by("hidden", ["unshare", "--pid", "--kill-child",
                                     *self.bed.mount_argv("hidden", "--foreground")])
        self.addCleanup(self.bed.umount, "hidden")
        for mount in (self.a, self.bed.mountpoint("hidden")):  # the second daemon cannot see its callers
            requests = [("volume", "list", mount), ("snapshot", "create", mount / "v"), ("defrag", mount / "v"),
                        ("evacuate", mount)]
            for request in requests:
                self.ctl(*request)
            requests += [("volume", "remove", mount / "v", "--yes", "--force"), ("trim", mount)]
            if mount == self.a:
                requests.append(("top", mount))
            for wrapper in (("setpriv", "--bounding-set=-sys_admin", "--inh-caps=-all"),
                            ("unshare", "--map-root-user")):
                for request in requests:
                    done = run([*wrapper, testbed.bin_dir() / "etcfsctl", *request], check=False)
                    self.assertEqual((1, True), (done.returncode, "CAP_SYS_ADMIN" in done.stdout), (wrapper, request))
        self.assertEqual(2, len(self.snapshots(on_a)))

    def test_a_wait_for_a_dead_node_names_it(self):
        name = self.report("backup", self.c, self.bed.dir / "backup-of-c")["snapshot"]
        self.bed.kill("c")
        argv = [testbed.bin_dir() / "etcfsctl", "snapshot", "remove", self.a, name, "--wait"]
        with subprocess.Popen(argv, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as removal:
            notice = next(line for line in removal.stderr if "fenced" in line)
            self.assertRegex(notice, "^etcfsctl: waiting for the failed node 'node-c' .*'etcfsctl fenced'")
            self.assertIn("the failed node 'node-c'", self.ctl("snapshot", "list", self.b).stdout)
            self.bed.remount("c")
            self.assertEqual(0, removal.wait(40))

    def test_the_mount_point_selects_all_snapshots(self):
        on_a, *_ = self.create("v")
        self.ctl("snapshot", "create", on_a, "s")
        self.ctl("backup", self.a, self.bed.dir / "backup")
        of_volume, whole = self.snapshots(self.b)
        self.assertEqual((str(self.b / "v/.snapshots/s"), None, 0),
                         (of_volume["path"], whole["path"], whole["volume_id"]))
        self.refused("has no snapshot with the ID", "snapshot", "remove", on_a, "--id", str(whole["id"]))
        self.ctl("snapshot", "remove", self.b, whole["name"], "--wait")
        self.assertEqual(["s"], [snapshot["name"] for snapshot in self.snapshots(self.a)])

    def test_wait_shows_progress_until_the_last_close(self):
        _, on_b, _ = self.create("v")
        (on_b / "file").write_bytes(b"data")
        terminal, follower = pty.openpty()
        argv = [testbed.bin_dir() / "etcfsctl", "volume", "remove", self.a, "v", "--yes", "--wait"]
        with opened(on_b / "file", os.O_RDONLY) as fd:
            removal = subprocess.Popen(argv, stdout=subprocess.DEVNULL, stderr=follower)
            os.close(follower)
            shown = b""
            while not re.search(rb"deleting inodes.*%", shown):
                shown += os.read(terminal, 1000)
            self.assertEqual([(True, None)], [(volume["removing"], volume["path"]) for volume in self.volumes()])
            self.assertEqual((b"data", None), (os.read(fd, 10), removal.poll()))
        self.assertEqual((0, []), (removal.wait(40), self.volumes()))
        os.close(terminal)


class OverwriteMode(VolumeCase):
    def moves(self, path):
        """Whether an overwrite gives the file other blocks."""
        def places():
            return [(extent["device_block"], extent["blocks"]) for extent in self.report("extents", path)["extents"]]
        before = places()
        overwrite(path, data := os.urandom(4 * BLOCK))
        testbed.syncfs(path.parent)
        self.assertEqual(data, (self.c / path.relative_to(self.a)).read_bytes())
        return places() != before

    def test_each_volume_has_its_own_mode_which_changes_online(self):
        created = self.ctl("volume", "create", self.a / "db", "--overwrite", "in-place")
        self.assertIn("warning: no node has a fence agent", created.stderr)
        self.create("plain")
        for name in ("db", "plain"):
            overwrite(self.a / name / "file", os.urandom(4 * BLOCK))
        self.assertEqual([False, True], [self.moves(self.a / name / "file") for name in ("db", "plain")])
        self.assertIn("io-timeouts", self.doctor(self.a))
        self.assertIn("/db (overwrite in-place)", self.ctl("volume", "list", self.b).stdout)

        with opened(self.a / "db/file", os.O_RDWR):
            self.assertEqual("", self.ctl("volume", "set", self.b / "db", "--overwrite", "redirect").stderr)
            self.assertTrue(self.moves(self.a / "db/file"))
        self.assertNotIn("io-timeouts", self.doctor(self.a))
        self.ctl("volume", "set", self.b, "plain", "--overwrite", "in-place")
        self.assertFalse(self.moves(self.a / "plain/file"))

        self.ctl("snapshot", "create", self.a / "plain", "s")
        self.ctl("volume", "clone", self.a / "plain/.snapshots/s", "default")
        self.ctl("volume", "clone", self.a / "plain/.snapshots/s", "chosen", "--overwrite", "in-place")
        self.ctl("volume", "dump", self.a / "db", "-f", self.bed.dir / "db.tar")
        self.ctl("volume", "restore", self.a, "restored", "-f", self.bed.dir / "db.tar", "--overwrite", "in-place")
        self.assertEqual({"db": "redirect", "plain": "in-place", "default": "redirect", "chosen": "in-place",
                          "restored": "in-place"}, {volume["name"]: volume["overwrite"] for volume in self.volumes()})

    def test_bad_requests_change_nothing(self):
        volume, *_ = self.create("v")
        self.assertIn("--overwrite is required", self.ctl("volume", "set", volume, status=2).stderr)
        self.assertIn("neither", self.ctl("volume", "set", volume, "--overwrite", "yes", status=2).stderr)
        self.refused("volume", "volume", "set", self.a, "--overwrite", "in-place")
        unprivileged = run(["setpriv", "--bounding-set", "-sys_admin", testbed.bin_dir() / "etcfsctl", "volume", "set",
                            volume, "--overwrite", "in-place"], check=False)
        self.assertIn("CAP_SYS_ADMIN", unprivileged.stdout)
        self.assertEqual(["redirect"], [volume["overwrite"] for volume in self.volumes()])


class Quotas(VolumeCase):
    def test_the_exceeding_call_fails(self):
        on_a, on_b, on_c = self.create("v", "--size", "1M", "--inodes", "4")
        self.assertEqual(MIB, write_until(errno.EDQUOT, on_a / "full", bytes(BLOCK)))
        with opened(on_b / "sparse", os.O_RDWR | os.O_CREAT) as fd:
            os.ftruncate(fd, 8 * MIB)
            self.assertEqual("EDQUOT", outcome(os.write, fd, b"x"))
            self.assertEqual("EDQUOT", outcome(os.posix_fallocate, fd, 0, BLOCK))
        overwrite(on_c / "full", os.urandom(MIB))
        (on_c / "dir").mkdir()
        for volume in (on_a, on_b, on_c):
            for call in (pathlib.Path.touch, os.mkdir, os.mkfifo, lambda path: os.symlink("x", path)):
                self.assertEqual("EDQUOT", outcome(call, volume / "more"))
        os.link(on_a / "full", on_a / "dir/link")
        self.assert_usage("v", MIB, 4)

    def test_a_refused_store_concerns_only_its_file(self):
        on_a, *_ = self.create("v", "--size", "1M")
        with opened(on_a / "preallocated", os.O_RDWR | os.O_CREAT) as fd:
            self.assertEqual("EDQUOT", outcome(os.posix_fallocate, fd, 0, 2 * MIB))
            os.posix_fallocate(fd, 0, MIB)
            with mmap.mmap(fd, MIB) as mapping:
                mapping.write(b"x" * MIB)
        self.assertEqual(b"x" * MIB, (self.b / "v/preallocated").read_bytes())
        with opened(on_a / "preallocated", os.O_RDWR) as fd, mmap.mmap(fd, BLOCK) as mapping:
            self.ctl("volume", "set", on_a, "--read-only")
            mapping[0] = 1
            self.assertEqual(("EROFS", ord("x")), (outcome(mapping.flush), mapping[0]))
        run(["sync", "--file-system", self.a])
        self.ctl("sync", self.a)
        host, port = self.bed.metrics_addresses["a"]
        metrics = dict(re.findall(r"^etcfs_(\w+)\S* (\S+)$", testbed.http_get(port, "/metrics", host), re.M))
        self.assertEqual((1, 0), (float(metrics["refused_mappings_total"]), float(metrics["data_losses_total"])))

    def test_random_operations_fit_a_limit_that_is_exactly_enough(self):
        size, seed = 16 * BLOCK, new_seed()
        on_a, *_ = self.create("v", "--size", str(size))
        overwrite(on_a / "file", os.urandom(size))
        self.ctl("snapshot", "create", on_a, "s")
        clones = [f"clone{number}" for number in range(3)]
        for clone in clones:
            self.ctl("volume", "clone", on_a / ".snapshots/s", clone)
        with opened(self.a / clones[0] / "file", os.O_RDWR) as fd:
            for offset, length in ((100, 100), (BLOCK + 1, 3 * BLOCK)):
                checked("fallocate", fd, ZERO_RANGE, ctypes.c_long(offset), ctypes.c_long(length))
        # One node keeps more data dirty, and two pass the quota back and forth.
        for number, name in enumerate(["v", *clones]):
            run([testbed.bin_dir() / "etcfs_fuzz", *(mount / name for mount in self.mounts[:1 + number // 2]),
                 "--only-file", "file", "--seed", str(seed + number), "--seconds", "600",
                 "--operations", str(int((100 if number // 2 else 500) * scale()))])

    def test_metadata_is_counted_and_limited(self):
        on_a, on_b, _ = self.create("v", "--size", "1M", "--inodes", "10")

        def metadata(name="v"):
            for mount in self.mounts:
                self.ctl("sync", mount)
            volume, = self.report("volume", "list", self.b, name)["volumes"]
            return volume["used_metadata_bytes"], volume["limit_metadata_bytes"], volume["automatic_metadata_limit"]

        self.assertEqual((192, MIB + 10 * BLOCK + 256 * 32, True), metadata())
        overwrite(on_a / "file", b"data")
        os.setxattr(on_b / "file", "user.a", b"12345")
        os.symlink("target", on_b / "symlink")
        used = 192 + (192 + 96 + 4 + 32) + (8 + 6 + 5) + (192 + 96 + 7 + 6)
        limit = used + 2 * (96 + 200)
        self.ctl("volume", "resize", on_a, "--metadata", str(limit))
        os.link(on_a / "file", on_a / ("a" * 200))
        os.link(on_b / "file", on_b / ("b" * 200))
        self.assertEqual((limit, limit, False), metadata())
        self.assertRegex(self.ctl("volume", "list", self.a).stdout, r"METADATA.*\n.* 1\.4 KiB of 1\.4 KiB ")
        for call, *args in ((os.link, on_a / "file", on_a / "x"), (os.rename, on_a / "file", on_a / "file2"),
                            (os.setxattr, on_a / "file", "user.a", b"123456"), (os.mkdir, on_a / "x"),
                            (os.symlink, "x", on_a / "x"), (overwrite, on_a / "file", b"x", 2 * BLOCK)):
            self.assertEqual("EDQUOT", outcome(call, *args), call)
        overwrite(on_a / "file", b"DATA")
        os.rename(on_a / "file", on_a / "FILE")
        os.removexattr(on_b / "FILE", "user.a")
        os.setxattr(on_a / "FILE", "user.b", b"54321")
        self.ctl("snapshot", "create", on_a, "s")
        self.refused(f"needs {limit} bytes of metadata",
                     "volume", "clone", on_a / ".snapshots/s", "c", "--metadata", "1K")
        self.ctl("volume", "clone", on_a / ".snapshots/s", "clone")
        self.assertEqual((limit, limit, False), metadata("clone"))
        self.ctl("check", self.a)
        self.assertIn("above etcd's quota", self.ctl("volume", "resize", on_a, "--metadata", "1T").stderr)
        self.ctl("volume", "resize", on_a, "--metadata", "auto", "--inodes", "20")
        self.assertEqual((limit, MIB + 20 * BLOCK + 256 * 32, True), metadata())

    def test_df_and_resize(self):
        on_a, on_b, _ = self.create("v", "--size", "8M", "--inodes", "100")
        overwrite(on_a / "written", bytes(MIB))
        with opened(on_a / "preallocated", os.O_WRONLY | os.O_CREAT) as fd:
            os.posix_fallocate(fd, 0, MIB)

        def df():
            return run(["df", "-BK", "--output=size,used,avail,itotal,iused", on_b]).stdout.split()[-5:]
        self.eventually(["8192K", "2048K", "6144K", "100", "3"], df)
        warnings = self.ctl("volume", "resize", self.c, "v", "--size", "1M", "--inodes", "2").stderr
        self.assertIn("uses 2.0 MiB, which is above its limit of 1.0 MiB", warnings)
        self.assertIn("has 3 inodes, which is above its limit of 2", warnings)
        self.assertEqual(MIB, write_until(errno.EDQUOT, on_a / "written", b"x"))
        resized = self.report("volume", "resize", f"{self.c}/v/", "--size", "none")
        self.assertEqual((None, 2), (resized["limit_bytes"], resized["limit_inodes"]))
        overwrite(on_a / "written", bytes(9 * MIB))
        self.assertEqual("EDQUOT", outcome((on_a / "new").touch))

    def test_three_nodes_race_for_a_quota(self):
        size, inodes = 24 * MIB, 300
        paths = self.create("v", "--size", str(size), "--inodes", str(inodes))

        def consume(directory):
            write_until(errno.EDQUOT, directory / "data", os.urandom(8 * BLOCK))
            for number in itertools.count():
                if refusal := outcome((directory / str(number)).touch):
                    return self.assertEqual("EDQUOT", refusal)

        directories = [path / node for path, node in zip(paths, self.nodes)]
        for directory in directories:
            directory.mkdir()
            (directory / "data").touch()
        with Team() as team:
            for directory in directories:
                team.go(directory.name, consume, directory)
            team.join()
        written = sum((directory / "data").stat().st_size for directory in directories)
        made = 1 + len(list(paths[0].rglob("*")))
        self.assertTrue(0.99 * size <= written <= size, written)
        self.assertTrue(0.99 * inodes <= made <= inodes, made)
        self.assert_usage("v", written, made)
        self.ctl("check", self.a)

    def test_freed_space_is_usable_on_another_node(self):
        on_a, on_b, on_c = self.create("v", "--size", "2M")
        self.assertEqual(2 * MIB, write_until(errno.EDQUOT, on_a / "first", bytes(MIB)))
        (on_a / "first").unlink()
        self.assertEqual(2 * MIB, write_until(errno.EDQUOT, on_b / "second", bytes(MIB)))
        os.truncate(on_a / "second", MIB)
        self.assertEqual(MIB, write_until(errno.EDQUOT, on_c / "third", bytes(BLOCK)))

    def test_the_allowance_of_a_killed_node_returns(self):
        on_a, _, on_c = self.create("v", "--size", "16M")
        overwrite(on_c / "dead", bytes(MIB))
        self.bed.kill("c")
        try:
            self.assertEqual(15 * MIB, write_until(errno.EDQUOT, on_a / "rest", bytes(16 * BLOCK)))
        finally:
            self.bed.remount("c")
        self.assertEqual(MIB, write_until(errno.EDQUOT, on_c / "dead", b"x"))


class SnapshotData(VolumeCase):
    """What depends on the overwrite mode."""

    def test_bytes_never_change_while_all_nodes_write(self):
        blocks = 64
        paths = self.create("v")
        populate(paths[0])
        progress = Counters(len(paths) + 1)
        stop = len(paths)

        def block(number):
            return struct.pack("<Q", number) * (BLOCK // 8)

        def rewrite(index):
            """Write n puts its number into block n % blocks."""
            with opened(paths[index] / f"busy{index}", os.O_WRONLY | os.O_CREAT) as fd:
                for number in itertools.takewhile(lambda _: not progress[stop], itertools.count()):
                    os.pwrite(fd, block(number), number % blocks * BLOCK)
                    progress[index] = number
                    if number % 16 == 0:
                        os.fsync(fd)

        def await_full_rewrite():
            goals = [progress[index] + blocks for index in range(stop)]
            self.eventually(True, lambda: all(progress[index] > goal for index, goal in enumerate(goals)))

        taken = {}
        with Team() as team:
            for index in range(stop):
                team.go(f"writer {index}", rewrite, index)
            for name, path in zip(self.nodes, paths):
                await_full_rewrite()
                returned = [progress[index] for index in range(stop)]
                self.ctl("snapshot", "create", path, name)
                taken[name] = contents(path / ".snapshots" / name)
                for index, last in enumerate(returned):
                    data = (path / ".snapshots" / name / f"busy{index}").read_bytes()
                    numbers = [struct.unpack_from("<Q", data, slot * BLOCK)[0] for slot in range(blocks)]
                    self.assertTrue(data == b"".join(map(block, numbers)), "a block is torn")
                    self.assertEqual(list(range(blocks)), [number % blocks for number in numbers])
                    self.assertGreater(min(numbers), last - blocks, "an earlier write is missing")
            await_full_rewrite()
            progress[stop] = 1
            team.join()

        overwrite(paths[0] / "large", os.urandom(3 * MIB))
        with opened(paths[0] / "zeroed", os.O_WRONLY) as fd:
            checked("fallocate", fd, ZERO_RANGE, ctypes.c_long(0), ctypes.c_long(16 * BLOCK))
        overwrite(paths[0] / "zeroed", os.urandom(16 * BLOCK))
        run(["find", paths[1], "-mindepth", "1", "-delete"])
        self.ctl("snapshot", "remove", paths[2] / ".snapshots/b", "--wait")
        self.reuse_free_space()
        for name in ("a", "c"):  # node b has cached nothing of these two
            self.assertEqual(taken[name], contents(paths[1] / ".snapshots" / name))

    def test_a_clone_and_its_origin_are_independent(self):
        on_a, on_b, on_c = self.create("v", "--size", "16M")
        populate(on_a)
        original, large = contents(on_b), (on_b / "large").read_bytes()
        self.ctl("snapshot", "create", on_b, "s")
        used = self.used_blocks()
        for limit, *option in ((f"{MIB} bytes", "--size", "1M"), ("2 inodes", "--inodes", "2")):
            self.refused(f"exceeds its limit of {limit}", "volume", "clone", on_a / ".snapshots/s", "clone", *option)
        clone = self.report("volume", "clone", on_a / ".snapshots/s", "clone")
        volume = self.volumes()[0]
        self.assertEqual([volume[field] for field in ("used_bytes", "used_inodes", "limit_bytes")],
                         [clone[field] for field in ("used_bytes", "used_inodes", "limit_bytes")])
        self.assertEqual(used, self.used_blocks())

        overwrite(self.a / "clone/large", b"changed", 5000)
        (self.b / "clone/zeroed").unlink()
        self.assertTrue(large[:5000] + b"changed" + large[5007:] == (self.b / "clone/dir/link").read_bytes())
        self.assertEqual(original, contents(on_c))
        self.assertEqual(original, contents(on_c / ".snapshots/s"))
        cloned = contents(self.b / "clone")
        self.ctl("snapshot", "remove", on_c, "s", "--wait")
        self.assertIn("kept for clones", self.ctl("snapshot", "list", self.a).stdout)
        self.refused(f"already removed; its space returns as these clones stop using it: {self.a}/clone\n",
                     "snapshot", "remove", self.a, "s")
        self.ctl("volume", "remove", on_c, "--yes", "--wait")
        self.eventually([], lambda: self.snapshots(self.a))
        self.reuse_free_space()
        self.assertEqual(cloned, contents(self.c / "clone"))


class SnapshotDataInPlace(SnapshotData):
    mkfs_args = ("--overwrite", "in-place")


class Snapshots(VolumeCase):
    def test_stat_counts_the_blocks_of_a_sparse_file_that_the_node_has_not_read(self):
        on_a, on_b, on_c = self.create("v")
        with opened(on_a / "image", os.O_WRONLY | os.O_CREAT) as fd:
            for i in range(300):
                os.pwrite(fd, b"x", i * MIB)
            os.posix_fallocate(fd, 400 * MIB, 5 * BLOCK)  # which a snapshot omits
        self.assertEqual(305 * 8, (on_b / "image").stat().st_blocks)
        self.ctl("snapshot", "create", on_a, "s")
        self.ctl("volume", "clone", on_a / ".snapshots/s", self.a / "clone")
        os.truncate(on_b / "image", 200 * MIB)
        self.assertEqual([200 * 8, 300 * 8, 300 * 8],
                         [entry.stat().st_blocks for top in (on_c, on_c / ".snapshots/s", self.c / "clone")
                          for entry in os.scandir(top)])

    def test_permissions_are_those_at_the_snapshot(self):
        on_a, on_b, _ = self.create("v")
        (on_a / "private").mkdir(0o700)
        for name in ("file", "private/file"):
            (on_a / name).write_bytes(b"secret")
        os.chown(on_a / "file", OWNER, OWNER)
        os.chmod(on_a / "file", 0o600)
        run(["setfacl", "-m", f"u:{FRIEND}:r", on_a / "file"])
        self.ctl("snapshot", "create", on_a, "s")
        run(["setfacl", "-b", on_a / "file"])
        run(["chmod", "-R", "a+rX", on_a])
        snapshot = on_b / ".snapshots/s"
        self.assertEqual([b"secret", b"secret", "EACCES"],
                         [as_user(user, (snapshot / "file").read_bytes) for user in (OWNER, FRIEND, STRANGER)])
        self.assertEqual("EACCES", as_user(OWNER, (snapshot / "private/file").read_bytes))
        refused = subprocess.run([testbed.bin_dir() / "etcfsctl", "snapshot", "remove", on_b, "s"], text=True,
                                 capture_output=True, user=OWNER)
        self.assertEqual(1, refused.returncode)
        self.assertIn("only root", refused.stderr)

    def test_only_a_clone_can_be_changed(self):
        on_a, on_b, _ = self.create("v")
        populate(on_a)
        self.ctl("snapshot", "create", on_a, "s")
        self.assertNotIn(".snapshots", os.listdir(on_b))
        top = on_b / ".snapshots/s"
        file = top / "large"
        for call, *args in ((os.open, file, os.O_WRONLY), (os.open, file, os.O_RDONLY | os.O_TRUNC),
                            (os.truncate, file, 0), (os.chmod, file, 0o600), (os.chown, file, 1, 1), (os.utime, file),
                            (os.setxattr, file, "user.x", b"1"), (os.removexattr, file, "user.note"),
                            (os.unlink, file), (os.rename, file, top / "x"), (os.link, file, top / "x"),
                            (os.mknod, top / "x", stat.S_IFREG), (os.symlink, "x", top / "x"), (os.mkdir, top / "x"),
                            (os.rmdir, top), (os.mkdir, top.parent / "x")):
            with self.subTest(call.__name__, args=args):
                self.assertEqual("EROFS", outcome(call, *args))
        self.assertEqual(contents(on_a), contents(top))
        (self.a / "clones").mkdir()
        self.ctl("volume", "clone", on_a / ".snapshots/s", "c", "--parent", self.a / "clones")
        self.assertEqual(contents(on_a), contents(self.b / "clones/c"))
        (self.b / "clones/c/large").unlink()

    def test_overwriting_shared_blocks_leaves_the_reserve_to_other_files(self):
        volume = self.create("v")
        overwrite(volume[0] / "shared", os.urandom(8 * MIB))
        self.ctl("snapshot", "create", volume[0], "s")
        overwrite(self.a / "own", os.urandom(MIB))
        write_until(errno.ENOSPC, self.a / "filler", bytes(MIB))
        for path in volume[:2]:
            with opened(path / "shared", os.O_WRONLY) as fd, self.assertRaises(OSError) as caught:
                for block in range(8 * MIB // BLOCK):
                    os.pwrite(fd, bytes(BLOCK), block * BLOCK)
            self.assertEqual(errno.ENOSPC, caught.exception.errno)
        for mount in self.mounts:
            overwrite(mount / "own", os.urandom(MIB))

    def test_space_is_held_until_the_removal(self):
        on_a, on_b, on_c = self.create("v", "--size", "4M")
        overwrite(on_a / "file", os.urandom(4 * MIB))
        created = self.report("snapshot", "create", on_a, "s")
        self.assertEqual((str(on_a / ".snapshots/s"), 4 * MIB), (created["path"], created["used_bytes"]))
        metadata = self.snapshots(on_b)[0]["exclusive_bytes"]
        self.assertLess(metadata, MIB)
        overwrite(on_b / "file", os.urandom(3 * MIB))
        # Each version of the file also has a sum block.
        self.eventually(metadata + 3 * MIB + BLOCK, lambda: self.snapshots(on_c)[0]["exclusive_bytes"])
        self.assertTrue((on_c / ".snapshots/s/file").exists())
        self.ctl("snapshot", "remove", self.b, "--id", str(created["id"]), "--wait")
        self.assertEqual([], os.listdir(on_c / ".snapshots"))
        self.assertFalse((on_c / ".snapshots/s/file").exists())
        self.eventually(4 * MIB // BLOCK + 1, self.used_blocks)


@testbed.etcfs_only
class Upgrade(CtlCase):
    nodes = ("a",)

    @classmethod
    def set_up_nodes(cls, bed):
        bed.start_etcd()
        stored_filesystem.restore(bed, pathlib.Path(__file__).with_name("stored") / "0.1.0-redirect.tar.xz")
        bed.ctl("fenced", "--yes", "--ttl", "0.1", f"node-{stored_filesystem.DEAD_NODE}")
        bed.mount("a", *stored_filesystem.MOUNT_ARGS)

    def test_a_filesystem_of_release_0_1_gains_volumes(self):
        self.refused("etcfsctl upgrade", "volume", "create", self.a, "v")
        self.ctl("upgrade", self.a)
        self.ctl("volume", "create", self.a, "v", "--size", "1M")
        self.assertEqual(MIB, write_until(errno.EDQUOT, self.a / "v/file", b"x" * BLOCK))
        self.ctl("snapshot", "create", self.a / "v", "s")
        (self.a / "v/file").unlink()
        self.assertTrue(b"x" * MIB == (self.a / "v/.snapshots/s/file").read_bytes())


if __name__ == "__main__":
    testbed.main()
