#!/usr/bin/env python3
"""Nodes come and go while others work: nothing fails, and a node that has left has left nothing behind."""

import os
import sys
import time

import testbed
from test_etcd_troubles import Worker


class JoinLeave(testbed.Case):
    nodes = ("a", "b")

    def test_a_third_node_comes_and_goes_under_load(self):
        (self.a / "shared").mkdir()
        workers = [Worker(top, node) for node, top in (("a", self.a), ("b", self.b))]
        for w in workers:
            w.start()
        slowest = 0.0
        try:
            for turn in range(4):
                c = self.bed.mount("c")
                guest = Worker(c, f"c{turn}")
                guest.start()
                testbed.wait_for("the third node's work", lambda: guest.ended >= 60 or guest.error is not None, 120)
                guest.finish()
                self.assertIsNone(guest.error)
                data = os.urandom(3_000_000)
                (c / "shared" / f"last{turn}").write_bytes(data)  # not synced
                self.bed.umount("c")
                begin = time.monotonic()
                self.assertEqual(data, (self.a / "shared" / f"last{turn}").read_bytes())
                for path, content in guest.made.items():
                    self.assertEqual(content, (self.b / path).read_bytes(), path)
                slowest = max(slowest, time.monotonic() - begin)
                left = self.bed.etcdctl("get", "--prefix", f"/etcfs/{self.bed.fs}/", "--keys-only").stdout.splitlines()
                kinds = {key.split("/")[3] for key in left if "/node-c" in key}
                self.assertLessEqual(kinds, {"epoch", "seq", "freed"}, kinds)
                status = {n["name"]: n for n in self.bed.status()["nodes"]}
                self.assertEqual("left", status["node-c"]["state"])
        finally:
            for w in workers:
                w.finish()
        for w in workers:
            self.assertIsNone(w.error)
        print(f"all that c had made was read within {slowest:.2f} s of its end; longest turn of "
              f"a {workers[0].longest:.3f} s, b {workers[1].longest:.3f} s", file=sys.stderr)
        for node in self.nodes:  # nobody had to wait for the TTL
            self.assertNotIn("fenced a silent node", self.bed.log(f"node-{node}").read_text())


if __name__ == "__main__":
    testbed.main()
