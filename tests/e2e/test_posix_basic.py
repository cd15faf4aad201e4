#!/usr/bin/env python3
"""What one mount promises to programs, operation by operation, with exact values."""

import contextlib
import ctypes
import errno
import fcntl
import hashlib
import mmap
import os
import pathlib
import random
import socket
import stat
import subprocess
import sys
import tempfile
import time

import testbed
from testbed import RENAME_EXCHANGE, RENAME_NOREPLACE, libc, renameat2

NOBODY = 65534
BLOCK = 4096
NS = 10**9


class PosixCase(testbed.Case):
    """Each test gets a fresh directory `self.d`."""

    device_size = "2G"

    def setUp(self):
        self.d = pathlib.Path(tempfile.mkdtemp(prefix=self._testMethodName + ".", dir=self.a))
        os.chmod(self.d, 0o755)

    def tearDown(self):
        subprocess.run(["rm", "-rf", self.d], check=True)

    @contextlib.contextmanager
    def errno(self, *wanted):
        with self.assertRaises(OSError) as caught:
            yield
        self.assertIn(errno.errorcode[caught.exception.errno],
                      [errno.errorcode[w] for w in wanted])

    def file(self, name="f", data=b""):
        path = self.d / name
        path.write_bytes(data)
        return path

    def open(self, path, flags=os.O_RDWR, mode=0o644):
        fd = os.open(path, flags, mode)
        self.addCleanup(self.close, fd)
        return fd

    @staticmethod
    def close(fd):
        with contextlib.suppress(OSError):
            os.close(fd)

    def as_user(self, uid, gid, body, groups=()):
        """Runs body in a child process under other ids; returns what it returns (an int), or the
        negative errno of its OSError."""
        r, w = os.pipe()
        pid = os.fork()
        if pid == 0:
            result = -9999
            try:
                os.setgroups(list(groups))
                os.setresgid(gid, gid, gid)
                os.setresuid(uid, uid, uid)
                result = body() or 0
            except OSError as e:
                result = -e.errno
            finally:
                os.write(w, str(int(result)).encode())
                os._exit(0)
        os.close(w)
        with os.fdopen(r) as f:
            result = int(f.read())
        os.waitpid(pid, 0)
        return result


class Attributes(PosixCase):
    def test_new_file(self):
        old = os.umask(0o027)
        try:
            before = time.time_ns()
            fd = self.open(self.d / "f", os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o666)
            after = time.time_ns()
        finally:
            os.umask(old)
        s = os.fstat(fd)
        self.assertEqual(stat.S_IFREG | 0o640, s.st_mode)
        self.assertEqual((1, 0, 0, 0, 0), (s.st_nlink, s.st_uid, s.st_gid, s.st_size, s.st_blocks))
        self.assertEqual(s, os.stat(self.d / "f"))
        slack = 20_000_000  # the kernel stamps with a coarse clock
        for t in (s.st_atime_ns, s.st_mtime_ns, s.st_ctime_ns):
            self.assertTrue(before - slack <= t <= after + slack, (before, t, after))

    def test_new_directory(self):
        os.mkdir(self.d / "s", 0o711)
        s = os.stat(self.d / "s")
        self.assertEqual(stat.S_IFDIR | 0o711, s.st_mode)
        self.assertEqual(2, s.st_nlink)
        self.assertEqual(3, os.stat(self.d).st_nlink)
        os.mkdir(self.d / "s" / "t")
        self.assertEqual(3, os.stat(self.d / "s").st_nlink)
        os.rmdir(self.d / "s" / "t")
        os.rmdir(self.d / "s")
        self.assertEqual(2, os.stat(self.d).st_nlink)

    def test_parent_times_follow_changes(self):
        for change in (lambda: self.file("x"), lambda: os.link(self.d / "x", self.d / "y"),
                       lambda: os.unlink(self.d / "y"), lambda: os.rename(self.d / "x", self.d / "z"),
                       lambda: os.mkdir(self.d / "s"), lambda: os.rmdir(self.d / "s"),
                       lambda: os.symlink("t", self.d / "l"), lambda: os.mkfifo(self.d / "p")):
            os.utime(self.d, ns=(5 * NS, 5 * NS))
            before = os.stat(self.d).st_ctime_ns
            time.sleep(0.02)
            change()
            s = os.stat(self.d)
            self.assertGreater(s.st_mtime_ns, 5 * NS)
            self.assertGreater(s.st_ctime_ns, before)

    def test_chmod_every_bit(self):
        f = self.file()
        for mode in [1 << b for b in range(12)] + [0, 0o7777]:
            os.chmod(f, mode)
            self.assertEqual(mode, stat.S_IMODE(os.stat(f).st_mode), oct(mode))

    def test_chown_each_half(self):
        f = self.file()
        os.chown(f, 123, 456)
        self.assertEqual((123, 456), (os.stat(f).st_uid, os.stat(f).st_gid))
        os.chown(f, 2**32 - 2, -1)
        self.assertEqual((2**32 - 2, 456), (os.stat(f).st_uid, os.stat(f).st_gid))
        os.chown(f, -1, 7)
        self.assertEqual((2**32 - 2, 7), (os.stat(f).st_uid, os.stat(f).st_gid))

    def test_chown_of_symlink_itself(self):
        f = self.file()
        os.symlink("f", self.d / "l")
        os.chown(self.d / "l", 5, 6, follow_symlinks=False)
        self.assertEqual((5, 6), (os.lstat(self.d / "l").st_uid, os.lstat(self.d / "l").st_gid))
        self.assertEqual((0, 0), (os.stat(f).st_uid, os.stat(f).st_gid))

    def test_chown_clears_set_id_bits(self):
        f = self.file()
        os.chmod(f, 0o6755)
        os.chown(f, 1, 1)
        self.assertEqual(0o755, stat.S_IMODE(os.stat(f).st_mode))
        os.chmod(f, 0o2644)  # no group execution: this bit asks for mandatory locking, and stays
        os.chown(f, 0, 0)
        self.assertEqual(0o2644, stat.S_IMODE(os.stat(f).st_mode))
        os.chmod(self.d, 0o6755)
        os.chown(self.d, 1, 1)
        self.assertEqual(0o6755, stat.S_IMODE(os.stat(self.d).st_mode))

    def test_times_in_nanoseconds(self):
        f = self.file()
        for a, m in ((1, 999_999_999), (1_234_567_890_123_456_789, 987_654_321_987_654_321),
                     (0, 0), (-1, -1_500_000_000), (2**31 * NS + 7, 2**33 * NS + 8)):
            os.utime(f, ns=(a, m))
            self.assertEqual((a, m), (os.stat(f).st_atime_ns, os.stat(f).st_mtime_ns))

    def test_utime_omit_and_now(self):
        class Timespec(ctypes.Structure):
            _fields_ = [("sec", ctypes.c_long), ("nsec", ctypes.c_long)]

        now, omit = (1 << 30) - 1, (1 << 30) - 2
        f = self.file()

        def utimens(*pairs):
            times = (Timespec * 2)(*pairs)
            self.assertEqual(0, libc.utimensat(testbed.AT_FDCWD, os.fsencode(f), times, 0))
            s = os.stat(f)
            return s.st_atime_ns, s.st_mtime_ns, s.st_ctime_ns

        utimens((10, 11), (12, 13))
        self.assertEqual((10 * NS + 11, 20 * NS + 21), utimens((0, omit), (20, 21))[:2])
        self.assertEqual((30 * NS + 31, 20 * NS + 21), utimens((30, 31), (0, omit))[:2])
        before = os.stat(f).st_ctime_ns
        self.assertEqual((30 * NS + 31, 20 * NS + 21, before), utimens((0, omit), (0, omit)))
        t = time.time_ns()
        a, m, _ = utimens((0, now), (0, omit))
        self.assertLess(abs(a - t), NS)
        self.assertEqual(20 * NS + 21, m)

    def test_ctime_follows_attribute_changes(self):
        f = self.file()
        for change in (lambda: os.chmod(f, 0o600), lambda: os.chown(f, 1, 1),
                       lambda: os.link(f, self.d / "g"), lambda: os.unlink(self.d / "g"),
                       lambda: os.rename(f, self.d / "h") or os.rename(self.d / "h", f),
                       lambda: os.setxattr(f, "user.k", b"v"), lambda: os.utime(f, ns=(1, 1))):
            before = os.stat(f).st_ctime_ns
            time.sleep(0.02)
            change()
            self.assertGreater(os.stat(f).st_ctime_ns, before)

    def test_times_of_write_read_truncate(self):
        f = self.file(data=b"x" * 10)
        os.utime(f, ns=(5, 5))
        c = os.stat(f).st_ctime_ns
        time.sleep(0.02)
        fd = self.open(f)
        os.write(fd, b"y")
        s = os.fstat(fd)
        self.assertGreater(s.st_mtime_ns, 5)
        self.assertGreater(s.st_ctime_ns, c)
        os.utime(f, ns=(5, 5))
        os.truncate(f, 3)
        self.assertGreater(os.stat(f).st_mtime_ns, 5)
        os.utime(f, ns=(5, 5))
        os.close(os.open(f, os.O_WRONLY | os.O_TRUNC))
        self.assertGreater(os.stat(f).st_mtime_ns, 5)

    def test_times_set_after_write_stay(self):
        f = self.d / "f"
        fd = self.open(f, os.O_RDWR | os.O_CREAT)
        os.write(fd, b"x" * 100000)
        os.utime(fd, ns=(7, 8))
        os.fsync(fd)
        os.close(fd)
        s = os.stat(f)
        self.assertEqual((7, 8, 100000), (s.st_atime_ns, s.st_mtime_ns, s.st_size))

    def test_statfs(self):
        v = os.statvfs(self.a)
        self.assertEqual(255, v.f_namemax)
        self.assertEqual(4096, v.f_frsize)
        total = v.f_blocks * v.f_frsize
        self.assertTrue(1.8 * 2**30 < total <= 2 * 2**30, total)
        f = self.file("big", os.urandom(1 << 20) * 64)
        fd = self.open(f)
        os.fsync(fd)
        self.assertGreaterEqual(v.f_bfree - os.statvfs(self.a).f_bfree, (64 << 20) // v.f_frsize)
        os.close(fd)
        os.unlink(f)
        testbed.wait_for("the space of an unlinked file", lambda: os.statvfs(self.a).f_bfree >= v.f_bfree - 64, 20)

    def test_blocks_follow_allocation(self):
        f = self.file(data=b"x" * 10000)
        fd = self.open(f)
        os.fsync(fd)
        self.assertEqual(24, os.fstat(fd).st_blocks)
        os.ftruncate(fd, 1 << 30)
        os.fsync(fd)
        self.assertEqual(24, os.fstat(fd).st_blocks)
        os.ftruncate(fd, 1)
        os.fsync(fd)
        self.assertEqual(8, os.fstat(fd).st_blocks)


class Permissions(PosixCase):
    def test_default_permissions(self):
        f = self.file(data=b"secret")
        os.chmod(f, 0o640)
        read = lambda: len(f.read_bytes())
        self.assertEqual(-errno.EACCES, self.as_user(NOBODY, NOBODY, read))
        self.assertEqual(6, self.as_user(NOBODY, 0, read))
        self.assertEqual(6, self.as_user(NOBODY, NOBODY, read, groups=[0]))
        self.assertEqual(-errno.EACCES, self.as_user(NOBODY, 0, lambda: f.write_bytes(b"x")))
        os.chmod(f, 0o604)
        self.assertEqual(-errno.EACCES, self.as_user(NOBODY, 0, read))
        self.assertEqual(6, self.as_user(NOBODY, NOBODY, read))
        os.chmod(self.d, 0o700)
        self.assertEqual(-errno.EACCES, self.as_user(NOBODY, NOBODY, lambda: os.stat(f).st_size))

    def test_chmod_and_chown_need_ownership(self):
        f = self.file()
        self.assertEqual(-errno.EPERM, self.as_user(NOBODY, NOBODY, lambda: os.chmod(f, 0o777)))
        self.assertEqual(-errno.EPERM, self.as_user(NOBODY, NOBODY, lambda: os.chown(f, NOBODY, -1)))
        os.chown(f, NOBODY, NOBODY)
        self.assertEqual(0, self.as_user(NOBODY, NOBODY, lambda: os.chmod(f, 0o600)))
        self.assertEqual(-errno.EPERM, self.as_user(NOBODY, NOBODY, lambda: os.chown(f, 0, -1)))
        self.assertEqual(-errno.EPERM, self.as_user(NOBODY, NOBODY, lambda: os.chown(f, -1, 0)))
        self.assertEqual(0, self.as_user(NOBODY, NOBODY, lambda: os.chown(f, -1, 77), groups=[77]))

    def test_utime_needs_ownership_or_write(self):
        f = self.file()
        os.chmod(f, 0o644)
        self.assertEqual(-errno.EACCES, self.as_user(NOBODY, NOBODY, lambda: os.utime(f)))
        os.chmod(f, 0o666)
        self.assertEqual(0, self.as_user(NOBODY, NOBODY, lambda: os.utime(f)))
        self.assertEqual(-errno.EPERM, self.as_user(NOBODY, NOBODY, lambda: os.utime(f, ns=(1, 1))))

    def test_sticky_directory(self):
        os.chmod(self.d, 0o1777)
        f = self.file("roots")
        self.assertEqual(-errno.EPERM, self.as_user(NOBODY, NOBODY, lambda: os.unlink(f)))
        self.assertEqual(-errno.EPERM,
                         self.as_user(NOBODY, NOBODY, lambda: os.rename(f, self.d / "g")))
        self.assertEqual(0, self.as_user(NOBODY, NOBODY, lambda: (self.d / "mine").touch()))
        self.assertEqual(-errno.EPERM,
                         self.as_user(NOBODY, NOBODY, lambda: os.rename(self.d / "mine", f)))
        self.assertEqual(-errno.EPERM, self.as_user(1234, 1234, lambda: os.unlink(self.d / "mine")))
        self.assertEqual(0, self.as_user(NOBODY, NOBODY, lambda: os.unlink(self.d / "mine")))

    def test_setgid_directory(self):
        os.chown(self.d, 0, 4321)
        os.chmod(self.d, 0o2777)

        def body():
            os.umask(0)
            (self.d / "f").touch()
            os.mkdir(self.d / "s", 0o755)
            os.symlink("t", self.d / "l")
            os.mkfifo(self.d / "p")

        self.assertEqual(0, self.as_user(NOBODY, NOBODY, body))
        for name in "fslp":
            self.assertEqual((NOBODY, 4321),
                             (os.lstat(self.d / name).st_uid, os.lstat(self.d / name).st_gid), name)
        self.assertEqual(0o2755, stat.S_IMODE(os.stat(self.d / "s").st_mode))
        self.assertEqual(0, stat.S_IMODE(os.stat(self.d / "f").st_mode) & stat.S_ISGID)

    def test_creator_owns(self):
        os.chmod(self.d, 0o777)
        self.assertEqual(0, self.as_user(NOBODY, 99, lambda: (self.d / "f").touch()))
        self.assertEqual((NOBODY, 99),
                         (os.stat(self.d / "f").st_uid, os.stat(self.d / "f").st_gid))

    def test_write_and_truncate_clear_set_id_bits(self):
        f = self.file(data=b"xxxx")
        for change in (lambda: os.write(os.open(f, os.O_WRONLY), b"y") * 0,
                       lambda: os.truncate(f, 2)):
            os.chmod(f, 0o6777)
            self.assertEqual(0, self.as_user(NOBODY, NOBODY, change))
            self.assertEqual(0o777, stat.S_IMODE(os.stat(f).st_mode))
        os.chmod(f, 0o6777)
        f.write_bytes(b"by root")  # root keeps them on write
        self.assertEqual(0o6777, stat.S_IMODE(os.stat(f).st_mode))


class Names(PosixCase):
    def test_every_byte(self):
        names = {bytes([b]) for b in range(1, 256) if b not in b"./"} | {b"...", b"a\nb", b"\xff\xfe"}
        base = os.fsencode(self.d)
        for n in names:
            with open(base + b"/" + n, "wb") as f:
                f.write(n)
        self.assertEqual(names, set(os.listdir(base)))
        for n in names:
            with open(base + b"/" + n, "rb") as f:
                self.assertEqual(n, f.read())

    def test_longest_name(self):
        base = os.fsencode(self.d) + b"/"
        rng = random.Random(1)
        for kind in ("x" * 255).encode(), bytes(rng.choice(range(128, 256)) for _ in range(255)):
            open(base + kind, "wb").close()
            self.assertIn(kind, os.listdir(base))
            os.rename(base + kind, base + kind[::-1] + b"")
            os.unlink(base + kind[::-1])
            for op in (lambda p: open(p, "wb"), os.mkdir, os.stat, os.unlink, os.rmdir,
                       lambda p: os.symlink(b"t", p), os.mkfifo):
                with self.errno(errno.ENAMETOOLONG):
                    op(base + kind + b"y")

    def test_names_do_not_fold(self):
        for n in ("a", "A", "\u00e9", "e\u0301"):
            self.file(n, n.encode())
        self.assertEqual(4, len(os.listdir(self.d)))
        self.assertEqual(b"A", (self.d / "A").read_bytes())

    def test_dot_names_are_refused(self):
        for p in (".", ".."):
            with self.errno(errno.EEXIST):
                os.mkdir(self.d / p if p == "." else f"{self.d}/..")
            with self.errno(errno.EINVAL, errno.ENOTEMPTY):
                os.rmdir(f"{self.d}/{p}")

    def test_deep_path(self):
        p = self.d
        for i in range(60):
            p = p / f"level{i}"
            os.mkdir(p)
        (p / "f").write_bytes(b"deep")
        self.assertEqual(b"deep", (p / "f").read_bytes())
        self.assertEqual(os.stat(p.parent).st_ino, os.stat(f"{p}/..").st_ino)


class Create(PosixCase):
    def test_open_flags(self):
        f = self.file(data=b"data")
        with self.errno(errno.EEXIST):
            os.open(f, os.O_CREAT | os.O_EXCL | os.O_RDWR)
        with self.errno(errno.ENOENT):
            os.open(self.d / "none", os.O_RDWR)
        with self.errno(errno.ENOTDIR):
            os.open(f, os.O_RDONLY | os.O_DIRECTORY)
        with self.errno(errno.ENOTDIR):
            os.open(f / "x", os.O_RDONLY)
        with self.errno(errno.EISDIR):
            os.open(self.d, os.O_WRONLY)
        os.symlink("f", self.d / "l")
        with self.errno(errno.ELOOP):
            os.open(self.d / "l", os.O_RDONLY | os.O_NOFOLLOW)
        with self.errno(errno.EEXIST):
            os.open(self.d / "l", os.O_CREAT | os.O_EXCL | os.O_RDWR)
        fd = self.open(self.d / "l", os.O_RDWR | os.O_TRUNC)
        self.assertEqual(0, os.fstat(fd).st_size)

    def test_create_through_dangling_symlink(self):
        os.symlink("target", self.d / "l")
        (self.d / "l").write_bytes(b"x")
        self.assertEqual(b"x", (self.d / "target").read_bytes())

    def test_read_only_mode_still_writes_on_creation(self):
        fd = self.open(self.d / "f", os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o400)
        self.assertEqual(3, os.write(fd, b"abc"))
        self.assertEqual(b"abc", (self.d / "f").read_bytes())

    def test_tmpfile(self):
        fd = self.open(self.d, os.O_TMPFILE | os.O_RDWR, 0o600)
        os.write(fd, b"hidden")
        testbed.link_open_file(fd, self.d / "shown")
        self.assertEqual(b"hidden", (self.d / "shown").read_bytes())

    def test_fifo(self):
        os.mkfifo(self.d / "p", 0o640)
        self.assertEqual(stat.S_IFIFO | 0o640, os.stat(self.d / "p").st_mode)
        r = self.open(self.d / "p", os.O_RDONLY | os.O_NONBLOCK)
        w = self.open(self.d / "p", os.O_WRONLY | os.O_NONBLOCK)
        os.write(w, b"through")
        self.assertEqual(b"through", os.read(r, 100))

    def test_socket(self):
        os.chdir(self.d)  # a socket's path is short
        self.addCleanup(os.chdir, "/")
        server = socket.socket(socket.AF_UNIX)
        self.addCleanup(server.close)
        server.bind("s")
        server.listen(1)
        self.assertTrue(stat.S_ISSOCK(os.stat("s").st_mode))
        client = socket.socket(socket.AF_UNIX)
        client.connect("s")
        peer, _ = server.accept()
        client.sendall(b"hello")
        self.assertEqual(b"hello", peer.recv(10))
        client.close()
        peer.close()

    def test_device_nodes(self):
        for kind, major, minor in ((stat.S_IFCHR, 1, 3), (stat.S_IFBLK, 4000, 700_000)):
            p = self.d / f"n{major}"
            os.mknod(p, kind | 0o600, os.makedev(major, minor))
            s = os.stat(p)
            self.assertEqual((kind | 0o600, major, minor),
                             (s.st_mode, os.major(s.st_rdev), os.minor(s.st_rdev)))
        os.mknod(self.d / "plain", stat.S_IFREG | 0o600)
        self.assertEqual(stat.S_IFREG | 0o600, os.stat(self.d / "plain").st_mode)

    def test_symlinks(self):
        for target in (b"t", b"x" * 4095, b"/" + b"\xff" * 300, b"../a b\n"):
            os.symlink(target, os.fsencode(self.d) + b"/l")
            s = os.lstat(self.d / "l")
            self.assertEqual((len(target), 0o777), (s.st_size, stat.S_IMODE(s.st_mode)))
            self.assertEqual(target, os.readlink(os.fsencode(self.d) + b"/l"))
            os.unlink(self.d / "l")
        with self.errno(errno.ENAMETOOLONG):
            os.symlink("x" * 4096, self.d / "l")
        with self.errno(errno.EINVAL):
            os.readlink(self.d)
        os.symlink("loop", self.d / "loop")
        with self.errno(errno.ELOOP):
            os.stat(self.d / "loop")

    def test_hard_links(self):
        f = self.file(data=b"shared")
        os.mkdir(self.d / "s")
        os.link(f, self.d / "s" / "g")
        self.assertEqual(os.stat(f), os.stat(self.d / "s" / "g"))
        self.assertEqual(2, os.stat(f).st_nlink)
        (self.d / "s" / "g").write_bytes(b"changed")
        self.assertEqual(b"changed", f.read_bytes())
        with self.errno(errno.EEXIST):
            os.link(f, self.d / "s" / "g")
        with self.errno(errno.EPERM):
            os.link(self.d / "s", self.d / "t")
        os.unlink(f)
        self.assertEqual(1, os.stat(self.d / "s" / "g").st_nlink)
        self.assertEqual(b"changed", (self.d / "s" / "g").read_bytes())
        os.symlink("nowhere", self.d / "l")
        os.link(self.d / "l", self.d / "m", follow_symlinks=False)
        self.assertEqual("nowhere", os.readlink(self.d / "m"))
        self.assertEqual(2, os.lstat(self.d / "l").st_nlink)

    def test_65000_links(self):
        f = self.file(data=b"x")
        for i in range(64_999):
            os.link(f, self.d / str(i))
        self.assertEqual(65_000, os.stat(f).st_nlink)
        with self.errno(errno.EMLINK):
            os.link(f, self.d / "one more")
        os.unlink(self.d / "0")
        os.link(f, self.d / "again")
        self.assertEqual(65_000, os.stat(f).st_nlink)


class Remove(PosixCase):
    def test_unlink_and_rmdir_errors(self):
        f = self.file()
        os.mkdir(self.d / "s")
        self.file("s/g")
        for wanted, op, path in ((errno.ENOENT, os.unlink, self.d / "none"),
                                 (errno.ENOENT, os.rmdir, self.d / "none"),
                                 (errno.EISDIR, os.unlink, self.d / "s"),
                                 (errno.ENOTDIR, os.rmdir, f),
                                 (errno.ENOTEMPTY, os.rmdir, self.d / "s"),
                                 (errno.ENOTDIR, os.unlink, f / "x"),
                                 (errno.EBUSY, os.rmdir, self.a)):
            with self.errno(wanted):
                op(path)
        os.unlink(self.d / "s" / "g")
        os.rmdir(self.d / "s")
        self.assertEqual(["f"], os.listdir(self.d))

    def test_open_file_outlives_its_name(self):
        f = self.file(data=b"0123456789")
        fd = self.open(f)
        os.unlink(f)
        self.assertEqual(0, os.fstat(fd).st_nlink)
        self.assertEqual(b"0123456789", os.pread(fd, 100, 0))
        os.pwrite(fd, b"x" * 100_000, 10)
        os.fsync(fd)
        os.ftruncate(fd, 50_000)
        self.assertEqual(b"0123456789" + b"x" * 49_990, os.pread(fd, 200_000, 0))
        os.fchmod(fd, 0o600)
        self.assertEqual(0o600, stat.S_IMODE(os.fstat(fd).st_mode))
        again = self.open(f"/proc/self/fd/{fd}", os.O_RDONLY)
        self.assertEqual(b"01", os.read(again, 2))
        with self.errno(errno.ENOENT):
            testbed.link_open_file(fd, self.d / "back")
        f.write_bytes(b"another")
        self.assertNotEqual(os.stat(f).st_ino, os.fstat(fd).st_ino)
        self.assertEqual(b"0123456789", os.pread(fd, 10, 0))

    def test_removed_directory_that_is_open(self):
        os.mkdir(self.d / "s")
        fd = self.open(self.d / "s", os.O_RDONLY | os.O_DIRECTORY)
        os.rmdir(self.d / "s")
        self.assertEqual(0, os.fstat(fd).st_nlink)
        with self.errno(errno.ENOENT):
            os.open("f", os.O_CREAT | os.O_RDWR, dir_fd=fd)
        self.assertEqual([], os.listdir(fd))

    def test_file_replaced_while_open(self):
        f = self.file(data=b"old")
        fd = self.open(f)
        self.file("new", b"new")
        os.rename(self.d / "new", f)
        self.assertEqual(b"old", os.pread(fd, 10, 0))
        self.assertEqual(b"new", f.read_bytes())
        self.assertEqual(0, os.fstat(fd).st_nlink)


class Rename(PosixCase):
    def test_onto_everything(self):
        for name in ("file", "file2"):
            self.file(name, name.encode())
        for name in ("empty", "empty2", "full"):
            os.mkdir(self.d / name)
        self.file("full/x")
        for wanted, old, new in ((errno.ENOENT, "none", "x"), (errno.EISDIR, "file", "empty"),
                                 (errno.ENOTDIR, "empty", "file"), (errno.ENOTEMPTY, "empty", "full"),
                                 (errno.EINVAL, "full", "full/sub"), (errno.ENOENT, "file", "no/x"),
                                 (errno.ENOTDIR, "file", "file2/x")):
            with self.errno(wanted):
                os.rename(self.d / old, self.d / new)
        os.rename(self.d / "file", self.d / "file2")
        self.assertEqual(b"file", (self.d / "file2").read_bytes())
        os.rename(self.d / "full", self.d / "empty")
        os.rename(self.d / "empty", self.d / "empty2")
        self.assertEqual({"file2", "empty2"}, set(os.listdir(self.d)))
        self.assertEqual(["x"], os.listdir(self.d / "empty2"))
        self.assertEqual(3, os.stat(self.d).st_nlink)

    def test_onto_itself_and_its_link(self):
        f = self.file(data=b"x")
        os.rename(f, f)
        os.link(f, self.d / "g")
        os.rename(f, self.d / "g")  # the same inode: nothing happens
        self.assertEqual({"f", "g"}, set(os.listdir(self.d)))
        self.assertEqual(2, os.stat(f).st_nlink)

    def test_between_directories(self):
        for name in ("p", "q", "p/s"):
            os.mkdir(self.d / name)
        self.file("p/s/f", b"inside")
        ino = os.stat(self.d / "p/s").st_ino
        os.rename(self.d / "p/s", self.d / "q/t")
        self.assertEqual((2, 3), (os.stat(self.d / "p").st_nlink, os.stat(self.d / "q").st_nlink))
        self.assertEqual(ino, os.stat(self.d / "q/t").st_ino)
        self.assertEqual(os.stat(self.d / "q").st_ino, os.stat(f"{self.d}/q/t/..").st_ino)
        self.assertEqual(b"inside", (self.d / "q/t/f").read_bytes())
        with self.errno(errno.EINVAL):
            os.rename(self.d / "q", self.d / "q/t/deep")

    def test_noreplace(self):
        f, g = self.file("f", b"f"), self.file("g", b"g")
        with self.errno(errno.EEXIST):
            renameat2(f, g, RENAME_NOREPLACE)
        renameat2(f, self.d / "h", RENAME_NOREPLACE)
        self.assertEqual({"g", "h"}, set(os.listdir(self.d)))
        self.assertEqual(b"g", g.read_bytes())

    def test_exchange(self):
        for name in ("p", "q", "p/dir"):
            os.mkdir(self.d / name)
        self.file("p/dir/inner", b"inner")
        self.file("q/file", b"file")
        renameat2(self.d / "p/dir", self.d / "q/file", RENAME_EXCHANGE)
        self.assertEqual(b"file", (self.d / "p/dir").read_bytes())
        self.assertEqual(b"inner", (self.d / "q/file/inner").read_bytes())
        self.assertEqual((2, 3), (os.stat(self.d / "p").st_nlink, os.stat(self.d / "q").st_nlink))
        self.assertEqual(os.stat(self.d / "q").st_ino, os.stat(f"{self.d}/q/file/..").st_ino)
        with self.errno(errno.ENOENT):
            renameat2(self.d / "p/dir", self.d / "none", RENAME_EXCHANGE)
        with self.errno(errno.EINVAL):
            renameat2(self.d / "q", self.d / "q/file", RENAME_EXCHANGE)
        with self.errno(errno.EINVAL):
            renameat2(self.d / "p/dir", self.d / "q", RENAME_EXCHANGE | RENAME_NOREPLACE)

    def test_many_in_one_directory(self):
        for i in range(300):
            self.file(f"a{i}", str(i).encode())
        for i in range(300):
            os.rename(self.d / f"a{i}", self.d / f"b{i}")
        self.assertEqual({f"b{i}" for i in range(300)}, set(os.listdir(self.d)))
        for i in range(300):
            self.assertEqual(str(i).encode(), (self.d / f"b{i}").read_bytes())


class Directories(PosixCase):
    def test_listing_has_each_name_once(self):
        names = {f"entry {i} {'x' * (i % 200)}" for i in range(5000)}
        for i, n in enumerate(sorted(names)):
            os.mkdir(self.d / n) if i % 50 == 0 else self.file(n)
        listed = os.listdir(self.d)
        self.assertEqual(len(names), len(listed))
        self.assertEqual(names, set(listed))
        with os.scandir(self.d) as entries:
            for e in entries:
                s = os.lstat(e.path)
                self.assertEqual((e.inode(), e.is_dir(follow_symlinks=False)),
                                 (s.st_ino, stat.S_ISDIR(s.st_mode)))

    def test_listing_while_it_is_deleted(self):
        names = {f"n{i}" for i in range(3000)}
        for n in names:
            self.file(n)
        seen = []
        with os.scandir(self.d) as entries:
            for e in entries:
                seen.append(e.name)
                os.unlink(e.path)
        self.assertEqual(sorted(names), sorted(seen))
        self.assertEqual([], os.listdir(self.d))

    def test_listing_while_others_change(self):
        stay = {f"stay{i}" for i in range(1500)}
        for n in stay:
            self.file(n)
        seen = []
        with os.scandir(self.d) as entries:
            for i, e in enumerate(entries):
                seen.append(e.name)
                if i < 1500:
                    self.file(f"new{i}")
                    if i % 2:
                        os.unlink(self.d / f"new{i - 1}")
        kept = [n for n in seen if n in stay]
        self.assertEqual(sorted(stay), sorted(kept))
        self.assertEqual(len(seen), len(set(seen)))

    def test_positions_stay_valid(self):
        class Dirent(ctypes.Structure):
            _fields_ = [("ino", ctypes.c_uint64), ("off", ctypes.c_int64), ("reclen", ctypes.c_uint16),
                        ("type", ctypes.c_uint8), ("name", ctypes.c_char * 256)]

        libc.opendir.restype = ctypes.c_void_p
        libc.readdir.restype = ctypes.POINTER(Dirent)
        libc.readdir.argtypes = libc.telldir.argtypes = libc.closedir.argtypes = [ctypes.c_void_p]
        libc.telldir.restype = ctypes.c_long
        libc.seekdir.argtypes = [ctypes.c_void_p, ctypes.c_long]
        for i in range(2000):
            self.file(f"n{i}")
        stream = libc.opendir(os.fsencode(self.d))
        self.assertTrue(stream)
        self.addCleanup(libc.closedir, stream)
        order = []
        while True:
            position = libc.telldir(stream)
            entry = libc.readdir(stream)
            if not entry:
                break
            order.append((position, entry.contents.name))
        self.assertEqual(2002, len(order))
        self.assertEqual(2002, len({p for p, _ in order}))
        rng = random.Random(7)
        gone = set(rng.sample([n for _, n in order if n not in (b".", b"..")], 500))
        for n in gone:
            os.unlink(os.fsencode(self.d) + b"/" + n)
        for i in rng.sample(range(len(order)), 200):
            libc.seekdir(stream, order[i][0])
            entry = libc.readdir(stream)
            # Whether a removed entry still shows in an open stream is not specified.
            found = [n for _, n in order].index(entry.contents.name) if entry else len(order)
            self.assertGreaterEqual(found, i)
            self.assertEqual([], [n for _, n in order[i:found] if n not in gone])

    def test_same_stream_read_again(self):
        fd = self.open(self.d, os.O_RDONLY | os.O_DIRECTORY)
        self.assertEqual([], os.listdir(fd))
        self.file("f")
        os.lseek(fd, 0, os.SEEK_SET)
        self.assertEqual(["f"], os.listdir(fd))
        os.fsync(fd)


class Xattrs(PosixCase):
    def test_round_trip(self):
        f = self.file()
        values = {"user.k": b"v", "user.empty": b"", "user.bin": bytes(range(256)),
                  "trusted.t": b"t", "security.s": b"s", "user." + "n" * 250: b"long name"}
        for k, v in values.items():
            os.setxattr(f, k, v)
        self.assertEqual(set(values), set(os.listxattr(f)))
        for k, v in values.items():
            self.assertEqual(v, os.getxattr(f, k))
        os.setxattr(f, "user.k", b"another")
        self.assertEqual(b"another", os.getxattr(f, "user.k"))
        os.removexattr(f, "user.k")
        self.assertNotIn("user.k", os.listxattr(f))
        with self.errno(errno.ENODATA):
            os.getxattr(f, "user.k")
        with self.errno(errno.ENODATA):
            os.removexattr(f, "user.k")

    def test_create_and_replace_flags(self):
        f = self.file()
        with self.errno(errno.ENODATA):
            os.setxattr(f, "user.k", b"v", os.XATTR_REPLACE)
        os.setxattr(f, "user.k", b"v", os.XATTR_CREATE)
        with self.errno(errno.EEXIST):
            os.setxattr(f, "user.k", b"w", os.XATTR_CREATE)
        os.setxattr(f, "user.k", b"x", os.XATTR_REPLACE)
        self.assertEqual(b"x", os.getxattr(f, "user.k"))

    @testbed.not_on_ext4
    def test_66_kib_in_all(self):
        f = self.file()
        value = random.Random(3).randbytes(65536)
        os.setxattr(f, "user.one", value)
        with self.errno(errno.ENOSPC):
            os.setxattr(f, "user.two", value)
        self.assertEqual(["user.one"], os.listxattr(f))
        self.assertEqual(value, os.getxattr(f, "user.one"))
        os.setxattr(f, "user.one", value[:100])
        os.setxattr(f, "user.two", value)
        self.assertEqual(value, os.getxattr(f, "user.two"))
        with self.errno(errno.E2BIG):
            os.setxattr(f, "user.big", bytes(65537))

    def test_short_buffer(self):
        f = self.file()
        os.setxattr(f, "user.k", b"0123456789")
        buffer = ctypes.create_string_buffer(5)
        self.assertEqual(10, libc.getxattr(os.fsencode(f), b"user.k", None, 0))
        self.assertEqual(-1, libc.getxattr(os.fsencode(f), b"user.k", buffer, 5))
        self.assertEqual(errno.ERANGE, ctypes.get_errno())
        self.assertEqual(-1, libc.listxattr(os.fsencode(f), buffer, 5))
        self.assertEqual(errno.ERANGE, ctypes.get_errno())

    def test_on_directory_and_through_rename(self):
        os.mkdir(self.d / "s")
        os.setxattr(self.d / "s", "user.k", b"v")
        os.rename(self.d / "s", self.d / "t")
        self.assertEqual(b"v", os.getxattr(self.d / "t", "user.k"))
        os.symlink("t", self.d / "l")
        with self.errno(errno.EPERM):
            os.setxattr(self.d / "l", "user.k", b"v", follow_symlinks=False)
        os.setxattr(self.d / "l", "trusted.k", b"v", follow_symlinks=False)
        self.assertEqual(b"v", os.getxattr(self.d / "l", "trusted.k", follow_symlinks=False))
        with self.errno(errno.EOPNOTSUPP):
            os.setxattr(self.d / "t", "nosuch.k", b"v")


class Data(PosixCase):
    def test_positions_and_end(self):
        fd = self.open(self.d / "f", os.O_RDWR | os.O_CREAT)
        self.assertEqual(5, os.write(fd, b"hello"))
        self.assertEqual(5, os.lseek(fd, 0, os.SEEK_CUR))
        self.assertEqual(b"", os.read(fd, 10))
        self.assertEqual(b"lo", os.pread(fd, 10, 3))
        self.assertEqual(b"", os.pread(fd, 10, 5))
        os.pwrite(fd, b"X", 9)
        self.assertEqual(b"hello\0\0\0\0X", os.pread(fd, 100, 0))
        self.assertEqual(10, os.lseek(fd, 0, os.SEEK_END))
        with self.errno(errno.EINVAL):
            os.lseek(fd, -1, os.SEEK_SET)
        with self.errno(errno.EBADF):
            os.write(self.open(self.d / "f", os.O_RDONLY), b"x")

    def test_append(self):
        f = self.file(data=b"start")
        one = self.open(f, os.O_WRONLY | os.O_APPEND)
        two = self.open(f, os.O_WRONLY | os.O_APPEND)
        expected = b"start"
        for i in range(200):
            piece = bytes([65 + i % 26]) * (i * 37 % 5000 + 1)
            os.write(one if i % 2 else two, piece)
            expected += piece
        self.assertEqual(expected, f.read_bytes())
        os.lseek(one, 0, os.SEEK_SET)
        os.write(one, b"end")
        self.assertEqual(b"end", f.read_bytes()[-3:])
        plain = self.open(f, os.O_RDWR)
        fcntl.fcntl(plain, fcntl.F_SETFL, os.O_APPEND)
        os.write(plain, b"flag set later")
        self.assertEqual(b"endflag set later", f.read_bytes()[-17:])

    def test_truncate_both_ways_leaves_zeros(self):
        f = self.file(data=b"x" * 10_000)
        os.truncate(f, 5000)
        self.assertEqual(b"x" * 5000, f.read_bytes())
        os.truncate(f, 10_000)
        self.assertEqual(b"x" * 5000 + bytes(5000), f.read_bytes())
        os.truncate(f, 3)
        fd = self.open(f)
        os.pwrite(fd, b"y", 8191)
        os.fsync(fd)
        self.assertEqual(b"xxx" + bytes(8188) + b"y", f.read_bytes())
        os.ftruncate(fd, 0)
        self.assertEqual(0, os.fstat(fd).st_size)
        with self.errno(errno.EINVAL):
            os.ftruncate(fd, -1)

    @testbed.not_on_ext4
    def test_size_up_to_2_63(self):
        f = self.d / "f"
        fd = self.open(f, os.O_RDWR | os.O_CREAT)
        os.ftruncate(fd, 2**63 - 1)
        self.assertEqual(2**63 - 1, os.fstat(fd).st_size)
        self.assertEqual(bytes(10), os.pread(fd, 10, 2**62))
        os.pwrite(fd, b"last", 2**63 - 5)
        os.pwrite(fd, b"middle", 2**50 + 1)
        os.fsync(fd)
        self.assertEqual(bytes(4) + b"last", os.pread(fd, 8, 2**63 - 9))
        self.assertEqual(b"\0middle\0", os.pread(fd, 8, 2**50))
        self.assertEqual(2**50, os.lseek(fd, 4096, os.SEEK_DATA))
        self.assertEqual(16, os.fstat(fd).st_blocks)
        os.ftruncate(fd, 2**50 + 3)
        os.ftruncate(fd, 2**63 - 1)
        self.assertEqual(b"\0mi\0\0", os.pread(fd, 5, 2**50))
        self.assertEqual(bytes(8), os.pread(fd, 8, 2**63 - 9))

    def test_holes(self):
        fd = self.open(self.d / "f", os.O_RDWR | os.O_CREAT)
        os.ftruncate(fd, 16 * BLOCK)
        self.assertEqual(0, os.lseek(fd, 0, os.SEEK_HOLE))
        with self.errno(errno.ENXIO):
            os.lseek(fd, 0, os.SEEK_DATA)
        for block in (2, 3, 7):
            os.pwrite(fd, b"d" * BLOCK, block * BLOCK)
        for synced in (False, True):
            if synced:
                os.fsync(fd)
            for at, data, hole in ((0, 2, 0), (2, 2, 4), (3, 3, 4), (4, 7, 4), (7, 7, 8)):
                self.assertEqual(data * BLOCK, os.lseek(fd, at * BLOCK, os.SEEK_DATA), (at, synced))
                self.assertEqual(hole * BLOCK, os.lseek(fd, at * BLOCK, os.SEEK_HOLE), (at, synced))
            with self.errno(errno.ENXIO):
                os.lseek(fd, 8 * BLOCK, os.SEEK_DATA)
            for whence in (os.SEEK_DATA, os.SEEK_HOLE):
                with self.errno(errno.ENXIO):
                    os.lseek(fd, 16 * BLOCK, whence)
        os.pwrite(fd, b"e", 16 * BLOCK)
        self.assertEqual(16 * BLOCK + 1, os.lseek(fd, 16 * BLOCK, os.SEEK_HOLE))

    def test_what_a_mapping_stores_into_a_hole_is_data(self):
        fd = self.open(self.d / "f", os.O_RDWR | os.O_CREAT)
        os.ftruncate(fd, 16 * BLOCK)
        with mmap.mmap(fd, 16 * BLOCK) as m:
            m[5 * BLOCK + 1] = m[6 * BLOCK] = m[9 * BLOCK] = 1
            self.assertEqual(5 * BLOCK, os.lseek(fd, 0, os.SEEK_DATA))
            self.assertEqual(7 * BLOCK, os.lseek(fd, 5 * BLOCK, os.SEEK_HOLE))
            m[7 * BLOCK] = 1
            self.assertEqual(8 * BLOCK, os.lseek(fd, 5 * BLOCK, os.SEEK_HOLE))
            self.assertEqual(9 * BLOCK, os.lseek(fd, 8 * BLOCK, os.SEEK_DATA))
            m[15 * BLOCK] = 1
            self.assertEqual(15 * BLOCK, os.lseek(fd, 10 * BLOCK, os.SEEK_DATA))

    def test_fallocate_works_or_says_no(self):
        fd = self.open(self.d / "f", os.O_RDWR | os.O_CREAT)
        os.pwrite(fd, b"x" * 3 * BLOCK, 0)
        libc.fallocate.argtypes = [ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64]
        for mode, size, content in (
                (3, 3 * BLOCK, b"x" * BLOCK + bytes(BLOCK) + b"x" * BLOCK),   # PUNCH_HOLE | KEEP_SIZE
                (0x10, 3 * BLOCK, b"x" * BLOCK + bytes(BLOCK) + b"x" * BLOCK),  # ZERO_RANGE
                (0, 3 * BLOCK, b"x" * 3 * BLOCK)):
            os.ftruncate(fd, 0)
            os.pwrite(fd, b"x" * 3 * BLOCK, 0)
            if libc.fallocate(fd, mode, BLOCK, BLOCK) == 0:
                self.assertEqual(size, os.fstat(fd).st_size)
                self.assertEqual(content, os.pread(fd, 4 * BLOCK, 0))
            else:
                self.assertIn(ctypes.get_errno(), (errno.EOPNOTSUPP, errno.ENOSYS))
                self.assertEqual(b"x" * 3 * BLOCK, os.pread(fd, 4 * BLOCK, 0))

    def test_large_file_with_reopen(self):
        rng = random.Random(11)
        f = self.d / "f"
        h = hashlib.sha256()
        with open(f, "wb", buffering=0) as out:
            for _ in range(48):
                piece = rng.randbytes((1 << 20) + rng.randrange(5000))
                h.update(piece)
                self.assertEqual(len(piece), out.write(piece))
            os.fsync(out.fileno())
        for _ in range(2):
            with open(f, "rb") as back:
                self.assertEqual(h.hexdigest(), hashlib.file_digest(back, "sha256").hexdigest())
                os.posix_fadvise(back.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def test_vectors_sync_flags_and_copy(self):
        fd = self.open(self.d / "f", os.O_RDWR | os.O_CREAT | os.O_DSYNC)
        self.assertEqual(9, os.writev(fd, [b"one", b"two", b"end"]))
        parts = [bytearray(4), bytearray(5)]
        self.assertEqual(9, os.preadv(fd, parts, 0))
        self.assertEqual(b"onetwoend", b"".join(parts))
        os.fsync(fd)
        os.fdatasync(fd)
        testbed.syncfs(self.a)
        out = self.open(self.d / "g", os.O_RDWR | os.O_CREAT | os.O_SYNC)
        self.assertEqual(9, os.copy_file_range(fd, out, 9, 0, 0))
        self.assertEqual(b"onetwoend", os.pread(out, 100, 0))
        self.assertEqual(9, os.sendfile(out, fd, 0, 9))

    def test_direct_io(self):
        buffer = mmap.mmap(-1, 16 * BLOCK)
        buffer.write(random.Random(5).randbytes(16 * BLOCK))
        fd = self.open(self.d / "f", os.O_RDWR | os.O_CREAT | os.O_DIRECT)
        self.assertEqual(16 * BLOCK, os.pwrite(fd, buffer, BLOCK))
        self.assertEqual(bytes(BLOCK) + buffer[:], (self.d / "f").read_bytes())
        plain = self.open(self.d / "f")
        os.pwrite(plain, b"z" * BLOCK, 2 * BLOCK)
        into = mmap.mmap(-1, BLOCK)
        self.assertEqual(BLOCK, os.preadv(fd, [into], 2 * BLOCK))
        self.assertEqual(b"z" * BLOCK, into[:])

    def test_random_operations_against_memory(self):
        seed = int(os.environ.get("ETCFS_SEED") or random.SystemRandom().randrange(2**32))
        print(f"ETCFS_SEED={seed}", file=sys.stderr)
        rng = random.Random(seed)
        f = self.d / "f"
        fd = os.open(f, os.O_RDWR | os.O_CREAT)
        model = bytearray()
        limit = 300_000
        for step in range(4000):
            at, size = rng.randrange(limit), rng.randrange(1, rng.choice((10, 5000, 60_000)))
            size = min(size, limit - at)
            kind = rng.choices(("write", "read", "truncate", "append", "sync", "reopen", "drop"),
                               (40, 35, 8, 6, 3, 4, 4))[0]
            if kind == "write":
                data = rng.randbytes(size)
                self.assertEqual(size, os.pwrite(fd, data, at))
                model.extend(bytes(max(0, at - len(model))))
                model[at:at + size] = data
            elif kind == "append" and len(model) + 100 < limit:
                data = rng.randbytes(100)
                os.lseek(fd, 0, os.SEEK_END)
                os.write(fd, data)
                model += data
            elif kind == "read":
                self.assertEqual(bytes(model[at:at + size]), os.pread(fd, size, at),
                                 f"step {step}: read of {size} at {at}")
            elif kind == "truncate":
                os.ftruncate(fd, at)
                del model[at:]
                model.extend(bytes(at - len(model)))
            elif kind == "sync":
                os.fsync(fd)
            elif kind == "reopen":
                os.close(fd)
                fd = os.open(f, os.O_RDWR)
            elif kind == "drop":
                os.fsync(fd)
                os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
            self.assertEqual(len(model), os.fstat(fd).st_size, f"step {step}: {kind}")
        os.close(fd)
        self.assertEqual(bytes(model), f.read_bytes())


class Mapped(PosixCase):
    def test_shared_mapping_both_ways(self):
        f = self.file(data=bytes(4 * BLOCK))
        fd = self.open(f)
        m = mmap.mmap(fd, 4 * BLOCK)
        m[5000:5005] = b"store"
        self.assertEqual(b"store", os.pread(fd, 5, 5000))
        os.pwrite(fd, b"write", 9000)
        self.assertEqual(b"write", m[9000:9005])
        m.flush()
        other = self.open(f, os.O_RDONLY)
        self.assertEqual(b"\0store\0", os.pread(other, 7, 4999))
        m[0:3] = b"end"
        m.close()
        os.close(fd)
        os.fsync(other)
        os.posix_fadvise(other, 0, 0, os.POSIX_FADV_DONTNEED)
        self.assertEqual(b"end\0", f.read_bytes()[:4])

    def test_private_mapping_stays_private(self):
        f = self.file(data=b"original" * 1000)
        fd = self.open(f)
        m = mmap.mmap(fd, 8000, flags=mmap.MAP_PRIVATE)
        m[0:5] = b"XXXXX"
        self.assertEqual(b"origi", os.pread(fd, 5, 0))
        m.close()

    def test_bytes_behind_the_end_do_not_survive(self):
        def longer(fd):
            os.ftruncate(fd, 200)

        def write_in_the_page(fd):
            os.pwrite(fd, b"\0", 199)

        def write_behind_it(fd):
            os.pwrite(fd, b"\0", 2 * BLOCK)

        for i, grow in enumerate((longer, write_in_the_page, write_behind_it)):
            f = self.d / f"f{i}"
            f.write_bytes(b"x" * 100)
            fd = self.open(f)
            m = mmap.mmap(fd, 100)
            address = ctypes.addressof(ctypes.c_char.from_buffer(m))
            ctypes.memset(address + 100, ord("j"), 50)  # in the page, behind the file's end
            grow(fd)
            for synced in (False, True):
                if synced:
                    os.fsync(fd)
                self.assertEqual(b"x" * 100 + bytes(100), f.read_bytes()[:200], (grow.__name__, synced))


class Locks(PosixCase):
    def test_flock_within_the_node(self):
        f = self.file()
        one, two = self.open(f), self.open(f)
        fcntl.flock(one, fcntl.LOCK_EX)
        with self.errno(errno.EWOULDBLOCK):
            fcntl.flock(two, fcntl.LOCK_EX | fcntl.LOCK_NB)
        fcntl.flock(one, fcntl.LOCK_UN)
        fcntl.flock(two, fcntl.LOCK_SH | fcntl.LOCK_NB)
        fcntl.flock(one, fcntl.LOCK_SH | fcntl.LOCK_NB)
        with self.errno(errno.EWOULDBLOCK):
            fcntl.flock(one, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def test_fcntl_ranges_within_the_node(self):
        f = self.file(data=bytes(100))
        fd = self.open(f)
        fcntl.lockf(fd, fcntl.LOCK_EX, 10, 20)

        def other(at, length):
            return self.as_user(0, 0, lambda: fcntl.lockf(
                os.open(f, os.O_RDWR), fcntl.LOCK_EX | fcntl.LOCK_NB, length, at))

        self.assertIn(other(25, 1), (-errno.EAGAIN, -errno.EACCES))
        self.assertEqual(0, other(30, 10))
        self.assertEqual(0, other(0, 20))
        fcntl.lockf(fd, fcntl.LOCK_UN, 5, 20)
        self.assertEqual(0, other(20, 5))
        self.assertIn(other(20, 6), (-errno.EAGAIN, -errno.EACCES))


class Full(PosixCase):
    """A small device: ENOSPC comes from write, and nothing acknowledged before is hurt."""

    device_size = "96M"

    def test_enospc_at_write_time(self):
        rng = random.Random(13)
        piece = rng.randbytes(1 << 20)
        kept = self.file("kept", piece)
        digest = hashlib.sha256(piece).hexdigest()
        for attempt in range(2):
            fd = self.open(self.d / "filler", os.O_RDWR | os.O_CREAT | os.O_TRUNC)
            written = 0
            with self.errno(errno.ENOSPC):
                while written < 1 << 30:
                    written += os.write(fd, piece)
            self.assertGreater(written, 40 << 20, f"attempt {attempt}")
            os.fsync(fd)
            self.assertEqual(written, os.fstat(fd).st_size)
            for at in range(0, written - len(piece), len(piece)):
                self.assertEqual(piece, os.pread(fd, len(piece), at))
            os.mkdir(self.d / f"still{attempt}")  # names need no blocks
            self.assertEqual(digest, hashlib.sha256(kept.read_bytes()).hexdigest())
            os.close(fd)
            os.unlink(self.d / "filler")
            testbed.wait_for("space after unlink", lambda: os.statvfs(self.a).f_bfree * 4096 >= 40 << 20, 20)


class Remount(PosixCase):
    @testbed.etcfs_only
    def test_everything_is_there_again(self):
        rng = random.Random(17)
        os.mkdir(self.d / "s", 0o751)
        for i in range(200):
            self.file(f"s/f{i}", rng.randbytes(rng.choice((0, 1, 100, 4096, 20_000))))
        f = self.file("s/attrs", b"attributes")
        os.chmod(f, 0o4711)
        os.chown(f, 12, 34)
        os.setxattr(f, "user.k", b"v")
        os.chmod(f, 0o4711)
        os.utime(f, ns=(123_456_789, 987_654_321))
        os.symlink("x" * 3000, self.d / "s" / "l")
        os.link(f, self.d / "s" / "linked")
        os.mknod(self.d / "s" / "dev", stat.S_IFCHR | 0o600, os.makedev(9, 8))
        fd = os.open(self.d / "s" / "sparse", os.O_RDWR | os.O_CREAT)
        os.pwrite(fd, b"far", 2**40)
        os.close(fd)

        def picture():
            rows = []
            for root, dirs, files in os.walk(self.d):
                for name in sorted(dirs + files):
                    p = os.path.join(root, name)
                    s = os.lstat(p)
                    content = None
                    if stat.S_ISREG(s.st_mode) and s.st_size < 1 << 20:
                        content = pathlib.Path(p).read_bytes()
                    elif stat.S_ISLNK(s.st_mode):
                        content = os.readlink(p)
                    rows.append((p, s.st_ino, s.st_mode, s.st_nlink, s.st_uid, s.st_gid, s.st_size,
                                 s.st_mtime_ns, s.st_ctime_ns, s.st_rdev, s.st_blocks, content))
            return sorted(rows)

        testbed.syncfs(self.a)
        before = picture()
        self.bed.remount("a")
        after = picture()
        self.assertEqual(len(before), len(after))
        for b, a in zip(before, after):
            self.assertEqual(b, a)
        self.assertEqual(b"v", os.getxattr(f, "user.k"))
        with open(self.d / "s" / "sparse", "rb") as sparse:
            self.assertEqual(b"\0far", os.pread(sparse.fileno(), 10, 2**40 - 1))


if __name__ == "__main__":
    testbed.main()
