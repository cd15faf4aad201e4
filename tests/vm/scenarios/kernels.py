"""What differs between kernels: how sync reaches the daemon, and which features `doctor` finds."""

import json
import os

from cluster import MOUNT, System, expect
from rig import images
from rig.guest import NO_SECURITY

from . import ops
from .common import replace_server, write_synced

# Debian's 6.1 and 6.12 have the fix that asynchronous direct I/O needs. Its 5.10.223 is older than that fix.
MISSING = {
    "5.10": ["name-expiry", "killpriv", "direct-mmap", "async-direct-io", "inode-eviction", "tmpfile", "birth-time"],
    "6.1": ["direct-mmap", "inode-eviction", "birth-time"],
    "6.12": ["inode-eviction"],
    "recent": [],
}
FEATURES = {"sync", "kernel-stacks", *MISSING["5.10"]}


def expect_features(node, sync="ok"):
    checks = json.loads(node.attempt(f"etcfsctl doctor --json {MOUNT}")[1])["checks"]
    found = [(check["name"], check["result"]) for check in checks if check["name"] in FEATURES]
    expect(found, [("sync", sync), *((name, "warning") for name in MISSING[node.kernel])], f"doctor on {node.kernel}")


def power_off_after(cluster, node, barrier):
    old, new, mapped = (f"{MOUNT}/{node.name}.{len(barrier)}.{kind}" for kind in ("old", "new", "mapped"))
    for path in (old, mapped):
        write_synced(node, path, b"before\n")
    process = node.process()
    fd = process(os.open, mapped, os.O_RDWR)
    process(ops.map_shared, fd)
    process(ops.store, fd, b"stored\n", False)
    node.run(f"echo second 1<>{old}; echo created >{new}; {barrier}")
    node.power_off()
    expect([cluster.other(node).get(path) for path in (old, new, mapped)], [b"second\n", b"created\n", b"stored\n"],
           f"files after `{barrier}` on {node.kernel}")
    cluster.power_on(node)
    cluster.mount(node)


def sync_then_power_off(cluster, both=False):
    cluster.allow_log("process has died; another")
    cluster.mkfs_and_mount()
    for node in cluster.nodes if both else [cluster.b]:
        expect_features(node)
        power_off_after(cluster, node, "sync")
        replace_server(cluster, node, "kill -KILL $pid")
        power_off_after(cluster, node, f"sync -f {MOUNT}")
        cluster.unmount(node)
        expect(node.run("dmesg | grep -i 'error.*loop[0-9]' || true"), "", "the kernel's log after an unmount")
        cluster.mount(node)


def without_writers_of_mounted_devices(deb):
    return System(images.root_image([deb]), security=f"{NO_SECURITY} bdev_allow_write_mounted=0")


def no_barrier(cluster):
    """Node a cannot write to its loop device. It still mounts as fuseblk, and `doctor` names the limit."""
    cluster.mkfs_and_mount()
    expect(cluster.a.run(f"findmnt -no FSTYPE {MOUNT}").strip(), "fuseblk.etcfs", "the type of the mount")
    expect_features(cluster.a, sync="warning")
    power_off_after(cluster, cluster.a, f"etcfsctl sync {MOUNT}")
