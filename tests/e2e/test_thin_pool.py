#!/usr/bin/env python3
"""The thin pool below the device runs out of room. It is a sparse image on a small tmpfs."""

import errno
import os
import pathlib
import subprocess
import sys
import threading

import testbed

MIB = 1 << 20


class ThinBed(testbed.Testbed):
    def make_device(self, size="1G", name="disk.img"):
        """The loop device and the tmpfs are detached at once, and last until this process ends."""
        pool = self.dir / "pool"
        pool.mkdir()
        testbed.run(["mount", "-t", "tmpfs", "-o", "size=64M", "pool", pool])
        self.device = super().make_device(size, "pool/disk.img")
        os.open(self.device, os.O_RDONLY)
        self.pool = pathlib.Path(f"/proc/self/fd/{os.open(pool, os.O_RDONLY)}")
        testbed.run(["losetup", "-d", self.device])
        testbed.run(["umount", "-l", pool])
        return self.device


class FullPool(testbed.Case):
    nodes = ("a", "b")
    bed_class = ThinBed

    def fill_pool(self):
        """Leaves room for 1 MiB."""
        filler = self.bed.pool / "filler"
        space = os.statvfs(filler.parent)
        filler.write_bytes(bytes(space.f_bavail * space.f_frsize - MIB))
        self.addCleanup(filler.unlink, missing_ok=True)
        return filler

    def assert_no_space(self, call, *args):
        with self.assertRaises(OSError) as caught:
            call(*args)
        self.assertEqual(errno.ENOSPC, caught.exception.errno)

    @testbed.etcfs_only
    def test_fsync_gives_enospc_until_the_pool_has_grown(self):
        for mode in ("redirect", "in-place"):
            testbed.run([testbed.bin_dir() / "etcfsctl", "volume", "create", self.a / mode, "--overwrite", mode])
            data = os.urandom(4 * MIB)
            filler = self.fill_pool()
            with open(self.a / mode / "disk", "wb", buffering=0) as disk:
                disk.write(data)
                for _ in range(20):
                    self.assert_no_space(os.fsync, disk.fileno())
                filler.unlink()
                # A background attempt may have failed since the last report.
                self.eventually(0, lambda: testbed.run(["sync", disk.name], check=False).returncode)
            self.assertTrue(data == (self.b / mode / "disk").read_bytes())
        self.assertEqual([1, 1], [node["epoch"] for node in self.bed.status()["nodes"]])

    @testbed.etcfs_only
    def test_mapped_pages_beyond_the_buffer_wait_for_the_pool(self):
        self.bed.mount("c", "--dirty-bytes", "1M")
        self.addCleanup(self.bed.umount, "c")
        data = os.urandom(6 * MIB)
        with open(self.bed.mountpoint("c") / "mapped", "w+b", buffering=0) as file:
            file.truncate(len(data))
            filler = self.fill_pool()
            growth = threading.Timer(2, filler.unlink)
            growth.start()
            store = "import mmap, sys; mmap.mmap(int(sys.argv[1]), 0).write(sys.stdin.buffer.read())"
            subprocess.run([sys.executable, "-c", store, str(file.fileno())], input=data, pass_fds=[file.fileno()],
                           check=True)
            growth.join()
            self.eventually(0, lambda: testbed.run(["sync", file.name], check=False).returncode)
        self.assertTrue(data == (self.b / "mapped").read_bytes())


if __name__ == "__main__":
    testbed.main()
