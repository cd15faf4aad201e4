"""libvirt and QEMU as in docs/virtual-machines.md: a guest writes and verifies while it migrates and fails over."""

import contextlib
import dataclasses
import http.client
import json
import re
import shutil
import statistics
import time
from pathlib import Path

import guest_image
import hosts
from guest_disk import BLOCK, GuestDisk
from testbed.guides import step
from hosts import MOUNT, Host, Settings, Site
from rig.host import Failure, wait_for

GUIDE = "virtual-machines"
GUEST = "vm1"
MIB = 1 << 20
DISK_BYTES = 64 * MIB
BULK = range(16 * MIB // BLOCK, 48 * MIB // BLOCK)  # beyond the blocks of the load
DISCARD_UNIT = 4 * MIB
METRICS_PORT = 9555
OPTIONS = f"discard,longest-request=5s,metrics=:{METRICS_PORT}"
LOCKS_TAKEN = ("locks_given_up_total", "loans_total", "loan_recalls_total")
KILLED = 'lock_holders_stopped_total.*action="kill"'
REFUSAL = 'Failed to get "write" lock'
# The hosts are containers without sshd, firmware or cgroup controllers, on a network of their own.
RIG_SETTINGS = """
printf '%s\\n' 'auth_tcp = "none"' 'host_uuid_source = "machine-id"' >>/etc/libvirt/libvirtd.conf
printf '%s\\n' 'cgroup_controllers = []' 'security_driver = "none"' >>/etc/libvirt/qemu.conf
systemctl enable --now libvirtd-tcp.socket libvirtd.socket virtlogd.socket
"""


@dataclasses.dataclass(frozen=True)
class Image:
    volume: str
    format: str
    target: str
    disk: GuestDisk

    @property
    def path(self) -> str:
        return f"{MOUNT}/{self.volume}/{GUEST}.{self.format}"

    def step(self, name: str) -> str:
        """The guide shows these steps for its qcow2 image."""
        return step(GUIDE, name, {"/vms": f"/{self.volume}", "qcow2": self.format, "vda": self.target})


def counters(host: Host, *patterns: str) -> int:
    """The sum of the counters. Each pattern matches the name, and possibly labels, of one."""
    with contextlib.closing(http.client.HTTPConnection(host.address, METRICS_PORT, timeout=60)) as connection:
        connection.request("GET", "/metrics")
        text = connection.getresponse().read().decode()
    return sum(int(re.findall(rf"^etcfs_{pattern}\S* (\d+)$", text, re.M)[0]) for pattern in patterns)


def expect_refusal(host: Host, script: str, message: str) -> None:
    status, output = host.attempt(script)
    if status == 0 or message not in output:
        raise Failure(f"{host.name}: `{script}` was not refused with '{message}': status {status}: {output}")


class Guest:
    def __init__(self, site: Site, images: list[Image]) -> None:
        self.site, self.images = site, images
        self.disks = [image.disk for image in images]
        self.host = site.a
        self._boots = 0

    @property
    def standby(self) -> Host:
        return self.site.other(self.host)

    def define(self, boot_files: Path) -> None:
        verdicts = self.host.run(step(GUIDE, "images", {"20G": str(DISK_BYTES)}))
        if not re.search(r"^ok +io-timeouts", verdicts, re.M):
            raise Failure(f"doctor does not accept the device's timeouts: {verdicts}")
        ports = {image.target: image.disk.port for image in self.images}
        for host in self.site.hosts:
            for name in ("vmlinux", "initrd"):
                shutil.copyfile(boot_files / name, host / guest_image.BOOT_DIRECTORY / name)
            (host / "tmp/guest.xml").write_text(guest_image.domain(GUEST, self.site.client_address, ports))
            host.run(RIG_SETTINGS)
            host.run(step(GUIDE, "configure"))
            host.run("virsh define /tmp/guest.xml")
            for image in self.images:
                host.run(image.step("attach"))

    def start(self, host: Host) -> None:
        self.host = host
        self._boots += 1
        host.run(step(GUIDE, "failover"))

    def wait_for_boot(self) -> None:
        for disk in self.disks:
            disk.wait("the guest's boot", lambda: disk.boots == self._boots)

    def verify(self) -> None:
        """The guest makes progress without having rebooted, and reads back every block."""
        for disk in self.disks:
            disk.wait_for_changes(5)
            with disk.turn:
                disk.verify()
            if disk.boots != self._boots:
                raise Failure(f"the guest has booted {disk.boots} times instead of {self._boots}")

    def longest_write_ms(self) -> int:
        """Since the previous call."""
        for disk in self.disks:
            disk.wait_for_changes(2)
        longest = max(disk.longest_write for disk in self.disks)
        for disk in self.disks:
            disk.longest_write = 0
        return round(longest * 1000)


def check_exclusion(guest: Guest) -> None:
    expect_refusal(guest.standby, f"virsh start {GUEST}", REFUSAL)
    for image in guest.images:  # The start stops at the first disk.
        expect_refusal(guest.standby, f"qemu-io -f {image.format} -c 'write 0 4k' {image.path}", REFUSAL)
    guest.verify()


def discard(guest: Guest, image: Image) -> dict[str, int]:
    def usage() -> tuple[int, int]:
        listing = json.loads(guest.host.run(f"etcfsctl sync {MOUNT} >/dev/null; "
                                            f"etcfsctl volume list --json {MOUNT} {image.volume}"))
        return listing["volumes"][0]["used_bytes"], (guest.site.bed.dir / "disk.img").stat().st_blocks * 512

    def freed() -> list[int]:
        return [old - new for old, new in zip(before, usage())]

    size = len(BULK) * BLOCK
    with guest.disks[0].turn, guest.disks[1].turn:
        image.disk.write(BULK)
        before = usage()
        image.disk.discard(BULK)
        wait_for(f"the volume to get the space of {image.path} back", lambda: freed()[0] >= size)
        # A unit stays allocated if it has a block of other data, as at both ends of a run.
        wait_for(f"the device to get the space of {image.path} back", lambda: freed()[1] >= size - 4 * DISCARD_UNIT)
        volume, device = freed()
        image.disk.verify(BULK)
    return {f"{image.format}_discard_volume_mib": volume // MIB, f"{image.format}_discard_device_mib": device // MIB}


def back_up(guest: Guest) -> dict[str, int]:
    for image in guest.images:  # A node's first lookup makes the lock on the names shared, which the counters include.
        guest.standby.run(f"ls {MOUNT}/{image.volume}")
    guest.longest_write_ms()
    for disk in guest.disks:
        disk.wait_for_changes(40)
    undisturbed = guest.longest_write_ms()
    locks = counters(guest.host, *LOCKS_TAKEN)
    spans = []
    for image in guest.images:
        snapshot, copy = image.step("backup").split("\n", 1)
        earliest = len(image.disk.history)
        guest.standby.run(snapshot)
        spans.append((earliest, len(image.disk.history)))
        image.disk.wait_for_changes(10)  # The copy must not have these.
        guest.standby.run(copy + f"qemu-img convert -O raw /var/backups/{GUEST}.backup /tmp/{image.target}")
    longest = guest.longest_write_ms()
    if taken := counters(guest.host, *LOCKS_TAKEN) - locks:
        raise Failure(f"the backup has taken {taken} locks from the guest's node")
    for image, span in zip(guest.images, spans):
        image.disk.check_copy((guest.standby / f"tmp/{image.target}").read_bytes(), *span)
    guest.standby.run(f"head -c 4096 {guest.images[0].path} >/dev/null")
    if counters(guest.host, *LOCKS_TAKEN) == locks:
        raise Failure("the counters miss the lock that a read of the live image takes")
    return {"undisturbed_longest_write_ms": undisturbed, "backup_longest_write_ms": longest}


def migrate(guest: Guest, rounds: int) -> dict[str, float]:
    def command() -> str:
        return step(GUIDE, "migrate", {"ssh://host2": f"tcp://{guest.standby.name}"})

    expect_refusal(guest.host, command().replace("--unsafe", ""), "Migration without shared storage is unsafe")
    guest.longest_write_ms()
    seconds = []
    for _ in range(rounds):
        start = time.monotonic()
        guest.host.run(command())
        seconds.append(time.monotonic() - start)
        guest.host = guest.standby
        states = [host.run(f"virsh domstate {GUEST}") for host in (guest.host, guest.standby)]
        if states != ["running", "shut off"]:
            raise Failure(f"after a migration, the guest's states on the new and the old host are {states}")
        guest.verify()
    return {"migration_seconds": round(statistics.median(seconds), 1),
            "migration_longest_write_ms": guest.longest_write_ms()}


def fail_over(guest: Guest, partition: bool) -> float:
    """Returns the seconds until QEMU ran on the survivor."""
    site, old = guest.site, guest.host
    killed = counters(old, KILLED)
    qemu = old / f"proc/{int((old / f'run/libvirt/qemu/{GUEST}.pid').read_text())}"
    start = time.monotonic()
    if partition:
        site.partition(old)
    else:
        old.power_off()
    guest.start(guest.standby)
    seconds = time.monotonic() - start
    guest.wait_for_boot()
    if partition:
        if not qemu.exists():
            raise Failure("the old QEMU has ended during the partition")
        site.allow_log("unsynced data was lost")  # the old guest's last write, which it never saw complete
        site.allow_log("killed a process whose advisory lock was lost .*command=qemu-system")
        site.heal(old)
        wait_for("EtcFS to kill the old QEMU", lambda: counters(old, KILLED) > killed and not qemu.exists())
        wait_for("libvirt to notice", lambda: old.run(f"virsh domstate {GUEST}") == "shut off")
        old.run(f"ls {MOUNT}")  # It has rejoined.
    else:
        site.reboot(old)
    guest.verify()
    return seconds


def shut_down(guest: Guest) -> None:
    for disk in guest.disks:
        disk.stop()
    guest.host.run(f"virsh destroy {GUEST}")
    for image in guest.images:
        if (owner := guest.standby.run(f"stat -c %U {image.path}")) != "libvirt-qemu":
            raise Failure(f"{image.path} now belongs to {owner}")
    status, output = guest.standby.attempt(f"qemu-img check {guest.images[0].path}")
    if status not in (0, 3):  # 3: leaked clusters, which any crash of QEMU can leave
        raise Failure(f"the qcow2 image is damaged: {output}")


def migrations(settings: Settings) -> dict[str, float]:
    boot_files = guest_image.boot_files(hosts.base_root(settings.deb))
    with hosts.site(settings, OPTIONS) as site, contextlib.ExitStack() as cleanup:
        images = []
        for volume, image_format, target in (("vms", "qcow2", "vda"), ("fast", "raw", "vdb")):
            disk = GuestDisk(f"the {image_format} disk", DISK_BYTES, site.client_address)
            cleanup.callback(disk.stop)
            images.append(Image(volume, image_format, target, disk))
        guest = Guest(site, images)
        guest.define(boot_files)
        guest.start(site.a)
        guest.wait_for_boot()

        measured: dict[str, float] = {}
        for image in images:
            measured |= discard(guest, image)
        measured |= back_up(guest)
        check_exclusion(guest)
        measured |= migrate(guest, settings.rounds)
        check_exclusion(guest)  # The locks have moved with the guest.
        seconds = [fail_over(guest, partition=number % 2 == 1) for number in range(settings.rounds)]
        shut_down(guest)
        return {**measured, "failover_seconds": round(statistics.median(seconds), 1),
                "acknowledged_changes": sum(len(disk.history) for disk in guest.disks)}
