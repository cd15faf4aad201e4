"""What the parts of the suite share: the packages, and two mounts in a root."""

import argparse
import functools
import os
import pathlib
import re
import unittest

import roots
import testbed
from testbed import REPO, guides, node_logs, run
from writer import Writer

DEADLINE_S = 3600
options = argparse.Namespace()


def make_packages(output, *arguments, **settings):
    run([REPO / "packaging/make-packages", "--build", options.build, "--output", output, *arguments],
        timeout=DEADLINE_S, **settings)
    run(["sha256sum", "--check", "SHA256SUMS"], cwd=output)


@functools.cache
def package(kind, version=None):
    output = options.scratch / f"{kind}-{version}"
    make_packages(output, kind, *(["--version", version] if version else []))
    return min(output.glob("etcfs*"), key=lambda path: path.suffix)  # of etcd's two, the .deb


@functools.cache
def debian12_with_package():
    root = roots.Root(options.shared_bed, "installed", roots.minimal("bookworm"))
    root.install(root.copy_in(package("deb")))
    return root.path


def guide_step(name):
    return guides.step("install", name)


class Case(unittest.TestCase):
    """Two nodes in one root: /mnt/a mounted from fstab, and /mnt/b started as the unit starts it."""

    def setUp(self):
        self.bed = self.enterContext(testbed.Testbed.temporary(DEADLINE_S))

    def enter(self, base):
        self.root = roots.Root(self.bed, "root", base)
        self.sh = self.root.sh

    def create_and_mount(self):
        self.bed.start_etcd()
        device, etcd = self.bed.make_device(), self.bed.endpoints
        self.sh(f"mkdir -p /mnt/a /mnt/b /etc/etcfs; etcfsctl mkfs --etcd {etcd} --fs test --device {device}")
        (self.root / "etc/fstab").write_text(
            f"{etcd}/test /mnt/a etcfs device={device},node=a,ttl=10,power-saving,_netdev 0 0\n")
        (self.root / "etc/etcfs/b.toml").write_text(
            f'etcd = "{etcd}"\nfs = "test"\ndevice = "{device}"\nnode = "b"\nmountpoint = "/mnt/b"\n'
            'ttl = 10\npower-saving = true\n')
        self.mount()
        self.assertEqual(self.sh("echo hello >/mnt/a/greeting; cat /mnt/b/greeting"), "hello\n")

    def mount(self):
        self.sh("mount /mnt/a; etcfs --config /etc/etcfs/b.toml")
        self.pids = {node: self.adopt(self.root, node, f"/mnt/{node}") for node in "ab"}

    def adopt(self, root, node, mountpoint):
        """Returns the pid of a mount's supervisor, which the bed will end."""
        pid = int(root.sh(f"cat /run/etcfs/$(mountpoint -d {mountpoint})").split()[0])
        testbed.record_pid(self.bed.pid_file(f"node-{node}"), pid)
        return pid

    def unmount(self):
        for node in "ab":
            self.sh(f"umount /mnt/{node}")
            self.assertTrue(testbed.wait_gone(self.bed.pid_file(f"node-{node}"), 60))

    def unmount_and_check(self):
        self.unmount()
        self.sh("etcfsctl check --config /etc/etcfs/b.toml")
        logs = node_logs.NodeLogs(self.bed.dir / "log")
        for node in "ab":
            self.bed.log(f"node-{node}").write_text(self.sh(f"cat /var/log/etcfs-{node}.log*"))
        self.assertEqual(logs.problems(), [])

    def check_bundled_libraries(self, prefix, licences):
        """The daemon uses no library of the root, and the licences are installed. Returns the libraries' directory."""
        maps = pathlib.Path(f"/proc/{self.bed.serving('a')}/maps").read_text()
        (libraries,) = (self.root / prefix / "lib/etcfs").iterdir()
        self.assertEqual(set(re.findall(r"(/.*)/.*\.so", maps)), {str(libraries)})
        sources = re.findall(r"(?m)^(\S+): source package", (self.root / licences / "SOURCES").read_text())
        listing = run(["dpkg-query", "--listfiles", *sources]).stdout
        self.assertEqual(set(os.listdir(libraries)) - set(map(os.path.basename, listing.splitlines())), set())
        for name in sources:
            self.assertRegex((self.root / licences / f"{name}.txt").read_text(), "(?i)copyright")
        self.assertTrue((self.root / licences / "common-licenses/LGPL-2.1").is_file())
        return libraries

    def outdated_nodes(self):
        return [node for node, pid in self.pids.items() if os.readlink(f"/proc/{pid}/exe").endswith(" (deleted)")]

    def upgrade_under_writer(self, command, outdated=()):
        with Writer(self.root / "mnt/a/upgrade") as writer:
            output = self.sh(command)
        self.assertEqual(output.count("etcfs: reloading"), 2, output)
        self.assertEqual(output.count("stays mounted with the previous version"), len(outdated), output)
        self.assertEqual(self.outdated_nodes(), list(outdated))
        self.assertEqual((self.root / "mnt/b/upgrade").read_bytes(), writer.written())
        return output

    def remove_under_writer(self, remove, reinstall, kept=()):
        with Writer(self.root / "mnt/a/removal") as writer:
            output = self.sh(remove)
        self.assertIn("/mnt/a stays mounted", output)
        self.assertNotIn("could not sync", output)
        self.assertEqual(self.root.etcfs_files(), ["/etc/etcfs", *kept, "/var/log/etcfs-a.log", "/var/log/etcfs-b.log"])
        self.unmount()
        self.sh(reinstall)
        self.mount()
        self.assertEqual((self.root / "mnt/b/removal").read_bytes(), writer.written())
