"""Node a enforces Debian's SELinux policy without its dontaudit rules. Node b has no SELinux."""

import json
import os
import re
import shlex

from cluster import ETCD, FS, MOUNT, System, expect, expect_refusal
from rig import images
from rig.host import wait_for

from . import ops
from .common import block, error_of, replace_server, write_synced
from .restarts import SERVICE, undisturbed

SECURITY = "security=selinux enforcing=0 apparmor=0 audit=1 audit_backlog_limit=8192 log_buf_len=8M"
# The rig's kernel modules have no labels, so they load only in permissive mode.
SETUP = "sysctl -q kernel.printk_ratelimit=0; modprobe -a fuse loop"
REBUILD_TIMEOUT = 1800
WEB_CONTENT = "system_u:object_r:httpd_sys_rw_content_t:s0"
OURS = re.compile(r"etcfs|fusefs_t|running-mounts|selinux-module|mount-guard|loop\d|dev=\"fuse")
AGENT = "/usr/local/sbin/fence"
# Real agents talk to the disk, the network and systemd.
AGENT_SCRIPT = """#!/bin/sh -e
sg_turs {device}
busybox nc {etcd} </dev/null
systemctl start systemd-sysctl
echo "$1 $(id -Z | cut -d: -f3)" >/root/fenced
"""


def system(deb):
    return System(images.root_image([deb], ["selinux-policy-default", "logrotate"], ["selinux"]), SETUP, SECURITY)


def take_denials(node):
    """The denials since the last call. The kernel logs in order, so a policy event marks the end of its queue."""
    node.run("setenforce 0; setenforce 1; until dmesg | grep -q 'enforcing=1 old_enforcing=0'; do sleep 0.2; done")
    log = node.run("dmesg --read-clear")
    expect(re.findall(r"audit_lost.*|kauditd.*(?:suppressed|overflow).*", log), [], "lost audit records")
    return re.findall(r"avc: +denied.*|op=security_\w+ .*", log)


def expect_no_denial(node, step):
    ours = sorted({re.sub(r" (pid|ino)=\d+", "", line) for line in take_denials(node) if OURS.search(line)})
    expect(len(ours), 0, f"denials during {step}:\n" + "\n".join(ours) + "\n")


def expect_denial(node, pattern):
    expect(any(re.search(pattern, line) for line in take_denials(node)), True, f"a denial with /{pattern}/")


def domains(node):
    """Those of the supervisor and the serving process."""
    return [label.split(":")[2] for label in node.run("ps -o label= -C etcfs,mount.etcfs").split()]


def expect_served(cluster, step):
    """The daemon has its domain, and has not fallen back to a weaker kind of mount or I/O."""
    node = cluster.a
    expect(domains(node), ["etcfs_t"] * 2, f"domains after {step}")
    expect(node.run(f"findmnt -no FSTYPE {MOUNT}"), "fuseblk.etcfs", "the mount's type")
    node.run(f"ls -l /proc/{cluster.serving_pid(node)}/fd | grep -F '[io_uring]'")
    data = block(step)
    node.put(f"{MOUNT}/file", data)
    node.run(f"sync -f {MOUNT}")
    expect(cluster.b.get(f"{MOUNT}/file"), data, "the file on the other node")
    expect_no_denial(node, step)


def has_module(node):
    return "etcfs" in node.run("semodule --list-modules").split()


def as_web_server(code, options="--service-type=oneshot"):
    return f"systemd-run --quiet {options} web-server -ISc {shlex.quote(code)}"


def write_fstab(cluster, options):
    cluster.a.put("/etc/fstab", f"{ETCD}/{FS} {MOUNT} etcfs {options} 0 0\n".encode())
    cluster.a.run("systemctl daemon-reload")


def without_module(cluster):
    """The control: the guest enforces, and the mount helper cannot work in mount's domain."""
    node = cluster.a
    expect((has_module(node), node.run("getenforce")), (False, "Enforcing"), "the module and the mode")
    write_fstab(cluster, cluster.mount_options())
    expect_refusal(node, f"systemctl start {MOUNT}", "failed")
    expect_denial(node, r"comm=\"mount.etcfs\".* scontext=\S+:mount_t:.* permissive=0")
    node.run(": >/etc/fstab; systemctl daemon-reload; systemctl reset-failed")


def by_unit(cluster):
    """The first upgrade brings the module to a running daemon, as one from a release without it does."""
    node = cluster.a
    cluster.configure_service(node)
    node.run(f"systemctl start {SERVICE}")
    cluster.mount(cluster.b)
    expect(domains(node), ["initrc_t"] * 2, "domains without the module")
    take_denials(node)
    node.run("dpkg -i /rig/*.deb", REBUILD_TIMEOUT)
    expect_served(cluster, "the module's installation")
    node.run(f"systemctl restart {SERVICE}")
    expect_served(cluster, "a start by the unit")
    limits = node.run(f"grep 'open files' /proc/{cluster.serving_pid(node)}/limits")
    expect(limits.split()[3], "1048576", "the unit's limit")
    with undisturbed(cluster, node, pause=0.5):
        for script in ("kill -KILL $pid", f"systemctl reload {SERVICE}", "dpkg -i /rig/*.deb"):
            replace_server(cluster, node, script)
    expect_served(cluster, "a crash, a reload and an upgrade")


def tools(cluster):
    node = cluster.a
    checks = json.loads(node.attempt(f"etcfsctl doctor --json {MOUNT}")[1])["checks"]
    expect([check["result"] for check in checks if check["name"] == "sync"], ["ok"], "doctor's probe")
    node.run(f"etcfsctl status {MOUNT}; systemctl start etcfs-backup@mnt-data")
    expect(node.run("selinuxexeccon /usr/sbin/logrotate system_u:system_r:init_t:s0"),
           "system_u:system_r:logrotate_t:s0", "logrotate's domain")
    node.run("systemd-run --quiet --service-type=oneshot logrotate --force /etc/logrotate.d/etcfs")
    wait_for("the new log", lambda: node.attempt("test -e /var/log/etcfs-a.log")[0] == 0, interval=1)
    expect_no_denial(node, "doctor, a backup and log rotation")


def labels(cluster):
    """All files have the mount's label. A stored one is kept, but has no effect."""
    node, path = cluster.a, f"{MOUNT}/file"
    with cluster.b.process() as plain, node.process() as enforcing:
        plain(os.setxattr, path, "security.selinux", WEB_CONTENT.encode())
        expect(node.run(f"stat -c %C {path}"), "system_u:object_r:fusefs_t:s0", "the label")
        expect(error_of(enforcing, os.setxattr, path, "security.selinux", b"system_u:object_r:etc_t:s0"),
               "ENOTSUP", "chcon")
        expect(plain(os.getxattr, path, "security.selinux"), WEB_CONTENT.encode(), "the stored label")
    node.run(f"cp -a /etc/passwd {MOUNT}")
    expect_no_denial(node, "copying")
    expect(node.attempt(as_web_server(f"open('{path}')"))[0], 1, "status of a confined reader")
    expect_denial(node, r"scontext=\S+:httpd_t:\S+ tcontext=\S+:fusefs_t:.* permissive=0")


def fence_b(cluster):
    write_synced(cluster.b, f"{MOUNT}/file", block("b"))
    cluster.b.power_off()
    write_synced(cluster.a, f"{MOUNT}/file", block("a"))
    cluster.wait_until_fence_is_done(cluster.b)


def reservations(cluster):
    fence_b(cluster)
    expect(len(cluster.disk.keys(cluster.a)), 1, "registrations after the fence")
    cluster.power_on(cluster.b)
    cluster.mount(cluster.b)  # Otherwise the last survivor keeps its key.
    cluster.unmount(cluster.b)
    cluster.a.run(f"systemctl stop {SERVICE}")
    expect(cluster.disk.keys(cluster.a), [], "registrations after the stop")
    expect_no_denial(cluster.a, "a fence by reservations, and the stop")


def install_agent(node, script="#!/bin/sh\n"):
    node.put(AGENT, script.encode())
    node.run(f"chmod +x {AGENT}")


def by_fstab(cluster):
    """systemd and the administrator start mount(8) in different domains."""
    node, agent = cluster.a, f"command:{AGENT}"
    install_agent(node, AGENT_SCRIPT.format(device=cluster.disk.path, etcd=ETCD.replace(":", " ")))
    install_agent(cluster.b)
    cluster.mount(cluster.b, agent)
    write_fstab(cluster, f"{cluster.mount_options(agent)},context={WEB_CONTENT}")
    node.run(f"mount {MOUNT}; mount -o remount,ro {MOUNT}; mount -o remount,rw {MOUNT}")
    expect_served(cluster, "mount(8)")
    node.run(f"umount {MOUNT}; systemctl start {MOUNT}")
    replace_server(cluster, node, "kill -KILL $pid")
    replace_server(cluster, node, "dpkg -i /rig/*.deb")
    expect_served(cluster, "a mount by systemd, a crash and an upgrade")


def confined_holder(cluster):
    """With context=, a confined service can use the mount. The daemon kills it when it has lost its lock."""
    node, path = cluster.a, f"{MOUNT}/lock"
    node.run("setsebool httpd_builtin_scripting on")  # lets the web server write its content, on any filesystem
    node.run(as_web_server(f"import fcntl, os, time; fd = os.open('{path}', os.O_RDWR | os.O_CREAT); "
                           "fcntl.lockf(fd, fcntl.LOCK_EX); os.write(fd, b'held'); os.fsync(fd); time.sleep(3600)",
                           "--unit holder"))
    wait_for("the lock", lambda: cluster.b.attempt(f"cat {path}")[1] == "held", interval=1)
    expect(node.run(f"ps -o label= -C web-server; stat -c %C {path}").split(),
           ["system_u:system_r:httpd_t:s0", WEB_CONTENT], "labels of the holder and its file")
    node.pause()
    with cluster.b.process() as rival:
        fd = rival(os.open, path, os.O_RDWR)
        wait_for("the takeover", lambda: rival(ops.try_lock, fd))
        node.resume()
        wait_for("the kill", lambda: node.run("systemctl show --value -p Result holder") == "signal", interval=1)
    expect_served(cluster, "the kill of a lock holder")


def fence_command(cluster):
    fence_b(cluster)
    expect(cluster.a.get("/root/fenced"), b"b etcfs_t\n", "the agent's record")
    cluster.a.run(f"systemctl stop {MOUNT}")
    expect_no_denial(cluster.a, "a fence by command, and the unmount")
    cluster.power_on(cluster.b)
    install_agent(cluster.b)  # The guest has resumed from its saved state.


def removal(cluster):
    """The module outlives the package while a daemon needs it."""
    node = cluster.a
    cluster.mount(cluster.b, f"command:{AGENT}")
    node.run(f"mount {MOUNT}")
    expect("the SELinux module stays" in node.run("dpkg -r etcfs"), True, "the notice")
    expect_served(cluster, "the package's removal")
    node.run(f"umount {MOUNT}; dpkg -i /rig/*.deb")
    node.run("dpkg -r etcfs", REBUILD_TIMEOUT)
    expect(has_module(node), False, "the module after the removal")
    expect_no_denial(node, "the module's removal")
    node.power_off()


def enforcing(cluster):
    cluster.allow_log("process has died; another|advisory lock")
    cluster.a.run("dmesg -n 5; dmesg --clear; setenforce 1")  # The serial console is slow.
    cluster.mkfs()
    for step in (without_module, by_unit, tools, labels, reservations, by_fstab, confined_holder, fence_command,
                 removal):
        step(cluster)
