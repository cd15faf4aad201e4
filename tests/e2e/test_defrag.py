#!/usr/bin/env python3
"""etcfsctl defrag: joins what is scattered, and nobody who works on the files notices; also when the process that
serves the mount is killed in the middle."""

import os
import random
import re
import subprocess
import sys
import time

import testbed
from testbed import workers

MB = 1 << 20
BLOCK = 4096
SEED = workers.new_seed()


class Defrag(testbed.Case):
    nodes = ("a", "b")
    device_size = "1G"
    mount_args = ("--discard",)

    def defrag(self, *paths):
        said = testbed.run([testbed.bin_dir() / "etcfsctl", "defrag", "--rate", "1G", *paths]).stdout
        files, moved = re.match(r"(\d+) files, (.*?) moved", said).groups()
        return int(files), moved, said

    def scatter(self, top, blocks):
        """Two files that are written in turns, a block and an fsync each."""
        paths, data = (top / "one", top / "two"), os.urandom(blocks * BLOCK)
        files = [os.open(p, os.O_CREAT | os.O_WRONLY) for p in paths]
        for at in range(0, len(data), BLOCK):
            for fd in files:
                os.write(fd, data[at:at + BLOCK])
                os.fsync(fd)
        for fd in files:
            os.pwrite(fd, data[BLOCK:2 * BLOCK], BLOCK)  # one file may have had a free run to itself
            os.fsync(fd)
            os.close(fd)
        return paths, data

    def test_joins_what_is_scattered_and_no_more(self):
        top = self.a / "scattered"
        top.mkdir()
        paths, data = self.scatter(top, 64)
        before = [(p.stat().st_mtime_ns, p.stat().st_ctime_ns) for p in paths]
        (self.b / "scattered/one").read_bytes()  # b keeps these locks while it is idle
        os.close(os.open(self.b / "scattered/two", os.O_WRONLY))
        self.assertEqual("2 files, 512.0 KiB moved\n", self.defrag(top)[2])
        self.assertEqual((2, "0 B"), self.defrag(top)[:2])
        self.assertEqual(before, [(p.stat().st_mtime_ns, p.stat().st_ctime_ns) for p in paths])
        for path in paths:
            self.assertEqual(data, (self.b / "scattered" / path.name).read_bytes())
        with open(self.b / "scattered" / "one", "r+b") as f:  # now it is b's
            f.write(b"x")
        self.assertNotIn("left alone", self.defrag(paths[0])[2])
        self.assertEqual(b"x" + data[1:], paths[0].read_bytes())
        testbed.run([testbed.bin_dir() / "etcfsctl", "trim", self.a])
        self.bed.ctl("check", "--device", self.bed.device)

    def test_holes_reach_a_thin_device(self):
        def allocated():
            return (self.bed.dir / "disk.img").stat().st_blocks * 512

        data = bytearray(os.urandom(64 * MB))
        (self.a / "image").write_bytes(data)
        testbed.syncfs(self.a)
        for node, offset in ((self.a, 1 * MB), (self.b, 33 * MB)):  # b frees blocks in the arenas of a
            before = allocated()
            testbed.run(["fallocate", "--punch-hole", "--offset", offset, "--length", 30 * MB, node / "image"])
            data[offset:offset + 30 * MB] = bytes(30 * MB)
            testbed.wait_for("the discards", lambda: allocated() <= before - 16 * MB)
        self.assertTrue(data == (self.b / "image").read_bytes())
        (self.a / "image").unlink()

    def test_programs_do_not_notice(self):
        """Nor when the process that moves their data is killed, at any moment."""
        jobs = []
        for top in (self.a, self.b):
            work = top / f"fio-{top.name}"
            work.mkdir()
            jobs.append(subprocess.Popen(
                ["fio", "--minimal", "--name=v", f"--directory={work}", "--rw=randwrite", "--bs=4k", "--size=8M",
                 "--numjobs=2", "--verify=crc32c", "--verify_fatal=1", "--do_verify=1", "--fsync=64",
                 f"--loops={int(3 * workers.scale())}", "--ioengine=psync", "--verify_state_save=0"],
                stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True))
        rng, rounds, moved = random.Random(SEED), 0, 0
        while any(job.poll() is None for job in jobs):
            movers = [subprocess.Popen([testbed.bin_dir() / "etcfsctl", *how, "--rate", "1G", top / where],
                                       stdout=subprocess.PIPE, text=True)
                      for top in (self.a, self.b)
                      for how, where in ((["defrag"], f"fio-{top.name}"), (["evacuate", "--used", "90"], "."))]
            time.sleep(rng.uniform(0, 0.5))  # anywhere in their work
            self.bed.kill_serving(rng.choice(self.nodes))
            for mover in movers:
                said = mover.communicate()[0]
                moved += mover.returncode == 0 and " 0 B moved" not in said
            rounds += 1
        print(f"killed {rounds} times; {moved} times something was moved", file=sys.stderr)
        self.assertGreater(moved, 0)
        for job in jobs:
            said = job.communicate()[0]
            self.assertEqual(0, job.returncode, said)
        self.bed.ctl("check", "--device", self.bed.device)

    def test_whole_arenas_become_free(self):
        """The last one: where free space lies afterwards is not where the others expect it."""
        top = self.a / "crumbs"
        top.mkdir()
        small = {}
        for n in range(24):  # a large file and a small one in turns, so that each arena gets some of both
            (top / "large").write_bytes(bytes(15 * MB))
            os.rename(top / "large", top / f"large{n}")
            small[f"small{n}"] = os.urandom(64 * 1024 + n)
            (top / f"small{n}").write_bytes(small[f"small{n}"])
            testbed.syncfs(self.a)
        for n in range(24):
            os.unlink(top / f"large{n}")
        testbed.syncfs(self.a)
        for name in small:
            (self.b / "crumbs" / name).read_bytes()  # b keeps the lock
        said = testbed.run([testbed.bin_dir() / "etcfsctl", "evacuate", "--rate", "1G", self.a]).stdout
        arenas, moved = re.match(r"(\d+) arenas emptied, (.*?) moved", said).groups()
        self.assertGreaterEqual(int(arenas), 4, said)
        self.assertNotEqual("0 B", moved)
        for node in (self.a, self.b):
            for name, data in small.items():
                self.assertEqual(data, (node / "crumbs" / name).read_bytes())
        self.bed.ctl("check", "--device", self.bed.device)


if __name__ == "__main__":
    testbed.main(scale=workers.scale())
