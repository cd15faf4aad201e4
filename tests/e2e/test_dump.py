#!/usr/bin/env python3
"""etcfsctl volume dump and restore on real mounts. src/ctl/dump/dump_test.cc covers damaged streams."""

import errno
import hashlib
import io
import json
import os
import pty
import socket
import stat
import subprocess
import tarfile
import tempfile
from pathlib import Path

import testbed

MIB = 1 << 20


def describe(root, times=("st_mtime_ns",)):
    """Everything that a dump keeps, by path. It uses descriptors, because paths may exceed PATH_MAX."""
    found, first_paths = {}, {}

    def visit(path, name, parent):
        st = os.stat(name, dir_fd=parent, follow_symlinks=False)
        if stat.S_ISSOCK(st.st_mode):
            return
        facts = found[path] = {key: getattr(st, key) for key in ("st_mode", "st_uid", "st_gid", "st_rdev", *times)}
        if not stat.S_ISDIR(st.st_mode):
            facts.update(nlink=st.st_nlink, size=st.st_size, first=first_paths.setdefault(st.st_ino, path))
        if stat.S_ISLNK(st.st_mode):
            facts["target"] = os.readlink(name, dir_fd=parent)
        if stat.S_IFMT(st.st_mode) not in (stat.S_IFREG, stat.S_IFDIR):
            return
        fd = os.open(name, os.O_RDONLY | os.O_NOATIME, dir_fd=parent)
        try:
            facts["xattrs"] = {key: os.getxattr(fd, key) for key in os.listxattr(fd)}
            if stat.S_ISREG(st.st_mode):
                facts["data"] = data_digest(fd)
                return
            for child in sorted(set(os.listdir(fd)) - {".snapshots"}):
                visit(f"{path}/{child}", child, fd)
        finally:
            os.close(fd)

    visit("", str(root), None)
    return found


def data_digest(fd):
    digest, offset = hashlib.sha256(), 0
    while True:
        try:
            offset = os.lseek(fd, offset, os.SEEK_DATA)
        except OSError as error:
            if error.errno != errno.ENXIO:
                raise
            return digest.hexdigest()
        end = os.lseek(fd, offset, os.SEEK_HOLE)
        for at in range(offset, end, 4096):
            if block := os.pread(fd, 4096, at).rstrip(b"\0"):
                digest.update(b"%d:%s" % (at, block))
        offset = end


def overwrite(path, offset, data):
    with open(path, "r+b") as file:
        file.seek(offset)
        file.write(data)


def populate(root):
    """Files of every kind that tar can extract."""
    (root / "dir/sub").mkdir(parents=True)
    for size in (0, 1, 4096, 5000, 3 * MIB + 7):
        (root / f"dir/size-{size}").write_bytes(os.urandom(size))
    for name in (b"\xff\xfe", "e\u0301 \u212a\n".encode(), b"n" * 255):
        (root / "dir/sub" / os.fsdecode(name)).write_bytes(name)
    for name in ("sparse", "hole"):
        (root / name).touch()
        os.truncate(root / name, 1 << 40)
    for index in range(70):  # more extents than an inode holds
        overwrite(root / "sparse", index << 30, os.urandom(100))
    os.link(root / "dir/size-5000", root / "second")
    os.symlink("/" + "t" * 300, root / "symlink")
    os.mkfifo(root / "fifo")
    os.mknod(root / "device", stat.S_IFCHR | 0o600, os.makedev(240, 70000))
    os.chown(root / "dir/size-1", 3_000_000, 12)
    os.chmod(root / "dir/size-1", 0o6751)
    os.setxattr(root / "dir/size-1", "user.binary", b"\0\n\xff")
    os.setxattr(root / "dir", "trusted.note", b"x" * 1000)
    testbed.run(["setfacl", "-m", "u:1234:rwx,g:77:r,m:r", root / "dir/size-4096"])
    testbed.run(["setfacl", "-m", "d:u:daemon:rx,g:bin:r", root / "dir/sub"])
    os.utime(root / "dir/size-0", ns=(1, 1_234_567_890_123_456_789))


class Dump(testbed.Case):
    nodes = ("a", "b")
    device_size = "256M"

    def setUp(self):
        self.scratch = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.addCleanup(self.remove_volumes)

    def remove_volumes(self):
        for volume in self.volumes():
            self.ctl("volume", "remove", self.a, volume, "--yes", "--force", "--wait")

    def start(self, *args, **streams):
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **streams}
        process = self.enterContext(subprocess.Popen([testbed.bin_dir() / "etcfsctl", *args], **streams))
        self.addCleanup(process.kill)
        return process

    def ctl(self, *args, data=None, fails_with=None, **streams):
        process = self.start(*args, **streams, **({} if data is None else {"stdin": subprocess.PIPE}))
        out, err = process.communicate(data, timeout=60)
        self.assertEqual(1 if fails_with else 0, process.returncode, err)
        self.assertIn(fails_with or "", err.decode())
        return out

    def volumes(self):
        listed = json.loads(self.ctl("volume", "list", self.a, "--json"))["volumes"]
        return {volume["name"]: volume for volume in listed if not volume["removing"]}

    def create(self, name, *args):
        self.ctl("volume", "create", self.a, name, *args)
        return self.a / name

    def snapshot(self, volume, name):
        self.ctl("snapshot", "create", volume, name)
        return volume / ".snapshots" / name

    def used_bytes(self):
        testbed.syncfs(self.a)
        st = os.statvfs(self.a)
        return (st.f_blocks - st.f_bfree) * st.f_frsize

    def test_a_pipe_copies_a_live_volume(self):
        source = self.create("source", "--size", "50M", "--inodes", "1000")
        populate(source)
        os.setxattr(source / "second", "user.a b=%41\u00e9", b"v" * 65536)
        os.utime(source / "second", ns=(-1, -5_250_000_000))
        with socket.socket(socket.AF_UNIX) as server:
            server.bind(str(source / "socket"))
        fd = os.open(source, os.O_RDONLY)
        for _ in range(20):
            os.mkdir("d" * 250, dir_fd=fd)
            parent, fd = fd, os.open("d" * 250, os.O_RDONLY, dir_fd=fd)
            os.close(parent)
        os.close(fd)
        testbed.run(["chattr", "+i", "+d", source / "dir/size-0"])

        dump = self.start("volume", "dump", source, "--json")
        result = json.loads(self.ctl("volume", "restore", self.b, "copy", "--json", stdin=dump.stdout))
        report = json.loads(dump.stderr.read())
        self.assertEqual(0, dump.wait())
        times = ("st_mtime_ns", "st_atime_ns")
        expected = describe(source, times)
        self.assertEqual(expected, describe(self.a / "copy", times))
        self.assertEqual((len(expected), 1, None), (report["members"], report["skipped_sockets"], report["snapshot"]))
        self.assertEqual((50 * MIB, 1000, len(expected) - 1),
                         (result["limit_bytes"], result["limit_inodes"], result["used_inodes"]))
        self.assertEqual(str(self.b / "copy"), result["path"])
        self.assertEqual(70 * 8, (self.a / "copy/sparse").stat().st_blocks)
        self.assertEqual("id", testbed.run(["lsattr", self.a / "copy/dir/size-0"]).stdout.split()[0].replace("-", ""))
        testbed.wait_for("the snapshot to go", lambda: not os.listdir(source / ".snapshots"))

        (self.a / "copy/dir/new").write_bytes(b"new")
        os.truncate(self.a / "copy/dir/size-1", 100)
        self.assertEqual(b"new", (self.b / "copy/dir/new").read_bytes())
        self.assertEqual(bytes(99), (self.b / "copy/dir/size-1").read_bytes()[1:])

    def test_tar_extracts_a_dump_and_its_archives_are_restored(self):
        source = self.create("source")
        populate(source)
        expected = describe(source)
        self.ctl("volume", "dump", source, "--file", self.scratch / "dump")
        self.assertEqual(0o600, stat.S_IMODE((self.scratch / "dump").stat().st_mode))
        programs = {"tar": ["--xattrs", "--xattrs-include=*", "--acls", "--sparse", "--gzip"], "bsdtar": ["--xz"]}
        for program, options in programs.items():
            with self.subTest(program):
                tree, archive = self.scratch / program, self.scratch / f"{program}.compressed"
                tree.mkdir()
                testbed.run([program, *options[:-1], "-C", tree, "-xpf", self.scratch / "dump"])
                self.assertEqual(expected, describe(tree))
                os.truncate(tree / "dir" / f"size-{3 * MIB + 7}", 10)  # quicker to compress
                testbed.run([program, *options, "--format=pax", "-C", tree, "-cf", archive, "."])
                self.ctl("volume", "restore", self.a, program, "--file", archive)
                self.assertEqual(describe(tree), describe(self.b / program))
                self.ctl("volume", "restore", self.a, "cut", data=archive.read_bytes()[:-4], fails_with="truncated")

    def test_incremental_dumps(self):
        source = self.create("source")
        populate(source)
        one = self.snapshot(source, "one")
        other = self.b / "source"
        os.rename(other / "dir/sub", other / "outer")
        os.rename(other / "dir", other / "outer/inner")
        overwrite(other / "outer/inner" / f"size-{3 * MIB + 7}", MIB, b"changed")
        os.link(other / "sparse", other / "outer/sparse")
        os.truncate(other / "second", 10)
        os.chown(other / "symlink", 5, 6, follow_symlinks=False)
        os.unlink(other / "fifo")
        (other / "fifo").mkdir()
        two = self.snapshot(source, "two")
        os.truncate(other / "second", 9000)
        os.truncate(other / "sparse", 1)
        (other / "fifo/new").write_bytes(b"new")

        full = self.ctl("volume", "dump", one)
        first = self.ctl("volume", "dump", two, "--since", "one")
        second = self.ctl("volume", "dump", source, "--since", two)
        self.assertLess(len(first) + len(second), 64 << 10)
        files = []
        for index, stream in enumerate((full, first, second)):
            (self.scratch / str(index)).write_bytes(stream)
            files += ["--file", self.scratch / str(index)]
        self.ctl("volume", "restore", self.a, "chain", *files)
        self.ctl("volume", "restore", self.a, "joined", data=full + first)
        self.ctl("volume", "restore", self.a, "clone", "--base", one, data=first + second)
        self.assertEqual(describe(two), describe(self.b / "joined"))
        self.assertEqual(describe(source), describe(self.b / "chain"))
        self.assertEqual(describe(source), describe(self.b / "clone"))
        self.assertEqual(self.volumes()["source"]["used_bytes"], self.volumes()["chain"]["used_bytes"])

        self.ctl("volume", "restore", self.a, "x", data=full + second, fails_with="but it follows snapshot 'one'")
        self.ctl("volume", "restore", self.a, "x", "--base", two, data=first, fails_with="follows snapshot 'two'")
        self.ctl("volume", "dump", one, "--since", "two", fails_with="is newer than")
        self.ctl("volume", "dump", self.a / "chain", "--since", one, fails_with="another volume")

    def test_a_restore_on_a_base_has_the_automatic_metadata_limit(self):
        source = self.create("source", "--size", "10M", "--metadata", "5M")
        one, two = self.snapshot(source, "one"), self.snapshot(source, "two")
        self.ctl("volume", "restore", self.a, "x", "--base", one, data=self.ctl("volume", "dump", two, "--since", one))
        restored = self.volumes()["x"]
        self.assertTrue(restored["automatic_metadata_limit"] and restored["limit_metadata_bytes"], restored)

    def test_a_failed_restore_leaves_nothing(self):
        source = self.create("source")
        (source / "file").write_bytes(os.urandom(20 * MIB))
        dump = self.ctl("volume", "dump", self.snapshot(source, "one"))
        before = self.used_bytes()
        damaged = dump[:MIB] + bytes([dump[MIB] ^ 1]) + dump[MIB + 1:]
        for args, data, message in (((self.a, "x"), dump[:-1024], "truncated"),
                                    ((self.a, "x"), damaged, "checksum differs"),
                                    ((self.a, "x", "--size", "1M"), dump[:1024], "more than --size"),
                                    ((self.a, "source"), b"", "exists already"),
                                    ((source, "x"), b"", "inside another volume"),
                                    ((self.a, "x/y"), b"", "not a valid name")):
            self.ctl("volume", "restore", *args, data=data, fails_with=message)

        killed = self.start("volume", "restore", self.a, "x", stdin=subprocess.PIPE)
        killed.stdin.write(dump[:15 * MIB])
        killed.stdin.flush()
        killed.kill()
        killed.wait()
        testbed.wait_for("the space", lambda: self.used_bytes() <= before)

        with open(self.a / "filler", "wb") as filler:
            os.posix_fallocate(filler.fileno(), 0, os.statvfs(self.a).f_bavail * 4096 - 5 * MIB)
        self.ctl("volume", "restore", self.a, "x", data=dump, fails_with="No space left on device")
        testbed.wait_for("the space", lambda: os.statvfs(self.a).f_bavail * 4096 > 4 * MIB)
        with open(self.a / "filler", "ab", buffering=0) as filler, self.assertRaisesRegex(OSError, "No space"):
            while True:
                filler.write(bytes(4096))
        for command in (("volume", "dump", source), ("backup", self.a, self.scratch)):
            self.ctl(*command, fails_with="the shared device has no room for the snapshot")
        self.assertTrue(dump == self.ctl("volume", "dump", source / ".snapshots/one"))
        os.unlink(self.a / "filler")
        testbed.wait_for("the space", lambda: self.used_bytes() <= before)
        self.assertEqual((["source"], ["source"]), (os.listdir(self.b), list(self.volumes())))

    def test_a_file_that_no_transaction_could_change_is_refused(self):
        pieces, first = 5000, 1 << 58
        layout = (f"{pieces}\n" + "".join(f"{first + i * 8192}\n1\n" for i in range(pieces))).encode()
        body = layout + bytes(-len(layout) % 512) + b"x" * pieces
        member = tarfile.TarInfo("GNUSparseFile.0/f")
        member.size = len(body)
        member.pax_headers = {"GNU.sparse.major": "1", "GNU.sparse.minor": "0", "GNU.sparse.name": "f",
                              "GNU.sparse.realsize": str(first + pieces * 8192)}
        archive = io.BytesIO()
        with tarfile.open(fileobj=archive, mode="w", format=tarfile.PAX_FORMAT) as tar:
            tar.addfile(member, io.BytesIO(body))
        self.ctl("volume", "restore", self.a, "x", data=archive.getvalue(), fails_with="more than 4096 extents")
        self.assertEqual([], os.listdir(self.b))

    def test_warnings_name_what_was_left_out(self):
        archive = io.BytesIO()
        with tarfile.open(fileobj=archive, mode="w:xz") as tar:
            for name in ("one", "two"):
                member = tarfile.TarInfo(name)
                member.pax_headers = {"SCHILY.xattr.com.apple.provenance": "x", "SCHILY.xattr.user.kept": "y"}
                tar.addfile(member)
        result = json.loads(self.ctl("volume", "restore", self.a, "x", "--json", data=archive.getvalue()))
        self.assertEqual(["'one' and 1 more: left out the extended attribute 'com.apple.provenance': "
                          "EtcFS does not support its namespace"], result["warnings"])
        self.assertEqual(["user.kept"], os.listxattr(self.b / "x/two"))

    def test_a_stalled_stream_is_named(self):
        source = self.create("source")
        (source / "file").write_bytes(bytes(8 * MIB))
        ctl = [testbed.bin_dir() / "etcfsctl", "volume"]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with subprocess.Popen([*ctl, "dump", source], **pipes) as dump, \
                subprocess.Popen([*ctl, "restore", self.a, "copy"], **pipes) as restore:
            self.assertIn(b"etcfsctl: waiting for standard output to accept data\n", dump.stderr)
            self.assertIn(b"etcfsctl: waiting for data from standard input\n", restore.stderr)
            restore.communicate(dump.communicate()[0])
        self.assertEqual((0, 0), (dump.returncode, restore.returncode))

    def test_resource_limits_end_no_command_with_a_signal(self):
        source = self.create("source")
        (source / "sparse").touch()
        overwrite(source / "sparse", 1 << 40, b"data")
        dump = ("volume", "dump", source, "--file", self.scratch / "dump")
        status = ("status", "--etcd", self.bed.endpoints, "--fs", self.bed.fs)
        ordinary_user = ("setpriv", "--reuid", str(3_000_000 + os.getpid()))  # root has no limit on processes
        with open(testbed.bin_dir() / "etcfsctl", "rb") as program, open("/dev/full", "wb") as full:
            for prefix, command, output, expected, cause in (
                    (("prlimit", f"--as={512 * MIB}", "--memlock=0"), dump, None, 0, ""),
                    (("prlimit", f"--as={512 * MIB}"), ("check", self.a), None, 0, ""),
                    (("prlimit", f"--data={12 * MIB}"), ("check", self.a), None, 2, "(ulimit -d) is 12288"),
                    (("prlimit", "--nofile=8"), ("fsck", self.a), None, 8, "(ulimit -n) is 8"),
                    (("prlimit", "--fsize=100"), ("backup", self.a, self.scratch), None, 1, "File too large"),
                    ((*ordinary_user, "prlimit", "--nproc=3"), status, None, 1, "(ulimit -u) is 3"),
                    ((), status, full, 1, "cannot write to standard output: No space left on device"),
                    (("sh", "-c", 'exec "$0" "$@" >&-'), status, None, 1, "cannot write to standard output")):
                done = subprocess.run([*prefix, f"/proc/self/fd/{program.fileno()}", *command], text=True, timeout=60,
                                      stdout=output or subprocess.DEVNULL, stderr=subprocess.PIPE,
                                      pass_fds=[program.fileno()])
                self.assertEqual((expected, 1 if cause else 0), (done.returncode, done.stderr.count("\n")), done)
                self.assertIn(cause, done.stderr)

        argv = self.bed.mount_argv("c", "--foreground")
        self.bed.mountpoint("c").mkdir(exist_ok=True)
        self.assertIn("limited to 1024 MiB", testbed.run(["prlimit", f"--as={1024 * MIB}", *argv], check=False).stdout)
        limited = self.bed.mount_by("c", ["prlimit", f"--as={2048 * MIB}", *argv])
        data = os.urandom(40 * MIB)
        with open(limited / "source/large", "wb", buffering=0) as file:
            file.write(data)
            self.bed.kill_serving("c")  # the next process maps two memory files
        self.assertTrue(data == (source / "large").read_bytes())
        self.bed.umount("c")

    def test_a_failed_dump_is_not_complete(self):
        source = self.create("source")
        (source / "file").write_bytes(os.urandom(4 * MIB))
        one = self.snapshot(source, "one")
        self.ctl("volume", "dump", one, "--file", "/dev/full", fails_with="No space left on device")
        self.ctl("volume", "dump", self.a, fails_with="not the root directory of a volume")
        for end in (terminal := pty.openpty()):
            self.addCleanup(os.close, end)
        self.ctl("volume", "dump", one, stdout=terminal[1], fails_with="is a terminal")

        old, blank = self.scratch / "old", self.scratch / "blank"
        old.write_bytes(b"old")
        blank.write_bytes(bytes(MIB))
        self.ctl("volume", "dump", one, "--file", old, "--device", blank, fails_with=f"device {blank}")
        self.assertEqual((b"old", ["blank", "old"]), (old.read_bytes(), sorted(os.listdir(self.scratch))))

        self.ctl("volume", "dump", one, "--file", self.bed.dir / "disk.img", fails_with="holds an EtcFS filesystem")

        unread = self.start("volume", "dump", one)
        unread.stdout.close()
        self.assertEqual((b"etcfsctl: cannot write to standard output: Broken pipe\n", 1),
                         (unread.stderr.read(), unread.wait()))

        stalled = self.start("volume", "dump", one)
        stream = stalled.stdout.read(1)
        self.ctl("snapshot", "remove", source, "one")
        stream += stalled.stdout.read()
        self.assertEqual((b"etcfsctl: snapshot 'one' was removed while it was being read\n", 1),
                         (stalled.stderr.read(), stalled.wait()))
        self.ctl("volume", "restore", self.a, "x", data=stream, fails_with="the command that wrote it has failed")
        self.assertEqual(2, subprocess.run(["tar", "-t"], input=stream, capture_output=True).returncode)

        stalled = self.start("volume", "dump", source)
        stalled.stdout.read(1)
        self.bed.kill_serving("a")
        testbed.wait_for("the end of the snapshot", lambda: b"dump-" not in self.ctl("snapshot", "list", source))
        stalled.stdout.read()
        self.assertIn(b"the temporary snapshot has ended", stalled.stderr.read())
        self.assertEqual(1, stalled.wait())


if __name__ == "__main__":
    testbed.main()
