"""A node or etcd goes away."""

import fcntl
import os
import time

from releases import External, Release, volume_mounts
from rig import api, pods
from rig.node import A, B
from rig.pods import Pod
from rig.support import expect, run, say, wait_for

from . import in_pod
from .workloads import Fio, OpenFile, pod_on_each_node


def node_lost(release: External) -> dict[str, float]:
    """a node loses power; the other node's pod writes the same file within TTL + 1 s"""
    a, b = pod_on_each_node(release.claim())
    survivor, victim = OpenFile(a, "/data/file"), OpenFile(b, "/data/file")
    victim.call(fcntl.flock, fcntl.LOCK_EX)
    victim.write()
    victim.call(os.fsync)
    survivor.content = victim.content
    restarts = release.container("mount", B, "etcfs")["restartCount"]
    B.power_off()
    start = time.monotonic()
    survivor.call(fcntl.flock, fcntl.LOCK_EX)
    survivor.write()
    survivor.call(os.fsync)
    seconds = round(time.monotonic() - start, 2)
    say(f"     locked, written and synced after {seconds} s, with a TTL of {release.TTL} s")
    expect(seconds <= release.TTL + 1, True, f"{seconds} s are within TTL + 1 s")
    survivor.check(a)
    B.power_on()
    wait_for("the node's return", lambda: release.container("mount", B, "etcfs")["restartCount"] > restarts, 180)
    survivor.check(b)
    return {"takeover_seconds": seconds, "ttl_seconds": release.TTL}


def partition(release: External) -> None:
    """a node is fenced; the pod's process that has lost its lock is killed, and the other one keeps its lock"""
    a, b = pod_on_each_node(release.claim())
    active, bystander = OpenFile(b, "/data/contested"), OpenFile(b, "/data/uncontested")
    for file in (active, bystander):
        file.call(fcntl.flock, fcntl.LOCK_EX)
        file.write()
        file.call(os.fsync)
    standby = OpenFile(a, "/data/contested", active.content)
    with B.partitioned():
        standby.call(fcntl.flock, fcntl.LOCK_EX)
        standby.write()
        standby.call(os.fsync)
    bystander.write()
    bystander.call(os.fsync)
    wait_for("the end of the former holder", lambda: not b.call(in_pod.is_running, active.pid))
    bystander.check_locked(a, fcntl.flock)
    bystander.check(a)
    standby.check(b)


def drain(release: Release) -> None:
    """kubectl drain moves a pod with a lock and unsynced data to the other node, and a taint moves it back"""
    api.create("Deployment", "mover", pods.LABELS, spec={
        "selector": {"matchLabels": pods.LABELS},
        "template": {"metadata": {"labels": pods.LABELS}, "spec": pods.pod_spec(release.claim())}})
    first = Pod(api.name_of(wait_for("the pod", lambda: api.find("Pod", pods.SELECTOR))[0]))
    file = OpenFile(first, "/data/file")
    file.call(fcntl.flock, fcntl.LOCK_EX)
    file.write()
    source, target = (A, B) if volume_mounts(A) else (B, A)
    run("kubectl", "drain", source.name, "--ignore-daemonsets", "--delete-emptydir-data", "--timeout=120s")
    second, = (Pod(api.name_of(pod)) for pod in api.find("Pod", pods.SELECTOR))
    file.check(second)
    OpenFile(second, "/data/file").call(fcntl.flock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    expect((len(volume_mounts(source)), len(volume_mounts(target))), (0, 1), "volumes on the old and the new node")
    run("kubectl", "uncordon", source.name)

    daemons = [api.name_of(release.pod(component, target)) for component in ("mount", "csi")]
    run("kubectl", "taint", "node", target.name, "maintenance:NoExecute")
    second.wait_until_gone()
    file.check(Pod(api.name_of(*api.find("Pod", pods.SELECTOR))))
    expect([api.is_ready(api.get("Pod", name)) for name in daemons], [True, True], "the tainted node's daemons")
    run("kubectl", "taint", "node", target.name, "maintenance-")


def etcd_outage(release: External) -> None:
    """etcd is away for longer than the TTL while pods write, start and stop, and a mount pod is replaced"""
    claim = release.claim()
    a, b = pod_on_each_node(claim)
    leaving = Pod.create("leaving", A, claim)
    files = [OpenFile(pod, f"/data/{pod.name}") for pod in (a, b, leaving)]
    fio = Fio(a)
    for file in files:
        file.write()
    daemon = release.container("mount", A, "etcfs")["containerID"]
    release.stop_etcd()
    time.sleep(release.TTL + 1)  # the nodes have suspended themselves by now
    lengths = [file.start_write() for file in files[:2]]
    leaving.delete()
    arriving = Pod.create("arriving", A, claim)
    api.delete("Pod", api.name_of(release.pod("mount", B)))
    time.sleep(15)
    release.start_etcd()
    for file, length in zip(files, lengths):
        file.finish_write(length)
        file.call(os.fsync)
    leaving.wait_until_gone()
    for file in files:
        file.check(arriving)
        file.check(b)
    fio.finish(b)
    expect(release.container("mount", A, "etcfs")["containerID"], daemon, "the mount container after the outage")


def etcd_restart(release: Release) -> dict[str, int]:
    """all three etcd pods return with new addresses under fio --verify"""
    a, b = pod_on_each_node(release.claim())
    file, fio = OpenFile(a, "/data/file"), Fio(b)
    file.write()
    members, start = release.pods("etcd"), time.monotonic()
    expect(len(members), 3, "members")
    for pod in members:
        api.delete("Pod", api.name_of(pod))
    addresses = {None, *(pod["status"]["podIP"] for pod in members)}
    wait_for("new pods", lambda: len({pod["status"].get("podIP") for pod in release.pods("etcd")} - addresses) == 3)
    file.write()
    file.call(os.fsync)
    file.check(b)
    seconds = round(time.monotonic() - start)
    fio.finish(a)
    return {"outage_seconds": seconds}
