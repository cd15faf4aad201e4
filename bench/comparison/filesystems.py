"""Starts each filesystem of the comparison in a test bed of its own, with one replica on one loop device."""

import contextlib
import dataclasses
import os
import pathlib
import shlex
import socket
import time
import uuid

import testbed
from fsbench.workloads import GROUPS

ADDRESS = "10.0.0.1"  # exists only in our network namespace; GlusterFS and MooseFS refuse loopback addresses
CLONE_NEWUTS = 0x04000000
START_S = 120


def output(*argv: object) -> str:
    return str(testbed.run(argv, timeout=300).stdout).strip()


def isolate() -> None:
    """Moves this process and its future children to namespaces with no route out."""
    testbed.isolate_mounts()
    testbed.isolate_network(CLONE_NEWUTS)
    socket.sethostname("localhost")  # resolves without DNS
    output("ip", "link", "add", "bench", "type", "bridge")
    output("ip", "address", "add", f"{ADDRESS}/24", "dev", "bench")
    output("ip", "link", "set", "bench", "up")


def mount_ext4(bed: testbed.Testbed, size: str, node: str = "ext4") -> tuple[str, pathlib.Path]:
    point = bed.mountpoint(node)
    point.mkdir()
    device = bed.make_device(size, "ext4.img")
    output("mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", device)
    output("mount", device, point)
    return device, point


def mount_volume(bed: testbed.Testbed, size: str, overwrite: str) -> pathlib.Path:
    """Returns a volume with this overwrite mode on node a of a new filesystem with default options."""
    bed.make_device(size)
    bed.start_etcd()
    bed.mkfs()
    volume = pathlib.Path(bed.mount("a")) / "volume"
    output(testbed.bin_dir() / "etcfsctl", "volume", "create", volume, "--overwrite", overwrite)
    return volume


class Filesystem:
    packages: tuple[str, ...] = ()  # the first one gives the version
    groups: tuple[str, ...] = tuple(GROUPS)
    setup = ""
    storage_server = ""
    bed: testbed.Testbed

    def create_bed(self, beds: contextlib.ExitStack, deadline_s: float) -> testbed.Testbed:
        self.bed = beds.enter_context(testbed.Testbed.temporary(deadline_s, fs="bench"))
        beds.callback(self.stop)
        (self.bed.dir / "etcd.json").write_text("[]")  # `testbed.py remount` reads it
        return self.bed

    def start(self, size: str) -> None:
        """Starts the servers."""

    def mount_first_node(self) -> None:
        """Also writes a file, because MooseFS and Ceph mount before their data servers accept writes."""
        self.mount("a")
        probe = self.bed.mountpoint("a") / "probe"
        output("dd", "if=/dev/zero", f"of={probe}", "bs=4096", "count=1", "conv=fsync")
        probe.unlink()

    def client(self, point: pathlib.Path) -> list[object]:
        """Returns a command that serves the mount point and stays in the foreground."""
        raise NotImplementedError

    def mount(self, node: str) -> None:
        self.bed.mount_by(node, self.client(self.bed.mountpoint(node)))

    def unmount(self, node: str) -> None:
        self.bed.umount(node)

    def stop(self) -> None:
        """Ends the server that keeps an ext4 mount busy. The test bed ends everything else."""
        if self.storage_server:
            for node in self.bed.dir.glob("nodes/*"):
                testbed.unmount(self.bed.mountpoint(node.name))
            testbed.kill_recorded(record := self.bed.pid_file(self.storage_server))
            testbed.wait_gone(record, testbed.KILL_WAIT_S)
            time.sleep(0.5)  # its other threads close their files after the main thread has ended

    def remount_command(self) -> str:
        return str(self.bed.remount_command("a"))

    def version(self) -> str:
        return output("dpkg-query", "-W", "-f=${Package} ${Version}", self.packages[0])


class Ext4(Filesystem):
    groups = ("meta", "tree", "sync", "data")
    setup = "local, default mount options"

    def start(self, size: str) -> None:
        self.device, _ = mount_ext4(self.bed, size, "a")

    def mount(self, node: str) -> None:
        pass

    def remount_command(self) -> str:
        point = shlex.quote(str(self.bed.mountpoint("a")))
        return f"umount {point} && mount {self.device} {point}"

    def version(self) -> str:
        return f"Linux {os.uname().release}"


@dataclasses.dataclass
class Memory(Filesystem):
    program: pathlib.Path
    groups = ("meta", "tree")  # the other groups measure a device or a second node
    setup = "in-memory FUSE filesystem, the cost of FUSE alone; cold runs drop only the kernel's caches"

    def client(self, point: pathlib.Path) -> list[object]:
        return [self.program, point]

    def remount_command(self) -> str:
        return "true"

    def version(self) -> str:
        return "bench/memory_fuse.cc"


@dataclasses.dataclass
class EtcFS(Filesystem):
    programs: pathlib.Path
    overwrite: str | None
    options: list[str]
    members: int = 1  # of etcd

    def start(self, size: str) -> None:
        bed = self.bed
        mkfs = ["--overwrite", self.overwrite] if self.overwrite else []
        etcd = "one etcd member" if self.members == 1 else f"{self.members} etcd members"
        self.setup = f"FUSE, {etcd}, " + (shlex.join(mkfs + self.options) or "default options")
        bed.start_etcd(self.members)
        output(self.programs / "etcfsctl", "mkfs", "--etcd", bed.endpoints, "--fs", bed.fs, "--device",
               bed.make_device(size), *mkfs)

    def client(self, point: pathlib.Path) -> list[object]:
        return [self.programs / "etcfs", *self.bed.mount_argv(point.name, "--foreground", *self.options)[1:]]

    def version(self) -> str:
        etcd = output("etcd", "--version").splitlines()[0].split()[-1]
        return f"{output(self.programs / 'etcfs', '--version')}, etcd {etcd}"


class Gluster(Filesystem):
    packages = ("glusterfs-server",)
    storage_server = "brick"
    setup = "FUSE client, one brick on ext4, default options"

    def start(self, size: str) -> None:
        bed, home = self.bed, self.bed.dir / "gluster"
        home.mkdir()
        _, brick = mount_ext4(bed, size)
        options = {"working-directory": home, "run-directory": home, "glusterd-sockfile": home / "socket",
                   "transport-type": "socket", "transport.socket.bind-address": ADDRESS}
        text = "".join(f"    option {name} {value}\n" for name, value in options.items())
        (home / "glusterd.vol").write_text(f"volume management\n    type mgmt/glusterd\n{text}end-volume\n")
        bed.spawn("glusterd", ["glusterd", "--no-daemon", "-f", home / "glusterd.vol", "-l", bed.log("glusterd.log"),
                               "-p", home / "pid"])
        testbed.wait_for("glusterd", (home / "socket").exists, START_S, 0.2)
        volume = ["gluster", "--mode=script", f"--glusterd-sock={home / 'socket'}", "volume"]
        output(*volume, "create", "bench", f"{ADDRESS}:{brick}/data")
        try:
            output(*volume, "start", "bench")
        finally:  # the brick is a daemon that outlives glusterd
            for pid_file in (home / "vols" / "bench").glob("*.pid"):
                testbed.record_pid(bed.pid_file(self.storage_server), int(pid_file.read_text()))

    def client(self, point: pathlib.Path) -> list[object]:
        return ["glusterfs", "--no-daemon", f"--volfile-server={ADDRESS}", "--volfile-id=bench",
                f"--log-file={self.bed.log(f'client-{point.name}.log')}", point]


class Moose(Filesystem):
    packages = ("moosefs-master", "moosefs-chunkserver", "moosefs-client")
    storage_server = "mfschunkserver"
    setup = "FUSE client, one chunkserver on ext4, goal 1, default options (HDD_FSYNC_BEFORE_CLOSE = 0)"

    def server(self, name: str, settings: str) -> None:
        config = self.bed.dir / f"{name}.cfg"
        config.write_text(f"WORKING_USER = root\nWORKING_GROUP = root\nDATA_PATH = {self.bed.dir / name}\n"
                          f"NICE_LEVEL = 0\n{settings}")  # its default priority would starve the clients
        self.bed.spawn(name, [name, "-f", "-c", config, "start"])

    def start(self, size: str) -> None:
        home = self.bed.dir
        _, disk = mount_ext4(self.bed, size)
        for name in ("mfsmaster", "mfschunkserver"):
            (home / name).mkdir()
        (home / "mfsmaster" / "metadata.mfs").write_text("MFSM NEW")
        (home / "exports").write_text("* / rw,alldirs,admin,maproot=0:0\n")
        (home / "disks").write_text(f"{disk}\n")
        self.server("mfsmaster", f"EXPORTS_FILENAME = {home / 'exports'}\n")
        testbed.wait_for("mfsmaster", lambda: output("ss", "-Hltn", "sport", "=", ":9421"), START_S, 0.2)
        self.server("mfschunkserver", f"MASTER_HOST = {ADDRESS}\nHDD_CONF_FILENAME = {home / 'disks'}\n")
        self.mount("a")
        testbed.wait_for("mfschunkserver", lambda: os.statvfs(self.bed.mountpoint("a")).f_bavail, START_S, 0.2)
        output("mfssetgoal", "1", self.bed.mountpoint("a"))

    def client(self, point: pathlib.Path) -> list[object]:
        return ["mfsmount", "-f", "-H", ADDRESS, "-o", "mfsnice=0", point]


class Ceph(Filesystem):
    packages = ("ceph-mds", "ceph-mon", "ceph-osd", "ceph-fuse")
    SETTINGS = """auth cluster required = none
auth service required = none
auth client required = none
osd pool default size = 1
osd pool default min size = 1
osd pool default pg autoscale mode = off
mon allow pool size one = true
osd crush chooseleaf type = 0
bluestore block create = false
"""

    def ceph(self, *arguments: object) -> str:
        return output("ceph", "-c", self.config, *arguments)

    def daemon(self, kind: str, name: str) -> None:
        self.bed.spawn(f"ceph-{kind}", [f"ceph-{kind}", "-f", "-c", self.config, "-i", name])

    def start(self, size: str) -> None:
        bed, home = self.bed, self.bed.dir / "ceph"
        self.config: pathlib.Path = home / "conf"
        testbed.run(["modprobe", "ceph"], check=False)
        self.in_kernel = "ceph" in pathlib.Path("/proc/filesystems").read_text().split()
        client = "kernel client" if self.in_kernel else "ceph-fuse (this kernel has no Ceph client)"
        self.setup = f"{client}, one BlueStore OSD, one MDS, no authentication, default options"
        cluster, osd, monitor = uuid.uuid4(), uuid.uuid4(), f"[v2:{ADDRESS}:3300,v1:{ADDRESS}:6789]"
        settings = {"fsid": cluster, "mon host": monitor, "public addr": ADDRESS, "cluster addr": ADDRESS,
                    "run dir": home, "log file": bed.log("$name.log"), "admin socket": home / "$name.$pid.asok",
                    "mon cluster log file": bed.log("cluster.log"), "crash dir": home}
        for kind in ("mon", "osd", "mds"):
            (home / kind).mkdir(parents=True)
            settings[f"{kind} data"] = home / kind
        self.config.write_text("[global]\n" + self.SETTINGS + "".join(f"{k} = {v}\n" for k, v in settings.items()))
        output("monmaptool", "--create", "--fsid", cluster, "--addv", "a", monitor, home / "monmap")
        output("ceph-mon", "-c", self.config, "--mkfs", "-i", "a", "--monmap", home / "monmap")
        self.daemon("mon", "a")
        (home / "osd" / "block").symlink_to(bed.make_device(size, "osd.img"))
        self.ceph("osd", "new", osd)
        output("ceph-osd", "-c", self.config, "-i", "0", "--mkfs", "--osd-uuid", osd)
        self.daemon("osd", "0")
        self.daemon("mds", "a")
        for pool in ("names", "data"):
            self.ceph("osd", "pool", "create", pool, "32")
        self.ceph("fs", "new", "bench", "names", "data")
        testbed.wait_for("Ceph's metadata server", lambda: "up:active" in self.ceph("mds", "stat"), START_S, 0.2)

    def client(self, point: pathlib.Path) -> list[object]:
        if self.in_kernel:  # noshare: each mount is a client of its own
            return ["mount", "-i", "-t", "ceph", "-o", "name=admin,noshare", f"{ADDRESS}:6789:/", point]
        return ["ceph-fuse", "-f", "-c", self.config, point]

    def mount(self, node: str) -> None:
        if self.in_kernel:
            self.bed.mountpoint(node).mkdir(exist_ok=True)
            output(*self.client(self.bed.mountpoint(node)))
        else:
            super().mount(node)

    def remount_command(self) -> str:
        if not self.in_kernel:
            return super().remount_command()
        point = self.bed.mountpoint("a")
        return f"umount {shlex.quote(str(point))} && {shlex.join(map(str, self.client(point)))}"
