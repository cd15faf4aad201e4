#!/usr/bin/env python3
"""Birth time, overlayfs, running programs and the times of mapped files, across two nodes."""

import fcntl
import functools
import mmap
import os
import shutil
import signal
import stat
import subprocess
import time

import testbed
from testbed import run
from testbed.linux_calls import in_child, outcome
from testbed.workers import opened, together


class LinuxFeatures(testbed.Case):
    nodes = ("a", "b")

    def test_birth_time_stays(self):
        os.mknod(self.a / "born", stat.S_IFCHR, os.makedev(300, 70000))
        created = run(["stat", "-c", "%.9Y", self.a / "born"]).stdout.strip()
        os.utime(self.a / "born", (1, 2))
        os.rename(self.a / "born", self.a / "moved")
        for top in (self.a, self.b):
            shown = run(["stat", "-c", "%.9W %X %Y %Hr %Lr", top / "moved"]).stdout
            self.assertEqual(f"{created} 1 2 300 70000\n", shown)

    def test_appends_through_the_page_cache_stay_whole(self):
        records = [letter * 2999 + b"\n" for letter in (b"a", b"b")]
        with opened(self.a / "log", os.O_WRONLY | os.O_CREAT) as first, opened(self.b / "log", os.O_WRONLY) as second:
            def append(fd, record):
                fcntl.fcntl(fd, fcntl.F_SETFL, os.O_APPEND)
                for _ in range(200):
                    os.write(fd, record)
                    time.sleep(0.001)
            together(("a", append, first, records[0]), ("b", append, second, records[1]))
        lines = (self.b / "log").read_bytes().splitlines(keepends=True)
        self.assertEqual([200, 200, 400], [*map(lines.count, records), len(lines)])

    def test_upper_layer_of_overlayfs(self):
        lower, merged = self.bed.dir / "lower", self.bed.mountpoint("merged")
        for path in (lower / "d", merged, self.a / "upper", self.a / "work"):
            os.makedirs(path)
        for name in ("f", "g", "h", "d/x"):
            (lower / name).write_bytes(b"1")
        run(["mount", "-t", "overlay", "none", "-o", f"lowerdir={lower},upperdir={self.a}/upper,workdir={self.a}/work",
             merged])
        try:
            run(["sh", "-ec", "printf 2 >>f; rm -r g d; mv h i"], cwd=merged)
            self.assertEqual({"f": b"12", "i": b"1"}, {path.name: path.read_bytes() for path in merged.iterdir()})
        finally:
            run(["umount", merged])
        whiteout = (self.b / "upper/h").stat()
        self.assertEqual((stat.S_IFCHR, 0), (whiteout.st_mode, whiteout.st_rdev))

    def test_a_program_that_runs_on_another_node_is_busy(self):
        for name, already_open in (("plain", os.devnull), ("also-open", self.b / "also-open")):
            shutil.copy(shutil.which("cat"), self.a / name)
            with opened(already_open, os.O_RDONLY):
                os.chmod(self.a / name, 0o755)
                with subprocess.Popen([self.b / name], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
                    self.assertEqual("ETXTBSY", outcome((self.a / name).write_bytes, b"x"))
                    self.assertEqual("ETXTBSY", outcome(os.truncate, self.a / name, 0))
                    self.assertEqual(b"alive", program.communicate(b"alive")[0])
                self.assertEqual(1, (self.a / name).write_bytes(b"x"))

    def test_a_mapped_page_can_refer_to_what_another_node_has_appended(self):
        """As an LMDB reader does: it maps more than the file's size, and never calls fstat."""
        far = 8 << 20
        (self.a / "tree").write_bytes(bytes(far))
        with opened(self.b / "tree", os.O_RDONLY) as fd, mmap.mmap(fd, far, prot=mmap.PROT_READ) as tree:
            os.truncate(self.a / "tree", far // 2)
            self.assertEqual((far // 2, 0), (os.fstat(fd).st_size, tree[0]))
            with opened(self.a / "tree", os.O_WRONLY) as writer:
                os.pwrite(writer, b"\2", far - 1)
                os.pwrite(writer, b"\1", 0)
            self.assertEqual((1, 2), in_child(lambda: (tree[0], tree[far - 1])))

    def test_another_node_breaks_a_lease(self):
        def hold(path, lease, other_flags):
            signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO])
            with opened(self.a / path, os.O_RDWR if lease == fcntl.F_WRLCK else os.O_RDONLY) as fd:
                fcntl.fcntl(fd, fcntl.F_SETLEASE, lease)
                os.read(fd, 1)
                with opened(self.b / path, other_flags):
                    return signal.sigtimedwait([signal.SIGIO], 60) is not None, fcntl.fcntl(fd, fcntl.F_GETLEASE)
        for lease, other_flags, left in ((fcntl.F_RDLCK, os.O_WRONLY, fcntl.F_UNLCK),
                                         (fcntl.F_WRLCK, os.O_RDONLY, fcntl.F_RDLCK)):
            os.mkdir(self.a / f"leased{lease}")
            path = f"leased{lease}/file"
            os.mknod(self.a / path)
            self.assertEqual((True, left), in_child(functools.partial(hold, path, lease, other_flags)))

    def test_a_time_set_after_mapped_stores_stays(self):
        with opened(self.a / "mapped", os.O_CREAT | os.O_RDWR) as fd:
            os.ftruncate(fd, 8192)
            with mmap.mmap(fd, 0) as mapping:
                mapping[:4] = b"data"
                os.utime(fd, (1000, 1000))
        self.assertEqual((1000, b"data"), ((self.b / "mapped").stat().st_mtime, (self.b / "mapped").read_bytes()[:4]))


if __name__ == "__main__":
    testbed.main()
