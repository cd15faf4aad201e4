"""Machines, services and processes end and start again."""

import contextlib
import os
import signal

from cluster import ETCD, FS, MOUNT, expect
from rig.host import wait_for

from . import ops
from .common import BLOCK, block, error_of, replace_server, write_synced

SERVICE = f"etcfs@{FS}"
POWEROFF = "(sleep 0.2; systemctl start --no-block poweroff.target) &"  # The agent replies first.


def boot_both(cluster):
    for node in cluster.nodes:
        cluster.drop_sessions(node)
        node.boot()
    for node in cluster.nodes:
        node.wait_until_up()


def expect_files(cluster, files):
    for node in cluster.nodes:
        for path, data in files.items():
            expect(node.get(path), data, f"{path} on {node.name}")


def power_cut(cluster):
    """No survivor removes the old keys."""
    cluster.on_both(lambda node: node.run("sync -f /etc"))  # iscsiadm does not sync its records.
    cluster.mkfs_and_mount()
    files = {f"{MOUNT}/{node.name}": block(node.name) * 64 for node in cluster.nodes}
    for node, (path, data) in zip(cluster.nodes, files.items()):
        write_synced(node, path, data)
    old_keys = cluster.disk.keys(cluster.a)
    for node in cluster.nodes:
        node.power_off()
    boot_both(cluster)
    cluster.on_both(cluster.disk.attach)
    expect(cluster.disk.keys(cluster.a), old_keys, "keys after the power cut")
    cluster.on_both(cluster.mount)
    for node in cluster.nodes:
        path = f"{MOUNT}/{node.name}.after"
        files[path] = block("after")
        write_synced(node, path, files[path])
    expect_files(cluster, files)
    expect([key in old_keys for key in cluster.disk.keys(cluster.a)], [False, False], "old keys that remain")
    wait_for("the arenas from before the power cut",
             lambda: all(cluster.report(node)["quarantined_arenas"] == 0 for node in cluster.nodes), 90, 2)


# Stops just before the mount does, and leaves unsynced data.
APPLICATION = f"""[Unit]
After=remote-fs.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=mountpoint {MOUNT}
ExecStop=sh -c 'seq 20000 >{MOUNT}/%H'
[Install]
WantedBy=multi-user.target
"""


def reboot_both(cluster):
    cluster.on_both(lambda node: node.run(POWEROFF))
    for node in cluster.nodes:
        node.wait_until_off()
    expect(cluster.disk.keys(cluster.a), [], "registrations after the shutdown")
    boot_both(cluster)
    cluster.on_both(lambda node: expect(node.run("systemctl is-system-running --wait"), "running", "systemd's state"))


def boot_and_shutdown(cluster):
    """Node a mounts by fstab and node b by the unit. A shutdown also ends the iSCSI session and the network."""
    cluster.mkfs()
    cluster.a.put("/etc/fstab", f"{ETCD}/{FS} {MOUNT} etcfs {cluster.mount_options()} 0 0\n".encode())
    cluster.configure_service(cluster.b)

    def enable(node):
        unit = SERVICE if node is cluster.b else ""
        node.put("/etc/systemd/system/application.service", APPLICATION.encode())
        node.run(f"systemctl enable iscsid open-iscsi application {unit}; systemctl start open-iscsi; "
                 f"systemctl start {unit or MOUNT}; systemctl start application")

    cluster.on_both(enable)
    reboot_both(cluster)
    data = "".join(f"{number + 1}\n" for number in range(20000)).encode()
    expect_files(cluster, {f"{MOUNT}/{node.name}": data for node in cluster.nodes})


def start_services(cluster):
    cluster.mkfs()
    cluster.on_both(cluster.configure_service)

    def start(node):
        main = node.run(f"systemctl start {SERVICE}; systemctl show --value -p MainPID {SERVICE}")
        expect(main, node.run("pgrep -o etcfs"), "the main process is the supervisor")

    cluster.on_both(start)


@contextlib.contextmanager
def undisturbed(cluster, node, pause=0):
    """Checks that a busy process, an unlinked file, a mapping and a lock survive the body.

    Yields a function that waits until the busy process makes progress.
    With a `pause` between its iterations, it leaves the guest's only CPU to the body.
    """
    directory, other = f"{MOUNT}/{node.name}", cluster.other(node)
    with node.process() as worker, node.process() as holder, other.process() as rival:
        def progress():
            size = holder(os.fstat, log).st_size
            wait_for("the busy process", lambda: holder(os.fstat, log).st_size > size + 2 * len(ops.record(0)))

        holder(os.mkdir, directory)
        log, held, unlinked = (holder(os.open, f"{directory}/{name}", os.O_RDWR | os.O_CREAT)
                               for name in ("log", "held", "unlinked"))
        data = block("unsynced")
        for fd in (held, unlinked):
            holder(os.write, fd, data)
        holder(os.unlink, f"{directory}/unlinked")
        holder(ops.map_shared, held)
        expect(holder(ops.try_lock, held), True, "lock")
        worker(os.nice, 5)
        worker.start(ops.work, directory, "/run/stop", pause)
        try:
            progress()
            yield progress
            progress()
        finally:
            node.put("/run/stop", b"")
            count = worker.result()
        expect(holder(os.pread, unlinked, BLOCK, 0), data, "the unlinked file")
        holder(ops.store, held, b"mapped")
        expect(rival(ops.try_lock, rival(os.open, f"{directory}/held", os.O_RDWR)), False, "lock on the other node")
        expect(rival(ops.read, f"{directory}/held"), b"mapped" + data[6:], "the mapped file")
        expect(rival(ops.read, f"{directory}/log"), b"".join(map(ops.record, range(count))), "the appended file")
        holder(ops.unmap, held)


def crash(cluster):
    cluster.allow_log("process has died; another")
    cluster.mkfs_and_mount()
    for node in cluster.nodes:
        with undisturbed(cluster, node) as progress:
            for _ in range(5):
                replace_server(cluster, node, "kill -KILL $pid")
                progress()


def package_upgrade(cluster):
    """dpkg replaces the programs under a service on node a and under a plain mount on node b."""
    cluster.mkfs()
    cluster.configure_service(cluster.a)
    cluster.a.run(f"systemctl start {SERVICE}")
    cluster.mount(cluster.b)
    for node in cluster.nodes:
        with undisturbed(cluster, node, pause=0.5):
            replace_server(cluster, node, "dpkg -i /rig/*.deb")
            if node is cluster.a:
                replace_server(cluster, node, f"systemctl reload {SERVICE}")
        expect(node.run(f"readlink /proc/{cluster.serving_pid(node)}/exe"), "/usr/sbin/etcfs", "the serving program")


def package_removal(cluster):
    """A service outlives its package and still stops in order, by command on node a and at shutdown on node b."""
    cluster.b.run("systemctl start open-iscsi")  # Logs out at shutdown.
    start_services(cluster)
    cluster.on_both(lambda node: node.run("dpkg -r etcfs"))
    cluster.a.run(f"echo a >{MOUNT}/a; systemctl stop {SERVICE}")
    cluster.b.run(f"echo b >{MOUNT}/b; {POWEROFF}")
    cluster.b.wait_until_off()
    expect(cluster.disk.keys(cluster.a), [], "registrations after the services have stopped")
    cluster.a.run(f"dpkg -i /rig/*.deb; systemctl start {SERVICE}")
    expect(cluster.a.run(f"cat {MOUNT}/a {MOUNT}/b"), "a\nb", "the unsynced files")


def oom_kill(cluster):
    """The kernel's OOM killer takes the serving process, and then its successor."""
    cluster.allow_log("process has died; another")
    start_services(cluster)
    for node in cluster.nodes:
        with undisturbed(cluster, node, pause=0.2) as progress:
            for _ in range(2):
                expect(node.get(f"/proc/{cluster.serving_pid(node)}/oom_score_adj"), b"-900\n", "oom_score_adj")
                replace_server(cluster, node, "echo 1000 >/proc/$pid/oom_score_adj; echo f >/proc/sysrq-trigger")
                progress()
        events = f"/sys/fs/cgroup/system.slice/system-etcfs.slice/{SERVICE}.service/memory.events"
        expect(node.run(f"grep -w oom_kill {events}"), "oom_kill 2", "OOM kills in the service")
        expect(sorted(node.run(f"systemctl show -p ActiveState,NRestarts {SERVICE}").split()),
               ["ActiveState=active", "NRestarts=0"], "the service")


def service_killed(cluster, whom):
    """Old descriptors fail once another node has changed the file, and systemd mounts again.

    When all processes are killed at once, none is left to unmap pages: a limit that docs/semantics.md states.
    """
    start_services(cluster)
    for node in cluster.nodes:
        path, old, new = f"{MOUNT}/{node.name}", block("old"), block("new")
        write_synced(node, path, old)
        with node.process() as reader:
            fd = reader(os.open, path, os.O_RDWR)
            reader(ops.map_shared, fd)
            expect((reader(os.pread, fd, BLOCK, 0), reader(ops.load, fd, BLOCK)), (old, old), "the cached file")
            if whom == "all":  # Otherwise the guard can finish before its signal arrives.
                node.run("kill -STOP $(pgrep mount-guard)")
            node.run(f"systemctl kill --signal=KILL --kill-whom={whom} {SERVICE}")
            write_synced(cluster.other(node), path, new)
            expect(error_of(reader, os.pread, fd, BLOCK, 0), "ENOTCONN", "read through the old descriptor")
            if whom == "main":
                expect(reader(ops.load_in_child, fd), -signal.SIGBUS, "access to the old mapping")
            wait_for("the restart", lambda: node.attempt(f"systemctl is-active {SERVICE}")[0] == 0, interval=1)
            expect(node.get(path), new, "the file in the new mount")
