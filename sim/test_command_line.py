#!/usr/bin/env python3
"""Tests the exit status and the replay commands of etcfs_sim, whose path is the first argument."""
import re
import subprocess
import sys
import unittest

PROGRAM = sys.argv.pop(1)


def run(arguments):
    return subprocess.run([PROGRAM, *arguments.split()], capture_output=True, text=True, errors="replace")


class CommandLine(unittest.TestCase):
    def test_one_violation_fails_and_replays_exactly(self):
        # The search ends at the first violation, which about one seed in twelve has.
        first = run("--seed 1 --lying-agents --nodes 3 --steps 200 --no-kernel-caches --runs 200")
        self.assertIn(" wrote to ", first.stdout)
        self.assertEqual(1, first.returncode)
        self.assertIn(" 1 wrong, 0 inconclusive", first.stdout)
        again = run(re.search(f"WRONG; replay with: {re.escape(PROGRAM)} (.*)", first.stdout).group(1))
        self.assertEqual(1, again.returncode)
        self.assertIn(again.stdout.splitlines()[0], first.stdout)  # includes the hash of the trace

    def test_too_many_states_is_a_separate_result(self):
        done = run("--seed 7 --max-states 1")
        self.assertEqual(3, done.returncode)
        self.assertIn(" 0 wrong, 1 inconclusive", done.stdout)
        self.assertIn(f"INCONCLUSIVE; replay with: {PROGRAM} --seed 7 --max-states 1\n", done.stdout)


if __name__ == "__main__":
    unittest.main()
