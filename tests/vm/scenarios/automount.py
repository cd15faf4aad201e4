"""An automounter mounts on access, and unmounts when the filesystem is idle."""

import os
import time

from cluster import ETCD, FS, MOUNT, expect
from rig.host import wait_for

from .common import BLOCK, block

IDLE = 3


def is_mounted(node):
    return f" {MOUNT} fuse".encode() in node.get("/proc/mounts")


def mount_and_expire(cluster, first_epoch):
    a, b, path = cluster.a, cluster.b, f"{MOUNT}/file"
    for epoch in (first_epoch, first_epoch + 2):
        expect(is_mounted(a), False, "mounted before the access")
        old, new = block("other node"), block("unsynced")
        b.put(path, old)
        with a.process() as user:
            fd = user(os.open, path, os.O_RDWR)
            time.sleep(2 * IDLE)  # An open file prevents the expiry.
            expect(user(os.pread, fd, BLOCK, 0), old, "the file in the new mount")
            user(os.pwrite, fd, new, 0)
        wait_for("the expiry", lambda: not is_mounted(a), interval=1)
        wait_for("the daemon's exit", lambda: a.attempt("pgrep etcfs")[0] == 1, interval=1)
        report = cluster.report(a)
        expect((report["state"], report["epoch"]), ("left", epoch + 1), "the node after the expiry")
        expect(b.get(path), new, "the file after the expiry")


def autofs(cluster):
    """An indirect map, whose mount point exists only while it is in use, and then a direct one."""
    a = cluster.a
    cluster.mkfs()
    cluster.mount(cluster.b)
    for epoch, (directory, key) in {1: (os.path.dirname(MOUNT), FS), 5: ("/-", MOUNT)}.items():
        a.put("/etc/auto.master", f"{directory} /etc/auto.etcfs --timeout={IDLE}\n".encode())
        a.put("/etc/auto.etcfs", f"{key} -fstype=etcfs,{cluster.mount_options()} :{ETCD}/{FS}\n".encode())
        a.run("systemctl start autofs")
        mount_and_expire(cluster, epoch)
        a.run("systemctl stop autofs")


def systemd(cluster):
    cluster.mkfs()
    cluster.mount(cluster.b)
    options = f"{cluster.mount_options()},x-systemd.automount,x-systemd.idle-timeout={IDLE}"
    cluster.a.put("/etc/fstab", f"{ETCD}/{FS} {MOUNT} etcfs {options} 0 0\n".encode())
    cluster.a.run(f"systemctl daemon-reload; systemctl start mnt-{FS}.automount")
    mount_and_expire(cluster, 1)
    expect(cluster.a.run(f"systemctl show --value -p Result mnt-{FS}.mount"), "success", "the mount unit")
    cluster.a.run(f"systemctl stop mnt-{FS}.automount")
