#!/usr/bin/env python3
"""Starts the demo, types the commands of docs/tutorial.md into one shell, and compares their output with the page."""

import os
import re
import sys
import unittest

import testbed
from testbed import cleanup, guides


class Tutorial(unittest.TestCase):
    def test_each_command_prints_what_the_page_shows(self):
        directory = testbed.beds_root().resolve() / f"etcfs-tutorial-{os.getpid()}"
        self.addCleanup(os.close, cleanup.start_janitor(directory, testbed.Case.deadline_s))

        def demo(*words, check=True):
            return testbed.run([sys.executable, testbed.REPO / "tests/e2e/demo.py", *words], check=check,
                               env={**os.environ, "ETCFS_DEMO_DIR": str(directory)})

        self.assertIn("docs/tutorial.md", demo("start").stdout.splitlines()[-1])
        for cause, *words in (("node-a is mounted already", "mount", "node-a"), ("no node 'c'", "kill", "c")):
            refused = demo(*words, check=False)
            self.assertEqual(1, refused.returncode)
            self.assertIn(cause, refused.stdout)

        commands = guides.transcript("tutorial", {"/tmp/etcfs-demo": str(directory)})
        page = (testbed.REPO / "docs/tutorial.md").read_text()
        self.assertEqual(page.count("\n$ "), len(commands), "a console block has no step marker")
        script = "".join(f"{command.line}\nprintf '\\0%d\\0' $?\n" for command in commands)
        printed = testbed.run(["bash", "-c", script], timeout=400, cwd=directory, env={**os.environ, "LC_ALL": "C"})
        results = re.findall(r"([^\0]*)\0(\d+)\0", re.sub(r"etcfsctl: waiting for .*\n", "", printed.stdout))
        self.assertEqual(len(commands), len(results), printed.stdout)
        for command, (output, status) in zip(commands, results):
            self.assertTrue(command.matches(output), f"$ {command.line}\n{output}The page shows:\n{command.output}")
            self.assertTrue(output or status == "0", f"$ {command.line}\nfailed silently with status {status}")
        self.assertFalse(directory.exists())
        self.assertEqual([], testbed.loops_under(directory))

    def test_an_ellipsis_hides_only_a_part_of_one_line(self):
        command = guides.Command("nodes", "a  fenced  ...\n")
        self.assertTrue(command.matches("a fenced\t2 host\n"))
        for other in ("a alive 2\n", "a fenced 2\nan error\n", ""):
            self.assertFalse(command.matches(other))


if __name__ == "__main__":
    testbed.main()
