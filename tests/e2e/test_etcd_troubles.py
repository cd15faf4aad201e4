#!/usr/bin/env python3
"""What happens to an etcd now and then: leaders and members go and come, stand still, lose their quorum,
are defragmented, revoke leases, compact away what a watch has not seen. Nodes at work meet no error,
nobody is fenced, and all data is there."""

import os
import signal
import sys
import threading
import time

import testbed
from testbed import run, workers


class Worker(threading.Thread):
    """Creates, appends, syncs, renames and removes in its own directory and in one that all share."""

    def __init__(self, top, name):
        super().__init__()
        self.top, self.name_ = top, name
        self.own = top / name
        self.own.mkdir(exist_ok=True)
        self.stopping = threading.Event()
        self.made, self.error, self.longest, self.ended = {}, None, 0.0, 0

    def run(self):
        try:
            while not self.stopping.is_set():
                begin = time.monotonic()
                self.turn(self.ended)
                self.longest = max(self.longest, time.monotonic() - begin)
                self.ended += 1
        except OSError as e:
            self.error = e

    def turn(self, i):
        data = f"{self.name_} {i}\n".encode() * (1 + i % 700)
        path = (self.own if i % 2 else self.top / "shared") / f"{self.name_}{i}"
        fd = os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY)
        try:
            os.write(fd, data)
            if i % 3 == 0:
                os.fsync(fd)
        finally:
            os.close(fd)
        if i % 5 == 0:
            os.rename(path, f"{path}.moved")
            path = path.with_name(path.name + ".moved")
        if i % 7 == 0:
            os.unlink(path)
        else:
            self.made[path.relative_to(self.top)] = data

    def finish(self):
        self.stopping.set()
        self.join()


class Troubles(testbed.Case):
    nodes = ("a", "b")
    etcd_members = 3

    def setUp(self):
        (self.a / "shared").mkdir(exist_ok=True)
        self.epochs = self.read_epochs()
        self.workers = [Worker(top, f"{self._testMethodName[5:]}-{node}")
                        for node, top in (("a", self.a), ("b", self.b))]
        for w in self.workers:
            w.start()
        self.work_on()

    def read_epochs(self):
        out = self.bed.etcdctl("get", "--prefix", f"/etcfs/{self.bed.fs}/epoch/").stdout
        self.assertEqual(4, len(out.splitlines()), out)
        return out

    def work_on(self, turns=10, within_s=20):
        """Both workers get on."""
        targets = [w.ended + turns for w in self.workers]

        def have_got_on():
            for w in self.workers:
                self.assertIsNone(w.error, f"{w.name_}: {w.error}")
            return all(w.ended >= t for w, t in zip(self.workers, targets))
        testbed.wait_for("progress", have_got_on, within_s)

    def tearDown(self):
        try:
            self.work_on()
        finally:
            for w in self.workers:
                w.finish()
        for w in self.workers:
            self.assertIsNone(w.error)
        self.assertEqual(self.epochs, self.read_epochs(), "somebody was fenced")
        for w, other in zip(self.workers, (self.b, self.a)):
            for path, data in w.made.items():
                self.assertEqual(data, (other / path).read_bytes(), path)
        print(f"{self._testMethodName}: " + ", ".join(
            f"{w.name_} {w.ended} turns, the longest {w.longest:.2f} s" for w in self.workers),
            file=sys.stderr)

    def leader(self):
        for i, (client, _) in enumerate(self.bed.ports):
            metrics = testbed.http_get(client, "/metrics")
            if "\netcd_server_is_leader 1" in metrics:
                return i
        self.fail("no leader")

    def pause(self, members, seconds):
        pids = [self.bed.member_pid(i) for i in members]
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        try:
            time.sleep(seconds)
        finally:
            for pid in pids:
                os.kill(pid, signal.SIGCONT)

    def test_the_leader_dies_and_comes_back(self):
        i = self.leader()
        self.bed.stop_member(i)
        self.work_on()
        self.bed.start_member(i)
        self.bed.wait_member(i)

    def test_each_member_restarts_in_turn(self):
        for i in range(3):
            self.bed.stop_member(i, signal.SIGTERM)
            self.bed.start_member(i)
            self.bed.wait_member(i)
            self.work_on()

    def test_a_member_stands_still(self):
        for i in range(3):  # the leader, and whoever serves a node, are among them
            self.pause([i], 4)

    def test_no_quorum_for_ten_seconds(self):
        """A minute with ETCFS_E2E_SCALE=6."""
        self.pause([0, 1], 10 * workers.scale())

    def test_all_members_are_defragmented(self):
        self.bed.etcdctl("defrag")

    def test_leases_are_revoked(self):
        """live/ and want/ come back; nothing else notices."""
        first = ["etcdctl", "--endpoints", self.bed.endpoints]
        for _ in range(5):
            for lease in run([*first, "lease", "list"]).stdout.splitlines()[1:]:
                run([*first, "lease", "revoke", lease], check=False)
            self.work_on()
        testbed.wait_for("live/ to come back", lambda: "/live/node-a" in run(
            [*first, "get", "--prefix", f"/etcfs/{self.bed.fs}/live/", "--keys-only"]).stdout, 15, 0.1)


class CompactedAway(testbed.Case):
    nodes = ("a", "b")
    mount_args = ("--ttl", "20")

    def test_a_watch_that_was_compacted_away_goes_on(self):
        """While b stands still, etcd starts anew (so its watches must resume) and forgets what b has missed."""
        (self.a / "d").mkdir()
        (self.b / "d" / "seen").write_text("by b")
        own = self.a / "own"  # b never looks there: it could not give anything up
        own.mkdir()
        self.bed.signal("b", signal.SIGSTOP)
        try:
            self.bed.stop_member(0, signal.SIGTERM)
            self.bed.start_member(0)
            self.bed.wait_member(0)
            for i in range(50):
                (own / f"new{i}").write_text(str(i))
            fd = os.open(own, os.O_RDONLY)
            os.fsync(fd)
            os.close(fd)
            self.bed.etcdctl("compact", str(self.bed.etcd_revision()))
        finally:
            self.bed.signal("b", signal.SIGCONT)
        for turn in range(20):  # wants and locks go by the watches
            for top, other in ((self.a, self.b), (self.b, self.a)):
                (top / "d" / "seen").write_text(f"{turn} {top.name}")
                self.assertEqual(f"{turn} {top.name}", (other / "d" / "seen").read_text())
        self.assertEqual(50, len(os.listdir(self.b / "own")))


if __name__ == "__main__":
    testbed.main(scale=workers.scale())
