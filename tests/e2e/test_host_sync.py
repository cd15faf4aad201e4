#!/usr/bin/env python3
"""The cases of test_barriers.py that can use sync(2), which waits for every filesystem of the machine.

`./dev suite sync` runs this.
"""

import test_barriers as barriers
import testbed


class HostSync(barriers.Base):
    sync_host = True

    test_includes_mapped_pages = barriers.Barriers.test_sync_includes_mapped_pages
    test_barriers_wait = barriers.Barriers.test_barriers_wait_across_a_crash
    test_leaves_the_report_of_a_loss = barriers.Losses.test_every_loss_is_counted_and_reported
    crash, lose_a_write = barriers.Losses.crash, barriers.Losses.lose_a_write


class WithoutSyncfs(barriers.Base):
    sync_host = True

    setUp = barriers.WithoutSyncfs.setUp
    test_mapped_pages = HostSync.test_includes_mapped_pages
    test_waits_across_a_crash = HostSync.test_barriers_wait
    test_after_a_killed_node = barriers.WithoutSyncfs.test_a_killed_node_ends_a_waiting_call


if __name__ == "__main__":
    testbed.main()
