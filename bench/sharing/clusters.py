"""A filesystem of the comparison with a varying number of nodes, and the delays between them."""

import contextlib
import os
import pathlib
import re
import socket
import statistics
import sys
import time

import testbed
from comparison.filesystems import ADDRESS, EtcFS, Filesystem
from sharing import link_delay
from sharing.clients import Figures
from testbed.sandbox import Sandbox

DEVICE_SIZE = "20G"  # MooseFS keeps deleted files for a day
DEADLINE_S = 24 * 3600
NODE_COUNTERS = {"handoffs": "etcfs_locks_given_up_total", "fuse_requests": "etcfs_fuse_request_seconds_count",
                 "peer_requests": "etcfs_peer_requests_served_total"}


def node_name(index: int) -> str:
    return "ab"[index] if index < 2 else f"n{index}"


def metrics_of(point: pathlib.Path) -> str:
    device = testbed.mounts_under(point)[0][1]  # a stat of the mount could move a lock
    with socket.socket(socket.AF_UNIX) as monitor:
        monitor.settimeout(30)
        monitor.connect(f"/run/etcfs/{device >> 20}:{device & 0xfffff}.sock")
        monitor.sendall(b"GET /metrics HTTP/1.0\r\n\r\n")
        with monitor.makefile() as reply:
            return reply.read()


class Cluster:
    def __init__(self, filesystem: Filesystem, beds: contextlib.ExitStack, etcd_delay_ms: float | None) -> None:
        self.filesystem = filesystem
        self.bed = filesystem.create_bed(beds, DEADLINE_S)
        filesystem.start(DEVICE_SIZE)
        if etcd_delay_ms:
            self._delay_etcd(etcd_delay_ms)
        filesystem.mount_first_node()
        self._nodes = [node_name(0)]

    def _delay_etcd(self, milliseconds: float) -> None:
        """Makes later clients of the test bed reach each member through a relay."""
        for member, (port, peer_port) in enumerate(self.bed.ports):
            self.bed.ports[member] = (testbed.free_port(), peer_port)
            self.bed.spawn(f"relay-{member}", [sys.executable, testbed.REPO / "bench/delay_relay.py",
                                               self.bed.ports[member][0], port, milliseconds])
            self.bed.wait_member(member)

    def resize(self, nodes: int) -> list[str]:
        """Returns the mount points. Idle nodes cost CPU time, so a run has no more than it needs."""
        while len(self._nodes) > nodes:
            self.filesystem.unmount(self._nodes.pop())
        while len(self._nodes) < nodes:
            self.filesystem.mount(name := node_name(len(self._nodes)))
            self._nodes.append(name)
        return [str(self.bed.mountpoint(node)) for node in self._nodes]

    def sync(self) -> None:
        """Keeps this filesystem's writeback out of the next one's run."""
        for node in self._nodes:
            testbed.syncfs(self.bed.mountpoint(node))

    def read_counters(self) -> Figures:
        """Commits include the nodes' heartbeats."""
        if not isinstance(self.filesystem, EtcFS):
            return {}
        text = "".join(metrics_of(self.bed.mountpoint(node)) for node in self._nodes)
        return {**{name: sum(map(float, re.findall(rf"^{metric}(?:{{.*}})? (\S+)$", text, re.M)))
                   for name, metric in NODE_COUNTERS.items()},
                "commits": self.bed.etcd_counter("etcd_server_proposals_committed_total ") / len(self.bed.ports),
                "etcd_kb": self.bed.etcd_counter("etcd_network_client_grpc_sent_bytes_total ") / 1000}


def round_trip_ms() -> float:
    with socket.create_server((ADDRESS, 0)) as listener, socket.create_connection(listener.getsockname()) as client:
        with listener.accept()[0] as server:
            times = []
            for _ in range(21):
                begin = time.monotonic()
                for sender, receiver in ((client, server), (server, client)):
                    sender.sendall(b"x")
                    receiver.recv(1)
                times.append(time.monotonic() - begin)
    return statistics.median(times) * 1000


def delay_all_links(beds: contextlib.ExitStack, milliseconds: float) -> None:
    """The process must be in the namespace that `filesystems.isolate` has made."""
    box = beds.enter_context(Sandbox.temporary(DEADLINE_S))
    box.spawn("delay", [sys.executable, os.path.abspath(link_delay.__file__), milliseconds, "127.0.0.1", ADDRESS])
    testbed.wait_for("the delay of the links", lambda: link_delay.READY in box.log("delay").read_text().split(),
                     details=lambda: testbed.tail(box.log("delay")))
