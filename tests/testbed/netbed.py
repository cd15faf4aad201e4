"""A testbed whose etcd members and nodes are hosts of their own: each a network namespace with an address
on one bridge. What is mounted is seen by everybody, only the network is apart.

The network is recorded in the bed's directory before it is made, so that whoever takes down the
bed takes it down too.
"""

import itertools
import os
import random
import re

from . import network
from .bed import Testbed
from .commands import run


class NetBed(Testbed):
    """Testbed on a bridge of its own. Nodes and members get their namespaces when they are started."""

    numbers = itertools.count()  # of the beds of this process

    def __init__(self, *args, **kw):
        if not network.isolated:  # the bridge's subnet could shadow one of the host's
            network.isolate_network()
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

    def address_of(self, host):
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
        self.address_of(host)
        return ["nsenter", f"--net=/run/netns/{self.namespace(host)}", "--", *argv]


def cut(bed, host, others, ways=("input", "output"), packets="", verdict="drop"):
    """Drops what the host gets from (input) or sends to (output) the addresses, like a cable that is out.

    `packets` is a further condition and `verdict` another treatment, both in the syntax of nftables.
    """
    rules = ["add table inet chaos"]
    for way in ways:
        rules += [f"add chain inet chaos {way} {{ type filter hook {way} priority 0; }}",
                  f"add rule inet chaos {way} ip {'saddr' if way == 'input' else 'daddr'} "
                  f"{{ {', '.join(others)} }} {packets} counter {verdict}"]
    run(bed.on_host(host, ["nft", "; ".join(rules)]))


def heal(bed, host):
    """Ends the cut; returns how many packets it has dropped, the proof that there was one."""
    listed = run(bed.on_host(host, ["nft", "list", "ruleset"])).stdout
    dropped = sum(int(n) for n in re.findall(r"counter packets (\d+)", listed))
    run(bed.on_host(host, ["nft", "flush", "ruleset"]))
    return dropped
