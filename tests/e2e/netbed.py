"""A testbed whose etcd members and nodes are hosts of their own: each a network namespace with an address
on one bridge. What is mounted is seen by everybody, only the network is apart.

The network is recorded in the bed's directory before it is made, so that whoever takes down the
bed takes it down too.
"""

import itertools
import os
import random
import time

import testbed
from testbed import BedError, recorded_pid, reap, run, tail

CLIENT_PORT, PEER_PORT = 2379, 2380


class NetBed(testbed.Testbed):
    """Testbed on a bridge of its own. Nodes and members get their namespaces when they are started."""

    numbers = itertools.count()  # of the beds of this process

    def __init__(self, *args, **kw):
        super().__init__(*args, **kw)
        self.tag = f"{os.getpid() & 0xffffff:x}{'ghijklmnopqrstuvwxyz'[next(NetBed.numbers)]}"
        self.bridge = f"etcfs{self.tag}"
        self.subnet = f"10.{random.randrange(1, 255)}.{random.randrange(1, 255)}"
        self.hosts = {}  # name -> address
        self.record("link", self.bridge)
        run(["ip", "link", "add", self.bridge, "type", "bridge"])
        run(["ip", "addr", "add", f"{self.subnet}.1/24", "dev", self.bridge])
        run(["ip", "link", "set", self.bridge, "up"])

    def record(self, kind, name):
        with open(self.dir / "network", "a") as f:
            f.write(f"{kind} {name}\n")

    def namespace(self, host):
        return f"etcfs{self.tag}-{host}"

    def add_host(self, host):
        """A namespace with an address; the same one if it is there. Returns the address."""
        if host in self.hosts:
            return self.hosts[host]
        space, link = self.namespace(host), f"ef{self.tag}{len(self.hosts)}"
        address = f"{self.subnet}.{len(self.hosts) + 2}"
        self.record("netns", space)
        run(["ip", "netns", "add", space])
        run(["ip", "link", "add", link, "type", "veth", "peer", "name", "eth0", "netns", space])
        run(["ip", "link", "set", link, "master", self.bridge, "up"])
        run(["ip", "-n", space, "addr", "add", f"{address}/24", "dev", "eth0"])
        for device in ("lo", "eth0"):
            run(["ip", "-n", space, "link", "set", device, "up"])
        self.hosts[host] = address
        return address

    def on_host(self, host, argv):
        """The command in the host's network, and in everybody's mounts (`ip netns exec` has its own)."""
        self.add_host(host)
        return ["nsenter", f"--net=/run/netns/{self.namespace(host)}", "--", *argv]

    # -- etcd --

    def start_etcd(self, members=1):
        self.ports = [(CLIENT_PORT, PEER_PORT)] * members
        self.members = [self.add_host(f"etcd{i}") for i in range(members)]
        for i in range(members):
            self.start_member(i)
        for i in range(members):
            self.wait_member(i)

    def start_member(self, i):
        client, peer = (f"http://{self.members[i]}:{port}" for port in self.ports[i])
        cluster = ",".join(f"m{j}=http://{m}:{PEER_PORT}" for j, m in enumerate(self.members))
        return self.spawn(f"etcd-{i}", self.on_host(f"etcd{i}", [
            "etcd", "--name", f"m{i}", "--data-dir", self.dir / f"etcd-{i}",
            "--listen-client-urls", client, "--advertise-client-urls", client,
            "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
            "--initial-cluster", cluster, "--initial-cluster-token", self.dir.name,
            "--logger", "zap", "--log-level", "warn", *self.etcd_args]))

    def wait_member(self, i, seconds=30):
        deadline = time.monotonic() + seconds
        while True:
            try:
                if "true" in testbed.http_get(CLIENT_PORT, "/health", host=self.members[i]):
                    return
            except OSError:
                pass
            if recorded_pid(self.dir / "pids" / f"etcd-{i}") is None or time.monotonic() > deadline:
                raise BedError(f"etcd member {i} does not start\n{tail(self.log(f'etcd-{i}'))}")
            reap()
            time.sleep(0.05)

    @property
    def endpoints(self):
        return ",".join(f"{m}:{CLIENT_PORT}" for m in self.members)

    # -- nodes --

    def address_of(self, node):
        return self.add_host(f"node-{node}")

    def mount_argv(self, node, *args, **kw):
        return [str(a) for a in self.on_host(f"node-{node}", super().mount_argv(node, *args, **kw))]
