#!/usr/bin/env python3
"""A reload with settings that cannot work leaves the mount as it is."""

import json
import signal

import testbed


class Reload(testbed.Case):
    nodes = ()

    def configure(self, **changes):
        settings = {"etcd": self.bed.endpoints, "fs": self.bed.fs, "device": str(self.bed.device), "node": "node-a",
                    "mountpoint": str(self.bed.mountpoint("a")), **changes}
        path = self.bed.dir / "node.toml"
        path.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
        return path

    def reload_until(self, text):
        """Returns what the node has logged meanwhile."""
        before = len(self.bed.log("node-a").read_text())
        self.bed.signal("a", signal.SIGUSR2)
        return self.bed.wait_for_log("a", text, before)

    def test_only_working_settings_are_applied(self):
        other = str(self.bed.make_device("64M", "other.img"))
        testbed.run([testbed.bin_dir() / "etcfsctl", "mkfs", "--etcd", self.bed.endpoints, "--fs", "other",
                     "--device", other])
        point = self.bed.mount_by("a", [testbed.bin_dir() / "etcfs", "--foreground", "--config", self.configure()])
        serving = self.bed.serving("a")
        for changes, cause in (({"fs": "typo"}, "has no filesystem 'typo'.*etcfsctl restore"),
                               ({"ca": "missing.pem"}, "missing.pem"),
                               ({"device": other}, "is smaller than"), ({"ttl": "soon"}, "soon"),
                               ({"fs": "other", "device": other}, "another filesystem")):
            self.configure(**changes)
            (point / "f").write_text(cause)
            self.assertRegex(self.reload_until("the running one stays"), f" W reload refused why=.*{cause}")
            self.assertEqual((serving, cause), (self.bed.serving("a"), (point / "f").read_text()))
        self.configure(ttl=4)
        self.assertIn(" I reload accepted version=", self.reload_until(" mounted "))
        self.assertEqual("another filesystem", (point / "f").read_text())


if __name__ == "__main__":
    testbed.main()
