#!/usr/bin/env python3
"""Gives the commands of the runbooks and the flags of the Terraform module to the etcd in PATH."""

import json
import pathlib
import re
import shlex
import subprocess
import sys
import tempfile
import unittest

from testbed import REPO, etcd_command, free_port, run, wait_for
from testbed.etcd import restore_program

sys.dont_write_bytecode = True
sys.path.append(str(REPO / "deploy/terraform/boot"))
import etcd_setup  # noqa: E402

VERSION = etcd_setup.version_of(pathlib.Path("etcd"))


class EtcdCommands(unittest.TestCase):
    def assert_accepted(self, *flags):
        """etcd parses all flags before it prints its version."""
        done = run(["etcd", *flags, "--version"], check=False)
        self.assertEqual(done.returncode, 0, done.stdout[:200])

    def test_the_modules_flags(self):
        for compacts in (False, True):
            member = etcd_setup.Member({"volume_id": "vol-1", "restored": False, "member": "etcd0", "token": "t",
                                        "addresses": {"etcd0": "127.0.0.1"}, "quota_bytes": 4 << 30,
                                        "auto_compaction": compacts})
            flags = [f"--{flag}={value}" for flag, value in member._flags(VERSION).items()]
            self.assert_accepted(*flags)
            self.assertEqual([flag for flag in flags if "compaction" in flag],
                             ["--auto-compaction-retention=5m"] * compacts)

    def test_the_flag_of_the_corruption_check(self):
        row = {(3, 4): r"3\.4", (3, 5): r"3\.5"}.get(VERSION[:2], r"From 3\.6")
        text = (REPO / "docs/runbooks/etcd.md").read_text()
        self.assert_accepted(re.search(rf"^\| {row}[^|]*\| `(--\S+)`", text, re.M)[1])

    def test_the_restore_of_a_snapshot(self):
        directory = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        text = (REPO / "docs/runbooks/backup-and-restore.md").read_text().replace("\\\n", "")
        program, *arguments = shlex.split(re.search(r"^ +(\w+ snapshot restore .*)", text, re.M)[1])
        self.assertEqual(program, "etcdutl")
        url = f"http://127.0.0.1:{free_port()}"
        etcd = self.enterContext(subprocess.Popen(
            etcd_command(directory / "old", url, f"http://127.0.0.1:{free_port()}"), stderr=subprocess.DEVNULL))
        self.addCleanup(etcd.kill)
        etcdctl = ["etcdctl", "--endpoints", url]
        wait_for("etcd", lambda: run([*etcdctl, "put", "key", "value"], check=False).returncode == 0)
        run([*etcdctl, "snapshot", "save", "etcd.db"], cwd=directory)
        arguments[arguments.index("--data-dir") + 1] = "restored"
        run([restore_program(), *arguments], cwd=directory)
        status = subprocess.run([restore_program(), "snapshot", "status", "-w", "json", "restored/member/snap/db"],
                                cwd=directory, capture_output=True, check=True)
        self.assertEqual(json.loads(status.stdout)["revision"], 2)


if __name__ == "__main__":
    unittest.main()
