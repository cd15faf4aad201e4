#!/usr/bin/env python3
"""Directories and trees that four nodes use at once, with the patterns that the lock policy treats specially."""

import os
import random
import subprocess
import time

import testbed
from testbed import workers
from testbed.workers import Counters, rounds, together

WAIT_S = 60


def steps(most):
    """Counts from 1 to `most`, or for a few seconds: on a busy machine each step may need a handoff."""
    end = time.monotonic() + 6 * workers.scale()
    for n in range(1, rounds(most) + 1):
        yield n
        if n >= 20 and time.monotonic() > end:
            return


class SharedDirectories(testbed.Case):
    nodes = ("a", "b", "c", "d")

    def setUp(self):
        self.tops = [getattr(self, node) / self._testMethodName for node in self.nodes]
        self.tops[0].mkdir()

    def on_every_node(self, body):
        together(*((node, body, me, top) for me, (node, top) in enumerate(zip(self.nodes, self.tops))))

    def test_readers_see_the_latest_replacement(self):
        """Each file has one writer. A read returns at least the version that was complete when it began."""
        files, seed = 40, workers.new_seed()
        begun, done = Counters(files), Counters(files)
        for i in range(files):
            (self.tops[0] / f"s{i}").write_text(f"{i} 0")

        def work(me, top):
            rng = random.Random(seed + me)
            for n in steps(2000):
                i = rng.randrange(files)
                oldest = done[i]
                name, version = map(int, (top / f"s{i}").read_text().split())
                assert name == i and oldest <= version <= begun[i], (i, name, oldest, version, begun[i])
                if n % 10 == 0:
                    i = rng.randrange(me, files, len(self.nodes))
                    begun[i] += 1
                    (top / f"t{me}").write_text(f"{i} {begun[i]}")
                    os.rename(top / f"t{me}", top / f"s{i}")
                    done[i] = begun[i]

        self.on_every_node(work)
        for top in self.tops:
            self.assertEqual({f"s{i}": f"{i} {done[i]}" for i in range(files)},
                             {path.name: path.read_text() for path in top.iterdir()})

    def test_large_directory_changed_by_all(self):
        """Every node finds the others' latest creation and removal, and no inode number repeats."""
        done = Counters(len(self.nodes))
        for i in range(600):
            (self.tops[0] / f"old{i}").touch()

        def work(me, top):
            for n in steps(600):
                (top / f"{me}.{n}").touch(exist_ok=False)
                (top / f"{me}.{n}.gone").touch(exist_ok=False)
                if n > 1:
                    (top / f"{me}.{n - 1}.gone").unlink()
                done[me] = n
                other = n % len(self.nodes)
                if n % 7 == 0 and (last := done[other]) > 1:
                    assert (top / f"{other}.{last}").exists(), (other, last)
                    assert not (top / f"{other}.{last - 1}.gone").exists(), (other, last)

        self.on_every_node(work)
        expected = {f"old{i}" for i in range(600)}
        for me, count in enumerate(done.values):
            expected |= {f"{me}.{n}" for n in range(1, count + 1)} | {f"{me}.{count}.gone"}
        for top in self.tops:
            inodes = {entry.name: entry.inode() for entry in os.scandir(top)}
            self.assertEqual(expected, set(inodes))
            self.assertEqual(len(expected), len(set(inodes.values())))

    def test_cached_name_is_not_used_after_simultaneous_creates(self):
        """Each node's create blocks the expiry of its cached names. The first to finish removes one of them."""
        directories = rounds(6)
        meeting, removed = workers.fork.Barrier(len(self.nodes)), Counters(directories)
        for i in range(directories):
            (self.tops[0] / str(i)).mkdir()
            (self.tops[0] / f"{i}/victim").touch()

        def work(me, top):
            for i in range(directories):
                victim = top / f"{i}/victim"
                victim.stat()
                meeting.wait(WAIT_S)
                (top / f"{i}/by{me}").touch(exist_ok=False)
                gone = removed[i]
                assert not (victim.exists() and gone), i
                victim.unlink(missing_ok=True)
                removed[i] = 1

        self.on_every_node(work)
        for i in range(directories):
            self.assertEqual(["by0", "by1", "by2", "by3"], sorted(os.listdir(self.tops[1] / str(i))))

    def test_tree_is_read_and_removed_by_other_nodes(self):
        for writer, reader, remover in ((0, 2, 2), (0, 1, 2), (1, 0, 0), (2, 3, 3)):
            expected = {f"{i}/{j}/{k}": f"{writer} {i} {j} {k}" for i in range(12) for j in range(6) for k in range(3)}
            for name, text in expected.items():
                path = self.tops[writer] / "tree" / name
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_text(text)
            with open(self.tops[writer] / "tree/11/5/0", "a") as log:
                found = subprocess.check_output(["grep", "-r", ""], cwd=self.tops[reader] / "tree", text=True)
                self.assertEqual(expected, dict(line.split(":") for line in found.splitlines()))
                subprocess.run(["rm", "-r", self.tops[remover] / "tree"], check=True)
                log.write("still open")
            for top in self.tops:
                self.assertEqual([], os.listdir(top))


if __name__ == "__main__":
    testbed.main()
