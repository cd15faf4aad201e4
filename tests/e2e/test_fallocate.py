#!/usr/bin/env python3
"""Space reserved, zeroed, given back; holes; copies inside the filesystem; the programs that live on it."""

import contextlib
import ctypes
import errno
import json
import mmap
import os
import random
import subprocess
import threading
import time

import testbed

MB = 1 << 20
BLOCK = 4096
KEEP_SIZE, PUNCH_HOLE, COLLAPSE_RANGE, ZERO_RANGE, INSERT_RANGE = 1, 2, 8, 0x10, 0x20
PUNCH = PUNCH_HOLE | KEEP_SIZE


def fallocate(fd, mode, offset, length):
    if testbed.libc.fallocate(fd, mode, ctypes.c_int64(offset), ctypes.c_int64(length)) != 0:
        e = ctypes.get_errno()
        raise OSError(e, os.strerror(e))


def used_blocks(top):
    stat = os.statvfs(top)
    return stat.f_blocks - stat.f_bfree


def fill(path):
    """Takes what is left of the device."""
    fd = os.open(path, os.O_CREAT | os.O_WRONLY)
    try:
        for size in (MB, BLOCK):
            with contextlib.suppress(OSError):
                while True:
                    os.write(fd, os.urandom(size))
    finally:
        os.close(fd)


class Fallocate(testbed.Case):
    nodes = ("a", "b")
    device_size = "320M"

    def setUp(self):
        self.path = self.a / self.id().rpartition(".")[2]
        self.files = contextlib.ExitStack()
        self.addCleanup(self.files.close)

    def open(self, path, flags=os.O_RDWR | os.O_CREAT):
        fd = os.open(path, flags, 0o644)
        self.files.callback(os.close, fd)
        return fd

    def assert_no_block_leaks(self):
        """Removes every file. An earlier statfs is no baseline: it can lag behind the other node by a second."""
        self.files.close()
        for path in self.a.iterdir():
            path.unlink()
        self.eventually(0, lambda: used_blocks(self.a), 20)

    def test_what_is_reserved_can_be_written_on_a_full_device(self):
        fd = self.open(self.path)
        begin = time.monotonic()
        fallocate(fd, 0, 0, 64 * MB)
        print(f"64 MiB reserved in {(time.monotonic() - begin) * 1000:.1f} ms")
        self.assertEqual((64 * MB, 64 * MB // 512), (os.fstat(fd).st_size, os.fstat(fd).st_blocks))
        os.fsync(fd)
        found = json.loads(self.bed.ctl("extents", f"/{self.path.name}", "--json").stdout)
        self.assertEqual((os.fstat(fd).st_ino, 64 * MB), (found["ino"], found["size"]))
        self.assertTrue(all(e["unwritten"] for e in found["extents"]))
        self.assertEqual(64 * MB // BLOCK, sum(e["blocks"] for e in found["extents"]))
        fill(f"{self.path}.fill")
        with self.assertRaises(OSError) as full:
            fallocate(fd, KEEP_SIZE, 64 * MB, 16 * MB)
        self.assertEqual(errno.ENOSPC, full.exception.errno)
        self.assertEqual(bytes(64 * MB), os.pread(fd, 64 * MB, 0))
        data = random.Random(1).randbytes(64 * MB)
        for at in range(0, 64 * MB, 4 * MB):
            self.assertEqual(4 * MB, os.pwrite(fd, data[at:at + 4 * MB], at))
        os.fsync(fd)
        with open(self.b / self.path.name, "rb") as there:
            self.assertEqual(data, there.read())
        self.assert_no_block_leaks()

    def test_holes_at_every_edge_seen_by_both_nodes(self):
        """What one node clears the other, which has it in its cache, reads as zeros at once."""
        fd, there = self.open(self.path), self.open(self.b / self.path.name)
        rng = random.Random(2)
        edges = [0, BLOCK - 1, BLOCK, BLOCK + 1, 3 * BLOCK]  # all of them: Allocate.ClearsExactlyTheRange
        for size in (3 * BLOCK - 1, 3 * BLOCK, 3 * BLOCK + 1):
            for i, begin in enumerate(edges):
                for end in edges[i + 1:]:
                    mode = rng.choice((PUNCH, ZERO_RANGE, ZERO_RANGE | KEEP_SIZE))
                    model = bytearray(rng.randbytes(size))
                    os.ftruncate(fd, 0)
                    os.pwrite(fd, model, 0)
                    self.assertEqual(model, os.pread(there, 8 * BLOCK, 0))
                    fallocate(fd, mode, begin, end - begin)
                    grown = max(size, end) if mode == ZERO_RANGE else size
                    model += bytes(grown - size)
                    model[begin:min(end, grown)] = bytes(max(0, min(end, grown) - begin))
                    with self.subTest(size=size, begin=begin, end=end, mode=mode):
                        self.assertEqual(model, os.pread(there, 8 * BLOCK, 0))
                        self.assertEqual(model, os.pread(fd, 8 * BLOCK, 0))
                        self.assertEqual(grown, os.fstat(there).st_size)

    def test_what_a_mapping_stored_behind_the_end_does_not_show(self):
        fd = self.open(self.path)
        os.pwrite(fd, b"x" * 100, 0)
        with mmap.mmap(fd, 100) as mapped:
            first = ctypes.c_char.from_buffer(mapped)
            ctypes.memset(ctypes.addressof(first) + 100, 7, 1000)  # to the end of the page
            del first
        fallocate(fd, 0, 0, 2 * BLOCK)
        self.assertEqual(b"x" * 100 + bytes(2 * BLOCK - 100), os.pread(fd, 3 * BLOCK, 0))

    def test_modes_that_are_not_there(self):
        fd = self.open(self.path)
        os.pwrite(fd, b"x" * 4 * BLOCK, 0)
        for mode in (COLLAPSE_RANGE, INSERT_RANGE):
            with self.assertRaises(OSError) as refused:
                fallocate(fd, mode, BLOCK, BLOCK)
            self.assertEqual(errno.EOPNOTSUPP, refused.exception.errno)
        self.assertEqual(b"x" * 4 * BLOCK, os.pread(fd, 5 * BLOCK, 0))

    def test_sparse_copies_of_what_is_not_synced(self):
        """Holes that were punched, reserved blocks, dirty pages of a mapping: cp skips the zeros only."""
        fd = self.open(self.path)
        data = random.Random(3).randbytes(64 * MB)
        os.pwrite(fd, data[:32 * MB], 0)
        os.pwrite(fd, data[32 * MB:], 32 * MB)
        fallocate(fd, PUNCH, 10 * MB, 20 * MB)
        fallocate(fd, 0, 64 * MB, 4 * MB)
        with mmap.mmap(fd, 68 * MB) as mapped:
            mapped[12 * MB:12 * MB + 5] = b"there"
            mapped[66 * MB:66 * MB + 5] = b"there"
            self.assertEqual(12 * MB, os.lseek(fd, 11 * MB, os.SEEK_DATA))
            for how in ("auto", "always"):
                copy = f"{self.path}.{how}"
                testbed.run(["cp", f"--sparse={how}", self.path, copy])
                testbed.run(["cmp", self.path, copy])
                if how == "always":
                    self.assertLess(os.stat(copy).st_blocks * 512, 45 * MB)
                os.unlink(copy)

    def test_copies_within_the_daemon(self):
        source, target = self.open(self.path), self.open(f"{self.path}.copy")
        data = random.Random(4).randbytes(3 * MB + 100)
        os.pwrite(source, data, 0)
        os.pwrite(source, b"end", 40 * MB)
        os.pwrite(target, b"y" * 8 * MB, 0)
        self.assertEqual(b"y", os.pread(target, 1, 0))
        done = 0
        while n := os.copy_file_range(source, target, 50 * MB, done, 100 + done):
            done += n
        self.assertEqual(40 * MB + 3, done)
        want = b"y" * 100 + data + bytes(37 * MB - 100) + b"end"
        for fd in (target, self.open(self.b / f"{self.path.name}.copy")):
            self.assertEqual(want, os.pread(fd, 64 * MB, 0))
        os.fsync(target)
        self.assertLess(os.fstat(target).st_blocks * 512, 4 * MB)

    def test_nothing_leaks_when_the_node_dies(self):
        """Reserved and removed in a loop, killed in the middle: first the serving process, then the node."""
        ended = threading.Event()

        def work():
            with contextlib.suppress(OSError):
                for i in range(1_000_000):
                    if ended.is_set():
                        return
                    fd = os.open(f"{self.path}.{i % 7}", os.O_CREAT | os.O_RDWR)
                    try:
                        fallocate(fd, i % 2, i % 3 * 1000, 5 * MB)
                        os.pwrite(fd, b"z" * 10_000, i % 5 * MB)
                        fallocate(fd, PUNCH, 2 * MB, MB + 5)
                    finally:
                        os.close(fd)
                    os.unlink(f"{self.path}.{i % 7}")

        worker = threading.Thread(target=work)
        worker.start()
        try:
            time.sleep(0.5)
            self.bed.kill_serving("a")
            time.sleep(0.5)
            self.assertTrue(worker.is_alive())
            self.bed.kill("a")
        finally:
            ended.set()
            worker.join()
        self.bed.remount("a")
        self.assert_no_block_leaks()

    def test_programs(self):
        """fio with preallocation, and ext4 on an image in the mount: mkfs discards, fstrim punches."""
        fio = testbed.run(["fio", "--name=f", f"--filename={self.path}", "--fallocate=posix", "--size=16m",
                           "--rw=randwrite", "--bs=16k", "--verify=crc32c", "--ioengine=psync",
                           "--verify_state_save=0", "--output-format=json"])
        report = json.loads(fio.stdout[fio.stdout.index("{"):])
        self.assertEqual(0, report["jobs"][0]["error"])
        os.unlink(self.path)
        image, point = f"{self.path}.img", self.bed.dir / "inner"
        testbed.run(["fallocate", "-l", "64M", image])
        testbed.run(["mkfs.ext4", "-q", image])
        point.mkdir()
        testbed.run(["mount", "-o", "loop", image, point])
        try:
            data = random.Random(5).randbytes(20 * MB)
            (point / "f").write_bytes(data)
            (point / "g").write_bytes(data)
            testbed.syncfs(point)
            full = os.stat(image).st_blocks
            (point / "g").unlink()
            testbed.syncfs(point)  # ext4 discards what a committed transaction has freed
            testbed.run(["fstrim", point])
            self.assertLess(os.stat(image).st_blocks * 512, full * 512 - 19 * MB)
            self.assertEqual(data, (point / "f").read_bytes())
        finally:
            subprocess.run(["umount", point], check=True)
        testbed.run(["e2fsck", "-fn", image])
        os.unlink(image)


if __name__ == "__main__":
    testbed.main()
