"""An NFS export moves between two emulated nodes, as docs/nfs.md says, under a kernel client with open files."""

import contextlib
import re
import statistics

import cluster
import nfs_client
from cluster import ETCD, MOUNT, Cluster, expect
from hosts import Settings
from rig import images, storage
from rig.guest import Guest
from rig.host import run, say, wait_for
from testbed import guides

PACKAGES = ("nfs-kernel-server", "nfs-ganesha", "nfs-ganesha-vfs", "iputils-arping", "dbus")
KERNELS = ("6.1", "recent")
TTL_S = 6
PATIENCE_S = 180
SLOW_RECORDS_S = 6  # nfsd waits about a second for nfsdcld, and nfsdcld waits 10 s for its database.
VERSIONS = ("v3", "v4")
CHECKS = {"nfs-server": ("nfs-handles", "nfs-delegations", "server-fencing"),
          "nfs-ganesha": ("ganesha-handles", "ganesha-caches", "server-fencing")}
NEGOTIATED = {"nfs-server": ["3", "4.2"], "nfs-ganesha": ["3", "4.1"]}  # The guide says why.
# The image masks systemd's generators, but NFS needs this one. Node b's mounts get another loop device than a's,
# even if a mounts again before the kernel has released its previous one.
NODE_SETUP = """
rm /etc/systemd/system-generators/rpc-pipefs-generator
modprobe -a loop fuse nfsd
mountpoint -q /sys/fs/fuse/connections || mount -t fusectl none /sys/fs/fuse/connections
if [ $(hostname) = b ]; then truncate -s 1M /run/spare; for n in 0 1 2 3; do losetup /dev/loop$n /run/spare; done; fi
"""


class Service:
    """`server` is the name of the systemd unit. The target guest is also the client, with a process per version."""

    def __init__(self, site: Cluster, server: str) -> None:
        self.site, self.server = site, server
        self.active, self.standby = site.nodes
        self.programs = {version: site.target.process() for version in VERSIONS}
        self.label = "first"  # of the late files' contents
        self.pauses: dict[str, list[float]] = {version: [] for version in VERSIONS}

    def step(self, guest: Guest, name: str) -> str:
        # No fence agent: a partitioned node keeps the disk, and learns of its fence only when it returns.
        device = f"{self.site.disk.path},ttl={TTL_S},power-saving"
        tls = ",ca=/etc/etcfs/ca.pem,cert=/etc/etcfs/client.pem,key=/etc/etcfs/client-key.pem"
        return guest.run(guides.step("nfs", name, {
            tls: "", "/dev/disk/by-id/X": device, "etcd1,etcd2,etcd3": ETCD,
            "@nfs-server": f"@{self.server}"}), PATIENCE_S)

    def call(self, method: str, *arguments: object) -> dict:
        for program in self.programs.values():
            program.start(nfs_client.call, method, *arguments)
        return {version: program.result(PATIENCE_S) for version, program in self.programs.items()}

    def counts(self) -> dict[str, int]:
        return {version: len(steps) for version, steps in self.call("progress").items()}

    def wait_for_writes(self) -> None:
        """Each writer completes a step that it has begun after this call."""
        before = self.counts()
        wait_for("the client's writes", lambda: all(count > before[version] + 1
                                                    for version, count in self.counts().items()), PATIENCE_S, 0.5)

    def begin(self) -> None:
        self.site.mkfs()
        self.site.on_both(lambda node: self.step(node, "mount"))
        self.step(self.active, "start")
        report = self.step(self.active, "doctor")
        verdicts = {name: result for result, name in re.findall(r"^(\w+) +(\S+)", report, re.M)}
        for name in CHECKS[self.server]:
            expect(verdicts.get(name), "ok", f"doctor's check {name}")
        if self.server == "nfs-ganesha":
            self.step(self.site.target, "ganesha-client")
        self.step(self.site.target, "client")
        mounts = self.site.target.get("/proc/mounts").decode()
        expect(re.findall(r",vers=([\d.]+)", mounts), NEGOTIATED[self.server], "the client's NFS versions")
        for version, program in self.programs.items():
            program(nfs_client.begin, f"/mnt/{version}/{version}", version == "v4")
        self.call("overwrite", self.label)
        self.wait_for_writes()
        self.verify()

    def take_over(self) -> None:
        self.active, self.standby = self.standby, self.active
        self.step(self.active, "start")
        self.wait_for_writes()

    def overwrite(self, label: str) -> None:
        self.label = label
        self.call("overwrite", label)

    def stop(self, node: Guest) -> None:
        self.step(node, "stop")
        expect(node.run("ss -tH sport 2049"), "", f"connections that remain on {node.name}")

    def planned_move(self) -> None:
        self.stop(self.active)
        with self.standby.process() as process:
            if self.server == "nfs-server":
                process(nfs_client.delay_client_records, f"{MOUNT}/nfs-state/main.sqlite", SLOW_RECORDS_S)
            self.take_over()
        self.verify()

    def power_off(self, number: int) -> None:
        self.call("make_directory", f"round{number}")  # Nothing but `dirsync` makes it durable in time.
        self.active.power_off()
        self.take_over()
        self.overwrite(f"after power-off {number}")
        self.site.power_on(self.standby)
        self.step(self.standby, "mount")

    def partition(self, number: int) -> None:
        """The old server keeps the disk. It gets a write after its fence, and returns after that is overwritten."""
        old, late = self.active, self.programs["v3"]
        rules = (f"to {self.standby.address} blackhole", f"ipproto tcp dport {ETCD.split(':')[1]} blackhole")
        old.run("; ".join(f"ip rule add {rule}" for rule in rules))
        self.standby.run(f"flock {MOUNT}/nfs-state/lock true")
        waiting = waiting_calls(old)
        late.start(nfs_client.call, "overwrite", f"late {number}")
        wait_for("the late write to reach the old server", lambda: waiting_calls(old) > waiting)
        self.cut_from_client(old, "on")
        self.step(self.standby, "start")
        late.result(PATIENCE_S)
        self.active, self.standby = self.standby, old
        self.wait_for_writes()
        self.overwrite(f"after partition {number}")
        old.run("; ".join(f"ip rule del {rule}" for rule in rules))
        wait_for("the old server's calls to end", lambda: waiting_calls(old) == 0, PATIENCE_S)
        self.call("verify", self.label)
        cluster.expect_refusal(old, f"ls {MOUNT}/export", "Input/output error")
        self.stop(old)
        self.cut_from_client(old, "off")
        self.site.expect_loss(old)
        self.site.unmount(old)
        self.step(old, "mount")

    def cut_from_client(self, node: Guest, state: str) -> None:
        """Isolated ports of a bridge cannot reach each other."""
        for name in (node.name, "target"):
            run("ip", "link", "set", f"tap{cluster.NUMBERS[name]}", "type", "bridge_slave", "isolated", state)

    def verify(self) -> None:
        devices = {node.run(f"mountpoint -d {MOUNT}") for node in self.site.nodes}
        expect(len(devices), 2, "different device numbers of the two mounts")
        self.call("verify", self.label)
        with self.standby.process() as process:
            for version, count in self.counts().items():
                process(nfs_client.verify_on_node, f"{MOUNT}/export/{version}", count, self.label, version == "v4")

    def fail_over(self, number: int) -> None:
        before = self.counts()
        fault = self.partition if number % 2 else self.power_off
        fault(number)
        self.verify()
        for version, steps in self.call("progress").items():
            self.pauses[version].append(round(max(steps[before[version]:]), 1))
        say(f"  {self.server} round {number + 1}: {fault.__name__} of {self.standby.name}")

    def end(self) -> dict[str, float]:
        counts = self.call("stop")
        self.verify()
        measured = {"acknowledged_steps": sum(counts.values())}
        for version, steps in self.call("progress").items():
            measured[f"{version}_step_ms"] = round(1000 * statistics.median(steps))
            measured[f"{version}_pause_median_s"] = round(statistics.median(self.pauses[version]), 1)
            measured[f"{version}_pause_longest_s"] = max(self.pauses[version])
        for program in self.programs.values():
            program("close_files")
            program.close()
        self.site.target.run("umount /mnt/v3 /mnt/v4")
        self.stop(self.active)
        for node in self.site.nodes:
            expect(node.run("losetup -nO BACK-FILE | grep -vc spare").strip(), "1", f"loop devices of {node.name}")
        self.site.verify()
        return measured


def waiting_calls(node: Guest) -> int:
    """On the mount's connection. The sync barrier has another one."""
    major, minor = map(int, node.run(f"awk '$5 == \"{MOUNT}\" {{print $3}}' /proc/self/mountinfo").split(":"))
    return int(node.run(f"cat /sys/fs/fuse/connections/{major << 20 | minor}/waiting"))


def failovers(settings: Settings, server: str) -> dict[str, float]:
    for kernel in {storage.TARGET_KERNEL, *KERNELS}:
        images.boot_files(kernel)
    root = images.root_image([settings.deb], PACKAGES)
    setup = NODE_SETUP + guides.step("nfs", "units") + guides.step("nfs", server)
    site = Cluster(cluster.Settings(root, root, TTL_S, settings.rounds), settings.directory, "scsi", KERNELS, setup)
    with contextlib.closing(site):
        site.allow_log("fails all calls until it is mounted again")
        site.start()
        service = Service(site, server)
        service.begin()
        for number in range(settings.rounds):
            if number == settings.rounds // 2:  # From here on, each node gets the other kind of fault.
                service.planned_move()
            service.fail_over(number)
        return service.end()


def kernel_server(settings: Settings) -> dict[str, float]:
    return failovers(settings, "nfs-server")


def ganesha(settings: Settings) -> dict[str, float]:
    return failovers(settings, "nfs-ganesha")
