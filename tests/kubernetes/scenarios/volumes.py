"""Volumes in a healthy cluster."""

import errno
import fcntl
import os
import random

from releases import Release, volume_mounts
from rig.node import A, B
from rig.pods import Pod
from rig.support import expect

from . import in_pod
from .workloads import OpenFile, SharedLog, expect_content, expect_errno, pod_on_each_node


def sharing(release: Release) -> None:
    """pods on both nodes share a volume, with flock and POSIX locks"""
    a, b = pod_on_each_node(release.claim())
    writer, other = OpenFile(a, "/data/file"), OpenFile(b, "/data/file")
    for reader in [b, a] * 10:
        writer.write()
        writer.check(reader)
        other.content = writer.content
        writer, other = other, writer
    for lock in (fcntl.flock, fcntl.lockf):
        expect(SharedLog([a, b], lock, limit=50).check(), 100, "appended lines")
    writer.call(fcntl.flock, fcntl.LOCK_EX)
    writer.call(fcntl.lockf, fcntl.LOCK_EX, 100, 0)
    writer.check_locked(b, fcntl.flock)
    writer.check_locked(b, fcntl.lockf, 1, 99)
    other.call(fcntl.lockf, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, 100)
    writer.write()
    a.delete()
    for lock in (fcntl.flock, fcntl.lockf):
        other.call(lock, fcntl.LOCK_EX)
    writer.check(b)


def options(release: Release) -> None:
    """read-only volumes, fsGroup and subPath"""
    claim, private = release.claim(), release.claim(mode="0700")
    user = {"runAsUser": 1000, "runAsGroup": 1000}
    owner = Pod.create("owner", A, claim)
    reader = Pod.create("reader", B, claim, read_only=True)
    part = Pod.create("part", B, claim, mount={"subPath": "x/y"})
    member = Pod.create("member", A, private, securityContext=user | {"fsGroup": 2000})
    stranger = Pod.create("stranger", B, private, securityContext=user)
    data = random.randbytes(100_001)

    owner.call(in_pod.write, "/data/file", data)
    expect_errno(errno.EROFS, "writing to a read-only volume", reader.call, in_pod.write, "/data/file", b"")
    expect_errno(errno.EROFS, "unlinking in a read-only volume", reader.call, os.unlink, "/data/file")
    expect_content(reader, "/data/file", data)

    part.call(in_pod.write, "/data/inner", data)
    expect(part.call(os.listdir, "/data"), ["inner"], "the names below the subPath")
    expect_content(owner, "/data/x/y/inner", data)

    member.call(in_pod.write, "/data/own", data)
    expect(member.run("stat -c %u:%g:%a /data /data/own").split(), ["0:2000:2770", "1000:2000:644"], "owners, modes")
    expect_content(member, "/data/own", data)
    expect_errno(errno.EACCES, "reading without the fsGroup", stranger.call, in_pod.read, "/data/own")


def many(release: Release) -> None:
    """200 volumes on one node with one daemon"""
    daemon = A.run("pgrep -x etcfs")
    claims = release.claims(200)
    groups = [claims[start::10] for start in range(10)]
    pods = [Pod.create(f"many-{n}", A, {f"/{claim}": claim for claim in group}) for n, group in enumerate(groups)]
    contents = {claim: random.randbytes(random.randint(1, 20_000)) for claim in claims}
    for pod, group in zip(pods, groups):
        with pod.process() as process:
            for claim in group:
                expect(process(os.listdir, f"/{claim}"), [], "the names in a new volume")
                process(in_pod.write, f"/{claim}/file", contents[claim])
    expect(len(volume_mounts(A)), 200, "mounted volumes")
    expect(len(set(A.run(f"stat -c %d {release.mount_point} {' '.join(volume_mounts(A))}").split())), 1, "filesystems")
    expect(A.run("pgrep -x etcfs"), daemon, "the processes of etcfs")
    for claim, content in contents.items():
        expect(in_pod.read(f"/proc/{B.pid()}/root{release.mount_point}/{claim}/file"), content, f"{claim} on {B.name}")
