"""A machine with containerd and kubelet, nested in that of the control plane."""

import contextlib
import json
import os
import resource
import signal
from pathlib import Path
from typing import Iterator

from . import api
from .control_plane import KUBECONFIG, LOGS
from .images import BASE_IMAGE
from .machines import Machine
from .support import Failure, run, wait_for

SHARED = ("/src/tests", "/opt/tools", "/opt/images", os.path.dirname(api.CA), os.path.dirname(KUBECONFIG))
CONTAINERD = f"""version = 2
disabled_plugins = ["io.containerd.snapshotter.v1.aufs"] # would run modprobe
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{BASE_IMAGE}"
restrict_oom_score_adj = true
disable_apparmor = true
cni.bin_dir = "/usr/lib/cni"
"""
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "protectKernelDefaults": True, "cgroupDriver": "cgroupfs", "oomScoreAdj": 0, "failSwapOn": False,
    "maxOpenFiles": resource.getrlimit(resource.RLIMIT_NOFILE)[1], "makeIPTablesUtilChains": False,
    "imageGCHighThresholdPercent": 100, "evictionHard": {"nodefs.available": "0%"}, "volumePluginDir": "/var/lib/flex",
    "clusterDNS": [api.ADDRESS], "clusterDomain": "cluster.local", "kubeAPIQPS": 500, "kubeAPIBurst": 500,
}


class Node(Machine):
    def __init__(self, name: str, number: int) -> None:
        super().__init__(name, Path("/var/lib/nodes", name), LOGS / name)
        self.address = f"10.96.1.{number}"
        self._number = number
        self._pods = f"10.244.{number}.0/24"
        self._link = f"to-{name}"

    def power_on(self) -> None:
        self.remove()
        self.boot(os.readlink("/dev/shared"), [f"{path}:{path}:ro" for path in SHARED])
        self._connect()
        self.put("/etc/containerd/config.toml", CONTAINERD)
        self.put("/etc/kubelet.json", json.dumps(KUBELET))
        self.start("containerd")
        self.run("for image in /opt/images/*.tar; do ctr --connect-timeout 2m -n k8s.io images import $image; done")
        self.start_kubelet()

    def start_kubelet(self) -> None:
        self.start("kubelet", "--config", "/etc/kubelet.json", "--kubeconfig", KUBECONFIG, "--node-ip", self.address)
        wait_for(f"node {self.name}", lambda: api.is_ready(api.get("Node", self.name)), 180)

    def power_off(self) -> None:
        """The link goes first, so that no peer sees a connection close."""
        run("ip", "link", "delete", self._link)
        self.kill()

    @contextlib.contextmanager
    def partitioned(self) -> Iterator[None]:
        run("ip", "link", "set", self._link, "nomaster")
        try:
            yield
        finally:
            run("ip", "link", "set", self._link, "master", "nodes")

    def kill_container(self, container_id: str) -> None:
        """Sends SIGKILL to all its processes. They are stopped first, so that none reacts to the death of another."""
        group, = Path("/sys/fs/cgroup/pids", self.name).rglob(container_id.removeprefix("containerd://"))
        pids = (group / "cgroup.procs").read_text().split()
        if not pids:
            raise Failure(f"{container_id} has no process")
        for number in (signal.SIGSTOP, signal.SIGKILL):
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(int(pid), number)

    def _connect(self) -> None:
        run("ip", "link", "add", self._link, "master", "nodes", "up", "type", "veth",
            "peer", "eth0", "address", f"02:00:00:00:01:{self._number:02x}", "netns", str(self.pid()))
        self.run(f"ip link set eth0 up; ip address add {self.address}/16 dev eth0;"
                 f"ip route add 10.244.0.0/16 via {api.ADDRESS}")
        run("ip", "route", "replace", self._pods, "via", self.address)
        self.put("/etc/cni/net.d/pods.conf", json.dumps({
            "cniVersion": "0.4.0", "name": "pods", "type": "bridge", "isGateway": True,
            "ipam": {"type": "host-local", "subnet": self._pods,
                     "routes": [{"dst": "10.96.0.0/16"}, {"dst": "10.244.0.0/16"}]}}))


A = Node("node-a", 1)
B = Node("node-b", 2)
NODES = (A, B)
