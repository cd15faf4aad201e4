"""Runs the user data and bundles that the Terraform module has deployed to a mock of AWS.

To save CPU time, three guests stand in for five instances: each is an etcd member, and a and b are also the nodes.
"""

import contextlib
import json
import os
import shutil

from cluster import expect, expect_refusal
from rig import images
from rig.cloud import VOLUME_SIZE, Cloud, make_mirror
from rig.host import TOP, digest, run, say, wait_for
from testbed.workers import in_parallel

from . import ops
from .common import block, error_of, write_synced
from .restarts import POWEROFF, SERVICE, expect_files

PACKAGES = ("etcd-server", "etcd-client", "e2fsprogs", "libext2fs2", "libss2", "logsave")
INPUTS = "terraform-inputs"
TIMEOUT = 600
LAST_MESSAGES = {"etcd": "is healthy", "node": "filesystem 'data' is mounted"}
# With the default timing and a warning for each slow request, an emulated etcd overloads its CPU.
TUNE_ETCD = """mkdir -p /etc/systemd/system/etcfs-etcd.service.d
cat >/etc/systemd/system/etcfs-etcd.service.d/emulation.conf <<END
[Service]
Environment=ETCD_HEARTBEAT_INTERVAL=500 ETCD_ELECTION_TIMEOUT=4000 ETCD_LOGGER=zap ETCD_LOG_LEVEL=error GOGC=400
END
"""


def prepare(deb, output):
    directory = output / INPUTS
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    (directory / "mirror").symlink_to(make_mirror(PACKAGES))
    shutil.copy(deb, directory / "etcfs.deb")
    run("tar", "-czf", directory / "etcd.tar.gz", "-C", directory / "mirror/etcd-server/usr", "bin")
    say("applying the Terraform module to a mock of AWS")
    run(TOP / "dev", "suite", "terraform", "--export", directory)


class Deployment:
    def __init__(self, cluster):
        inputs = cluster.directory.parent / INPUTS
        exported = json.loads((inputs / "cluster.json").read_text())
        self.cluster = cluster
        self.cloud = Cloud(cluster.directory, inputs / "mirror", exported["bucket"], inputs / "s3")
        self.members = dict(zip((*cluster.nodes, cluster.target), exported["etcd_members"]))
        self.nodes = dict(zip(cluster.nodes, exported["nodes"]))
        self.volume, self.mountpoint = exported["volume_id"], exported["mountpoint"]
        self.files = {}

    def launch(self, guest):
        """Returns when the setups wait for their volumes. They run in turn, because both use apt."""
        member = self.members[guest]
        name = self.nodes.get(guest, member)["instance_id"]
        start = len(self.cluster.log(guest))
        self.cloud.launch(guest, name, member["address"])
        guest.run(TUNE_ETCD)
        self.cloud.run_user_data(guest, member["user_data"])
        self.wait_for_log(guest, f"waiting for {member['volume_id']}", start)
        if guest in self.nodes:
            guest.run(f"dpkg --remove etcfs; ln /var/log/etcfs-{guest.name}.log /var/log/etcfs-{name}.log")
            self.cloud.run_user_data(guest, self.nodes[guest]["user_data"])
            self.wait_for_log(guest, f"waiting for {self.volume}", start)

    @contextlib.contextmanager
    def settings(self, key):
        """Edits the settings in a bundle, as an apply would."""
        path = self.cloud.objects / key
        bundle = json.loads(path.read_text())
        settings = json.loads(bundle["settings.json"])
        yield settings
        path.write_text(json.dumps({**bundle, "settings.json": json.dumps(settings)}))

    def wait_for_log(self, guest, text, start=0):
        wait_for(f"'{text}' on {guest.name}", lambda: text in self.cluster.log(guest)[start:], TIMEOUT, 1)

    def is_set_up(self, guest, role):
        """Reads the log first, because starting a process in a guest is slow."""
        last_run = self.cluster.log(guest).rpartition(f"Starting etcfs-boot@{role}")[2]
        return (LAST_MESSAGES[role] in last_run
                and guest.run(f"systemctl show --value -p SubState etcfs-boot@{role}") == "exited")

    def wait_for_setup(self, guest):
        for role in ("etcd", "node") if guest in self.nodes else ("etcd",):
            wait_for(f"the {role} setup of {guest.name}", lambda: self.is_set_up(guest, role), TIMEOUT, 2)

    def write(self, node):
        path = f"{self.mountpoint}/{len(self.files)}"
        self.files[path] = block(node.name) * 16
        write_synced(node, path, self.files[path])

    def times_logged(self, text):
        return sum(self.cluster.log(guest).count(text) for guest in self.members)


def first_boot(cluster, site):
    """The volumes attach late, and the shared one to both nodes at once."""
    with site.settings("etcd/etcd2.json") as settings:
        settings["software"] = None  # One member installs Debian's package instead of the archive.
    with site.settings("etcd/etcd1.json") as settings:  # Another one gets the package etcfs-etcd.
        package = shutil.copy(images.etcd_package(), site.cloud.objects / "etcd/package")
        settings["software"] = {"url": settings["software"]["url"].removesuffix("software") + "package",
                                "sha256": digest(package)}
    in_parallel(site.launch, site.members)
    for node in site.nodes:
        expect(error_of(node.put, f"{site.mountpoint}/early", b""), "EPERM", "a write before the mount")
    for guest, member in site.members.items():
        site.cloud.attach(member["volume_id"], guest)
    for guest in site.members:
        site.wait_for_log(guest, LAST_MESSAGES["etcd"])
    for node in site.nodes:
        site.cloud.attach(site.volume, node)
    in_parallel(site.wait_for_setup, site.members)
    expect(site.times_logged("etcfs-boot: etcfsctl mkfs"), 0, "failed runs of mkfs")
    expect_refusal(cluster.a, "etcfsctl status --fs data --ca /etc/etcfs/ca.pem "
                   f"--etcd {site.members[cluster.target]['address']}", "certificate")


def reboot(cluster, site):
    path = f"{site.mountpoint}/unsynced"
    site.files[path] = block("unsynced")
    cluster.a.put(path, site.files[path])
    cluster.a.run(POWEROFF)
    cluster.a.wait_until_off()
    site.cloud.boot(cluster.a)
    site.wait_for_setup(cluster.a)


def crash_and_fence(cluster, site):
    cluster.b.power_off()
    site.write(cluster.a)
    site.wait_for_log(cluster.a, f"{site.volume} is detached from {site.nodes[cluster.b]['instance_id']}")
    expect(site.cloud.is_attached(site.volume, cluster.b), False, "the dead node has the volume")
    hidden = site.cloud.objects.rename(cluster.directory / "hidden")  # The node must return without S3.
    site.cloud.boot(cluster.b)
    wait_for("the mount", lambda: b".etcfs " in cluster.b.get("/proc/mounts"), TIMEOUT, 2)
    hidden.rename(site.cloud.objects)
    site.wait_for_setup(cluster.b)


def replace_instance(cluster, site):
    """A node and a member get a new root volume. The member's data volume has grown meanwhile."""
    guest, volume = cluster.a, site.members[cluster.a]["volume_id"]
    guest.run(POWEROFF)
    guest.wait_until_off()
    site.write(cluster.b)
    os.truncate(site.cloud.volume_file(volume), 2 * VOLUME_SIZE)
    site.nodes[guest]["instance_id"] = "i-0123456789abcdef0"
    guest.restore()
    site.launch(guest)
    site.cloud.attach(site.volume, guest)  # The device names are now swapped.
    site.cloud.attach(volume, guest)
    site.wait_for_setup(guest)
    expect(int(guest.run("df -B1 --output=size /srv/etcd").split()[1]) > VOLUME_SIZE, True, "etcd's filesystem grew")


def update_node(cluster, site):
    with site.settings("node/node.json") as settings:
        checksum, settings["software"]["sha256"] = settings["software"]["sha256"], "0" * 64
    expect_refusal(cluster.a, "etcfs-boot node", "wrong checksum")
    with site.settings("node/node.json") as settings:
        settings["software"]["sha256"] = checksum
        settings["options"]["metrics"] = "9555"
    cluster.a.run("echo older >/var/lib/etcfs-boot/package")
    path, data = next(iter(site.files.items()))
    with cluster.a.process() as process:
        fd = process(os.open, path, os.O_RDWR)
        cluster.a.run("etcfs-boot node", TIMEOUT)
        wait_for("the new option", lambda: cluster.a.run("ss -Hltn sport 9555"), interval=2)
        process(ops.overwrite, fd, data, 0)


def lose_member_data(cluster, site):
    cluster.target.run("systemctl stop etcfs-etcd; rm -r /srv/etcd/data; systemctl start etcfs-etcd")
    site.wait_for_log(cluster.target, "has already been bootstrapped")
    expect_refusal(cluster.a, "flock /var/lib/etcfs-boot/etcd/lock timeout 15 etcfs-boot etcd", "for another run")
    expect_refusal(cluster.a, "etcfs-boot etcd --rejoin", "both other members must be healthy")
    cluster.target.run("etcfs-boot etcd --rejoin", TIMEOUT)


def empty_etcd(cluster, site):
    def restart_etcd(change):
        in_parallel(lambda guest: guest.run(f"systemctl stop etcfs-etcd; cd /srv/etcd; {change}"), site.members)
        in_parallel(lambda guest: guest.run("systemctl restart etcfs-boot@etcd"), site.members)
        in_parallel(site.wait_for_setup, site.members)

    cluster.on_both(lambda node: node.run(f"systemctl stop {SERVICE}"))
    before = digest(site.cloud.volume_file(site.volume))
    restart_etcd("mv data saved; rm -f joined")
    cluster.a.run(f"rm /var/lib/etcfs-boot/{site.volume}")  # Like a new instance, it must judge by the device.
    cluster.on_both(lambda node: expect_refusal(node, "etcfs-boot node", f"refusing to format {site.volume}"))
    expect(digest(site.cloud.volume_file(site.volume)), before, "the volume's checksum")
    restart_etcd("rm -r data; mv saved data")
    program = cluster.b.run("ls -i /usr/sbin/etcfs")  # b has not run with the option of update_node.
    for node in cluster.nodes:
        node.run("etcfs-boot node", TIMEOUT)
    expect(cluster.b.run("ls -i /usr/sbin/etcfs"), program, "the program's inode, which a needless reload changes")


def boot_scripts(cluster):
    site = Deployment(cluster)
    with contextlib.closing(site.cloud):
        for step in (first_boot, reboot, crash_and_fence, replace_instance, update_node, lose_member_data,
                     empty_etcd):
            say(f"terraform: {step.__name__}")
            step(cluster, site)
            for node in cluster.nodes:
                site.write(node)
            expect_files(cluster, site.files)
            expect(site.times_logged("filesystem 'data' made on"), 1, "runs of mkfs")
            expect(site.times_logged("etcfs-boot: formatting"), 3, "runs of mkfs.ext4")
    cluster.on_both(lambda node: node.run(f"systemctl stop {SERVICE}"))
    cluster.connection = "--config /etc/etcfs/data.toml"
