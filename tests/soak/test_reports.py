#!/usr/bin/env python3
"""Tests how many EIO errors the soak test accepts as reports of one loss."""

import errno
import unittest

from sharers import SESSIONS, Board, Sharer
from state import Stamp, State, now


class Reports(unittest.TestCase):
    def setUp(self):
        self.state = State(bed=None, logs=None, seed=1, pause_s=0)
        self.sharer = Sharer(self.state, "a", Board())

    def accepted(self, errors, reporter="sessions('vol',)"):
        return sum(self.sharer.explained(OSError(errno.EIO, "EIO"), Stamp("a", now()), reporter)
                   for _ in range(errors))

    def test_every_session_file_may_report_a_loss(self):
        self.state.nodes["a"].fence_until = now() - 1
        self.assertEqual(self.accepted(SESSIONS), SESSIONS)

    def test_the_reports_of_one_loss_must_end(self):
        self.state.nodes["a"].fence_until = now() - 1
        self.assertLess(self.accepted(100), 2 * SESSIONS)

    def test_other_operations_may_report_five_times(self):
        self.state.nodes["a"].fence_until = now() - 1
        self.assertEqual(self.accepted(100, "append('vol',)"), 5)

    def test_an_error_without_a_loss_is_unexplained(self):
        self.assertEqual(self.accepted(1), 0)


if __name__ == "__main__":
    unittest.main()
