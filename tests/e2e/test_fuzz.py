#!/usr/bin/env python3
"""Random operations on files through several nodes, compared byte for byte with a model in memory (tests/fuzz):
by one process that changes nodes with each operation, and by several at once while the nodes' serving
processes are killed.

The seed is printed; ETCFS_E2E_SEED makes the same choices. ETCFS_E2E_SCALE: how much longer than in CI.
"""

import os
import random
import subprocess
import time

import testbed
from testbed import workers

SEED = workers.new_seed()
SECONDS = 2 * workers.scale()
KILLED_SECONDS = 3 * workers.scale()


class Fuzz(testbed.Case):
    nodes = ("a", "b", "c")[:int(os.environ.get("ETCFS_FUZZ_NODES") or 2)]
    device_size = "16G"
    mkfs_args = ("--overwrite", random.Random(SEED).choice(("in-place", "redirect")))

    def fuzz(self, *args, seconds=SECONDS):
        return subprocess.Popen([
            testbed.bin_dir() / "etcfs_fuzz", *map(self.bed.mountpoint, self.nodes), "--seed", str(SEED),
            "--seconds", str(seconds), *(["--without", "store behind"] if testbed.REFERENCE else []), *args])

    def test_in_turn(self):
        """What one node has done the others see at once, whatever was open or mapped there; and all of it is there when the
        nodes have been mounted again."""
        remount = " && ".join(map(self.bed.remount_command, self.nodes))
        self.assertEqual(0, self.fuzz("--drop-caches", *([] if testbed.REFERENCE else ["--remount", remount])).wait())

    def test_at_once(self):
        """Files and their pages are taken away in the middle of an operation."""
        self.assertEqual(0, self.fuzz("--processes", "4").wait())

    @testbed.etcfs_only
    def test_killed(self):
        """What was acknowledged is not lost, and what was under way is done once."""
        rng, end = random.Random(SEED), time.monotonic() + KILLED_SECONDS
        fuzz = self.fuzz("--processes", "3", seconds=KILLED_SECONDS)
        pause = rng.uniform(0, 2)
        while fuzz.poll() is None and time.monotonic() + pause < end:
            time.sleep(pause)
            self.bed.kill_serving(rng.choice(self.nodes))
            with workers.opened(rng.choice((self.a, self.b)), os.O_RDONLY) as fd:
                testbed.libc.syncfs(fd)
            pause = rng.uniform(3, 6)  # others wait up to a TTL for what the kernel had of a dead process
        self.assertEqual(0, fuzz.wait())


if __name__ == "__main__":
    testbed.main(scale=workers.scale())
