#!/usr/bin/env python3
"""A full device: three nodes fill it together up to the reserve, every byte that was acknowledged can be read, and
when all of it is deleted every block is free."""

import errno
import hashlib
import os
import sys
import threading
import time

import testbed

BLOCK = 4096
MB = 1 << 20
RESERVE = 2 * MB  # for overwrites


def fill(directory, name, sums):
    """Files of 4 MB until not one more block can be had; returns how many bytes were acknowledged."""
    done, size = 0, MB
    for i in range(10_000):
        path = directory / f"{name}{i}"
        sums[path] = hashlib.sha256()
        fd = os.open(path, os.O_CREAT | os.O_WRONLY)
        try:
            while os.lseek(fd, 0, os.SEEK_CUR) < 4 * MB:
                data = os.urandom(size)
                try:
                    n = os.write(fd, data)
                except OSError as e:
                    assert e.errno == errno.ENOSPC, e
                    if size == BLOCK:
                        return done
                    size = max(size // 4, BLOCK)
                    continue
                sums[path].update(data[:n])
                done += n
        finally:
            os.close(fd)


class Space(testbed.Case):
    nodes = ("a", "b", "c")
    device_size = "256M"

    def free(self, top):
        stat = os.statvfs(top)
        return stat.f_bavail * stat.f_frsize

    def wait_free(self, top, want):
        self.eventually(want, lambda: self.free(top))  # df may be a second old

    def test_three_nodes_fill_the_device_and_empty_it(self):
        tops, size = (self.a, self.b, self.c), 256 * MB - BLOCK - RESERVE
        for top in tops:
            (top / top.name).mkdir()
        sums, done = {}, {}
        def run(top):
            done[top.name] = fill(top / top.name, "f", sums)
        begin = time.monotonic()
        threads = [threading.Thread(target=run, args=(top,)) for top in tops]
        for t in threads:
            t.start()
        for t in threads:
            t.join()
        print(f"filled after {time.monotonic() - begin:.2f} s: {done}", file=sys.stderr)
        self.assertIn(size - sum(done.values()), range(2 * len(sums) * BLOCK))  # sum blocks, and their replacements
        for top in tops:
            testbed.syncfs(top)
        fill(self.a / "a", "rest", sums)  # the replaced sum blocks
        for top in tops:
            testbed.syncfs(top)
            self.wait_free(top, 0)
        for path, digest in sums.items():  # on another node than the one that wrote it
            other = tops[(("a", "b", "c").index(path.parent.name) + 1) % 3] / path.parent.name / path.name
            self.assertEqual(digest.digest(), hashlib.sha256(other.read_bytes()).digest(), path)
        self.bed.ctl("check", "--device", self.bed.device)

        # What one node deletes another can use at once, wherever it lay.
        victim = max(sums, key=lambda p: p.stat().st_size)
        room = victim.stat().st_size - 2 * BLOCK  # less its sum blocks
        writer = next(top for top in tops if top.name != victim.parent.name)
        victim.unlink()
        begin = time.monotonic()
        with open(writer / "again", "wb", buffering=0) as f:
            self.assertEqual(room, f.write(b"x" * room))
        took = time.monotonic() - begin
        print(f"{room >> 10} KiB had from another node after {took:.3f} s", file=sys.stderr)

        (writer / "again").unlink()
        for i, path in enumerate(p for p in sums if p != victim):
            (tops[i % 3] / path.parent.name / path.name).unlink()
        for top in tops:
            self.wait_free(top, size)
        self.bed.ctl("check", "--device", self.bed.device)


if __name__ == "__main__":
    testbed.main()
