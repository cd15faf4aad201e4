"""`etcfsctl cluster` on three guests, and LUKS as docs/encryption.md sets it up."""

import json
import os

from cluster import MOUNT, System, expect, expect_refusal
from rig import images
from rig.host import wait_for
from rig.storage import DISK_SIZE
from testbed import guides
from testbed.workers import in_parallel

from . import ops
from .common import block, write_synced
from .terraform import TUNE_ETCD

PACKAGES = ("openssh-server", "openssh-client", "cryptsetup")
CRYPT = "/dev/mapper/shared"
TIMEOUT = 1200
SSH = "mkdir -p /root/.ssh; printf 'BatchMode yes\\nStrictHostKeyChecking accept-new\\n' >/root/.ssh/config; " \
      "systemctl start ssh; rm -f /run/nologin"


def system(deb):
    return System(images.root_image([deb, images.etcd_package()], PACKAGES), on_all_nodes=True)


def create(cluster):
    """The disk has reservations, so the command chooses `pr`, and a dead host's space returns by itself."""
    hosts = a, b, c = *cluster.nodes, cluster.add_node()
    names = "".join(f"{host.address} {host.name}\n" for host in hosts)
    in_parallel(lambda host: host.run(f"echo '{names}' >>/etc/hosts; {SSH}\n{TUNE_ETCD}"), hosts)
    key = a.run("ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519; cat /root/.ssh/id_ed25519.pub")
    for host in (b, c):
        host.put("/root/.ssh/authorized_keys", key.encode())
    a.run(f"etcfsctl cluster create a b c --yes --device {cluster.disk.path} --ca-key /root/ca.pem --quota 64M "
          f"-o ttl={cluster.settings.ttl:g},power-saving", TIMEOUT)
    cluster.connection = "--config /etc/etcfs/data.toml"

    def status():
        return json.loads(a.attempt("etcfsctl cluster status --json", TIMEOUT)[1])

    expect((status()["fence_agent"], len(cluster.disk.keys(a))), ("pr", 3), "the fence agent and the registrations")
    data = block("c")
    write_synced(c, f"{MOUNT}/file", data)
    c.power_off()
    expect(b.get(f"{MOUNT}/file"), data, "the dead host's file")
    wait_for("the fence of c", lambda: len(cluster.disk.keys(a)) == 2, interval=1)
    a.run("etcfsctl cluster remove c --yes --allow-two-hosts", TIMEOUT)
    wait_for("a cluster without warnings", lambda: not status()["warnings"], TIMEOUT, interval=1)
    cluster.on_both(lambda node: node.run("systemctl stop etcfs@data"))


def guide_step(cluster, name):
    return f"DISK={cluster.disk.path}\n" + guides.step("encryption", name)


def luks(cluster):
    a, b, disk = cluster.a, cluster.b, cluster.disk
    a.run(guide_step(cluster, "format"))

    def open_disk(node):
        node.put("/etc/shared.key", a.get("/etc/shared.key"))
        node.run("rm /etc/systemd/system-generators/systemd-cryptsetup-generator\n" + guide_step(cluster, "open"))

    for node in cluster.nodes:
        open_disk(node)
    a.run(cluster.ctl(f"mkfs --device {CRYPT}"))
    cluster.on_both(lambda node: node.run(cluster.mount_command(device=CRYPT).replace("-o ", "-o discard,")))
    expect(len(disk.keys(a)), 2, "registrations through dm-crypt")
    secret = block("secret")
    write_synced(b, f"{MOUNT}/secret", secret)
    expect((a.get(f"{MOUNT}/secret"), disk.contains(secret[:64])), (secret, False), "the file, and its plain text")

    def discarded():
        a.run(f"etcfsctl trim {MOUNT}")
        # With NVMe's multipathing, only the paths have counters.
        counters = a.run("cat $(ls /sys/block/sd*/stat /sys/block/nvme*/stat 2>/dev/null)")
        return sum(int(line.split()[13]) for line in counters.splitlines())

    a.run(f"head -c 12M /dev/zero >{MOUNT}/large; sync {MOUNT}/large; rm {MOUNT}/large")
    wait_for("discards on the disk", discarded, interval=1)

    with a.process() as process:
        before = process(os.statvfs, MOUNT).f_blocks
        disk.grow(2 * DISK_SIZE)
        cluster.on_both(disk.rescan)
        cluster.on_both(lambda node: node.run(guide_step(cluster, "grow")))
        wait_for("the new size", lambda: process(os.statvfs, MOUNT).f_blocks > 1.9 * before)
        b.power_off()
        process(ops.write, f"{MOUNT}/secret", secret[:10])
    cluster.wait_until_fence_is_done(b)
    cluster.power_on(b)
    open_disk(b)
    expect_refusal(b, f"dd if=/dev/zero of={CRYPT} bs=4096 seek=100000 count=1 oflag=direct", "Invalid exchange")
    b.run(cluster.mount_command(device=CRYPT))
    expect(b.get(f"{MOUNT}/secret"), secret, "the file after the fence")
    cluster.connection += f" --device {CRYPT}"
