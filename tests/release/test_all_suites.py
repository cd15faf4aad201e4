#!/usr/bin/env python3
"""Runs all_suites.py in a repository whose ./dev only records its arguments."""

import re
import shutil
import signal
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import all_suites
from testbed import wait_for

DEV = """#!/bin/sh
echo "$*" >>build/calls
[ ! -f "build/$1" ] || . "build/$1"
"""
CLEANS_UP = "trap 'touch build/cleaned; exit' INT; touch build/began; while [ -d build ]; do sleep 0.1; done"


class AllSuites(unittest.TestCase):
    def setUp(self):
        self.top = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for directory in ("tests/release", "build"):
            (self.top / directory).mkdir(parents=True)
        self.command = [sys.executable, shutil.copy(all_suites.__file__, self.top / "tests/release")]
        (self.top / "dev").write_text(DEV)
        (self.top / "dev").chmod(0o755)
        (self.top / ".gitignore").write_text("/build/\n")
        self.git("init", "-q")
        self.git("add", ".")
        self.commit()

    def git(self, *arguments):
        subprocess.check_call(["git", "-c", "user.name=t", "-c", "user.email=t@example.invalid", *arguments],
                              cwd=self.top)

    def commit(self):
        self.git("commit", "-q", "--allow-empty", "-m", "Change")

    def start(self, *arguments, status):
        """Returns the commands that ran, and each row's result and number of failures."""
        calls = self.top / "build/calls"
        calls.write_text("")
        done = subprocess.run([*self.command, *arguments], capture_output=True, text=True)
        self.assertEqual(status, done.returncode, done.stderr)
        self.errors = done.stderr
        rows = re.findall(r"^(\S+) +(\w+|not run) +\d+\.\d +(\d+)", done.stdout, re.M)
        return calls.read_text().splitlines(), {name: (result, int(failures)) for name, result, failures in rows}

    def test_only_unfinished_suites_run_again_and_failures_stay_on_record(self):
        (self.top / "build/lint").write_text("exit 3")
        self.assertEqual((["lint", "test"], {"lint": ("failed", 1), "test": ("passed", 0)}),
                         self.start("lint", "test", status=1))
        (self.top / "build/lint").unlink()
        self.assertEqual(([], {"lint": ("failed", 1)}), self.start("lint", "--table", status=1))
        self.assertEqual((["lint"], {"lint": ("passed", 1), "test": ("passed", 0)}),
                         self.start("lint", "test", status=0))
        self.commit()
        self.assertEqual((["lint"], {"lint": ("passed", 0)}), self.start("lint", status=0))

    def test_an_interrupted_suite_cleans_up_and_is_resumed(self):
        (self.top / "build/test").write_text(CLEANS_UP)
        with subprocess.Popen([*self.command, "lint", "test"], stdout=subprocess.PIPE, text=True) as process:
            wait_for("the suite to begin", (self.top / "build/began").exists)
            process.send_signal(signal.SIGTERM)
            self.assertRegex(process.stdout.read(), r"\ntest +unfinished")
        self.assertEqual((130, True), (process.returncode, (self.top / "build/cleaned").exists()))
        (self.top / "build/test").unlink()
        self.assertEqual(["test"], self.start("lint", "test", status=0)[0])

    def test_an_interrupt_during_the_start_of_a_suite_reaches_it(self):
        class Interrupted(subprocess.Popen):
            def __enter__(process):
                wait_for("the suite to begin", (self.top / "build/began").exists)
                signal.raise_signal(signal.SIGINT)
                return process

        (self.top / "build/test").write_text(CLEANS_UP)
        self.addCleanup(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.default_int_handler))
        with mock.patch("subprocess.Popen", Interrupted), self.assertRaises(KeyboardInterrupt):
            all_suites.execute(["./dev", "test"], self.top, self.top / "build/log")
        self.assertTrue((self.top / "build/cleaned").exists())

    def test_two_runs_share_the_suites_and_keep_both_results(self):
        (self.top / "build/lint").write_text("touch build/began; while [ -f build/began ]; do sleep 0.1; done")
        with subprocess.Popen([*self.command, "lint"], stdout=subprocess.DEVNULL):
            wait_for("the suite to begin", (self.top / "build/began").exists)
            try:
                self.assertEqual((["test"], {"lint": ("unfinished", 0), "test": ("passed", 0)}),
                                 self.start("lint", "test", status=1))
            finally:
                (self.top / "build/began").unlink()
        self.assertEqual([], self.start("lint", "test", status=0)[0])

    def test_the_soak_accepts_its_arguments(self):
        for name, command in all_suites.suites({}).items():
            if name.startswith("soak"):
                subprocess.check_call([sys.executable, "-c", "import run; run.parse_arguments()", *command[3:]],
                                      cwd=all_suites.TOP / "tests/soak")

    def test_a_changed_tree_gets_no_result(self):
        (self.top / "build/lint").write_text("touch new")
        self.assertEqual((["lint"], {"lint": ("unfinished", 0)}), self.start("lint", status=2))
        self.assertEqual(([], {}), self.start("lint", status=2))
        self.assertIn("?? new", self.errors)

    def test_every_suite_runs_and_a_missing_checkout_is_no_pass(self):
        calls, rows = self.start("--proxmox", self.top, status=1)
        offered = set(re.findall(r"^suite_(\w+)\(\)", (all_suites.TOP / "dev").read_text(), re.M))
        self.assertEqual(offered, {call.split()[1] for call in calls if call.startswith("suite ")})
        self.assertEqual({"pjdfstest", "xfstests"}, {name for name in rows if rows[name][0] != "passed"})


if __name__ == "__main__":
    unittest.main()
