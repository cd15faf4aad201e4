#!/usr/bin/env python3
"""Checks that the soak tells a leak from a resource that levels off."""

import unittest
from collections import Counter

import growth

ROUNDS = 100


def samples(**kinds):
    return [Counter({kind: count(i) for kind, count in kinds.items()}) for i in range(ROUNDS)]


def varying(i):
    return 500 + i * 137 % 400


class Growth(unittest.TestCase):
    def test_a_slow_leak_shows_only_in_its_kind(self):
        counts = samples(i=varying, vfam=lambda i: 10 + i)
        self.assertEqual(growth.growing_kinds(counts), {"vfam": (59, 85)})
        self.assertFalse(growth.grows("keys", [each.total() for each in counts]))

    def test_a_kind_that_appears_late_counts(self):
        counts = samples(i=varying)
        for each in counts[60:]:
            each["job"] = 11
        self.assertEqual(growth.growing_kinds(counts), {"job": (0, 11)})

    def test_the_cleanup_of_the_last_round_hides_no_leak(self):
        counts = samples(pin=lambda i: i if i < ROUNDS - 1 else 0)
        self.assertEqual(growth.growing_kinds(counts), {"pin": (49, 75)})

    def test_warming_up_and_peaks_are_no_leak(self):
        counts = samples(d=lambda i: 10 * min(i, 30), hold=lambda i: 900 if i == 90 else 5)
        self.assertEqual(growth.growing_kinds(counts), {})

    def test_a_total_that_keeps_rising_is_a_leak(self):
        self.assertTrue(growth.grows("RSS in MiB", [70 + i // 2 for i in range(ROUNDS)]))
        self.assertFalse(growth.grows("RSS in MiB", [70 + min(i, 20) for i in range(ROUNDS)]))


if __name__ == "__main__":
    unittest.main()
