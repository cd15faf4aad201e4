#!/usr/bin/env python3
"""Starts the demo, types the commands of docs/tutorial.md into one shell, and compares their output with the page."""

import json
import os
import re
import ssl
import sys
import unittest
from http.client import HTTPSConnection

import testbed
from testbed import cleanup, guides


class Tutorial(unittest.TestCase):
    def assert_only_root_has_control(self, directory):
        self.assertEqual([0, 0, 0, 0], [(directory / name).stat().st_mode & 0o077
                                        for name in ("keys", "disk.img", "log", "etcd-0")])
        for node in "ab":
            flags = os.ST_NOSUID | os.ST_NODEV
            self.assertEqual(flags, os.statvfs(directory / "mnt" / node).f_flag & flags)
        context = ssl.create_default_context(cafile=directory / "keys/cert.pem")
        context.maximum_version = ssl.TLSVersion.TLSv1_2  # the refusal is then part of the handshake
        (client_and_peer_port,) = json.loads((directory / "etcd.json").read_text())
        for port in client_and_peer_port:
            with self.assertRaisesRegex(ssl.SSLError, "alert (bad certificate|handshake failure)"):
                HTTPSConnection("127.0.0.1", port, context=context).connect()

    def test_each_command_prints_what_the_page_shows(self):
        directory = testbed.beds_root().resolve() / f"etcfs-tutorial-{os.getpid()}"
        self.addCleanup(os.close, cleanup.start_janitor(directory, testbed.Case.deadline_s))

        def demo(*words, check=True):
            return testbed.run([sys.executable, testbed.REPO / "tests/e2e/demo.py", *words], check=check,
                               env={**os.environ, "ETCFS_DEMO_DIR": str(directory)})

        self.assertIn("docs/tutorial.md", demo("start").stdout.splitlines()[-1])
        self.assert_only_root_has_control(directory)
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
