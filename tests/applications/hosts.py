"""Two hosts with systemd and the EtcFS package, which share this machine's kernel, one loop device and an etcd."""

import contextlib
import dataclasses
import re
from pathlib import Path
from typing import Iterator

import testbed
from rig import debian
from rig.host import Failure, run
from testbed import netbed
from testbed.systemd_host import Host

FS = "data"
MOUNT = "/mnt/data"
# One root serves all scenarios. No service starts until a scenario starts it.
PACKAGES = ("dbus", "libvirt-daemon-system", "libvirt-clients", "qemu-system-x86", "qemu-utils",
            "samba", "samba-vfs-modules", "smbclient", "ctdb", "ethtool",
            "postgresql-15", "activemq", "default-jdk-headless", "dovecot-imapd", "openssh-server")


@dataclasses.dataclass(frozen=True)
class Settings:
    """What a scenario gets. It returns its measurements as a dictionary."""
    deb: Path
    rounds: int  # migrations or failovers
    directory: Path  # empty, for its logs


def base_root(deb: Path) -> Path:
    """Downloads, so call it before entering a network namespace."""
    depends = re.findall(r"(?:^|, )([\w.+-]+)", run("dpkg-deb", "-f", deb, "Depends"))
    return debian.root_tree([*PACKAGES, *depends])


class Site:
    """The hosts `a` and `b`. This process is a third host, the client, with the address `client_address`."""

    def __init__(self, bed: netbed.NetBed, base: Path, logs: Path, options: str) -> None:
        self.bed = bed
        self.client_address = f"{bed.subnet}.1"
        self.service_address = f"{bed.subnet}.100"  # unused, like the addresses after it
        self.a, self.b = self.hosts = Host(bed, "a", base, logs), Host(bed, "b", base, logs)
        self._options = options
        self._expected_logs: list[str] = []

    def other(self, host: Host) -> Host:
        return self.b if host is self.a else self.a

    def set_up(self, deb: Path) -> None:
        for host in self.hosts:
            host.power_on()
            (host / "tmp/etcfs.deb").write_bytes(deb.read_bytes())
            (host / "etc/hosts").write_text(f"127.0.0.1 localhost\n{self.a.address} a\n{self.b.address} b\n")
            options = ",".join(filter(None, ["device=/dev/shared", self._options, "_netdev,noauto"]))
            (host / "etc/fstab").write_text(f"{self.bed.endpoints}/{FS} {MOUNT} etcfs {options} 0 0\n")
            host.run(f"dpkg -i /tmp/etcfs.deb; mkdir -p {MOUNT}; systemctl daemon-reload")
        self.a.run(f"etcfsctl mkfs --insecure-etcd --etcd {self.bed.endpoints} --fs {FS} --device /dev/shared")
        for host in self.hosts:
            host.run(f"mount {MOUNT}")

    def reboot(self, host: Host) -> None:
        """Also for a host that is off. Returns with EtcFS mounted."""
        if host.running():
            host.power_off()
        host.power_on()
        host.run(f"mount {MOUNT}")

    def partition(self, host: Host, from_client: bool = False) -> None:
        """Cuts the host off from etcd and the other host. It still reaches the disk."""
        host.note("partition")
        others = [*self.bed.members, self.other(host).address, *[self.client_address] * from_client]
        netbed.cut(self.bed, host.name, others)

    def heal(self, host: Host) -> None:
        host.note("heal")
        if netbed.heal(self.bed, host.name) == 0:
            raise Failure(f"the partition of {host.name} has dropped no packet")

    def allow_log(self, pattern: str) -> None:
        """EtcFS may log errors that match."""
        self._expected_logs.append(pattern)

    def verify(self) -> None:
        """The services have stopped. The hosts unmount, the metadata is consistent, and no log has another error."""
        for host in self.hosts:
            status, output = host.attempt(f"umount {MOUNT}")
            if status not in (0, 2):  # 2 reports the losses of earlier fences
                raise Failure(f"umount on {host.name}: {output}")
        self.a.run(f"etcfsctl check --etcd {self.bed.endpoints} --fs {FS}")
        for host in self.hosts:
            for line in re.findall(r"^.*(?:T[\d:.]+ E |assertion failed|process has died).*", host.etcfs_log(), re.M):
                if not any(re.search(pattern, line) for pattern in self._expected_logs):
                    raise Failure(f"{host.name} has logged: {line}")


@contextlib.contextmanager
def site(settings: Settings, options: str = "", device_size: str = "4G") -> Iterator[Site]:
    """Moves this process to a network without a route out. Both hosts mount with these further options."""
    base = base_root(settings.deb)
    testbed.isolate_mounts()
    testbed.isolate_network()
    with netbed.NetBed.temporary(deadline_s=1800) as bed:
        bed.start_etcd()
        bed.make_device(device_size)
        made = Site(bed, base, settings.directory, options)
        try:
            made.set_up(settings.deb)
            yield made
            made.verify()
        finally:
            for host in made.hosts:
                try:
                    host.save_logs()
                finally:
                    if host.running():
                        host.power_off()
