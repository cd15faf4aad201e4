#!/usr/bin/env python3
"""Node x has a slow link to etcd, or loses its device. The simulator's Health scenarios check the times."""

import os
import subprocess

import testbed
from ctl_case import CtlCase
from test_event_loop import Program
from testbed import sickness


class SickNode(CtlCase):
    device_size = "256M"

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.path, cls.delay = sickness.DevicePath(cls.bed, "x"), sickness.LinkDelay(cls.bed, "x")
        cls.port = testbed.free_port()
        cls.delay.forward("link-x", cls.port, cls.bed.ports[0][0])

    def mount(self, *options):
        argv = self.bed.mount_argv("x", "--foreground", *options, device=self.path.device)
        argv[argv.index("--etcd") + 1] = f"127.0.0.1:{self.port}"
        self.x = self.bed.mount_by("x", argv)
        self.addCleanup(self.bed.umount, "x")

    def write_synced(self, name, data):
        (source := self.bed.dir / name).write_bytes(data)
        return self.enterContext(subprocess.Popen(["dd", f"if={source}", f"of={self.x / name}", "bs=1M", "conv=fsync",
                                                   "status=none"]))

    def listed(self):
        node, = (node for node in self.report("nodes", self.a)["nodes"] if node["name"] == "node-x")
        return node["state"], node["trouble"]

    def page(self, path):
        return testbed.http_get(self.bed.metrics_addresses["x"][1], path)

    def test_an_outage_of_the_device_is_a_pause_that_every_report_shows(self):
        self.mount()
        data = os.urandom(3 << 20)
        with self.path.held_at("fail"):
            writer = self.write_synced("paused", data)
            self.eventually(("alive", "device-failing"), self.listed)
            self.assertEqual("device-failing\n", self.page("/readyz"))
            self.assertRegex(self.page("/metrics"), r'etcfs_unhealthy{.*"device-failing".*} 1\n')
            self.assertIn("node-x is unhealthy: device-failing", self.bed.ctl("doctor", check=False).stdout)
        self.assertEqual(0, writer.wait())
        self.assertEqual(data, (self.a / "paused").read_bytes())
        self.eventually("ready\n", lambda: self.page("/readyz"))

    def test_a_node_without_its_device_is_fenced_and_stores_its_data_later(self):
        self.mount("--longest-request", "3s")
        with self.path.held_at("fail"):
            writer = self.write_synced("late", b"data")
            self.eventually(("fenced", "device-failing"), self.listed)
        self.assertEqual(0, writer.wait())
        self.assertEqual(b"data", (self.a / "late").read_bytes())

    def test_a_mapped_page_that_waits_for_the_device_keeps_no_other_file_cached(self):
        self.mount("--longest-request", "3s")
        for name in ("mapped", "read"):
            (self.a / name).write_bytes(b"1" * (1 << 20))
        mapped = self.x / "mapped"
        mapper = self.enterContext(Program(mapped, "m.write(b'2')", "m = mmap.mmap(fd, 4096); m[0]", os.O_RDWR))
        writer = self.enterContext(Program(mapped, "os.pwrite(fd, b'2', 1 << 19 | 5)", "", os.O_WRONLY))
        reader = self.enterContext(Program(self.x / "read", "os.pread(fd, 1, 0)", "os.read(fd, 1)"))
        self.ctl("sync", self.x)
        with self.path.held_at("hang"):
            writer.ask()  # keeps the file's buffer locked while it reads the rest of the block
            mapper.ask().answer()
            self.eventually(("fenced", "device-hanging"), self.listed)
            (self.a / "read").write_bytes(b"2")
            reader.ask()
        self.assertEqual("b'2'", reader.answer())

    def test_a_node_with_late_replies_is_fenced(self):
        self.mount()
        with self.delay.held_at("0 2.5"):
            self.eventually(("fenced", "etcd-slow"), self.listed)
        self.eventually("ready\n", lambda: self.page("/readyz"))


if __name__ == "__main__":
    testbed.main()
