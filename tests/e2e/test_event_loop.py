#!/usr/bin/env python3
"""The event loop waits for nothing on its host. If it hangs all the same, programs read no stale data."""

import contextlib
import os
import pathlib
import select
import signal
import subprocess
import sys

import testbed
from testbed import wait_for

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

    @contextlib.contextmanager
    def hung(self):
        serving = self.bed.serving("a")
        os.kill(serving, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(serving, signal.SIGCONT)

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
        lister = start(here, "len(os.listdir(fd))")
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
