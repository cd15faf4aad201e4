#!/usr/bin/env python3
"""Three nodes on a network with three etcd members, and all that can befall them while they write.

After each fault every byte that was synced is there, and what a survivor has taken over is changed by
nobody but the survivors, whatever comes back (chaos.py). Each test proves that its fault has happened.
ETCFS_E2E_SCALE repeats the scenarios, ETCFS_CHAOS_TTL=1 makes them short: so a thousand rounds of one fit in an hour.
ETCFS_CHAOS_MODE: redirect (nothing is overwritten), in-place, or agent (the same, and dead nodes are cut off).
"""

import contextlib
import functools
import json
import os
import pathlib
import random
import re
import signal
import subprocess
import sys
import threading
import time

import histories
import testbed
from testbed import chaos, netbed, node_logs, wait_for, workers
from testbed.linux_calls import outcome

TTL_S = float(os.environ.get("ETCFS_CHAOS_TTL") or 3)
MODE = os.environ.get("ETCFS_CHAOS_MODE") or "redirect"
AGENT = pathlib.Path(__file__).resolve().parent / "fence_kill.sh"
# With the agent, the test itself loses a write, and then checks how each file reports that.
MODE_ARGS = {"redirect": (), "in-place": ("--longest-request", "1"),
             "agent": ("--fence-agent", f"command:{AGENT}", "-o", "on-loss=continue")}
GO_ON_S = TTL_S + 27  # fencing is the TTL and one commit; the rest is for a loaded machine
CHAOS = str(pathlib.Path(chaos.__file__).resolve())


def repeated(test):
    """Once in CI, more often by ETCFS_E2E_SCALE."""
    @functools.wraps(test)
    def run(self):
        for i in range(max(1, int(workers.scale()))):
            self.round = i
            test(self)
            self.doCleanups()
            self.addCleanup(self.check_bed)
    return run


class Writer:
    """A process that writes on a node until something stops it; and what must be left of it."""

    def __init__(self, test, node, top):
        Writer.count = getattr(Writer, "count", 0) + 1
        self.name, self.top = f"{node}{Writer.count}", top
        self.journal = test.bed.dir / f"journal-{self.name}"
        self.process = test.bed.spawn(f"writer-{self.name}", [
            sys.executable, CHAOS, top, self.name, random.randrange(2**32), self.journal])
        test.addCleanup(self.stop)

    def wait_synced(self, more=5, seconds=30):
        """Until it has synced so many times more: it is in the middle of its work."""
        wanted = chaos.synced_writes(self.journal) + more
        testbed.poll(lambda: chaos.synced_writes(self.journal) >= wanted or self.process.poll() is not None,
                     seconds, 0.01)
        if chaos.synced_writes(self.journal) < wanted:
            raise AssertionError(f"{self.name} does not write:\n{testbed.tail(self.journal, 3)}")

    def stop(self):
        """Its call in the daemon, if there is one, ends when the daemon answers or dies."""
        self.process.kill()

    def errors(self):
        return [line[1] for line in chaos.journal_lines(self.journal) if line[0] == "error"]

    def content(self):
        return chaos.Content().replay(self.journal, self.name)


class Base(testbed.Case):
    nodes = ("a", "b", "c")
    device_size = "2G"
    etcd_members = 3
    bed_class = netbed.NetBed
    mkfs_args = ("--overwrite", "redirect" if MODE == "redirect" else "in-place")
    # The scrubber runs all the time. It logs any finding or freed leak as an ERROR, which fails the test.
    mount_args = ("--ttl", str(TTL_S), "--scrub-interval", "200ms", "--scrub-rate", "5000", *MODE_ARGS[MODE])

    @classmethod
    def set_up_nodes(cls, bed):
        os.environ["E2E_PIDS"] = str(bed.dir / "pids")  # the daemons hand it on to their agent
        super().set_up_nodes(bed)
        (bed.mountpoint("a") / "here").touch()

    def setUp(self):
        self.round = 0
        for node in self.nodes:
            self.heal(node)
            self.back(node)

    # -- faults, and what proves them --

    def signal(self, node, sig):
        self.bed.signal(node, sig)

    def crash(self, node):
        testbed.kill_recorded(self.bed.dir / "pids" / f"node-{node}")
        self.bed.kill_dead_mount(node)
        self.assertIsNone(self.bed.pid(node))

    def cut(self, node, *ways):
        netbed.cut(self.bed, f"node-{node}", self.bed.members, ways or ("input", "output"))

    def heal(self, node):
        return netbed.heal(self.bed, f"node-{node}")

    def log_size(self, node):
        return self.bed.log(f"node-{node}").stat().st_size

    def logged(self, node, since=0):
        with open(self.bed.log(f"node-{node}"), errors="replace") as f:
            f.seek(since)
            return f.read()

    def epoch(self, node):
        """As it stands in etcd."""
        key = f"/etcfs/{self.bed.fs}/epoch/node-{node}"
        out = self.bed.etcdctl("get", "-w", "json", key).stdout
        return next(json.loads(line)["kvs"][0]["mod_revision"] for line in out.splitlines() if '"kvs"' in line)

    def expect_fence(self):
        """Whether node a has unsynced data when it is fenced depends on the timing."""
        self.expect_error("a", node_logs.FENCED_WITH_LOSS, or_warning=node_logs.FENCED_WITHOUT_LOSS)

    # -- coming back --

    def serves(self, node, seconds=GO_ON_S):
        """Does a call on the mount get its answer? In a process of its own, since it may hang. The file tells
        the mount from the directory below it."""
        probe = subprocess.Popen(["cat", self.bed.mountpoint(node) / "here"], stdout=subprocess.DEVNULL,
                                 stderr=subprocess.DEVNULL)
        with contextlib.suppress(subprocess.TimeoutExpired):
            return probe.wait(seconds) == 0
        probe.kill()
        return False

    def back(self, node):
        """Until the node serves again, by itself or mounted anew."""
        def is_back():
            testbed.reap()
            if self.bed.pid(node) is None:
                self.bed.kill_dead_mount(node)
                self.bed.remount(node)
            return self.serves(node)
        wait_for(f"node {node} to come back", is_back, interval=0.1)



class Chaos(Base):
    # -- the course that most scenarios take --

    def begin(self, node="a"):
        """A writer at work on the node, in a directory that another node knows, too."""
        name = f"{self._testMethodName}{self.round}{node}"
        os.mkdir(self.bed.mountpoint(node) / name)
        writer = Writer(self, node, self.bed.mountpoint(node) / name)
        writer.wait_synced()
        return name, writer

    def take_over(self, node, name, writer, since):
        """The survivor writes to the files of the dead; all that was synced is there."""
        top = self.bed.mountpoint(node) / name
        with open(top / "f0", "r+b", buffering=0) as f:
            f.write(b"")
            os.fsync(f.fileno())
            os.pread(f.fileno(), 1, 0)
            took = time.monotonic() - since
        print(f"taken over after {took:.2f} s ", end="", file=sys.stderr, flush=True)
        self.assertLess(took, GO_ON_S)
        content = writer.content()
        self.assertGreater(content.settle(top), 50)
        content.overwrite(top, f"{node}.1")
        return content

    def judge(self, name, content, nodes=None):
        for node in nodes or self.nodes:
            content.settle(self.bed.mountpoint(node) / name)
        self.bed.ctl("check")
        wait_for("a scrub pass", lambda: any("scrub completed" in self.logged(n) for n in self.nodes), GO_ON_S)

    # -- scenarios: nodes --

    @repeated
    def test_kill_while_writing(self):
        name, writer = self.begin()
        since = time.monotonic()
        self.crash("a")
        content = self.take_over("b", name, writer, since)
        self.back("a")
        self.judge(name, content)

    def cut_off(self, fault, heal):
        """A node that is gone for longer than a TTL, and comes back with all that it had under way."""
        name, writer = self.begin()
        epoch, log, pid = self.epoch("a"), self.log_size("a"), self.bed.pid("a")
        if MODE == "agent":
            (self.a / name / "unsynced").write_bytes(b"x")  # so that there is always something to lose
            self.expect_error("a", node_logs.FENCED_WITH_LOSS)
        since = time.monotonic()
        fault()
        content = self.take_over("b", name, writer, since)
        self.assertGreater(self.epoch("a"), epoch)
        writer.stop()  # what it still has under way was never acknowledged
        heal()
        if MODE != "agent":  # else another process has its place now
            self.expect_fence()
            wait_for("the node to notice the fence", lambda: "fenced" in self.logged("a", log), GO_ON_S)
        wait_for("the rejoin", lambda: re.search(r" joined (again|node=)", self.logged("a", log)), GO_ON_S)
        self.judge(name, content)
        self.assertEqual(pid, self.bed.pid("a"), "the mount has not outlived the fence")
        if MODE == "agent":
            # If the killed writer exited before the restart, the next descriptor gets the report, once.
            for path in (self.a / name).glob("f*"):
                with open(path, "rb") as file:
                    self.assertIn([outcome(os.fsync, file) for _ in range(2)], ([None, None], ["EIO", None]))
        # This process has started the writer, and so may depend on what that has lost.
        testbed.run([testbed.bin_dir() / "etcfsctl", "accept-loss", self.a])
        content.overwrite(self.a / name, "a.again")
        self.judge(name, content)

    @repeated
    def test_stopped_while_writing(self):
        def stop():
            self.signal("a", signal.SIGSTOP)
            stat = pathlib.Path(f"/proc/{self.bed.serving('a')}/stat")
            wait_for("the process to stop", lambda: ") T " in stat.read_text(), GO_ON_S)
        self.cut_off(stop, lambda: self.signal("a", signal.SIGCONT))

    @repeated
    def test_cut_off_from_etcd(self):
        self.cut_off(lambda: self.cut("a"), lambda: self.assertGreater(self.heal("a"), 0))

    @repeated
    def test_cut_off_one_way(self):
        """What it sends arrives, the answers do not; or nothing arrives."""
        way = random.choice(("input", "output"))
        print(f"{way} ", end="", file=sys.stderr, flush=True)
        self.cut_off(lambda: self.cut("a", way), lambda: self.assertGreater(self.heal("a"), 0))

    @repeated
    def test_two_die_at_once(self):
        name, writer = self.begin("a")
        other, second = self.begin("b")
        since = time.monotonic()
        self.crash("a")
        self.crash("b")
        content = self.take_over("c", name, writer, since)
        theirs = self.take_over("c", other, second, since)
        self.back("a")
        self.back("b")
        self.judge(name, content)
        self.judge(other, theirs)

    @repeated
    def test_the_fencer_dies_while_fencing(self):
        """B dies within moments of the time at which it or C fences A."""
        name, writer = self.begin()
        epoch = self.epoch("a")
        since = time.monotonic()
        self.crash("a")
        if random.random() < 0.5:
            wait_for("the fence", lambda: self.epoch("a") > epoch, GO_ON_S)
        else:
            time.sleep(TTL_S - random.uniform(0, 0.3))
        self.crash("b")
        died = time.monotonic()
        content = self.take_over("c", name, writer, max(since, died - TTL_S))
        wait_for("the fencer's fence", lambda: re.search("fenced a silent node.*node-b", self.logged("c")), GO_ON_S)
        self.back("a")
        self.back("b")
        self.judge(name, content)

    @repeated
    def test_restart_within_the_ttl(self):
        name, writer = self.begin()
        epoch = self.epoch("a")
        since = time.monotonic()
        self.crash("a")
        self.bed.remount("a")
        self.assertGreater(self.epoch("a"), epoch)
        content = self.take_over("a", name, writer, since)
        self.judge(name, content)

    @repeated
    def test_kill_while_leaving(self):
        """kill -9 in the middle of an unmount, with data that is not yet written."""
        name, writer = self.begin()
        writer.stop()
        log = self.log_size("a")
        top = self.a / name
        with open(top / "more", "wb") as f:
            f.write(bytes(64 << 20))
        leaving = subprocess.Popen(["umount", self.a], stderr=subprocess.DEVNULL)
        time.sleep(random.uniform(0, 0.2))
        since = time.monotonic()
        self.crash("a")
        leaving.wait(GO_ON_S)
        print("left " if " ended node=" in self.logged("a", log) else "killed ", end="", file=sys.stderr, flush=True)
        content = self.take_over("b", name, writer, since)
        self.back("a")
        self.judge(name, content)

    @repeated
    def test_kill_while_joining(self):
        name, writer = self.begin("b")
        self.bed.umount("a")
        argv = json.loads((self.bed.dir / "nodes" / "a").read_text())
        for _ in range(4):
            self.bed.spawn("node-a", argv)
            time.sleep(random.uniform(0, 0.15))
            self.crash("a")
        self.bed.remount("a")
        writer.wait_synced()  # nobody else was disturbed
        writer.stop()
        writer.process.wait(GO_ON_S)
        self.judge(name, self.take_over("a", name, writer, time.monotonic()))

    @repeated
    def test_two_join_at_once(self):
        """Two names come in together; of two processes with one name one is refused."""
        name, writer = self.begin("c")
        for node in ("a", "b"):
            self.bed.umount(node)
        argv = {n: json.loads((self.bed.dir / "nodes" / n).read_text()) for n in ("a", "b")}
        second = list(argv["a"])
        second[second.index(str(self.a))] = str(self.bed.dir)  # never mounted: the name is taken
        joins = [threading.Thread(target=self.bed.remount, args=(n,)) for n in ("a", "b")]
        for t in joins:
            t.start()
        for t in joins:
            t.join()
        refused = subprocess.run(second, timeout=60, capture_output=True, text=True)
        self.assertNotEqual(0, refused.returncode)
        self.assertIn("is in use", refused.stderr + refused.stdout)
        writer.wait_synced()
        writer.stop()
        writer.process.wait(GO_ON_S)
        self.judge(name, self.take_over("b", name, writer, time.monotonic()))

    @repeated
    def test_another_device_under_the_same_path(self):
        """A node that comes back finds another disk where its own was: it refuses, and writes nothing."""
        name, writer = self.begin()
        path = self.bed.dir / "disk"
        path.unlink(missing_ok=True)
        other = self.bed.make_device("2G", f"other{self.round}.img")
        path.symlink_to(other)
        self.crash("a")
        since = time.monotonic()
        argv = [str(path) if word == str(self.bed.device) else word
                for word in json.loads((self.bed.dir / "nodes" / "a").read_text())]
        refused = subprocess.run(argv, timeout=60, capture_output=True, text=True)
        self.assertNotEqual(0, refused.returncode)
        self.assertIn("is not the one of filesystem", refused.stderr + refused.stdout)
        image = self.bed.dir / f"other{self.round}.img"
        self.assertEqual(0, image.stat().st_blocks, "something was written")
        testbed.run(["losetup", "-d", other])
        image.unlink()
        content = self.take_over("b", name, writer, since)
        self.back("a")
        self.judge(name, content)

    @repeated
    def test_device_grown(self):
        """While a node writes, which then dies: the others have the new space, and all that it had synced."""
        name, writer = self.begin()
        image, blocks = self.bed.dir / "disk.img", os.statvfs(self.b).f_blocks
        os.truncate(image, image.stat().st_size + (64 << 20))
        testbed.run(["losetup", "-c", self.bed.device])
        wait_for("the new size", lambda: os.statvfs(self.b).f_blocks > blocks, GO_ON_S)
        writer.wait_synced()
        since = time.monotonic()
        self.crash("a")
        content = self.take_over("b", name, writer, since)
        self.back("a")
        self.judge(name, content)

    # -- scenarios: etcd --

    def nobody_is_fenced(self, name, writer, before):
        """The writer has gone on where it was, and has had no error."""
        writer.wait_synced()
        writer.stop()
        writer.process.wait(GO_ON_S)
        self.assertEqual([], writer.errors())
        self.assertEqual(before, [self.epoch(n) for n in self.nodes])
        self.judge(name, self.take_over("b", name, writer, time.monotonic()))

    @repeated
    def test_kill_of_the_serving_process(self):
        """Its successor goes on: the writer notices nothing, and the others neither."""
        name, writer = self.begin()
        before, first = [self.epoch(n) for n in self.nodes], self.bed.serving("a")
        self.bed.kill_serving("a")
        wait_for("the successor", lambda: self.bed.serving("a") != first, GO_ON_S)
        self.nobody_is_fenced(name, writer, before)

    @repeated
    def test_leader_cut_off(self):
        name, writer = self.begin()
        before = [self.epoch(n) for n in self.nodes]
        old = self.bed.etcd_leader()
        everybody = [a for host, a in self.bed.hosts.items() if host != f"etcd{old}"]
        netbed.cut(self.bed, f"etcd{old}", everybody)
        try:
            wait_for("another leader", lambda: self.bed.etcd_leader() not in (None, old))
            writer.wait_synced()
        finally:
            self.assertGreater(netbed.heal(self.bed, f"etcd{old}"), 0)
        self.nobody_is_fenced(name, writer, before)

    @repeated
    def test_two_of_three_members_gone_and_back(self):
        """No quorum for longer than a TTL: everybody waits, nobody is fenced, no call fails."""
        name, writer = self.begin()
        before = [self.epoch(n) for n in self.nodes]
        gone = random.sample(range(3), 2)
        for i in gone:
            self.bed.stop_member(i)
        time.sleep(TTL_S + 1)  # the fault
        at = chaos.synced_writes(writer.journal)
        time.sleep(0.5)
        self.assertEqual(at, chaos.synced_writes(writer.journal), "an fsync was answered without a quorum")
        for i in gone:
            self.bed.start_member(i)
        for i in gone:
            self.bed.wait_member(i)
        self.nobody_is_fenced(name, writer, before)


class ChaosHistory(Base):
    """Random operations on all nodes while things go wrong: one order explains every answer. With -o sync nothing that
    was answered may be lost; node a, which dies, has one process, so nobody has seen what was not yet committed."""

    # The client keeps its descriptors, and each EIO is a call whose outcome the judge must guess.
    mount_args = (*Base.mount_args, "-o", "sync,on-loss=continue")
    SECONDS = 10

    def history_over(self, fault, may_fail=()):
        seed = workers.new_seed()
        recording = histories.Recording(self.bed, f"{self._testMethodName}{self.round}", seed, self.SECONDS,
                                        {"b": 2, "a": 1, "c": 2})
        epoch = self.epoch("a")
        time.sleep(2)  # the workload
        fault()
        recording.end(may_fail)
        if self.epoch("a") > epoch and MODE != "agent":
            self.expect_fence()
        self.assertGreater(recording.judge(), 100)

    @repeated
    def test_history_over_a_fence(self):
        """A is stopped, fenced, and goes on in the middle of a call."""
        epoch = self.epoch("a")

        def stop():
            self.signal("a", signal.SIGSTOP)
            wait_for("the fence", lambda: self.epoch("a") > epoch, GO_ON_S)
            time.sleep(random.uniform(0, 1))
            self.signal("a", signal.SIGCONT)
        self.history_over(stop, may_fail=("a",))

    @repeated
    def test_history_over_short_stops(self):
        """A is stopped until its deadline or a little longer; mostly it is not fenced yet."""
        epoch = self.epoch("a")

        def stop():
            for _ in range(3):
                self.signal("a", signal.SIGSTOP)
                time.sleep(TTL_S * random.uniform(0.75, 0.9))  # its last beat is up to half a second older
                self.signal("a", signal.SIGCONT)
                time.sleep(0.5)
        self.history_over(stop, may_fail=("a",))
        print(f"fenced {self.epoch('a') > epoch} ", end="", file=sys.stderr)


if __name__ == "__main__":
    testbed.main(scale=workers.scale())
