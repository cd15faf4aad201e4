#!/usr/bin/env python3
"""Which versions of etcd the Terraform module's boot script accepts, and the flags that it gives them."""

import pathlib
import sys
import tempfile
import unittest
from unittest import mock

from testbed import REPO

sys.dont_write_bytecode = True
sys.path.append(str(REPO / "deploy/terraform/boot"))
import etcd_setup  # noqa: E402
import instance  # noqa: E402

SETTINGS = {"volume_id": "vol-1", "restored": False, "member": "etcd0", "addresses": {"etcd0": "127.0.0.1"},
            "token": "t", "quota_bytes": 1 << 30, "auto_compaction": False, "metadata_uids": None}


class Proceeds(Exception):
    """The setup has accepted the program."""


class Versions(unittest.TestCase):
    def set_up(self, version, allow_unsafe_etcd=False):
        program = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()), "etcd")
        program.write_text(f"#!/bin/sh\necho 'etcd Version: {version}'\n")
        program.chmod(0o755)
        member = etcd_setup.Member({**SETTINGS, "allow_unsafe_etcd": allow_unsafe_etcd})
        with (mock.patch.object(etcd_setup, "firewall"), mock.patch.object(member, "_install", return_value=program),
              mock.patch.object(etcd_setup, "instance", **{"attempt.side_effect": Proceeds})):
            member.set_up(rejoin=False)

    def test_an_unsafe_version_needs_the_option(self):
        for version in ("3.3.99", "3.4.23", "3.4.41", "3.5.27", "3.6.8"):
            with self.subTest(version):
                self.assertRaisesRegex(instance.SetupError, f"etcd {version} can return stale", self.set_up, version)
                self.assertRaises(Proceeds, self.set_up, version, allow_unsafe_etcd=True)

    def test_the_advised_versions_are_accepted(self):
        self.assertIn("Use 3.4.42, 3.5.28, 3.6.9 or later", (REPO / "docs/runbooks/etcd.md").read_text())
        for version in ("3.4.42", "3.5.28", "3.6.9", "3.7.0"):
            with self.subTest(version):
                self.assertRaises(Proceeds, self.set_up, version)

    def test_another_program_is_refused(self):
        self.assertRaisesRegex(instance.SetupError, "is not etcd", self.set_up, "unknown")

    def test_the_log_is_bounded_and_the_members_are_compared(self):
        for version, check in (((3, 4, 42), "experimental-corrupt-check-time=12h"),
                               ((3, 5, 4), "experimental-corrupt-check-time=12h"),
                               ((3, 5, 30), "experimental-compact-hash-check-enabled=true"),
                               ((3, 6, 9), "feature-gates=CompactHashCheck=true")):
            flags = [f"{name}={value}" for name, value in etcd_setup.Member(SETTINGS)._flags(version).items()]
            self.assertEqual(["snapshot-count=10000", check],
                             [flag for flag in flags if "snapshot" in flag or "check" in flag.lower()])


if __name__ == "__main__":
    unittest.main()
