"""A node fails while one of its writes is on the way to the target."""

import os
import time

from cluster import MOUNT, expect
from rig.host import Failure, say, wait_for

from . import ops
from .common import BLOCK, block, error_of, replace_server, write_synced

TAKEOVER_MARGIN = 2


class Zombie:
    """A node that has synced a file of two blocks, and whose overwrite of the second block the relay holds back."""

    def __init__(self, cluster, node, name, relay=0):
        self.path = f"{MOUNT}/{name}"
        self.contents = block("first") + block("synced")
        self._cluster, self._node = cluster, node
        self._process = node.process()
        fd = self._process(os.open, self.path, os.O_RDWR | os.O_CREAT)
        for data in (block("old") * 2, self.contents):
            self._process(ops.overwrite, fd, data, 0)
        late = block("zombie")
        self._marker = late[:64]
        self._write = cluster.disk.relays[relay].delay(self._marker)
        self._process.start(ops.overwrite, fd, late, BLOCK)
        self._write.wait_until_caught()

    def fail(self, pause):
        """The takeover lasts from the fault until the survivor has overwritten and synced the first block."""
        first = block("survivor")
        self.contents = first + self.contents[BLOCK:]
        with self._cluster.other(self._node).process() as survivor:
            start = time.monotonic()
            (self._node.pause if pause else self._node.power_off)()
            survivor(ops.write, self.path, first)
            self._cluster.takeovers.append(round(time.monotonic() - start, 2))
        self._cluster.wait_until_fence_is_done(self._node)

    def deliver(self, lands):
        self.expect_on_device(False)
        status = self._write.deliver()
        self._node.note(f"the target has replied to the late write with status {status:#x}")
        self.expect_on_device(lands)
        expect(status == 0, lands, "the target accepts the late write")

    def recover(self, agent="pr"):
        if self._node.running():
            self._node.resume()
            self._cluster.expect_loss(self._node)
            with self._process:
                expect(error_of(self._process.result), "EIO", "the fenced node's fsync")
        else:
            self._process.close()
            self._cluster.power_on(self._node)
            self._cluster.mount(self._node, agent)
        expect(self._node.get(self.path), self.contents, "the file, as the fenced node reads it")

    def expect_on_device(self, wanted):
        expect(self._cluster.disk.contains(self._marker), wanted, "the fenced node's bytes are on the device")


def check_takeovers(cluster):
    limit = cluster.settings.ttl + TAKEOVER_MARGIN
    if max(cluster.takeovers) > limit:
        raise Failure(f"a takeover took longer than {limit:g} s: {cluster.takeovers}")


def rounds(cluster, overwrite):
    """Each overwrite mode runs half of the rounds. The fault alternates, and the victim after each pair."""
    cluster.mkfs_and_mount(f"--overwrite {overwrite}")
    half = (cluster.settings.rounds + 1) // 2
    first = 0 if overwrite == "in-place" else half
    zombies = []
    for number in range(first, first + half):
        victim, pause = cluster.nodes[number // 2 % 2], number % 2 == 0
        zombie = Zombie(cluster, victim, f"round{number}")
        zombie.fail(pause)
        zombie.deliver(lands=False)
        # LIO answers the first command after a preempt with a unit attention, and only a paused node retries it.
        expect(len(cluster.disk.keys(cluster.other(victim))), 1, "registrations after the fence")
        zombie.recover()
        zombies.append(zombie)
        say(f"  {overwrite} round {number + 1}: {'pause' if pause else 'power-off'} of {victim.name}, "
            f"takeover in {cluster.takeovers[-1]:.2f} s")
    cluster.on_both(cluster.unmount)
    cluster.mount(cluster.a)
    for zombie in zombies:
        zombie.expect_on_device(False)
        expect(cluster.a.get(zombie.path), zombie.contents, f"{zombie.path} in a new mount")
    check_takeovers(cluster)


def control(cluster, pause):
    """Without an agent the late write lands, so the rig can see one. It is redirected and damages no file."""
    cluster.mkfs_and_mount(agent="none")
    zombie = Zombie(cluster, cluster.b, "file")
    zombie.fail(pause)
    zombie.deliver(lands=True)
    zombie.recover(agent="none")
    check_takeovers(cluster)


def last_survivor(cluster):
    """A reservation ends with its last registrant, but the fence must not."""
    cluster.mkfs_and_mount("--overwrite in-place")
    zombie = Zombie(cluster, cluster.b, "file")
    zombie.fail(pause=True)
    cluster.unmount(cluster.a)
    zombie.deliver(lands=False)
    zombie.recover()
    zombie.expect_on_device(False)
    cluster.mount(cluster.a)
    expect(cluster.a.get(zombie.path), zombie.contents, "the file in a new mount")


def check_writes(cluster, node, what):
    for _ in range(4):
        data = block(node.name)
        write_synced(node, f"{MOUNT}/{node.name}", data)
    expect(cluster.other(node).get(f"{MOUNT}/{node.name}"), data, what)


def lost_path(cluster):
    a, b, disk = cluster.a, cluster.b, cluster.disk
    cluster.mkfs("--overwrite in-place")
    cluster.mount(b)
    expect(len(disk.keys(b)), 2, "registrations of one node with two paths")
    disk.cut_path(a, 1)
    cluster.mount(a)
    epoch = cluster.report(a)["epoch"]
    check_writes(cluster, a, "write after a mount with a path down")
    replace_server(cluster, a, "kill -USR2 $(pgrep -o etcfs)")
    check_writes(cluster, a, "write after a reload with a path down")

    disk.cut_path(b, 0)
    zombie = Zombie(cluster, b, "file", relay=1)
    zombie.fail(pause=True)
    expect(len(disk.keys(a)), 1, "registrations after the fence")
    zombie.deliver(lands=False)
    zombie.recover()

    disk.repair_path(a, 1)
    disk.cut_path(a, 0)
    check_writes(cluster, a, "write through the path that was down at the mount")
    expect(cluster.report(a)["epoch"], epoch, "epoch of the node that has only lost paths")
    zombie.expect_on_device(False)
    check_takeovers(cluster)


def reattach(cluster):
    """A cloud's fence agent detaches the volume of a live node. Attaching it again creates a new block device."""
    a, b = cluster.nodes
    for node in cluster.nodes:
        node.put("/run/agent", b"#!/bin/sh\ntouch /run/asked\nuntil [ -e /run/detached ]; do sleep 0.2; done\n")
        node.run("chmod +x /run/agent")
    cluster.mkfs_and_mount(agent="command:/run/agent")
    check_writes(cluster, b, "write before the fence")
    server = cluster.serving_pid(b)
    b.run(f"kill -STOP {server}")
    wait_for("the fence agent", lambda: a.attempt("test -e /run/asked")[0] == 0, interval=0.5)
    cluster.disk.detach(b)
    a.run("touch /run/detached")
    cluster.wait_until_fence_is_done(b)
    b.run(f"kill -CONT {server}")
    data = block("meanwhile")
    write_synced(a, f"{MOUNT}/b", data)
    cluster.disk.attach(b)
    expect(b.get(f"{MOUNT}/b"), data, "read through the old mount")
    check_writes(cluster, b, "write through the old mount")
