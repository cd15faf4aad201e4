#!/usr/bin/env python3
"""The event loop waits for nothing on its host. If it hangs all the same, programs read no stale data."""

import contextlib
import os
import pathlib
import re
import select
import signal
import subprocess
import sys

import testbed
from testbed import bin_dir, run, wait_for
from testbed.workers import repeating

PAGE = 4096
# Opens a path and runs a statement. After each line of input, it prints the value of an expression.
PROGRAM = """
import mmap, os, sys
fd = os.open(sys.argv[1], int(sys.argv[2]))
exec(sys.argv[3])
print(flush=True)
for _ in sys.stdin:
    print(eval(sys.argv[4]), flush=True)
"""
# The paths that docs/architecture/event-loop.md allows the event loop.
ALLOWED_PATHS = re.compile(r"|/proc/self(/fd)?|/proc/(self|\d+)/(status|syscall|stack|[ug]id_map|ns/user)")


class Program(subprocess.Popen):
    def __init__(self, path, expression, setup="", flags=os.O_RDONLY):
        super().__init__([sys.executable, "-Sc", PROGRAM, path, str(flags), setup, expression],
                         stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        self.answer()

    def answer(self):
        return self.stdout.readline().decode().strip()

    def ask(self):
        """Returns when the program has answered or waits for the mount."""
        self.stdin.write(b"\n")
        stack = pathlib.Path(f"/proc/{self.pid}/stack")
        wait_for("the call", lambda: select.select([self.stdout], [], [], 0)[0] or
                 any(name in stack.read_text() for name in ("fuse", "filemap")), 30, 0.005)
        return self


class EventLoop(testbed.Case):
    nodes = ("a", "b")
    device_size = "256M"
    mount_args = ("--fence-agent", "command:/bin/echo")

    @contextlib.contextmanager
    def hung(self):
        serving = self.bed.serving("a")
        os.kill(serving, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(serving, signal.SIGCONT)

    @contextlib.contextmanager
    def traced_loop(self):
        """Fails if the event loop's thread uses another path, writes the log or starts a program."""
        trace = self.bed.dir / "trace"
        with subprocess.Popen(["strace", "-o", trace, "-e", "trace=%file,%process,write", "-e", "signal=none", "-p",
                               str(self.bed.serving("a"))], stderr=subprocess.PIPE) as strace:
            try:
                self.assertIn(b"attached", strace.stderr.readline())
                yield
            finally:
                strace.terminate()

        def may_block(call):
            if call.startswith("write("):
                return call.startswith("write(2,")
            path = re.search(r'"(.*?)"', call)
            return "fork" in call.lower() or (path and not ALLOWED_PATHS.fullmatch(path[1]))

        calls = trace.read_text().splitlines()
        self.assertIn("/status", "".join(calls))
        self.assertEqual([], list(filter(may_block, calls)))

    def test_the_loop_makes_no_blocking_call(self):
        with self.traced_loop():
            run([bin_dir() / "etcfsctl", "volume", "create", self.a / "v"])
            for node in (self.a, self.b) * 10:
                with open(node / "v/log", "a") as log:
                    log.write("x")
            run(["sync", "-f", self.a])
            self.bed.kill("b")  # makes node a run its fence command
            self.bed.wait_for_log("a", "node-b 1")
            self.bed.remount("b")
            (self.a / "v/log").chmod(0o600)
            run(["sync", "-f", self.a])
            with self.hung():
                (self.b / "v/log").write_text("after the fence")
            self.assertEqual("after the fence", (self.a / "v/log").read_text())

    def test_the_loop_does_not_wait_while_the_kernel_evicts_a_large_file(self):
        volume = self.a / "evicted"
        ctl = [bin_dir() / "etcfsctl"]
        run([*ctl, "volume", "create", volume])
        with open(volume / "image", "w+b") as image:
            image.truncate(1 << 30)
            run([*ctl, "snapshot", "create", volume, "s"])
            while image.read(1 << 20):
                pass
        stack, seen = pathlib.Path(f"/proc/{self.bed.serving('a')}/stack"), set()
        with repeating(lambda: seen.add(stack.read_text()), 0.002):
            run([*ctl, "volume", "rollback", volume, "s"])
        self.assertIn("epoll", "".join(seen))
        self.assertNotIn("wait_on_freeing_inode", "".join(seen))

    def test_programs_read_nothing_stale_while_the_serving_process_hangs(self):
        here, there = self.a / "hung", self.b / "hung"
        there.mkdir()
        for name in "fgh":
            (there / name).write_bytes(b"1" * 1024 * PAGE)
            (here / name).read_bytes()

        def start(*args):
            return self.enterContext(Program(*args))

        readers = [start(here / "f", "os.pread(fd, 1, 0)"),
                   start(here / "g", "m[:1]", "m = mmap.mmap(fd, 0, prot=mmap.PROT_READ)"),
                   start(here / "h", f"os.pread(fd, 1, {700 * PAGE})")]
        lister = start(here, "os.lseek(fd, 0, 0) or libc.getdents64(fd, entries, 4096) // 24 - 2",  # without fstat
                       "import ctypes; os.listdir(fd); libc = ctypes.CDLL(None); "
                       "entries = ctypes.create_string_buffer(4096)")
        self.assertEqual(["b'1'"] * 3 + ["3"], [program.ask().answer() for program in [*readers, lister]])
        blocker = start(here / "h", f"len(os.pread(fd, {600 * PAGE}, {100 * PAGE}))",
                        f"os.posix_fadvise(fd, {100 * PAGE}, {600 * PAGE}, os.POSIX_FADV_DONTNEED)")
        with self.hung():
            blocker.ask()  # locks the pages before that of the third reader
            for name in "fghi":
                (there / name).write_bytes(b"2" * 1024 * PAGE)
            for program in [*readers, lister]:
                program.ask()
        self.assertEqual(["b'2'"] * 3 + ["4", str(600 * PAGE)],
                         [program.answer() for program in [*readers, lister, blocker]])
        self.bed.wait_for_log("a", "this node was fenced; nothing is lost")


if __name__ == "__main__":
    testbed.main()
