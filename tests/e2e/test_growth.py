#!/usr/bin/env python3
"""A device that grows under a full filesystem is used by all nodes at once, without a restart."""

import errno
import os
import sys
import threading
import time

import testbed

MB = 1 << 20


def fill(directory):
    """Writes files until the device is full; returns how many bytes went in."""
    done = 0
    for i in range(10_000):
        fd = os.open(directory / f"fill{i}", os.O_CREAT | os.O_WRONLY)
        try:
            for _ in range(16):
                done += os.write(fd, os.urandom(MB // 4))
        except OSError as e:
            assert e.errno == errno.ENOSPC, e
            return done
        finally:
            os.close(fd)


def write_soon(path, result):
    """Tries until a write and its fsync succeed; notes when."""
    data = os.urandom(MB)
    fd = os.open(path, os.O_CREAT | os.O_WRONLY)
    try:
        while True:
            try:
                if os.pwrite(fd, data, 0) == MB:
                    os.fsync(fd)
                    break
            except OSError as e:
                assert e.errno == errno.ENOSPC, e
            time.sleep(0.002)
    finally:
        os.close(fd)
    result[path] = (time.monotonic(), data)


class Growth(testbed.Case):
    nodes = ("a", "b")
    device_size = "72M"  # the last arena is partial

    def test_a_full_filesystem_goes_on_when_its_device_has_grown(self):
        for top in (self.a, self.b):
            (top / top.name).mkdir()
        self.assertGreater(fill(self.a / "a") + fill(self.b / "b"), 60 * MB)
        result = {}
        writers = [threading.Thread(target=write_soon, args=(top / top.name / "after", result))
                   for top in (self.a, self.b)]
        for w in writers:
            w.start()
        size = 264 * MB
        begin = time.monotonic()
        os.truncate(self.bed.dir / "disk.img", size)
        testbed.run(["losetup", "-c", self.bed.device])
        for w in writers:
            w.join()
        took = max(when for when, _ in result.values()) - begin
        print(f"grown and written on both nodes after {took:.3f} s", file=sys.stderr)
        for path, (_, data) in result.items():
            self.assertEqual(data, path.read_bytes())
        for top in (self.a, self.b):
            stat = os.statvfs(top)
            self.assertEqual(size - 4096, stat.f_blocks * stat.f_frsize)
        self.bed.ctl("check", "--device", self.bed.device)
        # To its end, also what was behind the end of the partial arena; and all of it comes back.
        self.assertGreater(fill(self.a / "b") + fill(self.b / "a"), 180 * MB)


if __name__ == "__main__":
    testbed.main()
