#!/usr/bin/env python3
"""Rollback, rename, flatten and read-only volumes through etcfsctl."""

import errno
import fcntl
import mmap
import os
import random
import shutil
import signal
import subprocess
import threading
import time

import testbed
from ctl_case import CtlCase
from test_dump import describe
from test_rejoin import Fenced, Program
from test_volumes import BLOCK, MIB, VolumeCase, contents, overwrite, populate, write_until
from testbed import node_logs
from testbed.workers import new_seed, opened, rounds


def refusal(call, *args):
    try:
        call(*args)
    except OSError as error:
        return errno.errorcode[error.errno]
    return None


class ChangeCase(VolumeCase):
    nodes = ("a", "b")
    device_size = "64M"

    def volume(self, name="v"):
        volume, = self.report("volume", "list", self.b, name)["volumes"]
        return volume

    def names(self, path):
        return [snapshot["name"] for snapshot in self.snapshots(path)]

    def volumes(self):
        return [volume for volume in super().volumes() if not volume["removing"]]


class Rollback(ChangeCase):
    def test_all_nodes_see_the_snapshot_and_the_previous_state_is_kept(self):
        on_a, on_b = self.create("v", "--size", "20M", "--inodes", "50", "--metadata", "1M", "--overwrite", "in-place")
        populate(on_a)
        self.ctl("snapshot", "create", on_a, "good")
        good, before = contents(on_b), self.volume()
        (on_a / "large").unlink()
        (on_b / "new").write_bytes(b"not synced")
        later = contents(on_b)
        self.ctl("volume", "resize", on_a, "--size", "30M")
        done = self.report("volume", "rollback", on_a, "good")
        self.assertRegex(done["kept_as"], r"^before-rollback-\d{8}T\d{6}Z$")
        self.assertEqual([good, good], [contents(on_a), contents(on_b)])
        self.assertEqual(later, contents(on_b / ".snapshots" / done["kept_as"]))
        changed = {"id": done["id"], "origin": self.snapshots(on_b)[0]["id"], "limit_bytes": 30 * MIB}
        self.assertEqual({**before, **changed}, self.volume())
        self.assertEqual([["good", done["kept_as"]]] * 2, [self.names(on_b), os.listdir(on_a / ".snapshots")])
        self.assertEqual(on_b.stat().st_ino, (on_b / ".snapshots/good/../..").stat().st_ino)
        self.assertIn(f"(rolled back to {on_a}/.snapshots/good)", self.ctl("volume", "list", self.a).stdout)
        self.assertEqual(30 * MIB, write_until(errno.EDQUOT, on_b / "fill", bytes(BLOCK * 64)) + before["used_bytes"]
                         + (30 * MIB - before["used_bytes"]) % (BLOCK * 64))
        self.refused("exists", "snapshot", "create", on_b, "good")
        self.refused("2 snapshots", "volume", "remove", on_b, "--yes")
        self.ctl("fsck", "--volume", on_a)

        # The way back works too, and a chain of dumps continues across rollbacks.
        self.ctl("volume", "rollback", on_b / ".snapshots" / done["kept_as"], "--discard", "--wait", typed="v\n")
        self.assertEqual(later, contents(on_a))
        full, changes = self.bed.dir / "full", self.bed.dir / "changes"
        self.ctl("volume", "dump", on_a / ".snapshots/good", "-f", full)
        self.assertIn("has all files", self.ctl("volume", "dump", on_a, "--since", "good", "-f", changes).stderr)
        self.ctl("volume", "restore", self.a, "restored", "-f", full, "-f", changes)
        self.assertEqual(describe(on_b), describe(self.b / "restored"))

    def test_old_descriptors_fail_on_all_nodes(self):
        on_a, on_b = self.create("v")
        (on_a / "dir").mkdir()
        for name in "read", "written":
            (on_a / "dir" / name).write_bytes(b"1" * BLOCK)
        self.ctl("snapshot", "create", on_a, "s")
        (on_a / "dir/read").write_bytes(b"2" * BLOCK)
        held = []
        for top in on_a, on_b:
            fds = [os.open(top / path, flags) for path, flags in (
                ("dir/read", os.O_RDONLY), ("dir/written", os.O_RDWR), ("dir", os.O_RDONLY))]
            held.append(fds)
        for reader, writer, directory in held:  # fills the kernel's caches
            self.assertEqual((b"2", 2), (os.pread(reader, 1, 0), len(os.listdir(directory))))
            os.stat("read", dir_fd=directory)

        def assert_stale():
            for reader, writer, directory in held:
                calls = [(os.pread, reader, 1, 0), (os.fstat, reader), (os.pwrite, writer, b"3", 0), (os.fsync, writer),
                         (os.ftruncate, writer, 0), (os.listdir, directory), (fcntl.flock, reader, fcntl.LOCK_SH),
                         (lambda: os.stat("read", dir_fd=directory),), (lambda: os.mkdir("x", dir_fd=directory),)]
                self.assertEqual(["ESTALE"] * len(calls), [refusal(*call) for call in calls])

        mapper = Program(on_b)
        self.addCleanup(mapper.end)
        self.assertEqual("ok", mapper("m = mmap.mmap(os.open('dir/read', os.O_RDONLY), 0, prot=mmap.PROT_READ); m[0]"))
        try:
            self.ctl("volume", "rollback", on_a, "s")
            assert_stale()
            self.assertEqual(("dead", -signal.SIGBUS), (mapper("m[0]"), mapper.process.wait()))
            self.eventually(True, lambda: "waiting for the last close" in self.ctl("volume", "list", self.a).stdout)
            self.bed.kill_serving("b")
            assert_stale()
            self.assertEqual([b"1" * BLOCK] * 2, [(top / "dir/read").read_bytes() for top in (on_a, on_b)])
        finally:
            for fd in sum(held, []):
                os.close(fd)
        self.eventually(1, lambda: len(self.report("volume", "list", self.a)["volumes"]))

    def test_no_accepted_write_is_lost_even_if_the_command_is_killed(self):
        chance = random.Random(new_seed())
        on_a, on_b = self.create("v")
        for n in range(100):
            (on_a / f"file{n}").touch()
        self.ctl("snapshot", "create", on_a, "s")
        for n in range(rounds(4)):
            accepted, stop = [], threading.Event()

            def append(fd):
                while not stop.is_set():
                    if not refusal(os.write, fd, b"x"):
                        accepted.append(1)

            old = on_b.stat().st_ino
            with opened(on_b / f"log{n}", os.O_WRONLY | os.O_CREAT | os.O_APPEND) as fd:
                writer = threading.Thread(target=append, args=(fd,))
                writer.start()
                command = subprocess.Popen([testbed.bin_dir() / "etcfsctl", "volume", "rollback", on_a, "s",
                                            "--keep-as", f"kept{n}"], stdout=subprocess.DEVNULL)
                if n > 0:
                    time.sleep(chance.uniform(0, 0.3))
                    command.send_signal(signal.SIGKILL)
                command.wait()
                self.ctl("volume", "resize", on_a, "--inodes", "1000")  # waits for the rollback's end
                stop.set()
                writer.join()
            happened = on_b.stat().st_ino != old
            self.assertTrue(happened or n > 0)
            self.eventually(happened, lambda: f"kept{n}" in self.names(on_a))
            log = on_a / f".snapshots/kept{n}/log{n}" if happened else on_a / f"log{n}"
            self.assertEqual(len(accepted), log.stat().st_size)
            (on_b / "writable").touch()

    def test_repeated_rollbacks_keep_no_origin(self):
        on_a, on_b = self.create("v")
        for n in range(4):
            overwrite(on_b / "file", bytes([n]) * 4 * MIB)
            self.ctl("snapshot", "create", on_a, "s")
            self.ctl("volume", "rollback", on_a, "s", "--discard", "--yes", "--wait")
            self.ctl("snapshot", "remove", on_b, "s", "--wait")
        self.assertEqual([], self.snapshots(self.a))
        self.assertEqual(4, self.used_blocks() * BLOCK // MIB)

    def test_without_its_snapshot_the_volume_needs_its_space_only_once(self):
        on_a, on_b = self.create("v")
        overwrite(on_a / "image", data := os.urandom(40 * MIB))
        self.ctl("snapshot", "create", on_a, "s")
        self.ctl("volume", "rollback", on_a, "s", "--discard", "--yes")
        self.assertTrue(data == (on_b / "image").read_bytes())
        self.ctl("snapshot", "remove", on_a, "s")
        overwrite(on_b / "image", data := os.urandom(40 * MIB))
        self.assertTrue(data == (on_a / "image").read_bytes())
        self.assertIsNone(self.volume()["origin"])

    def test_on_a_full_device_the_previous_state_can_only_be_discarded(self):
        on_a, on_b = self.create("v")
        (on_a / "file").write_bytes(b"data")
        self.ctl("snapshot", "create", on_a, "s")
        for top in on_a, on_b:
            write_until(errno.ENOSPC, top / "filler", bytes(MIB))
            write_until(errno.ENOSPC, top / "filler", bytes(BLOCK))
        self.refused("pass --discard", "volume", "rollback", on_a, "s")
        (on_b / "writable").touch()
        self.ctl("volume", "rollback", on_a, "s", "--discard", "--yes")
        self.assertEqual((["file"], ["s"]), (os.listdir(on_b), self.names(on_b)))

    def test_bad_input(self):
        on_a, _ = self.create("v")
        self.ctl("snapshot", "create", on_a, "s")
        before = self.volume()
        for cause, *words in (("has no snapshot 'x'", on_a, "x"),
                              ("not a snapshot", on_a), ("not the root directory of a volume", self.a, "s"),
                              ("a snapshot named 's' exists", on_a, "s", "--keep-as", "s"),
                              ("not a valid name", on_a, "s", "--keep-as", "a/b"),
                              ("nothing was done", on_a, "s", "--discard")):
            self.refused(cause, "volume", "rollback", *words)
        self.ctl("volume", "rollback", on_a, "s", "--discard", "--keep-as", "x", status=2)
        self.assertEqual(before, self.volume())


class Rename(ChangeCase):
    def test_a_volume_moves_with_its_snapshots_while_it_is_in_use(self):
        on_a, on_b = self.create("v", "--size", "10M")
        (self.a / "team").mkdir()
        (on_a / "file").write_bytes(b"one")
        self.ctl("snapshot", "create", on_a, "s")
        before, name = self.volume(), "it's \"new\"\n$(x)"
        with opened(on_b / "file", os.O_WRONLY) as fd, opened(on_a, os.O_RDONLY) as root:
            self.assertEqual([False] * 2, [(mount / "team" / name).exists() for mount in self.mounts])
            self.assertEqual(f"renamed volume {on_a} to {self.a}/w\n", self.ctl("volume", "rename", on_a, "w").stdout)
            moved = self.report("volume", "rename", self.a / "w", self.a / "team" / name)
            os.write(fd, b"two")
            self.assertEqual(str(self.a / "team" / name), os.readlink(f"/proc/self/fd/{root}"))
        team = (self.a / "team").stat().st_ino
        self.assertEqual({**before, "name": name, "parent_inode": team, "path": str(self.a / "team" / name)}, moved)
        for mount in self.mounts:
            top = mount / "team" / name
            self.assertEqual((["team"], False, 3, 3), (os.listdir(mount), (mount / "v").exists(),
                                                       mount.stat().st_nlink, top.parent.stat().st_nlink))
            self.assertEqual([b"two", b"one"], [(top / path).read_bytes() for path in ("file", ".snapshots/s/file")])
        self.assertEqual("ENOTEMPTY", refusal(os.rmdir, self.b / "team"))
        self.ctl("volume", "rollback", self.b / "team" / name, "s")
        self.ctl("volume", "rename", self.b / "team" / name, on_b)
        self.assertEqual((b"one", 2), ((on_a / "file").read_bytes(), len(self.names(on_a))))
        self.ctl("check", self.a)

    def test_bad_input(self):
        on_a, on_b = self.create("v")
        other, _ = self.create("other")
        (self.a / "plain").mkdir()
        self.ctl("snapshot", "create", other, "s")
        for cause, *words in (("'other' exists", on_a, "other"), ("'v' exists", on_a, "v"),
                              ("'plain' exists", on_a, "plain"), ("inside another volume", on_a, other / "v"),
                              ("inside another volume", on_a, on_a / "v"), ("not a valid name", on_a, ".."),
                              ("not a valid name", on_a, "x" * 256), ("No such file", on_a, self.a / "no/v"),
                              ("no directory of the live filesystem", on_a, other / ".snapshots/s/v"),
                              ("same mount", on_a, self.b / "w"), ("not the root directory", self.a / "plain", "w")):
            self.refused(cause, "volume", "rename", *words)
        self.assertEqual(["other", "plain", "v"], sorted(os.listdir(self.b)))


class Flatten(ChangeCase):
    def test_the_origin_is_released_and_the_files_stay_the_same(self):
        on_a, _ = self.create("v")
        populate(on_a)
        with opened(on_a / "pieces", os.O_WRONLY | os.O_CREAT) as fd:
            for n in range(300):  # so many extents need records of their own
                os.pwrite(fd, os.urandom(BLOCK), 2 * n * BLOCK)
        (on_a / "orphan").write_bytes(orphan := os.urandom(MIB))
        self.ctl("snapshot", "create", on_a, "s")
        self.ctl("volume", "clone", on_a / ".snapshots/s", "clone")
        self.ctl("snapshot", "remove", on_a, "s", "--wait")
        clone = self.b / "clone"
        with opened(clone / "orphan", os.O_RDONLY) as fd:
            (clone / "orphan").unlink()
            os.truncate(clone / "large", 2 * MIB + 1)
            expected = contents(clone)
            self.ctl("volume", "set", clone, "--read-only")
            self.assertIsNone(self.report("volume", "flatten", self.a / "clone", "--wait")["origin"])
            self.assertEqual([], self.snapshots(self.a))
            self.ctl("volume", "remove", on_a, "--yes", "--wait")
            self.reuse_free_space()
            self.assertEqual(orphan, os.pread(fd, MIB, 0))
        self.assertEqual(expected, contents(self.a / "clone"))
        self.assertIn("depends on no snapshot", self.ctl("volume", "flatten", clone).stdout)

    def test_it_needs_room_for_the_copy(self):
        on_a, _ = self.create("v")
        overwrite(on_a / "file", bytes(36 * MIB))
        self.ctl("snapshot", "create", on_a, "s")
        origin = self.report("volume", "clone", on_a / ".snapshots/s", "clone")["origin"]
        self.refused("flattening needs 38 MiB of free space", "volume", "flatten", self.a / "clone")
        self.assertEqual(origin, self.volume("clone")["origin"])
        os.truncate(self.b / "clone/file", 16 * MIB)
        testbed.syncfs(self.b)
        self.assertIsNone(self.report("volume", "flatten", self.a / "clone")["origin"])


class ReadOnly(ChangeCase):
    def changes(self, top):
        file, new = top / "large", top / "new"
        return [(os.open, file, os.O_WRONLY), (os.open, file, os.O_RDONLY | os.O_TRUNC), (os.truncate, file, 0),
                (os.open, new, os.O_CREAT), (os.open, top, os.O_TMPFILE | os.O_RDWR), (os.mkdir, new), (os.mkfifo, new),
                (os.symlink, "x", new), (os.link, file, new), (os.rename, file, new), (os.unlink, file),
                (os.rmdir, top / "dir/sub"), (os.chmod, top, 0o700), (os.chown, file, 1, 1), (os.utime, file),
                (os.setxattr, file, "user.a", b""), (os.removexattr, file, "user.note")]

    def assert_read_only(self, top):
        changes = self.changes(top)
        self.assertEqual(["EROFS"] * len(changes), [refusal(*change) for change in changes])

    def test_every_change_fails_on_every_node(self):
        on_a, on_b = self.create("v")
        populate(on_a)
        with opened(on_b / "zeroed", os.O_RDWR) as fd, mmap.mmap(fd, BLOCK) as mapping:
            mapping[:6] = b"before"
            self.assertTrue(self.report("volume", "set", on_a, "--read-only")["read_only"])
            mapping[:6] = b"after!"
            self.assertEqual("EROFS", refusal(mapping.flush))
            self.assertEqual(["EROFS"] * 3, [refusal(os.pwrite, fd, b"x", 0), refusal(os.ftruncate, fd, 0),
                                             refusal(os.posix_fallocate, fd, 0, MIB)])
            self.assertEqual([b"before"] * 2, [(top / "zeroed").read_bytes()[:6] for top in (on_b, on_a)])
        expected = contents(on_a)
        self.bed.remount("b")
        for top in on_a, on_b:
            self.assert_read_only(top)
        self.assertIn(f"{on_a} (read-only)", self.ctl("volume", "list", self.a).stdout)

        self.ctl("snapshot", "create", on_a, "s")
        self.ctl("volume", "rollback", on_a, "s")
        self.ctl("volume", "clone", on_a / ".snapshots/s", "frozen", "--read-only")
        self.ctl("volume", "clone", on_a / ".snapshots/s", "writable")
        for top in on_b, self.b / "frozen":
            self.assert_read_only(top)
        self.assertEqual(expected, contents(on_b))
        (self.b / "writable/new").touch()
        self.ctl("volume", "set", on_a, "--read-only", "--read-write", status=2)
        self.assertFalse(self.report("volume", "set", on_a, "--read-write")["read_only"])
        (on_b / "new").touch()


class Backup(ChangeCase):
    device_size = "80M"  # a bed of its own

    def test_a_restore_keeps_the_lineage_and_the_read_only_setting(self):
        on_a, on_b = self.create("v")
        (on_a / "file").write_bytes(b"data")
        self.ctl("snapshot", "create", on_a, "s")
        self.ctl("volume", "rollback", on_a, "s", "--wait")
        self.ctl("volume", "set", on_a, "--read-only")
        before, backup = self.volume(), self.report("backup", self.a, self.bed.dir / "backup")
        for node in self.nodes:
            self.bed.kill(node)
        self.bed.stop_member(0)
        shutil.rmtree(self.bed.dir / "etcd-0")
        self.bed.start_etcd()
        self.ctl("restore", backup["file"], "--etcd", self.bed.endpoints, "--device", self.bed.device, "--yes",
                 "--ttl", "0.5s")
        for node in self.nodes:
            self.bed.mount(node)
        self.ctl("check", self.a)
        self.assertEqual((before, "EROFS"), (self.volume(), refusal(os.mkdir, on_b / "new")))
        self.ctl("snapshot", "create", on_b, "new")
        self.ctl("volume", "rollback", on_a, "new", "--discard", "--yes")
        self.assertEqual((b"data", before["lineage"]), ((on_b / "file").read_bytes(), self.volume()["lineage"]))
        self.ctl("snapshot", "remove", self.a, backup["snapshot"])


class Rejoin(Fenced, CtlCase):
    def test_unsynced_changes_do_not_reach_a_volume_that_was_closed_or_rolled_back(self):
        self.expect_error("a", node_logs.FENCED_WITH_LOSS)
        self.mount_a("-o", "on-loss=continue")  # by default, every change of the program would get EIO
        for name in "closed", "rolled":
            self.ctl("volume", "create", self.dir_b / name)
            self.addCleanup(self.ctl, "volume", "remove", self.dir_b / name, "--yes", "--force")
            (self.dir_a / name / "file").write_bytes(b"old")
        self.ctl("snapshot", "create", self.dir_b / "rolled", "s")
        program = self.program("closed, rolled = (os.open(f'{v}/file', RW) for v in ('closed', 'rolled'))")
        self.assertEqual("ok", program("for fd in closed, rolled: os.pwrite(fd, b'old', 0); os.fsync(fd)"))
        self.partition()
        self.assertEqual("ok", program("for fd in closed, rolled: os.fchmod(fd, 0o600); os.pwrite(fd, b'new', 0)"))
        self.await_fence()
        self.ctl("volume", "set", self.dir_b / "closed", "--read-only")
        self.ctl("volume", "rollback", self.dir_b / "rolled", "s")
        self.heal()
        self.assertEqual(["EIO", "ESTALE", "EROFS", "ok"], [program(line) for line in (
            "os.fsync(closed)", "os.pread(rolled, 1, 0)", "put('closed/new', b'')", "put('rolled/new', b'')")])
        for top in self.dir_a, self.dir_b:
            for name in "closed", "rolled":
                file = top / name / "file"
                self.assertEqual((b"old", 0o644), (file.read_bytes(), file.stat().st_mode & 0o777))


if __name__ == "__main__":
    testbed.main()
