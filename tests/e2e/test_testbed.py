#!/usr/bin/env python3
"""The test bed's own checks fail when they should."""

import http.server
import io
import os
import pathlib
import signal
import subprocess
import tempfile
import threading
import unittest
import unittest.mock

import testbed
from testbed import node_logs, scraper

PAGE = '# HELP etcfs_suspended Text.\n# TYPE etcfs_suspended gauge\netcfs_suspended{node="a"} 0\n'


class Logs(unittest.TestCase):
    def setUp(self):
        self.dir = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.logs = node_logs.NodeLogs(self.dir)

    def problems(self, line, expected=None, node="a"):
        if expected:
            self.logs.expect(node_logs.Expected("a", expected))
        with open(self.dir / f"node-{node}", "a") as log:
            print(line, file=log)
        return self.logs.problems(timeout_s=0)

    def test_an_expectation_covers_one_test(self):
        self.assertEqual([], self.problems("T E lost n=1", "lost"))
        self.assertEqual(["unexpected in the log of node-a: T E lost n=2"], self.problems("T E lost n=2"))

    def test_an_expected_error_must_occur(self):
        self.assertEqual(["node-a did not log the error: lost"], self.problems("T W lost", "lost"))

    def test_message_and_node_must_match(self):
        self.assertEqual(2, len(self.problems("T E lost everything n=1", "lost")))
        self.assertEqual(2, len(self.problems("T E lost", "lost", node="b")))

    def test_a_crash_cannot_be_expected(self):
        for text in ("assertion failed: x", "ERROR: LeakSanitizer", "a.cc:1: runtime error: x", "died signal=11"):
            for line in (text, f"T E {text}"):
                self.assertIn(f"unexpected in the log of node-a: {line}", self.problems(line, text))


class Skips(unittest.TestCase):
    @testbed.etcfs_only
    def test_a_skip_fails_only_in_ci(self):
        for ci, successful in (("true", False), ("", True)):
            runner = unittest.TextTestRunner(io.StringIO(), resultclass=testbed.Result)
            with unittest.mock.patch.dict(os.environ, CI=ci):
                result = runner.run(unittest.FunctionTestCase(lambda: self.skipTest("reason")))
            self.assertEqual(successful, result.wasSuccessful())


class Scrapes(unittest.TestCase):
    def setUp(self):
        self.enterContext(unittest.mock.patch.multiple(scraper, TIMEOUT_S=3, PAUSES_S=(0.01,)))
        self.process = self.enterContext(subprocess.Popen(["sleep", "600"]))
        self.addCleanup(self.process.kill)

    def failure(self, *replies):
        """Each reply is a function that returns a page, or None to close the connection."""
        pending = iter(replies)

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                if page := next(pending, lambda: None)():
                    self.wfile.write(f"HTTP/1.0 200 OK\r\nContent-Length: {len(page)}\r\n\r\n{page}".encode())

        server = self.enterContext(http.server.HTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=server.serve_forever).start()
        self.addCleanup(server.shutdown)
        return scraper.scrape_until_exit(self.process.pid, *server.server_address)

    def test_malformed_pages(self):
        for page in (PAGE[:-1], PAGE + PAGE, PAGE + "other 1\n", PAGE.replace(" 0", " nan"), PAGE.replace('"a"', "a")):
            self.assertIsInstance(self.failure(lambda: page), scraper.Malformed, page)

    def test_a_running_process_must_reply(self):
        self.assertIsInstance(self.failure(lambda: PAGE), ConnectionError)

    def test_a_killed_process_need_not_reply(self):
        self.assertIsNone(self.failure(lambda: PAGE, self.process.kill))

    def test_a_stopped_process_need_not_reply(self):
        self.assertIsNone(self.failure(lambda: PAGE, lambda: self.process.send_signal(signal.SIGSTOP),
                                       self.process.kill))


if __name__ == "__main__":
    testbed.main()
