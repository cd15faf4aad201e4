"""Dynamic volumes. The scenario calls the chart's controller as the CSI sidecars would; all else is real."""

import errno
import os
import random
from typing import Any

from releases import Release
from rig.node import NODES, A, B
from rig.pods import Pod, delete_applications
from rig.support import expect

from . import in_pod
from .workloads import expect_content, expect_errno

MIB = 1 << 20


class Controller:
    def __init__(self, release: Release) -> None:
        from testbed.csi_driver import Client  # run.py lists the scenarios before gRPC is installed

        pod, = release.pods("controller")
        node, = (node for node in NODES if node.name == pod["spec"]["nodeName"])
        volumes = f"/proc/{node.pid()}/root/var/lib/kubelet/pods/{pod['metadata']['uid']}/volumes"
        socket = os.open(f"{volumes}/kubernetes.io~empty-dir/socket/csi.sock", os.O_PATH)  # the path is too long
        self.call = Client(f"/proc/self/fd/{socket}").call
        self._release = release

    def claim(self, name: str, size: int, **source: Any) -> dict[str, str]:
        self.call("CreateVolume", name=name, capacity_range={"required_bytes": size},
                  volume_content_source=source or None,
                  volume_capabilities=[{"mount": {}, "access_mode": {"mode": "MULTI_NODE_MULTI_WRITER"}}])
        return {"/data": self._release.bind([name])[0]}


def expect_size(pod: Pod, size: int) -> None:
    expect(pod.run("df --block-size=1 --output=size /data").split()[-1], str(size), f"df in {pod.name}")
    expect_errno(errno.EDQUOT, "writing beyond the size", pod.call, in_pod.write, "/data/excess", bytes(size))
    pod.call(os.unlink, "/data/excess")


def life_cycle(release: Release) -> None:
    """enforced size, expansion, snapshots and clones"""
    controller = Controller(release)
    claim = controller.claim("source", 4 * MIB)
    a, b = Pod.create("a", A, claim), Pod.create("b", B, claim)
    first, second = random.randbytes(3 * MIB), random.randbytes(3 * MIB)
    a.call(in_pod.write, "/data/file", first)
    expect_size(b, 4 * MIB)
    controller.call("ControllerExpandVolume", volume_id="source", capacity_range={"required_bytes": 8 * MIB})
    b.call(in_pod.write, "/data/more", second)
    expect_size(a, 8 * MIB)

    snapshot = {"snapshot_id": controller.call("CreateSnapshot", name="s", source_volume_id="source")
                .snapshot.snapshot_id}
    b.call(in_pod.write, "/data/file", second)
    clone = controller.claim("clone", 8 * MIB, volume={"volume_id": "source"})
    # kubelet changes the group of every file that it can list, which would fail in a snapshot.
    member = Pod.create("member", A, claim, securityContext={"runAsUser": 1000, "fsGroup": 2000})
    expect(member.run("ls -A /data").split(), ["file", "more"], "the names in a volume with a snapshot")
    expect_content(member, "/data/.snapshots/s/file", first)
    expect_errno(errno.EROFS, "writing to a snapshot", a.call, in_pod.write, "/data/.snapshots/s/file", b"")
    cloned = Pod.create("cloned", B, clone)
    expect_content(cloned, "/data/file", second)
    cloned.call(in_pod.write, "/data/file", b"changed")
    expect_content(a, "/data/file", second)

    delete_applications()
    for volume in ("source", "clone"):
        controller.call("DeleteVolume", volume_id=volume)
    restored = Pod.create("restored", A, controller.claim("restored", 12 * MIB, snapshot=snapshot))
    controller.call("DeleteSnapshot", **snapshot)
    expect_content(restored, "/data/file", first)
    expect_size(restored, 12 * MIB)
    delete_applications()
    controller.call("DeleteVolume", volume_id="restored")
    expect([len(controller.call(method).entries) for method in ("ListVolumes", "ListSnapshots")], [0, 0], "remains")
