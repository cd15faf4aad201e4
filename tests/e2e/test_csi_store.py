#!/usr/bin/env python3
"""Runs csi_store_test.cc on a mount with and without the feature `volumes`."""

import os

import testbed


@testbed.etcfs_only
class WithVolumes(testbed.Case):
    suite = "StoreWithVolumes"

    def test_the_store(self):
        output = testbed.run([testbed.bin_dir() / "e2e_csi_store", "--gtest_brief=1",
                              f"--gtest_filter=AnyStore.*:{self.suite}.*"],
                             env={**os.environ, "ETCFS_TEST_MOUNT": str(self.a)}).stdout
        self.assertIn("from 2 test suites ran", output)


class WithoutVolumes(WithVolumes):
    suite = "PlainStore"
    mkfs_args = ("--no-features",)


if __name__ == "__main__":
    testbed.main()
