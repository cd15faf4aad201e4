#!/usr/bin/env python3
"""Inodes that the kernel references without a name: O_PATH, bind mounts, races, O_TMPFILE and file handles."""

import itertools
import os
import pathlib
import select
import signal
import stat
import struct
import time

import testbed
from testbed import run
from testbed.linux_calls import checked, handle_of, open_by_handle, outcome
from testbed.workers import Counters, opened, rounds, together

IN_DELETE_SELF = 0x400


def reopen(fd):
    return pathlib.Path(f"/proc/self/fd/{fd}")


def replace(path, data):
    temporary = path.with_name(f"tmp{os.getpid()}")
    temporary.write_bytes(data)
    os.rename(temporary, path)


def read_by_handle(mount, handle):
    with open(open_by_handle(mount, handle), "rb") as file:
        return file.read()


class InodeLifetime(testbed.Case):
    nodes = ("a", "b")

    def setUp(self):
        self.here, self.there = (top / self._testMethodName for top in (self.a, self.b))
        self.here.mkdir()

    def tearDown(self):
        """Nothing stays retained once the test has let go of it."""
        for top in (self.a, self.b):
            testbed.syncfs(top)
        self.eventually([], lambda: [k for k in self.bed.etcdctl("get", "--prefix", "--keys-only", "").stdout.split()
                                     if "/orphan/" in k or "/hold/" in k])

    def test_a_bind_mount_keeps_a_replaced_file(self):
        inside = self.bed.mountpoint("inside")
        inside.touch()
        for editor in (self.here, self.there):
            (self.here / "conf").write_bytes(b"old")
            run(["mount", "--bind", self.here / "conf", inside])
            try:
                replace(editor / "conf", b"new")
                self.assertEqual(b"old", inside.read_bytes())
                self.bed.kill_serving("a")
                time.sleep(2.5)  # longer than a recent lookup protects a file
                with open(inside, "ab") as file:
                    file.write(b"er")
                self.assertEqual((b"older", 0), (inside.read_bytes(), inside.stat().st_nlink))
                self.assertEqual(b"new", (self.here / "conf").read_bytes())
            finally:
                run(["umount", inside])

    def test_every_type_stays_usable_through_o_path(self):
        kinds = ((pathlib.Path.touch, os.unlink), (os.mkfifo, os.unlink), (os.mkdir, os.rmdir))
        for remover, (make, remove) in itertools.product((self.here, self.there), kinds):
            make(self.here / "x")
            with opened(self.here / "x", os.O_PATH) as fd:
                remove(remover / "x")
                os.chmod(reopen(fd), 0o741)
                os.setxattr(reopen(fd), "trusted.t", b"1")
                self.assertEqual(b"1", os.getxattr(reopen(fd), "trusted.t"))
                self.assertEqual((0o741, 0), (stat.S_IMODE(os.fstat(fd).st_mode), os.fstat(fd).st_nlink))
        os.symlink("target", self.here / "link")
        with opened(self.here / "link", os.O_PATH | os.O_NOFOLLOW) as fd:
            os.unlink(self.there / "link")
            self.assertEqual("target", os.readlink("", dir_fd=fd))

    def test_a_stale_cached_name_does_not_keep_a_file(self):
        (self.here / "new").write_bytes(b"job")
        with opened(self.here / "new", os.O_RDONLY):
            os.rename(self.there / "new", self.there / "done")
            os.unlink(self.here / "done")
        self.assertEqual([], os.listdir(self.there))

    def test_a_watch_does_not_keep_a_file(self):
        (self.here / "watched").write_bytes(b"data")
        with open(checked("inotify_init"), "rb", buffering=0) as events:
            checked("inotify_add_watch", events.fileno(), os.fsencode(self.here / "watched"), IN_DELETE_SELF)
            os.unlink(self.there / "watched")
            self.assertEqual([events], select.select([events], [], [], 30)[0])
            self.assertEqual(IN_DELETE_SELF, struct.unpack_from("iI", events.read(4096))[1])

    def test_o_path_outlives_a_fence(self):
        (self.here / "f").write_bytes(b"data")
        with opened(self.here / "f", os.O_PATH) as fd:
            testbed.syncfs(self.a)
            self.bed.signal("a", signal.SIGSTOP)
            try:
                (self.there / "needs the lock of node a").touch()
            finally:
                self.bed.signal("a", signal.SIGCONT)
            (self.here / "needs the next epoch").touch()
            os.unlink(self.there / "f")
            self.assertEqual(b"data", reopen(fd).read_bytes())

    def race(self, change, uses, count):
        """Both nodes run `change` while both run all of `uses`: pairs of a call and its allowed errors."""
        done = Counters(2)

        def changer(top, me):
            for _ in range(rounds(count)):
                change(top)
                time.sleep(0.002)
            done[me] = 1

        def user(top):
            while not (done[0] and done[1]):
                for n, (call, allowed) in enumerate(uses):
                    result = outcome(call, top)
                    assert not isinstance(result, str) or result in allowed, f"call {n}: {result}"

        together(("change a", changer, self.here, 0), ("change b", changer, self.there, 1),
                 *((f"use {n}", user, top) for n, top in enumerate((self.here, self.there) * 2)))

    def test_paths_race_with_replacement(self):
        def read(top):
            assert (top / "v").read_bytes() == b"whole"

        replace(self.here / "v", b"whole")
        self.race(lambda top: replace(top / "v", b"whole"),
                  [(read, ()), (lambda top: os.stat(top / "v"), ()), (lambda top: os.chmod(top / "v", 0o644), ()),
                   (lambda top: os.listxattr(top / "v"), ()), (lambda top: os.truncate(top / "v", 5), ())], 100)

    def test_creation_races_with_unlink(self):
        self.race(lambda top: outcome(os.unlink, top / "lock"),
                  [(lambda top: (top / "lock").write_bytes(b"pid"), ()),
                   (lambda top: (top / "lock").read_bytes(), ("ENOENT",))], 100)

    def test_paths_race_with_the_removal_of_directories(self):
        def cycle(top):
            for call, path in ((os.mkdir, "d"), (os.mkdir, "d/e"), (os.rmdir, "d/e"), (os.rmdir, "d")):
                assert outcome(call, top / path) in (None, "EEXIST", "ENOENT", "ENOTEMPTY")

        self.race(cycle, [(lambda top, call=call: call(top / "d/e"), ("ENOENT",))
                          for call in (os.stat, os.listdir, os.utime, os.listxattr)], 50)

    def test_tmpfile(self):
        before = self.here.stat().st_mtime_ns
        with opened(self.here, os.O_TMPFILE | os.O_RDWR) as kept, opened(self.here, os.O_TMPFILE | os.O_RDWR) as lost:
            for fd in (kept, lost):
                os.write(fd, b"whole")
            self.assertEqual(([], before), (os.listdir(self.there), self.there.stat().st_mtime_ns))
            self.bed.kill_serving("a")
            self.bed.remount("b")  # a starting node deletes the orphans that nobody uses
            testbed.link_open_file(kept, self.here / "f")
            self.assertEqual((1, 0, b"whole"), (os.fstat(kept).st_nlink, os.fstat(lost).st_nlink, os.pread(lost, 9, 0)))
        self.assertEqual(b"whole", (self.there / "f").read_bytes())

    def test_file_handles(self):
        os.makedirs(self.here / "p/q")
        (self.here / "p/q/f").write_bytes(b"one")
        file, directory = handle_of(self.here / "p/q/f"), handle_of(self.here / "p/q")
        self.assertEqual(b"one", read_by_handle(self.b, file))
        os.rename(self.there / "p/q", self.there / "r")
        self.bed.remount("a")
        self.assertEqual(b"one", read_by_handle(self.a, file))
        fd = open_by_handle(self.a, directory)
        self.assertEqual((str(self.here / "r"), ["f"]), (os.readlink(reopen(fd)), os.listdir(fd)))
        os.close(fd)
        replace(self.here / "r/f", b"two")
        self.assertEqual(["ESTALE"] * 2, [outcome(read_by_handle, top, file) for top in (self.a, self.b)])

    @testbed.etcfs_only
    def test_each_mount_has_the_same_uuid(self):
        """NFS servers make their file handles from it. /dev/disk/by-uuid must still lead to the shared device."""
        def uuid(device):
            return testbed.run(["blkid", "-p", "-o", "value", "-s", "UUID", device]).stdout.strip()

        a, b = (uuid(f"/dev/loop{os.minor(mount.stat().st_dev)}") for mount in (self.a, self.b))
        self.assertEqual((36, a), (len(a), b))
        self.assertNotEqual(uuid(self.bed.device), a)

    def test_a_handle_of_a_future_directory_is_stale(self):
        number = self.here.stat().st_ino + (1 << 24)
        handle = handle_of(self.here)[:8] + struct.pack("III", number >> 32, number & 0xffffffff, 0)
        self.assertEqual(["ESTALE"] * 2, [outcome(open_by_handle, top, handle) for top in (self.a, self.b)])
        (self.here / "next").mkdir()
        self.assertEqual(number, (self.there / "next").stat().st_ino)


if __name__ == "__main__":
    testbed.main()
