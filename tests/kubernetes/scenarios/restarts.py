"""The pods of the chart are killed, deleted and upgraded under running applications."""

import errno
import fcntl
import os
import random
import uuid
from functools import partial
from typing import Callable, Iterator

from releases import Release
from rig import api
from rig.node import NODES, A, B, Node
from rig.pods import Pod
from rig.support import expect, say, wait_for

from .workloads import Fio, OpenFile, SharedLog, expect_errno, pod_on_each_node

MOUNT, STANDBY, CSI, KEEPER = ("mount", "etcfs"), ("mount", "standby"), ("csi", "csi"), ("csi", "keeper")


def delete(release: Release, node: Node, *components: str, force: bool = False) -> None:
    for component in components:
        api.delete("Pod", api.name_of(release.pod(component, node)), force)


def upgrade(release: Release) -> None:
    def names() -> set[str]:
        return set(map(api.name_of, release.pods("mount") + release.pods("csi")))

    before = names()
    release.apply(*(f"{component}.podAnnotations.roll={uuid.uuid4()}" for component in ("mount", "csi")))
    release.wait_until_ready()
    expect(names() & before, set(), "pods that the upgrade has not replaced")


def faults(release: Release) -> Iterator[tuple[str, Callable[[], None]]]:
    """No container is killed twice between upgrades, which would start kubelet's back-off."""
    for node, other in ((A, B), (B, A)):
        batch = {
            f"SIGKILL the mount container on {node.name}": partial(release.kill, node, MOUNT),
            f"SIGKILL both mount containers on {other.name}": partial(release.kill, other, MOUNT, STANDBY),
            f"SIGKILL the CSI and keeper containers on {node.name}": partial(release.kill, node, CSI, KEEPER),
            f"SIGKILL the CSI container on {other.name}": partial(release.kill, other, CSI),
            f"delete the mount pod on {node.name}": partial(delete, release, node, "mount"),
            f"delete the CSI pod on {node.name}": partial(delete, release, node, "csi"),
            f"delete both pods on {node.name}": partial(delete, release, node, "mount", "csi"),
            f"force-delete the mount pod on {other.name}": partial(delete, release, other, "mount", force=True),
            f"force-delete the CSI pod on {other.name}": partial(delete, release, other, "csi", force=True),
        }
        yield from random.sample(list(batch.items()), len(batch))
        yield "helm upgrade of both DaemonSets", partial(upgrade, release)


def kills(release: Release) -> dict[str, int]:
    """20 kills, deletions and upgrades of mount and CSI pods under fio --verify"""
    claim = release.claim()
    pods = pod_on_each_node(claim)
    peers = pods[::-1]
    files = [OpenFile(pod, f"/data/{pod.name}") for pod in pods]
    for file in files:
        file.call(fcntl.flock, fcntl.LOCK_EX)
    fios, log = [Fio(pod) for pod in pods], SharedLog(pods, fcntl.lockf)
    for number, (name, fault) in enumerate(faults(release), 1):
        say(f"{number:4} {name}")
        for file in files:
            file.write()
        fault()
        release.wait_until_ready()
        for file, peer in zip(files, peers):
            file.check(peer)
            file.check_locked(peer, fcntl.flock)
            file.call(os.fsync)
    log.stop()
    measured = {"faults": number, "locked_appends": log.check(),
                "verified_blocks": sum(fio.finish(peer) for fio, peer in zip(fios, peers))}
    for file, pod in zip(files, [Pod.create(f"late-{node.name}", node, claim) for node in NODES]):
        file.check(pod)
    say(f"     {measured}")
    return measured


def back_off(release: Release) -> None:
    """kubelet's back-off keeps one mount container away for longer than the TTL, and then both"""
    def epoch() -> int:
        return next(node["epoch"] for node in release.status()["nodes"] if node["name"] == B.name)

    a, b = pod_on_each_node(release.claim())
    file, before = OpenFile(b, "/data/file"), epoch()
    for container in (STANDBY, MOUNT, MOUNT):
        file.write()
        release.kill(B, container)
        release.wait_until_ready()
    file.call(os.fsync)
    expect(epoch(), before, "the epoch after the standby has served")
    release.kill(B, STANDBY, MOUNT)
    release.wait_until_ready()
    file.write()
    file.call(os.fsync)
    file.check(a)
    expect(epoch() > before, True, "the node has a new epoch")


def mount_lost(release: Release) -> None:
    """both mount containers and the keeper die together; synced data stays and the volumes return"""
    claim = release.claim()
    pod = Pod.create("survivor", A, claim, mount={"mountPropagation": "HostToContainer"})
    plain = Pod.create("plain", A, claim)
    file = OpenFile(pod, "/data/file")
    file.write()
    file.call(os.fsync)
    file.check(plain)
    release.kill(A, KEEPER, STANDBY, MOUNT)
    release.wait_until_ready()
    expect_errno(errno.ENOTCONN, "writing to a descriptor of the lost mount", file.call, os.write, b"x")
    wait_for("the volume to return", lambda: pod.call("shell", "cat /data/file >/dev/null")[0] == 0)
    file.check(pod)
    A.kill_container(api.get("Pod", plain.name)["status"]["containerStatuses"][0]["containerID"])
    wait_for("the restart", lambda: api.get("Pod", plain.name)["status"]["containerStatuses"][0]["restartCount"])
    file.check(plain)
