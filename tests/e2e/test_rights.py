#!/usr/bin/env python3
"""What one node knows of owners and another has changed: the kernel asks who may do what of what it knows."""

import errno
import os
import subprocess
import sys

import testbed
from testbed.workers import opened

NOBODY = 65534
AS_NOBODY = f"""import os, sys
os.setgroups([]); os.setgid({NOBODY}); os.setuid({NOBODY})
{{}}
"""


class Rights(testbed.Case):
    nodes = ("a", "b")
    device_size = "512M"

    def nobody(self, code, *args):
        """Starts a program of nobody's that says "ready" and goes on when it gets a line."""
        return subprocess.Popen([sys.executable, "-c", AS_NOBODY.format(code), *map(str, args)], text=True,
                                stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def test_who_owned_a_file_before(self):
        (self.a / "open").mkdir()
        os.chmod(self.a / "open", 0o777)
        with self.nobody("""
path = sys.argv[1]
with open(path, "w") as f: f.write("#!/bin/sh")
fd = os.open(path, os.O_RDONLY)
os.fchmod(fd, 0o700)
print("ready", flush=True); input()
for what in (lambda: os.fchmod(fd, 0o4755), lambda: os.fchown(fd, -1, 0), lambda: os.utime(fd, (1, 1))):
    try: what(); print("done")
    except OSError as e: print(e.errno)
""", self.a / "open" / "prog") as p:
            self.assertEqual("ready\n", p.stdout.readline())
            os.chown(self.b / "open" / "prog", 0, 0)
            said = p.communicate("\n", timeout=20)[0].split()
        self.assertEqual([str(errno.EPERM)] * 3, said)
        found = os.stat(self.b / "open" / "prog")
        self.assertEqual((0o100700, 0, 0), (found.st_mode, found.st_uid, found.st_gid))

    def test_who_owned_a_file_in_a_sticky_directory(self):
        (self.a / "tmp").mkdir()
        os.chmod(self.a / "tmp", 0o1777)
        with self.nobody("""
top = sys.argv[1]
for name in ("f", "g", "h"): open(f"{top}/{name}", "w").close()
print("ready", flush=True); input()
for what in (lambda: os.unlink(f"{top}/f"), lambda: os.rename(f"{top}/g", f"{top}/x"),
             lambda: os.rename(f"{top}/h", f"{top}/g"), lambda: os.unlink(f"{top}/h")):
    try: what(); print("done")
    except OSError as e: print(e.errno)
""", self.a / "tmp") as p:
            self.assertEqual("ready\n", p.stdout.readline())
            for name in ("f", "g"):
                os.chown(self.b / "tmp" / name, 0, 0)
            said = p.communicate("\n", timeout=20)[0].split()
        self.assertEqual([str(errno.EPERM)] * 3 + ["done"], said)
        self.assertEqual({"f", "g"}, set(os.listdir(self.b / "tmp")))

    def test_the_new_owner_of_a_directory_after_a_restart(self):
        (self.a / "given").mkdir()
        with opened(self.b / "given", os.O_RDONLY):
            self.bed.kill_serving("b")
            os.chown(self.a / "given", NOBODY, NOBODY)
            with self.nobody("os.chmod(sys.argv[1], 0o700)", self.b / "given") as p:
                self.assertEqual(0, p.wait(timeout=20))
        self.assertEqual(0o40700, os.stat(self.a / "given").st_mode)

    def test_a_fifo_that_is_open_has_attributes(self):
        os.mkfifo(self.a / "fifo")
        with opened(self.a / "fifo", os.O_RDWR) as fd:
            os.unlink(self.a / "fifo")
            self.assertEqual(0, os.fstat(fd).st_nlink)
            os.write(fd, b"through")
            self.assertEqual(b"through", os.read(fd, 100))


if __name__ == "__main__":
    testbed.main()
