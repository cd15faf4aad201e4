#!/usr/bin/env python3
"""Fencing on a device without reservations, which is detached from a node and attached again."""

import fcntl
import json
import os
import signal
import struct

import testbed

LOOP_SET_STATUS64, LOOP_GET_STATUS64 = 0x4C04, 0x4C05
DEVICE_GONE = "the device has shrunk or was replaced: writes fail until its size and identity are restored"


def detach(loop):
    """Leaves open descriptors with a device of size 0, as the removal of a disk does."""
    with open(loop, "rb") as device:
        info = bytearray(fcntl.ioctl(device, LOOP_GET_STATUS64, bytes(232)))
        struct.pack_into("Q", info, 24, 1 << 40)  # lo_offset
        fcntl.ioctl(device, LOOP_SET_STATUS64, bytes(info))


class Reattach(testbed.Case):
    mount_args = ("--fence-agent", "command:/bin/true")

    @testbed.etcfs_only
    def test_a_fenced_node_opens_the_new_device(self):
        image, volume = self.bed.dir / "disk.img", self.bed.dir / "volume"
        volume.symlink_to(testbed.attach_loop(image))
        b = self.bed.mount_by("b", self.bed.mount_argv("b", "--foreground", *self.mount_args, device=volume))
        (self.a / "file").write_text("before")
        self.assertEqual("before", (b / "file").read_text())
        self.expect_error("b", DEVICE_GONE)
        detach(volume)
        volume.unlink()
        self.bed.wait_for_log("b", DEVICE_GONE)
        self.bed.signal("b", signal.SIGSTOP)
        self.bed.wait_for_log("a", "fencing: done")
        self.bed.signal("b", signal.SIGCONT)
        self.bed.wait_for_log("b", "cannot be opened")

        volume.symlink_to(self.bed.make_device(name="other.img"))
        self.bed.wait_for_log("b", "not the device of this filesystem")
        volume.unlink()
        volume.symlink_to(testbed.attach_loop(image))
        self.bed.wait_for_log("b", "joined again")
        with open(b / "file", "ab", buffering=0) as file:
            file.write(b" after")
            os.fsync(file)
        self.assertEqual("before after", (self.a / "file").read_text())
        self.bed.umount("b")

    @testbed.etcfs_only
    def test_a_device_without_reservations_says_so(self):
        device = ("--device", self.bed.device)
        self.assertEqual({"supported": False, "reserved": False, "persistent": False, "keys": []},
                         json.loads(self.bed.ctl("reservations", *device, "--json").stdout))
        for key in ("0", "0x", "xyz", "1" * 17):
            self.assertEqual(2, self.bed.ctl("reservations", *device, "--remove", key, check=False).returncode)
        self.bed.mountpoint("c").mkdir()
        refused = testbed.run(self.bed.mount_argv("c", "--foreground", "--fence-agent", "pr"), check=False)
        self.assertIn("has no persistent reservations (not supported)", refused.stdout)
        self.assertEqual(1, refused.returncode)


if __name__ == "__main__":
    testbed.main()
