#!/usr/bin/env python3
"""Three nodes on a network with three etcd members: processes on all of them do random operations on the same
few names and files, and there is one order of them all that explains every answer."""

import os
import random
import sys

import histories
import testbed
from testbed import netbed

SECONDS = int(os.environ.get("ETCFS_HISTORY_SECONDS") or 20)
PROCESSES = 2  # on each node


class History(testbed.Case):
    nodes = ("a", "b", "c")
    etcd_members = 3
    bed_class = netbed.NetBed

    def test_one_order_explains_all(self):
        seed = int(os.environ.get("ETCFS_HISTORY_SEED") or random.SystemRandom().randrange(2**32))
        print(f"seed {seed}", file=sys.stderr, flush=True)
        recording = histories.Recording(self.bed, "history", seed, SECONDS, dict.fromkeys(self.nodes, PROCESSES))
        recording.end()
        self.assertGreater(recording.judge(), 300)  # it was not asleep


if __name__ == "__main__":
    testbed.main()
