#!/usr/bin/env python3
"""The port on which nodes reach each other: when it is open, where, and what doctor says about it."""

import json
import pathlib
import re
import sys

import testbed
from testbed import netbed, run

REACHED = [("ok", "this host reaches 2 of 2 nodes")]


class PeerChannel(testbed.Case):
    nodes = ("a", "b")
    bed_class = netbed.NetBed
    mkfs_args = ("--no-features",)

    def addresses(self):
        nodes = json.loads(self.bed.ctl("nodes", "--json").stdout)["nodes"]
        return {node["name"]: node.get("address") for node in nodes}

    def doctor(self):
        checks = json.loads(self.bed.ctl("doctor", "--json", check=False).stdout)["checks"]
        return [(check["result"], check["detail"]) for check in checks if check["name"] == "peer-channel"]

    def listening(self, node):
        """The node's ports, apart from that of its metrics."""
        sockets = run(self.bed.on_host(f"node-{node}", ["ss", "-Hltn"])).stdout
        found = {line.split()[3] for line in sockets.splitlines()}
        return found - {"%s:%d" % tuple(self.bed.metrics_addresses[node])}

    def metric(self, node, name):
        host, port = self.bed.metrics_addresses[node]
        page = testbed.http_get(port, "/metrics", host)
        return int(re.search(rf"^etcfs_{name}{{.*}} (\d+)$", page, re.M)[1])

    def mount_b(self, *args):
        self.bed.umount("b")
        self.bed.mount("b", *args)

    def test_from_the_upgrade_on(self):
        a, b = (self.bed.address_of(f"node-{node}") for node in "ab")
        self.assertEqual((set(), set()), (self.listening("a"), self.listening("b")))
        self.assertEqual([("warning", "the feature is off, so shared work is slower")], self.doctor())

        self.bed.ctl("upgrade")
        self.eventually(({f"{a}:24400"}, {f"{b}:24400"}), lambda: (self.listening("a"), self.listening("b")))
        self.eventually({"node-a": f"{a}:24400", "node-b": f"{b}:24400"}, self.addresses)
        self.assertEqual(REACHED, self.doctor())
        self.eventually(1, lambda: self.metric("a", "peer_connections_refused_total"))  # doctor has no key
        self.assertRegex(run([testbed.bin_dir() / "etcfsctl", "top", "-i", "100ms", self.a]).stdout,
                         r"\nPeers +\d connected, 0 unreachable")

        with self.subTest("a new serving process publishes its own key"):
            self.bed.kill_serving("b")
            (self.b / "f").write_text("restarted")
            self.eventually(REACHED, self.doctor)

        with self.subTest("a firewall costs no function"):
            run(self.bed.on_host("node-b", ["nft", "add table inet chaos; add chain inet chaos input "
                                            "{ type filter hook input priority 0; }; "
                                            "add rule inet chaos input tcp dport 24400-24463 counter drop"]))
            self.assertEqual([("warning", f"node-b is unreachable from this host at {b}:24400: "
                               "cannot connect: timed out")], self.doctor())
            self.assertEqual("restarted", (self.a / "f").read_text())
            self.assertGreater(netbed.heal(self.bed, "node-b"), 0)

        with self.subTest("options"):
            self.mount_b("-o", "peer-address=127.0.0.1,peer-ports=7000-7001")
            self.assertEqual({"127.0.0.1:7000"}, self.listening("b"))
            self.mount_b("-o", "nopeer-channel")
            self.assertEqual((set(), 0), (self.listening("b"), self.metric("b", "peer_channel_listening")))
            self.assertEqual([("warning", "node-b has no channel, so work shared with it is slower")], self.doctor())

        with self.subTest("a node that cannot listen mounts, and keeps trying"):
            later = f"{self.bed.subnet}.200"
            self.mount_b("--peer-address", later)
            self.bed.wait_for_log("b", f"so shared work is slower why=cannot listen on {later}:24400")
            self.assertEqual("restarted", (self.b / "f").read_text())
            run(self.bed.on_host("node-b", ["ip", "addr", "add", f"{later}/24", "dev", "eth0"]))
            self.eventually(REACHED, self.doctor)

        with self.subTest("doctor warns of a loopback address among several hosts"):
            self.bed.umount("b")
            rename_host = ["unshare", "--uts", sys.executable, "-c", "import os, socket, sys; "
                           "socket.sethostname('elsewhere'); os.execvp(sys.argv[1], sys.argv[1:])"]
            self.bed.mount_by("b", rename_host + self.bed.mount_argv("b", "--foreground", "--peer-address=127.0.0.1"))
            self.eventually([("warning", "node-b listens on the loopback address 127.0.0.1:24400")], self.doctor)

        with self.subTest("an etcd endpoint on loopback does not decide the address"):
            self.bed.umount("b")
            host, port = self.bed.endpoints.split(",")[0].removeprefix("http://").split(":")
            forwarder = pathlib.Path(__file__).with_name("forwarder.py")
            relay = [sys.executable, forwarder, 2379, port, "127.0.0.1", host]
            self.bed.spawn("link", self.bed.on_host("node-b", relay))
            self.eventually({"127.0.0.1:2379"}, lambda: self.listening("b"))
            argv = self.bed.mount_argv("b", "--foreground")
            argv[argv.index("--etcd") + 1] = f"127.0.0.1:2379,{host}:{port}"
            self.bed.mount_by("b", argv)
            self.assertEqual({"127.0.0.1:2379", f"{b}:24400"}, self.listening("b"))
            self.bed.kill_serving("b")
            (self.b / "f").write_text("restarted again")
            self.eventually(REACHED, self.doctor)
            self.assertEqual(f"{b}:24400", self.addresses()["node-b"])


if __name__ == "__main__":
    testbed.main()
