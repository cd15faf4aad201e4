"""Set-ups that reservations cannot protect, and keys that are missing or left over."""

import re

from cluster import ETCD, FS, MOUNT, expect, expect_refusal
from rig.host import wait_for

from . import ops
from .common import block, error_of, write_synced


def part_of_disk(cluster):
    """A host has one registration per disk, so a second filesystem on the disk would replace the first one's key."""
    disk = cluster.disk.path
    cluster.a.run(f"printf '2048,204800\\n206848,204800\\n' | sfdisk -q --lock {disk}; udevadm settle")
    cluster.b.run(f"flock {disk} partx -u {disk}; udevadm settle")
    for fs, part in ((FS, 1), ("second", 2)):
        cluster.a.run(cluster.ctl(f"mkfs --device {disk}-part{part}", fs))
    cluster.allow_log("whole")

    def try_mounts(node):
        expect_refusal(node, cluster.mount_command(device=f"{disk}-part1"), "whole")
        for fs, start in ((FS, 2048), ("second", 206848)):
            node.run(f"mkdir -p /mnt/{fs}; dmsetup create {fs} --table '0 204800 linear {disk} {start}'")
            expect_refusal(node, cluster.mount_command(device=f"/dev/mapper/{fs}", fs=fs), "whole")

    cluster.on_both(try_mounts)
    expect(cluster.disk.keys(cluster.a), [], "registrations after the refused mounts")
    cluster.on_both(lambda node: node.run(cluster.mount_command("none", f"/dev/mapper/{FS}")))
    write_synced(cluster.a, f"{MOUNT}/file", b"data")
    expect(cluster.b.get(f"{MOUNT}/file"), b"data", "file on a volume that is mounted without an agent")


def mount_both(cluster):
    """Returns the key of b, which has synced `file`."""
    cluster.mkfs()
    cluster.mount(cluster.b)
    (key,) = cluster.disk.keys(cluster.b)
    cluster.mount(cluster.a)
    write_synced(cluster.b, f"{MOUNT}/file", b"synced")
    return key


def second_node(cluster):
    """A second node on one host would replace the first one's key."""
    cluster.allow_log("one registration per host")
    mount_both(cluster)
    keys = cluster.disk.keys(cluster.a)
    second = f"mkdir /mnt/second; mount -t etcfs -o {cluster.mount_options()},node=c {ETCD}/{FS} /mnt/second"
    expect_refusal(cluster.b, second, "one registration per host")
    expect(cluster.disk.keys(cluster.a), keys, "registrations after the refused mount")
    write_synced(cluster.b, f"{MOUNT}/file", b"S")
    expect(cluster.a.get(f"{MOUNT}/file"), b"Synced", "write of the first node")


def shut_out(cluster):
    """A node whose key is removed names the cause and ends its epoch. It acknowledges no fsync that it loses."""
    a, b = cluster.nodes
    cluster.allow_log("reservation")
    key = mount_both(cluster)
    epoch = cluster.report(b)["epoch"]
    cluster.disk.unregister(b, key)
    data = block("shut out")
    with b.process() as process:
        error = error_of(process, ops.write, f"{MOUNT}/late", data)
    if error:
        cluster.expect_loss(b)
        expect(error, "EIO", "fsync on the node that is shut out")
    else:
        expect(a.get(f"{MOUNT}/late"), data, "data whose fsync has succeeded")
    wait_for("the cause in the log", lambda: "reservation conflict" in cluster.log(b))
    wait_for("the end of the epoch", lambda: cluster.report(b)["epoch"] > epoch, interval=1)
    expect(a.get(f"{MOUNT}/file"), b"synced", "synced data")
    write_synced(b, f"{MOUNT}/again", data)
    expect(a.get(f"{MOUNT}/again"), data, "write in the new epoch")


def missing_key(cluster):
    """The fence of a node whose key is already gone completes, and the node can mount again."""
    a, b = cluster.nodes
    key = mount_both(cluster)
    b.run(f"kill -STOP {cluster.serving_pid(b)}")
    cluster.disk.unregister(b, key)
    b.power_off()
    write_synced(a, f"{MOUNT}/file", b"S")
    cluster.wait_until_fence_is_done(b)
    cluster.power_on(b)
    cluster.mount(b)
    expect(b.get(f"{MOUNT}/file"), b"Synced", "the file after the takeover")


def stale_keys(cluster):
    """A mount removes the key of its earlier session. An unknown key holds up a fence until it is removed."""
    a, b, disk = cluster.a, cluster.b, cluster.disk
    tool = cluster.ctl(f"reservations --device {disk.path}")
    old = mount_both(cluster)
    cluster.unmount(b)
    (survivor,) = disk.keys(a)
    disk.register(b, old)
    disk.detach(b)
    disk.attach(b)
    cluster.mount(b)
    (key,) = set(disk.keys(a)) - {survivor}
    write_synced(b, f"{MOUNT}/file", b"S")

    b.run(f"kill -STOP {cluster.serving_pid(b)}")
    disk.unregister(b, key)
    disk.register(b, 0xabc)
    b.power_off()
    wait_for("the failed verification", lambda: "unknown key 0xabc" in cluster.log(a))
    expect(a.run(f"{tool} | grep ^0xabc").split(), ["0xabc", "-", "unknown", "1", "no"], "the listed key")
    expect("fencing: done" in cluster.log(a), False, "fence of a registered host")
    a.run(f"{tool} --remove 0xabc --yes")
    cluster.wait_until_fence_is_done(b)

    cluster.unmount(a)
    expect_refusal(a, f"{tool} --clear --yes", "fenced node")
    a.run(f"{cluster.ctl('fenced b --yes')}; {tool} --clear --yes")
    expect(disk.keys(a), [], "registrations after --clear")
    cluster.mount(a, "none")
    expect(a.get(f"{MOUNT}/file"), b"Synced", "the file without reservations")


def leftover_key(cluster):
    """A dead node's reservation stops mkfs and a mount without an agent before either changes anything."""
    a, b = cluster.nodes
    cluster.allow_log("reserv")
    expect(bool(re.search("reservations: supported", cluster.mkfs())), True, "mkfs reports on reservations")
    cluster.mount(b)
    write_synced(b, f"{MOUNT}/file", b"synced")
    b.power_off()
    output = a.run(cluster.ctl("fenced b --yes"))
    expect(bool(re.search("reserv", output)), True, "etcfsctl fenced mentions the reservation")
    expect_refusal(a, cluster.mount_command("none"), "reserv")
    expect_refusal(a, cluster.ctl(f"mkfs --force --device {cluster.disk.path}"), "reserv")
    cluster.mount(a)
    expect(a.get(f"{MOUNT}/file"), b"synced", "the file after the refused mkfs")
