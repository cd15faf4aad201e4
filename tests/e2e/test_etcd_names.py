#!/usr/bin/env python3
"""Nodes know etcd by host names, which do not resolve while it is away, like those of deleted pods."""

import os
import signal
import time

import testbed
from testbed import run

OLD, NEW = "127.0.0.2", "127.0.0.3"
NAMES = {"a": "one.test", "b": "one.test,two.test,three.test"}


class Names(testbed.Case):
    nodes = ()

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        for name, text in (("hosts", ""), ("resolv.conf", "nameserver 127.0.0.1\n")):
            (cls.bed.dir / name).write_text(text)
            run(["mount", "--bind", cls.bed.dir / name, f"/etc/{name}"])

    def setUp(self):
        self.resolve_to(OLD)
        self.serve_at(OLD)
        for node, names in NAMES.items():
            argv = [names if word == self.bed.endpoints else word for word in self.bed.mount_argv(node, "--foreground")]
            self.bed.mount_by(node, argv)

    def resolve_to(self, address):
        (self.bed.dir / "hosts").write_text(f"{address} one.test two.test three.test\n" if address else "")

    def serve_at(self, address):
        target = self.bed.endpoints.removeprefix("http://")
        run(["nft", f"table ip etcd; delete table ip etcd; table ip etcd {{ chain out {{ "
             f"type nat hook output priority -100; ip daddr {address} tcp dport 2379 dnat to {target}; }}; }}"])

    def outage(self, seconds, new_address):
        self.resolve_to(None)
        self.bed.stop_member(0)
        time.sleep(seconds)
        self.serve_at(new_address)
        self.bed.start_member(0)
        self.bed.wait_member(0)

    def expect_commits(self):
        for node in NAMES:
            run(["dd", "if=/dev/zero", f"of={self.bed.mountpoint(node) / node}", "count=1", "conv=fsync"], timeout=30)
            self.assertEqual(512, os.path.getsize(self.bed.mountpoint(node) / node))

    def test_a_new_address_is_found_after_many_failed_lookups(self):
        self.outage(30, NEW)
        self.resolve_to(NEW)
        time.sleep(8)  # gRPC's own lookups are about 17 seconds apart by now
        self.resolve_to(None)
        self.expect_commits()

    def test_a_refused_lookup_touches_no_closed_descriptor(self):
        trace = self.bed.dir / "shutdowns"
        ctl = [testbed.bin_dir() / "etcfsctl", "df", "--etcd", "none.test", "--fs", "none", "--timeout", "2"]
        self.assertEqual(1, run(["strace", "-f", "-e", "trace=shutdown", "-o", trace, *ctl], check=False).returncode)
        self.assertIn("exited with 1", trace.read_text())
        self.assertNotIn("EBADF", trace.read_text())

    def test_the_old_address_works_while_the_names_do_not_resolve(self):
        self.outage(3, OLD)
        self.expect_commits()

    def test_a_slow_member_stays_reachable_while_the_names_do_not_resolve(self):
        self.resolve_to(None)
        member = self.bed.member_pid(0)
        for _ in range(4):
            os.kill(member, signal.SIGSTOP)
            time.sleep(2)
            os.kill(member, signal.SIGCONT)
            self.expect_commits()


if __name__ == "__main__":
    testbed.isolate_network()
    testbed.main()
