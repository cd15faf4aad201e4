"""A test bed with three etcd members, in which each node reaches each member through a link that can be cut.

Each node has a network namespace of its own, so that the nodes can also be cut off from each other.
"""

import contextlib
import json
import os
import signal
import subprocess

import testbed
from state import NODES, STUCK_S
from testbed import netbed, poll, sickness

MEMBERS = range(3)
DEVICE_SIZE = "768M"
QUOTA = "64M"
TTL_S = 3  # the daemon's default
LONGEST_REQUEST_S = 12


def command(*argv):
    return subprocess.run([str(word) for word in argv], stdin=subprocess.DEVNULL, capture_output=True, text=True,
                          errors="replace", timeout=2 * STUCK_S)


def etcfsctl(*args):
    return command(testbed.bin_dir() / "etcfsctl", *args)


class Cluster(netbed.NetBed):
    mount_wait_s = umount_wait_s = STUCK_S  # both may have to wait for the end of a fault of etcd

    def address_of(self, host):
        return super().address_of(host) if host.startswith("node-") else "127.0.0.1"

    def on_host(self, host, argv):
        return super().on_host(host, argv) if host.startswith("node-") else argv

    def start(self, overwrite, options):
        self.start_etcd(len(MEMBERS))
        self.make_device(DEVICE_SIZE)
        self.mkfs("--overwrite", overwrite)
        self.overwrite, self._link_ports = overwrite, {}
        self.delays, self.paths, self.piped_logs = ({node: part(self, node) for node in NODES} for part in (
            sickness.LinkDelay, sickness.DevicePath, sickness.PipedLog))
        for node in NODES:
            for member in MEMBERS:
                self._link_ports[node, member] = testbed.free_port()
                self._start_link(node, member)
            argv = self.mount_argv(node, "--foreground", "--start-timeout", f"{STUCK_S}s",
                                   "--longest-request", f"{LONGEST_REQUEST_S}s",
                                   "-o", options, device=self.paths[node].device)
            argv[argv.index("--etcd") + 1] = ",".join(f"{self.subnet}.1:{self._link_ports[node, i]}" for i in MEMBERS)
            self.mount_by(node, self.piped_logs[node].wrap(argv))

    def _start_link(self, node, member):
        self.delays[node].forward(f"link-{node}-{member}", self._link_ports[node, member], self.ports[member][0],
                                  f"{self.subnet}.1")

    @contextlib.contextmanager
    def partitioned(self, node, members, deliver_late):
        """Nothing passes, and nobody is told. Afterwards the held messages arrive, or the connections are reset."""
        for member in members:
            testbed.kill_recorded(self.pid_file(f"link-{node}-{member}"), signal.SIGSTOP)
        yield
        for member in members:
            if deliver_late:
                testbed.kill_recorded(self.pid_file(f"link-{node}-{member}"), signal.SIGCONT)
            else:
                self.stop(f"link-{node}-{member}", seconds=STUCK_S)
                self._start_link(node, member)

    def signal_serving(self, node, number):
        """Returns the processes that got the signal. There are two during a reload."""
        pids = testbed.children_of(self.pid(node))
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)
        return pids

    def clear_dead_mount(self, node):
        """As the runbook says. The flags keep umount from looking at the mount and from running a helper."""
        command("umount", "-icfl", self.mountpoint(node))
        testbed.wait_gone(self.pid_file(f"node-{node}"), STUCK_S)

    def try_unmount(self, node):
        if command("umount", "-ic", self.mountpoint(node)).returncode != 0:
            return False
        if not testbed.wait_gone(self.pid_file(f"node-{node}"), STUCK_S):
            raise testbed.BedError(f"node {node} still runs after its unmount")
        return True

    def wait_serving(self, node):
        """Returns when the node has a valid epoch and has written everything. The first sync reports a loss."""
        def serves():
            path = self.mountpoint(node)
            return command("touch", path / f"alive-{node}").returncode == 0 and etcfsctl("sync", path).returncode == 0

        if not poll(serves, STUCK_S, 0.1):
            raise testbed.BedError(f"node {node} does not serve")

    def inspect(self, *args):
        """Runs a command of etcfsctl that talks to etcd directly."""
        return etcfsctl(*args, "--etcd", self.endpoints, "--fs", self.fs)

    def etcdctl(self, *args, member=None):
        endpoints = self.endpoints if member is None else self.endpoints.split(",")[member]
        return command("etcdctl", "--endpoints", endpoints, *args)

    def epoch_record(self, node):
        return self.etcdctl("get", "--hex", f"/etcfs/{self.fs}/epoch/node-{node}").stdout

    def revision(self):
        """It is 1 without a quorum."""
        reply = json.loads(self.etcdctl("get", "/", "-w", "json").stdout or "{}")
        return reply.get("header", {}).get("revision", 1)
