#!/usr/bin/env python3
"""The FUSE requests that common calls cost, and the mount option localflocks."""

import collections
import fcntl
import json
import os
import re
import signal
import time

import testbed
from lock_agents import KINDS, S, X, Agent

FILES = 50
COUNT = re.compile(r'^etcfs_fuse_request_seconds_count\{[^}]*operation="(\w+)"[^}]*\} (\d+)', re.M)


class Requests(testbed.Case):
    nodes = ("a",)

    @classmethod
    def set_up_nodes(cls, bed):
        super().set_up_nodes(bed)
        bed.mount("local", "-o", "localflocks")

    def setUp(self):
        self.dir = self.a / self._testMethodName
        self.local = self.bed.mountpoint("local") / self._testMethodName
        self.dir.mkdir()

    def agent(self):
        agent = Agent(None)
        self.addCleanup(agent.end, signal.SIGKILL)
        return agent

    def counts(self, node):
        host, port = self.bed.metrics_addresses[node]
        text = testbed.http_get(port, "/metrics", host)
        return collections.Counter({name: int(n) for name, n in COUNT.findall(text)})

    def cost(self, node, work):
        before = self.counts(node)
        work()
        return self.counts(node) - before

    def test_lock_calls_and_read_only_closes(self):
        (self.dir / "f").touch()

        def work(directory, flags):
            for _ in range(FILES):
                fd = os.open(directory / "f", flags)
                fcntl.flock(fd, fcntl.LOCK_SH)
                fcntl.lockf(fd, fcntl.LOCK_SH)
                os.close(fd)

        for node, directory, flags, locks, flushes in (("a", self.dir, os.O_RDONLY, 2 * FILES, FILES),
                                                       ("local", self.local, os.O_RDONLY, 0, 0),
                                                       ("local", self.local, os.O_RDWR, 0, FILES)):
            cost = self.cost(node, lambda: work(directory, flags))
            self.assertEqual((FILES, locks, flushes), (cost["open"], cost["setlkw"], cost["flush"]), node)

    def test_local_locks_exclude_only_this_node(self):
        self.assertIn("localflocks", self.bed.log("node-local").read_text())
        self.assertNotIn("localflocks", self.bed.log("node-a").read_text())
        for kind in KINDS:
            (self.dir / kind).touch()
            holder, other = self.agent(), self.agent()
            self.assertTrue(holder.lock(holder.open(self.local / kind, os.O_RDWR), kind, X))
            self.assertFalse(other.lock(other.open(self.local / kind, os.O_RDWR), kind, X), kind)
            self.assertTrue(other.lock(other.open(self.dir / kind, os.O_RDWR), kind, X), kind)

    def check_close_of_a_reader_unlocks(self, path):
        holder, other = self.agent(), self.agent()
        reader, wanted = holder.open(path, os.O_RDONLY), other.open(path, os.O_RDWR)
        holder.dup(reader)  # no RELEASE follows the close
        self.assertTrue(holder.lock(reader, "posix", S))
        self.assertFalse(other.lock(wanted, "posix", X))
        holder.close(reader)
        self.assertTrue(other.lock(wanted, "posix", X))
        holder.end()
        other.end()

    def test_closing_a_read_only_descriptor_releases_posix_locks(self):
        (self.dir / "f").touch()
        self.check_close_of_a_reader_unlocks(self.dir / "f")
        self.check_close_of_a_reader_unlocks(self.local / "f")

    def test_a_reload_does_not_change_localflocks(self):
        config = self.bed.dir / "c.toml"
        settings = {"etcd": self.bed.endpoints, "fs": self.bed.fs, "device": str(self.bed.device), "node": "node-c",
                    "mountpoint": str(self.bed.mountpoint("c"))}
        text = "".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items())
        config.write_text(text)
        point = self.bed.mount_by("c", [testbed.bin_dir() / "etcfs", "--foreground", "--config", config])
        config.write_text(text + "localflocks = true\n")
        self.bed.signal("c", signal.SIGUSR2)
        self.bed.wait_for_log("c", "localflocks takes effect at the next mount")
        (point / "f").touch()
        self.check_close_of_a_reader_unlocks(point / "f")

    def test_a_second_pass_over_a_directory_needs_no_request_per_name(self):
        for i in range(FILES):
            (self.dir / str(i)).write_text("data")

        parent = os.open(self.dir, os.O_PATH)  # the nodes share the root, whose names are not cached
        self.addCleanup(os.close, parent)

        def visit(action):
            for name in os.listdir(self.dir):
                action(name, dir_fd=parent)

        def read(name, dir_fd):
            with open(os.open(name, os.O_RDONLY, dir_fd=dir_fd), "rb") as file:
                file.read()

        visit(os.stat)
        visit(read)
        for pause in (0, 1.2):  # after READs, and after the names have expired
            time.sleep(pause)
            cost = self.cost("a", lambda: visit(os.stat))
            self.assertLess(cost["lookup"] + cost["getattr"], FILES // 5, cost)


if __name__ == "__main__":
    testbed.main()
