#!/usr/bin/env python3
"""Devices that fail, are full behind our back, or have other sectors.

The image of the device lies on a tmpfs that has room for a part of it: writes beyond fail with ENOSPC, until the
tmpfs is made larger.
"""

import errno
import os
import pathlib
import time

import testbed

MIB = 1 << 20


class ThinBed(testbed.Testbed):
    """A device that can hold less than it says."""

    def make_device(self, size="1G", name="disk.img"):
        thin = self.dir / "thin"
        thin.mkdir()
        testbed.run(["mount", "-t", "tmpfs", "-o", "size=48M", "thin", thin])
        (self.dir / name).symlink_to(thin / name)
        with open(thin / name, "wb") as f:
            f.truncate(testbed.parse_size(size))
        self.device = testbed.run(["losetup", "-f", "--show", self.dir / name]).stdout.strip()
        # The loop driver calls a write whole that has found room for its first part only: so one page at a time.
        self.limit = pathlib.Path("/sys/block") / pathlib.Path(self.device).name / "queue" / "max_sectors_kb"
        self.usual_limit = self.limit.read_text()
        self.limit.write_text("4")
        return self.device

    def close(self):
        self.limit.write_text(self.usual_limit)  # else the next user of this loop device has it
        testbed.run(["losetup", "-d", self.device], check=False)  # it keeps the tmpfs busy
        return super().close()

    def give_room(self, size):
        testbed.run(["mount", "-o", f"remount,size={size}", self.dir / "thin"])


class InUse(testbed.Case):
    nodes = ("a", "b")
    device_size = "512M"

    def test_other_programs_find_the_device_in_use(self):
        """mkfs.ext4 and pvcreate ask in this way, and would overwrite what nobody claims."""
        def claim():
            os.close(os.open(self.bed.device, os.O_RDWR | os.O_EXCL))

        with self.assertRaises(OSError) as caught:
            claim()
        self.assertEqual(errno.EBUSY, caught.exception.errno)
        for node in self.nodes:
            self.bed.umount(node)
        claim()
        for node in self.nodes:
            self.bed.remount(node)


class Failing(testbed.Case):
    nodes = ("a", "b")
    device_size = "512M"
    bed_class = ThinBed

    def test_each_descriptor_hears_of_it_and_nothing_is_silently_clean(self):
        with open(self.a / "safe", "wb") as f:
            f.write(b"safe")
            f.flush()
            os.fsync(f.fileno())
        first, second, other = (os.open(self.a / n, os.O_RDWR | os.O_CREAT) for n in ("f", "f", "g"))
        data = os.urandom(MIB)
        for i in range(80):
            os.pwrite(first, data, i * MIB)
        os.pwrite(second, b"x", 0)
        with self.assertRaises(OSError) as caught:
            os.fsync(first)
        self.assertEqual(errno.ENOSPC, caught.exception.errno)
        with self.assertRaises(OSError) as caught:
            os.fsync(second)
        self.assertEqual(errno.ENOSPC, caught.exception.errno)
        self.assertEqual(b"safe", (self.b / "safe").read_bytes())
        self.bed.give_room("600M")
        deadline = time.monotonic() + 20
        while True:  # what could not be written is still there, and goes out now
            try:
                os.fsync(first)
                os.fsync(second)
                break
            except OSError as e:
                self.assertEqual(errno.ENOSPC, e.errno)
                self.assertLess(time.monotonic(), deadline)
                time.sleep(0.2)
        os.pwrite(other, b"works", 0)
        os.fsync(other)
        for fd in (first, second, other):
            os.close(fd)
        want = b"x" + data[1:] + 79 * data
        self.assertEqual(want, (self.b / "f").read_bytes())


class Kinds(testbed.Case):
    nodes = ()
    device_size = "256M"

    def test_sectors_of_4096_bytes(self):
        image = self.bed.dir / "big-sectors.img"
        with open(image, "wb") as f:
            f.truncate(256 * MIB)
        device = testbed.run(["losetup", "-f", "--show", "--sector-size", "4096", image]).stdout.strip()
        argv = ("--etcd", self.bed.endpoints, "--fs", "big")
        testbed.run([testbed.bin_dir() / "etcfsctl", "mkfs", *argv, "--device", device])
        point = self.bed.mountpoint("big")
        point.mkdir()
        mount = [testbed.bin_dir() / "etcfs", *argv, "--device", device, "--node", "big", point]
        testbed.run(mount)
        data = os.urandom(3 * MIB + 5)
        (point / "f").write_bytes(data)
        testbed.run(["umount", point])
        testbed.run(mount)
        self.assertEqual(data, (point / "f").read_bytes())
        testbed.run(["umount", point])
        testbed.run(["blockdev", "--setro", device])
        self.addCleanup(testbed.run, ["losetup", "-d", device])
        self.addCleanup(testbed.run, ["blockdev", "--setrw", device])  # it would stay so for whoever comes next
        refused = testbed.run(mount, check=False)
        self.assertNotEqual(0, refused.returncode)
        self.assertIn("read-only; mount it with the option ro", refused.stdout)
        testbed.run([*mount, "-o", "ro"])
        testbed.run(["flock", "--shared", point / "f", "sync", point / "f"])
        refused = testbed.run([testbed.bin_dir() / "mount.etcfs", "none", point, "-o", "remount,rw"], check=False)
        self.assertIn("the device was read-only", refused.stdout)
        testbed.run(["mount", "-i", "-o", "remount,rw", point])
        for change in (lambda: (point / "f").write_bytes(b""), (point / "new").touch, (point / "f").unlink):
            with self.assertRaisesRegex(OSError, "Read-only file system"):
                change()
        self.assertEqual(data, (point / "f").read_bytes())
        (second := self.bed.mountpoint("twin")).mkdir()
        self.assertIn("another process on this host", testbed.run([*mount[:-1], second, "-o", "ro"], check=False).stdout)
        testbed.run(["umount", point])


if __name__ == "__main__":
    testbed.main()
