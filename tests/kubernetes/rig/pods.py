"""Claims, and application pods that run the agent."""

import contextlib
import socket
from typing import Any

from . import api
from .images import BASE_IMAGE
from .node import Node
from .support import AGENT_PORT, Failure, Process, wait_for

LABELS = {"role": "application"}
SELECTOR = "role=application"
HOST_PATHS = {"usr": "/usr", "agent": "/src/tests/vm/guest"}


def create_volume(name: str, claim: str, labels: dict[str, str] | None = None, **spec: object) -> None:
    api.create("PersistentVolume", name, labels, spec={
        "capacity": {"storage": "8Gi"}, "accessModes": ["ReadWriteMany"],
        "claimRef": {"namespace": api.NAMESPACE, "name": claim}, **spec})


def create_local_volume(claim: str, path: str, nodes: list[Node], **spec: object) -> None:
    hosts = {"key": "kubernetes.io/hostname", "operator": "In", "values": [node.name for node in nodes]}
    create_volume(claim, claim, local={"path": path}, storageClassName="local",
                  nodeAffinity={"required": {"nodeSelectorTerms": [{"matchExpressions": [hosts]}]}}, **spec)


def create_claim(name: str, **spec: object) -> None:
    api.create("PersistentVolumeClaim", name, LABELS, spec={
        "accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}, **spec})


def pod_spec(claims: dict[str, str], mount: dict[str, object] | None = None, read_only: bool = False,
             cpu: str = "50m", **spec: object) -> dict[str, object]:
    """`claims` maps mount paths to claims, and `mount` has further fields for those mounts."""
    return {
        "automountServiceAccountToken": False,
        "containers": [{
            "name": "agent", "image": BASE_IMAGE, "imagePullPolicy": "Never",
            "args": ["--", "/usr/bin/python3", "/agent/agent.py"], "resources": {"requests": {"cpu": cpu}},
            "volumeMounts": [*({"name": name, "mountPath": f"/{name}", "readOnly": True} for name in HOST_PATHS),
                             *({"name": name, "mountPath": path, **(mount or {})} for path, name in claims.items())]}],
        "volumes": [*({"name": name, "hostPath": {"path": path}} for name, path in HOST_PATHS.items()),
                    *({"name": name, "persistentVolumeClaim": {"claimName": name, "readOnly": read_only}}
                      for name in claims.values())],
        **spec}


class Pod:
    def __init__(self, name: str) -> None:
        self.name = name

    @classmethod
    def create(cls, name: str, node: Node, claims: dict[str, str], **options: Any) -> "Pod":
        api.create("Pod", name, LABELS,
                   spec=pod_spec(claims, nodeSelector={"kubernetes.io/hostname": node.name}, **options))
        return cls(name)

    def process(self) -> Process:
        """Waits for the pod and starts a process in it."""
        return Process(wait_for(f"pod {self.name}", self._address, 180, 0.3))

    def call(self, function: Any, *arguments: Any) -> Any:
        with self.process() as process:
            return process(function, *arguments)

    def run(self, script: str) -> str:
        status, output = self.call("shell", script)
        if status != 0:
            raise Failure(f"{self.name}: {script}: status {status}\n{output}")
        return output

    def delete(self) -> None:
        api.delete("Pod", self.name)

    def wait_until_gone(self) -> None:
        wait_for(f"pod {self.name} to go", lambda: not api.get("Pod", self.name), 120)

    def _address(self) -> str | None:
        if api.is_ready(pod := api.get("Pod", self.name)):
            with contextlib.suppress(OSError), socket.create_connection((pod["status"]["podIP"], AGENT_PORT), 2):
                return pod["status"]["podIP"]
        return None


def delete_applications() -> None:
    for kind in ("Deployment", "Pod", "PersistentVolumeClaim", "PersistentVolume"):
        api.delete_all(kind, SELECTOR)
