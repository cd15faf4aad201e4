#!/usr/bin/env python3
"""A node of this build (a) and one of a release (b) in one cluster. `./dev suite mixed` runs this."""

import concurrent.futures
import errno
import fcntl
import itertools
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import threading

import testbed
from ctl_case import CtlCase
from testbed import stored_filesystem
from testbed.stored_filesystem import dumped_part, manifest_of
from testbed.workers import opened, together

BLOCK, MIB = 4096, 1 << 20
HOLDER = """
import fcntl, sys
with open(sys.argv[1]) as lock:
    fcntl.flock(lock, fcntl.LOCK_EX)
    print(flush=True)
    sys.stdin.read()
"""


def fill(path):
    with opened(path, os.O_WRONLY | os.O_CREAT) as fd:
        try:
            while True:
                os.write(fd, b"x" * BLOCK)
        except OSError as error:
            if error.errno != errno.EDQUOT:
                raise
        os.fsync(fd)


def populate(top):
    (top / "directory").mkdir()
    for name, size in (("large", MIB + 5), ("removed", 9000), ("directory/small", 10)):
        (top / name).write_bytes(os.urandom(size))
    os.link(top / "large", top / "directory/link")
    os.symlink("large", top / "symlink")
    os.setxattr(top / "large", "user.note", b"\0value")
    testbed.run(["setfacl", "-m", "u:1234:r", top / "directory/small"])


def change(top):
    with opened(top / "large", os.O_WRONLY) as fd:
        os.pwrite(fd, os.urandom(20_000), 100_000)
    os.unlink(top / "removed")
    os.rename(top / "directory", top / "moved")


class Fence(CtlCase):
    nodes = ("a", "b")
    device_size = "256M"

    def test_a_lock_that_the_release_has_held_meanwhile_is_lost(self):
        """Node b does not know that a fenced node takes locks back. It has even unlocked before node a returns."""
        holders = []
        for name in ("only-on-a", "seen-by-b"):
            (self.a / name).touch()
            holders.append(self.enterContext(subprocess.Popen([sys.executable, "-c", HOLDER, self.a / name],
                                                              stdin=subprocess.PIPE, stdout=subprocess.PIPE)))
            self.assertEqual(b"\n", holders[-1].stdout.readline())
        with opened(self.b / "seen-by-b", os.O_RDWR) as fd:
            self.assertRaises(BlockingIOError, fcntl.flock, fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        testbed.syncfs(self.a)

        self.bed.signal("a", signal.SIGSTOP)
        try:
            for name in ("only-on-a", "seen-by-b"):
                with opened(self.b / name, os.O_RDWR) as fd:
                    fcntl.flock(fd, fcntl.LOCK_EX)
                    fcntl.flock(fd, fcntl.LOCK_UN)
        finally:
            self.bed.signal("a", signal.SIGCONT)
        self.expect_error("a", "killed a process whose advisory lock was lost")
        self.assertEqual([-signal.SIGKILL] * 2, [holder.wait(60) for holder in holders])


class Volumes(CtlCase):
    """For releases from 0.2.0 on. Each etcfsctl also talks to the other version's daemon, as during an upgrade."""

    nodes = ("a", "b")
    device_size = "256M"

    def command(self, version, *args):
        """Runs the etcfsctl that belongs to the node `version`."""
        program = (testbed.release_bin_dir(version) or testbed.bin_dir()) / "etcfsctl"
        return testbed.run([program, *args]).stdout

    def combinations(self):
        """Yields two versions of etcfsctl, and two mounts."""
        for programs, nodes in itertools.product(("ab", "ba"), repeat=2):
            yield *programs, *map(self.bed.mountpoint, nodes)

    def tearDown(self):
        for snapshot in stored_filesystem.listing(self.a, "snapshot").values():
            if not snapshot["removed"]:
                self.command("b", "snapshot", "remove", self.a, "--id", snapshot["id"])
        for node, volume in zip(itertools.cycle(self.nodes), stored_filesystem.listing(self.a, "volume").values()):
            self.command("a", "volume", "remove", self.bed.mountpoint(node), volume["name"], "--yes")
        self.eventually(0, lambda: self.report("df", self.a)["used_bytes"])

    def test_both_nodes_share_one_quota(self):
        for i, (one, other, here, there) in enumerate(self.combinations()):
            self.command(one, "volume", "create", here, name := f"v{i}", "--size", "1M", "--inodes", "12")
            for limit in (MIB, 2 * MIB):
                together(*((top.name, fill, top / name / f"{top.name}{limit}") for top in (here, there)))
                self.assertEqual(limit, sum(path.stat().st_size for path in (here / name).iterdir()))
                self.command(other, "volume", "resize", there / name, "--size", 2 * MIB)
            for k, top in zip(range(7), itertools.cycle((here, there))):
                (top / name / str(k)).mkdir()
            for top in (here, there):
                with self.assertRaises(OSError) as refusal:
                    (top / name / "more").mkdir()
                self.assertEqual(errno.EDQUOT, refusal.exception.errno)
                testbed.syncfs(top)
            for version, top in ((one, there), (other, here)):
                volume, = json.loads(self.command(version, "volume", "list", top, name, "--json"))["volumes"]
                self.assertEqual((2 * MIB, 12), (volume["used_bytes"], volume["used_inodes"]))

    def test_snapshots_clones_and_dumps(self):
        for i, (one, other, here, there) in enumerate(self.combinations()):
            self.command(one, "volume", "create", here, name := f"v{i}")
            trees, files = {}, []
            for day, modify, since in (("monday", populate, ()), ("tuesday", change, ("--since", "monday"))):
                modify(there / name)
                self.command(one, "snapshot", "create", here / name, day)
                trees[day] = dumped_part(manifest_of(there / name))
                files += ["--file", self.bed.dir / day]
                self.command(one, "volume", "dump", here / name / ".snapshots" / day, *since, *files[-2:])
            self.command(other, "volume", "clone", there / name / ".snapshots/monday", f"clone{i}")
            self.command(other, "volume", "restore", there, f"restored{i}", *files)
            (here / name / "large").write_bytes(bytes(MIB))
            for top in (here, there):
                for path, day in ((f"{name}/.snapshots/monday", "monday"), (f"{name}/.snapshots/tuesday", "tuesday"),
                                  (f"clone{i}", "monday"), (f"restored{i}", "tuesday")):
                    self.assertEqual(trees[day], dumped_part(manifest_of(top / path)), top / path)

    def test_this_build_restores_the_backups_of_both(self):
        self.command("b", "volume", "create", self.b, "v", "--size", "8M")
        populate(self.b / "v")
        testbed.syncfs(self.b)
        expected, directory = manifest_of(self.a / "v"), self.bed.dir / "backups"
        directory.mkdir()
        for version, top in (("a", self.a), ("b", self.a), ("a", self.b), ("b", self.b)):
            self.command(version, "backup", top, directory, "--keep", "3")
        change(self.a / "v")
        self.assertEqual(3, len(backups := sorted(directory.iterdir())))
        for backup in backups:
            self.ctl("restore", backup, "--check", "--device", self.bed.device)

        with testbed.Testbed.temporary(self.deadline_s) as copy:
            copy.start_etcd()
            testbed.run(["cp", "--sparse=always", self.bed.dir / "disk.img", copy.dir])
            copy.device = testbed.attach_loop(copy.dir / "disk.img")
            copy.ctl("restore", backups[-1], "--device", copy.device, "--ttl", "0.5", "--yes")
            for node in self.nodes:
                self.assertEqual(expected, manifest_of(copy.mount(node) / "v"))
            self.assertEqual([], testbed.finish(copy))
        shutil.rmtree(directory)


class RollingUpgrade(CtlCase):
    """Follows docs/runbooks/upgrade.md from release 0.2.0 on, while each node writes to an open file."""

    nodes = ("a", "b")
    device_size = "256M"

    def install(self, node, programs):
        path = self.bed.dir / f"bin-{node}/etcfs"
        path.parent.mkdir(exist_ok=True)
        os.rename(shutil.copy(programs / "etcfs", path.with_name("new")), path)
        return path

    def keep_writing(self, path, elsewhere, stop):
        expected = bytearray(os.urandom(6 * MIB))
        with opened(path, os.O_RDWR | os.O_CREAT) as fd:
            os.write(fd, expected)
            while not stop.wait(0.02):
                at, data = random.randrange(3 * MIB), os.urandom(random.choice((100, BLOCK, 200_000)))
                os.pwrite(fd, data, at)
                expected[at:at + len(data)] = data
                self.assertTrue(expected == elsewhere.read_bytes())

    def test_no_node_unmounts(self):
        for node in self.nodes:
            program = self.install(node, testbed.release_bin_dir("b"))
            self.bed.mount_by(node, [program, *self.bed.mount_argv(node, "--foreground")[1:]])
        stop = threading.Event()
        had_checksums = "0.2.0" not in testbed.run([program, "--version"]).stdout
        with concurrent.futures.ThreadPoolExecutor() as pool:
            writers = [pool.submit(self.keep_writing, here / here.name, there / here.name, stop)
                       for here, there in itertools.permutations((self.a, self.b))]
            try:
                for node in self.nodes:
                    self.refused(f"node-{node}", "upgrade", self.a)
                    self.install(node, testbed.bin_dir())
                    logged = len(self.bed.log(f"node-{node}").read_text())
                    self.bed.signal(node, signal.SIGUSR2)
                    self.bed.wait_for_log(node, " mounted ", logged)
                self.assertIn("checksums", self.report("upgrade", self.a)["features"])
                report = self.report("checksum", "add", self.a, "--rate", "8M")
                self.assertGreater(report["converted_bytes" if had_checksums else "added_bytes"], 5 * MIB)
                self.assertEqual(0, report["added_bytes" if had_checksums else "converted_bytes"])
                self.ctl("scrub", "start", self.a, "--wait", "--data")
            finally:
                stop.set()
            for writer in writers:
                writer.result()
        for node in self.nodes:
            self.assertEqual({"xxh3"}, {e["algorithm"] for e in self.report("extents", self.a / node)["extents"]})


if __name__ == "__main__":
    if not testbed.release_bin_dir("b"):
        sys.exit("ETCFS_RELEASE_BIN must name the programs of a release; ./dev suite mixed sets it")
    testbed.main(scale=2)
