#!/usr/bin/env python3
"""bench/shared_work.py runs its workloads on two builds, and reports what they cost."""

import json
import pathlib
import sys
import tempfile
import unittest

import testbed

BENCHMARK = [sys.executable, testbed.REPO / "bench/shared_work.py"]


class SharedWork(unittest.TestCase):
    def test_two_builds_with_delayed_links(self):
        with tempfile.TemporaryDirectory() as directory:
            results = pathlib.Path(directory, "results.json")
            testbed.run([*BENCHMARK, "--only", "paced_log", "range_locks", "--nodes", "3", "--seconds", "0.1",
                         "--repeat", "1", "--link-delay", "4", "--let-cpus-sleep", "--json", results,
                         "--etcfs", f"other=--bin {testbed.bin_dir()} -o localflocks"])
            rows = {(row["workload"], row["nodes"], row["filesystem"]): row for row in json.loads(results.read_text())}
        self.assertEqual(set(rows), {(*workload, filesystem) for workload in (("paced_log", 3), ("range_locks", 2))
                                     for filesystem in ("etcfs", "other")})
        for filesystem in ("etcfs", "other"):
            row = rows["paced_log", 3, filesystem]
            self.assertGreater(row["commits_per_op"], 0)
            self.assertGreater(row["slowest_ms"], 5 + 4)  # the pause, and one delayed round trip
        self.assertGreaterEqual(rows["range_locks", 2, "etcfs"]["fuse_requests_per_op"], 2)
        self.assertLess(rows["range_locks", 2, "other"]["fuse_requests_per_op"], 1)

    def test_unknown_names_are_refused(self):
        for option in ("--only", "--peers"):
            done = testbed.run([*BENCHMARK, option, "nothing"], check=False)
            self.assertEqual(done.returncode, 2)
            self.assertRegex(done.stdout, f"{option}: .*'nothing'")


if __name__ == "__main__":
    unittest.main()
