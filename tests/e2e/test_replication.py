#!/usr/bin/env python3
"""etcfsctl volume replicate between two filesystems, each with its own device and etcd.

ETCFS_SEED repeats the drills' choices, and ETCFS_KILLS sets the number of their kills.
"""

import contextlib
import errno
import itertools
import json
import multiprocessing
import os
import pty
import random
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time

import testbed
from ctl_case import CtlCase
from test_dump import MIB, describe, overwrite, populate

SEED = int(os.environ.get("ETCFS_SEED") or random.randrange(1 << 32))
KILLS = int(os.environ.get("ETCFS_KILLS") or 4)
ETCFSCTL = testbed.bin_dir() / "etcfsctl"
RECEIVE = f"{shlex.quote(str(ETCFSCTL))} volume receive"
# Passes the receiver's greeting and its frames on, up to the one that ends a transfer.
WITHOUT_CONFIRMATION = "exec " + shlex.join([sys.executable, "-c", """
import os, subprocess, sys
receiver = subprocess.Popen([sys.argv[1], "volume", "receive"], stdout=subprocess.PIPE)
os.write(1, receiver.stdout.readline())
while (header := receiver.stdout.read(16))[0] != 9:
    os.write(1, header + receiver.stdout.read(int.from_bytes(header[1:8], "little")))
os.close(1)
receiver.wait()
""", str(ETCFSCTL)])


def everything(root):
    return describe(root, times=("st_mtime_ns", "st_atime_ns", "st_ctime_ns", "st_nlink"))


def cut_after(size):
    return "--command", f"stdbuf -o0 head -c {size} | {RECEIVE}"


def keep_changing(root, seed, stop):
    """Writes, truncates, links, renames and deletes files until `stop` is set."""
    chooser = random.Random(seed)
    while not stop.wait(0.005):
        path, other = (root / f"w{chooser.randrange(3)}/{chooser.randrange(8)}" for _ in range(2))
        with contextlib.suppress(FileNotFoundError, FileExistsError):
            path.parent.mkdir(exist_ok=True)
            path.touch()
            chooser.choice([
                lambda: overwrite(path, chooser.randrange(MIB), chooser.randbytes(chooser.randrange(100_000))),
                lambda: overwrite(path, 0, chooser.randbytes(5000)),
                lambda: os.truncate(path, chooser.randrange(MIB)),
                lambda: os.setxattr(path, "user.note", chooser.randbytes(20)),
                lambda: os.link(path, other), lambda: path.rename(other), path.unlink])()


class TwoSites(CtlCase):
    """The nodes a and b are at the second site."""
    nodes = ("a", "b")
    device_size = "256M"

    @classmethod
    def new_site(cls, add_cleanup, size="256M", mkfs=()):
        """Returns the bed of another filesystem, whose node is p."""
        bed = testbed.Testbed.temporary(cls.deadline_s, fs="first")
        add_cleanup(bed.close)
        bed.start_etcd()
        bed.make_device(size)
        bed.mkfs(*mkfs)
        bed.mount("p")
        return bed

    @classmethod
    def shared_site(cls):
        """Such a bed that all tests may use. testbed.main() checks and closes it."""
        if "first" not in cls.beds:
            cls.beds["first"] = cls.new_site(lambda close: None)
        return cls.beds["first"]

    def replicate(self, *args):
        return self.report("volume", "replicate", *args)

    def change_and_replicate(self, volume, *args):
        (volume / "changed").write_bytes(os.urandom(10))
        return self.replicate(volume, *args)

    def link(self, volume):
        (link,) = self.report("volume", "replicas", volume)["replicas"]
        return link

    def snapshots(self, volume):
        return sorted(os.listdir(volume / ".snapshots"))

    def assert_copy(self, volume, copy):
        """The copy equals a snapshot that the volume still has. Returns its files."""
        while True:
            name = self.link(copy)["snapshot"]
            files = everything(copy)
            if self.link(copy)["snapshot"] == name:  # a request of a killed receiver may still end
                self.assertEqual(everything(volume / ".snapshots" / name), files)
                return files

    def assert_errno(self, expected, call, *args):
        with self.assertRaises(OSError) as caught:
            call(*args)
        self.assertEqual(errno.errorcode[expected], errno.errorcode[caught.exception.errno])

    def remove_all(self, mount):
        """Also checks that nothing else remains."""
        for link in self.report("volume", "replicas", mount)["replicas"]:
            if link["peer"]:
                self.ctl("volume", "unreplicate", link["path"], "--peer", link["peer"])
        for volume in self.report("volume", "list", mount)["volumes"]:
            if not volume["removing"]:
                self.ctl("volume", "remove", volume["path"], "--yes", "--force")
        self.assertEqual([], os.listdir(mount))
        self.eventually([], lambda: self.report("snapshot", "list", mount)["snapshots"])


class Replication(TwoSites):
    def setUp(self):
        self.p = self.shared_site().mountpoint("p")
        self.addCleanup(self.remove_all, self.p)
        self.addCleanup(self.remove_all, self.a)
        self.volume, self.copy = self.p / "home", self.a / "it's a $copy"
        self.ctl("volume", "create", self.volume, "--size", "100M")

    def test_only_changes_are_sent(self):
        volume, copy = self.volume, self.copy
        populate(volume)
        with contextlib.chdir(volume), socket.socket(socket.AF_UNIX) as server:
            server.bind("socket")
        testbed.run(["chattr", "+d", volume / "second"])
        # Like ssh, this joins its arguments and passes them to a shell.
        via = "--via", f"env PATH={shlex.quote(str(testbed.bin_dir()))} /bin/sh -c 'eval \"$*\"' ssh"
        self.assertIsNone(self.replicate(volume, copy, *via)["since"])
        self.assertEqual(everything(volume), self.assert_copy(volume, self.b / copy.name))
        self.assertTrue((copy / "socket").is_socket())
        self.assertIn("d", testbed.run(["lsattr", copy / "second"]).stdout.split()[0])

        overwrite(volume / f"dir/size-{3 * MIB + 7}", MIB, b"x" * 8192)
        overwrite(volume / "sparse", 5 << 30, b"y")
        (volume / "dir").rename(volume / "moved")
        (volume / "fifo").unlink()
        os.truncate(volume / "second", 10)
        os.chown(volume, 5, 6)
        sent = self.replicate(volume, copy, *via)
        self.assertLessEqual(sent["data_bytes"], 4 * 4096)
        self.assertLess(sent["sent_bytes"], sent["data_bytes"] + 9000)
        self.assertEqual(everything(volume), self.assert_copy(volume, self.b / copy.name))

        last = self.replicate(volume, copy)
        self.assertEqual((0, 0, sent["snapshot"]), (last["changed_inodes"], last["data_bytes"], last["since"]))
        self.assertEqual([sent["snapshot"]], self.snapshots(volume))
        self.assertEqual(sorted([sent["since"], sent["snapshot"]]), self.snapshots(copy))
        for path, role in ((volume, "source"), (copy, "copy")):
            link = self.link(path)
            self.assertEqual((role, last["snapshot"], False), (link["role"], link["snapshot"], link["unfinished"]))
            self.assertIsInstance(link["lag_seconds"], int)
            self.refused("volume unreplicate", "snapshot", "remove", path, last["snapshot"])
            self.refused("volume unreplicate", "volume", "remove", path, "--yes", "--force")
        self.assertEqual(*(self.report("volume", "list", path.parent, path.name)["volumes"][0]["used_inodes"]
                           for path in (volume, copy)))

        # A snapshot of a copy has its files, and so has a copy of it.
        self.ctl("snapshot", "create", copy, "own")
        self.replicate(copy, self.p / "third")
        for path in (copy / ".snapshots/own", self.p / "third"):
            self.assertEqual(everything(volume), everything(path))
        self.bed.ctl("check")

    def test_what_readers_see_at_a_switch(self):
        volume, seen = self.volume, self.b / self.copy.name
        (volume / "dir").mkdir()
        (volume / "dir/page").write_text("old")
        (volume / "same").write_text("same")
        names = {f"{number:0200}" for number in range(400)}  # several replies of one listing
        for name in names:
            (volume / name).touch()
        self.replicate(volume, self.copy)
        root = os.open(seen, os.O_RDONLY)
        self.addCleanup(os.close, root)
        number = (seen / "same").stat().st_ino
        self.assertFalse((seen / "added").exists())
        with open(seen / "dir/page", "rb", buffering=0) as page, os.scandir(seen) as listing:
            first = next(listing).name
            (volume / "dir/page").write_text("new")
            (volume / "added").touch()
            for name in names:
                (volume / name).unlink()
            volume.chmod(0o750)
            self.replicate(volume, self.copy)
            self.assertEqual(names | {"dir", "same"}, {first, *(entry.name for entry in listing)})
            self.assertEqual(b"old", page.read())
            self.assertEqual(["added", "dir", "same"], sorted(os.listdir(root)))
            self.assertEqual(("new", number, 0o40750),
                             ((seen / "dir/page").read_text(), (seen / "same").stat().st_ino, seen.stat().st_mode))
            self.assertEqual(seen.stat().st_ino, (seen / "dir/..").stat().st_ino)
            (volume / "added").unlink()
            self.replicate(volume, self.copy)
            self.eventually(errno.ESTALE, lambda: self.errno_of(os.fstat, page.fileno()))
        for call, *args in ((open, seen / "same", "w"), (open, seen / "new", "w"), (os.mkdir, seen / "dir/new"),
                            (os.unlink, seen / "same"), (os.rmdir, seen / "dir"), (os.chmod, seen, 0o777),
                            (os.rename, seen / "same", seen / "new"), (os.setxattr, seen, "user.a", b"")):
            self.assert_errno(errno.EROFS, call, *args)
        self.refused("promote", "volume", "rollback", self.copy, self.snapshots(self.copy)[0])

    @staticmethod
    def errno_of(call, *args):
        try:
            call(*args)
        except OSError as error:
            return error.errno

    def test_an_interrupted_transfer_continues(self):
        volume, copy = self.volume, self.copy
        (volume / "large").write_bytes(os.urandom(12 * MIB))
        for _ in range(2):
            self.refused("closed the connection", "volume", "replicate", volume, copy, *cut_after(5 * MIB))
            self.assertEqual(([], 1), (os.listdir(copy), len(self.snapshots(volume))))
        self.assertEqual((None, True), (self.link(volume)["lag_seconds"], self.link(volume)["unfinished"]))
        self.assertTrue(self.link(copy)["unfinished"])
        self.refused("no files", "volume", "promote", copy)
        (volume / "later").write_text("later")
        sent = self.replicate(volume, copy)
        self.assertGreater(sent["resumed_bytes"], 7 * MIB)
        self.assertLess(sent["sent_bytes"] + sent["resumed_bytes"], 12 * MIB + 20_000)
        before = self.assert_copy(volume, copy)
        self.assertEqual(everything(volume), before)

        (volume / "large").write_bytes(b"a" * 3 * MIB)
        self.refused("damaged on its way", "volume", "replicate", volume, copy, "--command",
                     f"{{ stdbuf -o0 head -c {2 * MIB}; stdbuf -o0 tr a b; }} | {RECEIVE}")
        self.assertEqual(before, self.assert_copy(volume, copy))
        self.replicate(volume, copy)
        self.assertEqual(everything(volume), self.assert_copy(volume, copy))
        self.assertEqual([copy.name], os.listdir(self.a))

    def test_promotion_and_reversal(self):
        volume, copy = self.volume, self.copy
        populate(volume)
        self.replicate(volume, copy)
        replicated = everything(volume)
        (volume / "unreplicated").write_text("late")
        self.refused("not a replica", "volume", "promote", volume)
        self.refused("promote this one", "volume", "replicate", copy, volume, "--reverse", "--force")
        self.assertEqual(100 * MIB, self.report("volume", "promote", copy)["limit_bytes"])
        self.assertEqual(replicated, everything(self.b / copy.name))
        (self.b / copy.name / "moved").mkdir()
        (copy / "dir").rename(copy / "moved/dir")
        (copy / "new").write_text("new")
        for options in ((), ("--full",), ("--reverse",)):
            self.refused("has been promoted", "volume", "replicate", volume, copy, *options)
        self.assertEqual((1, "promoted"), (len(self.snapshots(volume)), self.link(copy)["role"]))

        self.refused("--reverse", "volume", "replicate", copy, volume)
        self.ctl("hold", "place", volume, "audit")
        self.refused("audit", "volume", "replicate", copy, volume, "--reverse", "--discard")
        self.assertEqual("source", self.link(volume)["role"])
        self.ctl("hold", "release", volume, "audit")
        sent = self.replicate(copy, volume, "--reverse")
        self.assertRegex(self.ctl("volume", "show", volume).stdout,
                         r"(?s)access +read-only replica\n.*\nreplica +keeps 2")
        self.assertEqual((4096, 4), (sent["data_bytes"], sent["changed_inodes"]))
        self.assertEqual(everything(copy), self.assert_copy(copy, volume))
        self.assertEqual(sorted([sent["kept_snapshot"], sent["snapshot"]]), self.snapshots(volume))
        self.assertEqual("late", (volume / ".snapshots" / sent["kept_snapshot"] / "unreplicated").read_text())
        self.assert_errno(errno.EROFS, (volume / "x").touch)
        self.refused("promote this one", "volume", "replicate", volume, copy)

        # After the way back and a rehearsal, each side has one origin at most.
        self.ctl("volume", "promote", volume)
        self.assertRegex(self.ctl("volume", "replicate", volume, copy, "--reverse", "--discard", "--dry-run").stdout,
                         rf"would remove the received snapshot replica-\S+ of {re.escape(str(volume))}\n")
        self.assertEqual(0, self.replicate(volume, copy, "--reverse", "--discard")["data_bytes"])
        self.ctl("volume", "promote", copy)
        (copy / "rehearsal").touch()
        self.assertEqual(0, self.replicate(volume, copy, "--reverse", "--force", "--discard", "--keep=1")["data_bytes"])
        self.assertEqual(everything(volume), self.assert_copy(volume, copy))
        self.eventually(1, lambda: len(self.report("snapshot", "list", self.a)["snapshots"]))

    def test_a_rollback_of_the_source_sends_no_data_again(self):
        volume, copy = self.volume, self.copy
        (volume / "gone").mkdir()
        populate(volume)
        self.ctl("snapshot", "create", volume, "early")
        (volume / "gone").rmdir()
        self.replicate(volume, copy)
        self.ctl("volume", "rollback", volume, "early")
        self.assertEqual(0, self.replicate(volume, copy)["data_bytes"])
        self.assertEqual(everything(volume), self.assert_copy(volume, copy))

    def test_runs_at_the_same_time_take_turns(self):
        self.replicate(self.volume, self.copy)
        (self.volume / "file").write_text("text")
        runs = [subprocess.Popen([ETCFSCTL, "volume", "replicate", self.volume, mount / self.copy.name],
                                 stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
                for mount in (self.a, self.b)]
        for run in runs:
            errors = run.communicate(timeout=60)[1]
            self.assertEqual(int("another transfer to it is in progress" in errors), run.returncode, errors)
        self.assertEqual((everything(self.volume), 1),
                         (self.assert_copy(self.volume, self.copy), len(self.snapshots(self.volume))))

    def test_refusals(self):
        volume, copy, other = self.volume, self.copy, self.p / "other"
        self.ctl("volume", "create", other)
        self.replicate(other, copy)
        (volume / "file").touch()
        for cause, *args in (
                ("lacks the snapshot that it shows", copy), ("is the volume itself", volume, "--reverse", "--force"),
                ("choose another name", other, "--reverse", "--force"), ("No such file", self.a / "no/copy"),
                ("inside another volume", other / "copy"), ("no such volume", self.a / "new", "--reverse"),
                ("exited with status 3", copy, "--command", "exit 3"),
                ("Welcome", copy, "--command", f"echo Welcome; {RECEIVE}"),
                ("--idle-timeout", copy, "--command", "cat >/dev/null", "--idle-timeout", "0.2s"),
                ("accepts only volumes in", self.p / "new", "--command", f"{RECEIVE} {self.a}")):
            with self.subTest(cause):
                self.refused(cause, "volume", "replicate", volume, *args)
        self.assertEqual([], self.snapshots(volume))
        for options in (("--keep=0",), ("--force",), ("--via=a", "--command=b")):
            self.ctl("volume", "replicate", volume, copy, *options, status=2)
        self.refused("protocol", "volume", "receive", typed="something else entirely")
        self.replicate(volume, copy, "--full")
        self.refused("lacks the snapshot that it shows", "volume", "replicate", other, copy)
        self.assertEqual(["file"], os.listdir(copy))

    def test_only_the_base_of_a_removed_copy_is_given_up(self):
        volume, copy, moved = self.volume, self.copy, self.a / "moved"
        first = self.replicate(volume, copy)["snapshot"]
        self.ctl("volume", "promote", copy)
        self.ctl("volume", "rename", copy, moved)
        self.replicate(volume, copy)
        self.ctl("volume", "unreplicate", copy)
        self.ctl("volume", "remove", copy, "--yes", "--force")
        last = self.replicate(volume, copy)["snapshot"]
        self.assertEqual(sorted([first, last]), self.snapshots(volume))
        self.assertEqual(first, self.replicate(moved, volume, "--reverse")["since"])

    def test_what_a_killed_command_has_staged_is_not_kept(self):
        volume, copy, staging = self.volume, self.copy, self.a / ".etcfs-replication"

        def interrupt(*options):
            (volume / "file").write_bytes(os.urandom(2 * MIB))
            self.refused("closed the connection", "volume", "replicate", volume, copy, *options, *cut_after(1_500_000))

        def leave_staged_across(step):
            shutil.copytree(staging, self.a / "saved")
            step()
            shutil.rmtree(staging, ignore_errors=True)
            (self.a / "saved").rename(staging)

        interrupt()
        self.ctl("volume", "unreplicate", copy)
        self.assertFalse(staging.exists())
        interrupt()
        leave_staged_across(lambda: interrupt("--full"))  # the receiver dies just after its switch
        self.assertEqual(0, self.replicate(volume, copy, "--full")["resumed_bytes"])
        interrupt()
        leave_staged_across(lambda: self.ctl("volume", "promote", copy))
        self.refused("has been promoted", "volume", "replicate", volume, copy)
        self.assertFalse(staging.exists())

    def test_a_full_device_keeps_the_copy(self):
        volume, copy = self.volume, self.copy
        (volume / "file").write_text("first")
        self.replicate(volume, copy)
        before = everything(copy)
        (volume / "file").write_bytes(os.urandom(20 * MIB))
        with open(self.a / "filler", "wb") as filler:
            os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(self.a).free - 10 * MIB)
        self.refused("No space left on device: the transfer needs 20.", "volume", "replicate", volume, copy)
        self.assertEqual(before, self.assert_copy(volume, copy))
        (self.a / "filler").unlink()
        self.assertEqual([copy.name], os.listdir(self.a))
        self.eventually(True, lambda: shutil.disk_usage(self.a).free > 100 * MIB)
        self.replicate(volume, copy)
        self.assertEqual(everything(volume), self.assert_copy(volume, copy))

    def test_a_full_source_frees_its_space(self):
        volume, copy = self.volume, self.copy
        (volume / "file").write_bytes(os.urandom(20 * MIB))
        self.replicate(volume, copy)
        with open(self.p / "filler", "wb", buffering=0) as filler:
            self.addCleanup(os.unlink, filler.name)
            os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(self.p).free - MIB)
            filler.seek(0, os.SEEK_END)
            self.assert_errno(errno.ENOSPC, lambda: all(filler.write(bytes(4096)) for _ in itertools.count()))
        (volume / "file").unlink()
        self.replicate(volume, copy)
        self.eventually(True, lambda: shutil.disk_usage(self.p).free > 15 * MIB)

    def test_only_discard_gives_up_the_files_that_a_full_transfer_replaces(self):
        volume, copy, other = self.volume, self.copy, self.p / "other"
        self.ctl("volume", "create", other)
        (other / "only here").touch()
        replaced = self.replicate(other, copy)["snapshot"]
        self.refused("promote it", "volume", "replicate", volume, copy)
        sent = self.replicate(volume, copy, "--full", "--keep=1")
        self.assertEqual([replaced], sent["removed_snapshots"])
        self.assertIsNone(self.replicate(volume, copy, "--full", "--keep=1")["kept_snapshot"])
        self.assertEqual(["only here"], os.listdir(copy / ".snapshots" / sent["kept_snapshot"]))

        def discard_on_a_terminal(answer):
            primary, secondary = pty.openpty()
            with open(primary, "wb", buffering=0) as keyboard, open(secondary) as terminal:
                keyboard.write(f"{answer}\n".encode())
                return subprocess.run([ETCFSCTL, "volume", "replicate", other, copy, "--full", "--discard", "--keep=1"],
                                      stdin=terminal, capture_output=True).returncode

        self.assertEqual((1, []), (discard_on_a_terminal("no"), os.listdir(copy)))
        self.assertEqual((0, ["only here"]), (discard_on_a_terminal(copy.name), os.listdir(copy)))
        self.assertEqual(2, len(self.snapshots(copy)))
        base = self.snapshots(other)
        self.assertEqual(base, self.report("volume", "unreplicate", other, "--dry-run")["snapshots"])
        self.assertEqual([self.link(other)["snapshot"]], base)

    def test_a_lower_keep_frees_space_before_the_transfer(self):
        names = [self.change_and_replicate(self.volume, self.copy, "--keep=3")["snapshot"] for _ in range(3)]
        (self.volume / "file").write_bytes(os.urandom(2 * MIB))
        self.refused("closed the", "volume", "replicate", self.volume, self.copy, "--keep=1", *cut_after(MIB))
        self.assertEqual(names[2:], self.snapshots(self.copy))

    def test_an_unreadable_snapshot_is_not_continued_for_ever(self):
        name = os.urandom(20).hex()
        (self.volume / name).write_bytes(os.urandom(3 * MIB))
        self.refused("closed the", "volume", "replicate", self.volume, self.copy, *cut_after(2 * MIB))
        with open(self.shared_site().device, "r+b", buffering=0) as device:
            os.posix_fadvise(device.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            for found in re.finditer(name.encode(), device.read()):  # in each copy of the manifest
                os.pwrite(device.fileno(), b"!", found.start())
            os.fsync(device)
        self.refused("the next run starts a new one", "volume", "replicate", self.volume, self.copy)
        self.replicate(self.volume, self.copy)
        self.assertEqual(everything(self.volume), self.assert_copy(self.volume, self.copy))

    def test_a_full_transfer_keeps_a_snapshot_whose_confirmation_was_lost(self):
        volume, copy = self.volume, self.copy
        (volume / "file").write_bytes(os.urandom(2 * MIB))
        self.refused("closed the", "volume", "replicate", volume, copy, "--command", WITHOUT_CONFIRMATION)
        (shown,) = self.snapshots(copy)
        self.refused("closed the", "volume", "replicate", volume, copy, "--full", *cut_after(MIB))
        self.assertEqual(shown, self.replicate(volume, copy)["since"])

    def test_a_run_without_changes_removes_what_an_interrupted_one_has_left(self):
        def interrupt_and_repeat(source, copy, *options):
            (source / "file").write_bytes(os.urandom(10))
            self.refused("closed the", "volume", "replicate", source, copy, *options, "--command", WITHOUT_CONFIRMATION)
            sent = self.replicate(source, copy, *options, "--keep=1")
            self.assertEqual((0, [sent["snapshot"]], [sent["snapshot"]]),
                             (sent["changed_inodes"], self.snapshots(source), self.snapshots(copy)))

        self.replicate(self.volume, self.copy)
        interrupt_and_repeat(self.volume, self.copy)
        self.ctl("volume", "promote", self.copy)
        interrupt_and_repeat(self.copy, self.volume, "--reverse", "--discard")

    def test_the_owners_of_a_copy_have_its_files(self):
        (self.volume / "file").write_bytes(bytes(2 * MIB))
        os.chown(self.volume / "file", 5, 6)
        self.replicate(self.volume, self.copy)
        self.assertEqual(self.report("quota", "report", self.volume), self.report("quota", "report", self.copy))
        self.assertIn("uses 2.0 MiB", self.ctl("quota", "set", self.copy, "--user=5", "--size=1M").stderr)
        before = self.report("quota", "report", self.copy)
        self.ctl("volume", "promote", self.copy)
        self.assertEqual(before, self.report("quota", "report", self.copy))

    def test_local_locks_are_refused(self):
        local = self.bed.mount("local", "--localflocks")
        self.addCleanup(self.bed.umount, "local")
        self.refused("mounted with localflocks", "volume", "replicate", self.volume, local / "copy")


class Drill(TwoSites):
    def setUp(self):
        print(f"ETCFS_SEED={SEED}", flush=True)
        self.chooser = random.Random(SEED)
        self.addCleanup(self.remove_all, self.a)

    @contextlib.contextmanager
    def writes_to(self, volume):
        stop = multiprocessing.Event()
        writer = multiprocessing.Process(target=keep_changing, args=(volume, self.chooser.random(), stop))
        writer.start()
        try:
            yield
        finally:
            stop.set()
            writer.join()
        self.assertEqual(0, writer.exitcode)

    def duration(self, *args):
        """Runs a transfer. Its time only spreads the kills."""
        begin = time.monotonic()
        self.replicate(*args)
        return time.monotonic() - begin

    def interrupt(self, victim, within, *args):
        """Runs a transfer, and kills the sender, the receiver or the serving process of a (bed, node)."""
        with subprocess.Popen([ETCFSCTL, "volume", "replicate", *args], stdout=subprocess.DEVNULL,
                              stderr=subprocess.PIPE, text=True) as sender:
            time.sleep(self.chooser.uniform(0, within))
            if victim == "sender":
                sender.kill()
            elif victim == "receiver":
                for pid in testbed.children_of(sender.pid):
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(pid, signal.SIGKILL)
            else:
                victim[0].kill_serving(victim[1])
            errors = sender.communicate(timeout=90)[1]  # the receiver has the pipe too
        self.assertIn(sender.returncode, (0, 1, -signal.SIGKILL if victim == "sender" else 0), errors)

    def victims(self, first, count):
        kinds = ["sender", "receiver", (first, "p"), (self.bed, "a")]
        self.chooser.shuffle(kinds)
        return [kinds[number % len(kinds)] for number in range(count)]

    def test_the_first_site_is_lost(self):
        first = self.new_site(self.addCleanup)
        volume, copy = first.mountpoint("p") / "home", self.a / "home"
        self.ctl("volume", "create", volume)
        populate(volume)
        with self.writes_to(volume):
            seconds = self.duration(volume, copy)
            for victim in self.victims(first, KILLS):
                self.interrupt(victim, seconds, volume, copy)
                self.assert_copy(volume, self.b / "home")
                self.assertLessEqual(len(self.snapshots(volume)), 3)
            last = self.replicate(volume, copy)["snapshot"]
            self.assertEqual(([last], 2), (self.snapshots(volume), len(self.snapshots(copy))))
            expected = everything(volume / ".snapshots" / last)
        (volume / "lost").write_bytes(os.urandom(3 * MIB))
        self.refused("closed the connection", "volume", "replicate", volume, copy, *cut_after(2 * MIB))
        first.ctl("check")
        self.assertEqual([], first.problems())
        first.kill("p")
        first.stop_member(0)
        first.close()
        self.assertFalse(first.dir.exists())

        self.assertEqual(last, self.report("volume", "promote", self.b / "home")["snapshot"])
        self.assertEqual(expected, everything(copy))
        self.ctl("volume", "unreplicate", copy)
        rebuilt = self.new_site(self.addCleanup)
        volume = rebuilt.mountpoint("p") / "home"
        with self.writes_to(copy):
            for victim in self.victims(rebuilt, KILLS // 2):
                self.interrupt(victim, seconds, copy, volume)
        self.replicate(copy, volume)
        self.assertEqual((everything(copy), 1), (self.assert_copy(copy, volume), len(self.snapshots(copy))))
        self.assertEqual([], testbed.finish(rebuilt))

    def test_reversals_are_interrupted(self):
        first = self.shared_site()
        self.addCleanup(self.remove_all, first.mountpoint("p"))
        volume, copy = first.mountpoint("p") / "home", self.a / "home"
        self.ctl("volume", "create", volume)
        (volume / "large").write_bytes(os.urandom(4 * MIB))
        seconds = self.duration(volume, copy)
        for turn, victim in enumerate(self.victims(first, KILLS // 2)):
            self.ctl("volume", "promote", copy)
            (volume / "unreplicated").write_text(str(turn))
            (copy / f"new-{turn}").write_bytes(os.urandom(10_000))
            before, after = everything(volume), everything(copy)
            self.interrupt(victim, 1.5 * seconds, copy, volume, "--reverse")
            self.assertLessEqual(self.replicate(copy, volume, "--reverse", "--keep=1")["data_bytes"], 3 * 4096)
            self.assertEqual(after, self.assert_copy(copy, volume))
            self.eventually((2, 1), lambda: (len(self.snapshots(volume)), len(self.snapshots(copy))))
            kept = self.snapshots(volume)[0]
            self.assertEqual(before, everything(volume / ".snapshots" / kept))
            self.ctl("snapshot", "remove", volume, kept)
            volume, copy = copy, volume


class Features(TwoSites):
    def test_a_promoted_volume_has_the_number_of_its_source(self):
        first, second = self.new_site(self.addCleanup), self.new_site(self.addCleanup)
        volume, third = first.mountpoint("p") / "home", first.mountpoint("p") / "third"
        copy = second.mountpoint("p") / "home"
        self.ctl("volume", "create", volume.parent / "other")  # takes the numbers that the copy has
        number = self.report("volume", "create", volume)["id"]
        for name in ("gone", "a", "b"):
            (volume / name).mkdir()
            (volume / name / "file").write_text(name)
        shutil.rmtree(volume / "gone")
        early = self.replicate(volume, copy)["snapshot"]
        (volume / "b").rename(volume / "c")
        self.replicate(volume, copy)
        self.assertEqual("R\tb/\tc/\n", self.ctl("snapshot", "diff", copy / ".snapshots" / early).stdout)
        self.ctl("snapshot", "create", copy, "own")
        self.replicate(copy, third)
        self.assertEqual(number, self.report("volume", "promote", copy)["id"])
        self.assertEqual("", self.ctl("snapshot", "diff", copy / ".snapshots/own").stdout)
        self.assertEqual(0, self.replicate(copy, third)["data_bytes"])
        self.assertEqual(everything(copy), everything(third))
        self.assertEqual([], testbed.finish(first) + testbed.finish(second))

    def test_upgrade_backup_and_restore(self):
        first = self.new_site(self.addCleanup, mkfs=["--no-features"])
        self.addCleanup(self.remove_all, self.a)
        volume, copy, backup = self.a / "home", first.mountpoint("p") / "home", first.dir / "backup"
        self.ctl("volume", "create", volume)
        (volume / "file").write_text("text")
        self.refused("etcfsctl upgrade", "volume", "replicate", volume, copy)
        self.assertIn("replication", json.loads(first.ctl("upgrade", "--json").stdout)["features"])
        self.replicate(volume, copy)

        # A restore loses the snapshots, and with them the copy's files, but the next transfer brings them back.
        self.ctl("backup", copy.parent, backup)
        first.umount("p")
        first.etcdctl("del", "--prefix", "/etcfs/first/")
        first.ctl("restore", backup, "--device", first.device, "--yes")
        first.remount("p")
        self.assertEqual(([], "copy"), (os.listdir(copy), self.link(copy)["role"]))
        self.replicate(volume, copy)
        self.assertEqual((everything(volume), 1), (self.assert_copy(volume, copy), len(self.snapshots(volume))))
        self.assertEqual([], testbed.finish(first))


if __name__ == "__main__":
    testbed.main(scale=KILLS / 4)
