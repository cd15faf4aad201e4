"""Runs unittest cases on test beds."""

import mmap
import os
import subprocess
import sys
import traceback
import unittest

from . import node_logs
from .bed import Testbed
from .cleanup import show_logs
from .commands import BedError, run
from .mounts import isolate_mounts, mounts_under
from .netbed import NetBed
from .network import isolate_network
from .polling import poll

# With ETCFS_E2E_REFERENCE=1 the nodes of a Case are bind mounts of one ext4: what the tests expect is
# then checked against a filesystem that is known to be right.
REFERENCE = bool(os.environ.get("ETCFS_E2E_REFERENCE"))
not_on_ext4 = unittest.skipIf(REFERENCE, "ext4 has other limits")
etcfs_only = unittest.skipIf(REFERENCE, "needs a daemon of ours")

MAP_LOCKED = 0x2000
DEADLINE_S = 560  # below the TIMEOUT in tests/e2e/CMakeLists.txt, so that the bed cleans up before CTest kills it


class Case(unittest.TestCase):
    """Tests on a bed with these nodes mounted as `self.a`, `self.b`, …

    Classes that ask for the same bed share it. A test fails if the ERROR lines that the nodes log during it
    differ from those declared with `expect_error`. After the last test every bed is unmounted,
    and `etcfsctl check` must find nothing.
    """

    nodes = ("a",)
    device_size = "1G"
    etcd_members = 1
    etcd_args = ()
    mkfs_args = ()
    mount_args = ()
    bed_class = Testbed
    maxDiff = 2000

    beds = {}      # of this process: what was asked for -> Testbed
    broken = None  # why no bed can be made

    @classmethod
    def setUpClass(cls):
        if Case.broken:
            raise BedError(Case.broken)
        key = (cls.nodes, cls.device_size, cls.etcd_members, cls.etcd_args, cls.mkfs_args,
               cls.mount_args, cls.bed_class)
        if key not in Case.beds:
            bed = Case.beds[key] = cls.bed_class.temporary(Case.deadline_s)
            bed.scraped = True
            bed.etcd_environment = {"GOMAXPROCS": "1", "GOGC": "400"}  # saves CPU time, which the tests compete for
            bed.etcd_args = cls.etcd_args
            try:
                (cls.set_up_reference if REFERENCE else cls.set_up_nodes)(bed)
            except BaseException as e:
                Case.broken = f"no bed, as before: {str(e).splitlines()[0]}"
                raise
        cls.bed = Case.beds[key]
        for node in cls.nodes:
            setattr(cls, node, cls.bed.mountpoint(node))

    def run(self, result=None):
        self.addCleanup(self.check_bed)  # runs after tearDown and all other cleanups
        return super().run(result)

    def expect_error(self, node, message, or_warning=None):
        """Requires the node to log this ERROR during the test, at least once.

        `message` is the whole text before the key=value fields, and may include the first fields. If the outcome
        of a fault is random, it may be a tuple of messages, and `or_warning` a WARNING: one of them must occur.
        """
        self.bed.logs.expect(node_logs.Expected(node, message, or_warning))

    def eventually(self, expected, read, seconds=40):
        """Asserts that `read` returns `expected` before long."""
        found = None

        def matches():
            nonlocal found
            return (found := read()) == expected

        poll(matches, seconds, 0.1)
        self.assertEqual(expected, found)

    def keep_from_reclaim(self, fd):
        """The kernel may drop a clean page at any time. It drops a locked one only if the daemon invalidates it."""
        self.enterContext(mmap.mmap(fd, 0, mmap.MAP_SHARED | MAP_LOCKED, mmap.PROT_READ))

    def check_bed(self):
        if problems := self.bed.problems():
            self.fail("\n".join(problems))

    @classmethod
    def set_up_nodes(cls, bed):
        bed.start_etcd(cls.etcd_members)
        bed.make_device(cls.device_size)
        bed.mkfs(*cls.mkfs_args)
        for node in cls.nodes:
            bed.mount(node, *cls.mount_args)

    @classmethod
    def set_up_reference(cls, bed):
        first = None
        for node in cls.nodes:
            point = bed.mountpoint(node)
            point.mkdir()
            if first is None:
                device = bed.make_device(cls.device_size)
                run(["mkfs.ext4", "-q", "-m", "0", device])
                run(["mount", device, point])
                run(["rmdir", point / "lost+found"])
                first = point
            else:
                run(["mount", "--bind", first, point])


def finish(bed):
    """Unmounts and checks a bed after its last test. Returns the problems."""
    wrong = bed.scrape_idle_nodes()
    try:
        for pid in sorted((bed.dir / "pids").glob("node-*")):
            node = pid.name.removeprefix("node-")
            if mounts_under(bed.mountpoint(node)):
                bed.umount(node)
        if bed.ports:
            bed.ctl("check")
    except (BedError, subprocess.SubprocessError) as e:
        wrong.append(str(e))
    return wrong + bed.problems()


class Result(unittest.TextTestResult):
    """Shows what failed at once: a later test may hang until the deadline."""

    def addError(self, test, err):
        super().addError(test, err)
        self.stream.writeln(self.errors[-1][1])

    def addFailure(self, test, err):
        super().addFailure(test, err)
        self.stream.writeln(self.failures[-1][1])

    def addSubTest(self, test, subtest, err):
        super().addSubTest(test, subtest, err)
        if err:
            self.stream.writeln("".join(traceback.format_exception(*err)))

    def addSkip(self, test, reason):
        if os.environ.get("CI") and not REFERENCE:
            self.addFailure(test, (AssertionError, AssertionError(f"tests must not skip in CI: {reason}"), None))
        else:
            super().addSkip(test, reason)

    def addExpectedFailure(self, test, err):
        self.addFailure(test, err)  # expectedFailure would accept any exception

    def printErrors(self):
        pass


def main(scale=1):
    """Runs the tests of the calling module. Past the deadline everything is taken down by force.

    The deadline only detects hangs. A module that runs longer than the usual few minutes multiplies it by `scale`.
    """
    Case.deadline_s = int(os.environ.get("ETCFS_E2E_DEADLINE") or DEADLINE_S * max(1, scale))
    isolate_mounts()
    if any(isinstance(case, type) and issubclass(case, Case) and issubclass(case.bed_class, NetBed)
           for case in vars(sys.modules["__main__"]).values()):
        isolate_network()  # now, or earlier beds would be out of reach
    runner = unittest.TextTestRunner(verbosity=2, resultclass=Result)
    result = unittest.main(module="__main__", testRunner=runner, exit=False).result
    wrong = [] if Case.broken else [w for bed in Case.beds.values() for w in finish(bed)]
    for w in wrong:
        print(f"at the end: {w}", file=sys.stderr)
    if wrong or not result.wasSuccessful():
        for bed in Case.beds.values():
            show_logs(bed.dir)
    for bed in Case.beds.values():
        bed.close()
    print(f"CPU time: {sum(os.times()[:4]):.0f} s")  # for tests/e2e/costs.txt
    sys.exit(1 if wrong or not result.wasSuccessful() else 0)
