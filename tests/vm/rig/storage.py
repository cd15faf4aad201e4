"""The target guest, and the three ways in which a node attaches its disks."""

import abc
import contextlib
import json
import mmap
import re
from pathlib import Path
from typing import Iterator

from .guest import Guest
from .host import GUEST_FILES, wait_for
from .network import HOST, Network
from .relay import Iscsi, NvmeTcp, Relay

IQN = "iqn.2026-01.test.rig"
NQN = "nqn.2026-01.test.rig:target"
NAMESPACE_UUID = "e7cf5002-0000-4000-8000-000000000001"
DISK_SIZE = 256 << 20
TARGET_KERNEL = "recent"
TARGET_NUMBER = 2
INITIATOR_SETUP = f"""
echo "InitiatorName={IQN}:$(hostname)" >/etc/iscsi/initiatorname.iscsi
printf '%s\\n' 'node.startup = automatic' 'node.conn[0].timeo.noop_out_interval = 0' \\
  'node.conn[0].timeo.noop_out_timeout = 0' >/etc/iscsi/iscsid.conf
modprobe -a iscsi_tcp sd_mod nvme_tcp
systemctl start iscsid
"""


def make_target(network: Network, directory: Path, root: Path, size: int = DISK_SIZE) -> Guest:
    """A target with empty disks for the guests named a to d."""
    disks = [ScsiDisk.FILE, NvmeDisk.FILE]
    for disk in disks:
        with open(directory / disk, "wb") as file:
            file.truncate(size)
    setup = f"# The saved state depends on the disks' size, {size}.\n"
    setup += f"IQN={IQN} NQN={NQN} NAMESPACE_UUID={NAMESPACE_UUID} INITIATORS='a b c d'\n"
    return Guest(network, directory, "target", TARGET_NUMBER, TARGET_KERNEL, root,
                 setup + (GUEST_FILES / "target").read_text(), disks)


def wait_for_path(path: str) -> str:
    return f"until [ -e {path} ]; do sleep 0.2; done; udevadm settle"


class Disk(abc.ABC):
    FILE: str  # Holds the contents, on the host.
    PORTS: tuple[int, ...]
    WIRE: type[Iscsi] | type[NvmeTcp]
    path: str  # In a node.

    def __init__(self, target: Guest, directory: Path) -> None:
        self._target = target
        self._file = directory / self.FILE
        self.relays = [Relay(self.WIRE, port, target.address) for port in self.PORTS]

    def contains(self, data: bytes) -> bool:
        with self._file.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as contents:
            return contents.find(data) >= 0

    def grow(self, size: int) -> None:
        self._target.monitor("block_resize", device=self.FILE, size=size)
        self._target.run(f"until grep -qx {size // 512} /sys/block/vd[cd]/size; do sleep 0.1; done")

    def close(self) -> None:
        for relay in self.relays:
            relay.close()

    @abc.abstractmethod
    def attach(self, guest: Guest) -> None:
        """Returns when `path` exists in the guest."""

    @abc.abstractmethod
    def detach(self, guest: Guest) -> None:
        """Removes the block device from the guest."""

    @abc.abstractmethod
    def rescan(self, guest: Guest) -> None:
        """Makes the guest read the size again."""

    @abc.abstractmethod
    def keys(self, guest: Guest) -> list[int]:
        """The reservation key of each registration, read through `guest` where the target does not show them."""

    @abc.abstractmethod
    def register(self, guest: Guest, key: int) -> None:
        """Registers a guest that has no key."""

    @abc.abstractmethod
    def unregister(self, guest: Guest, key: int) -> None:
        """Removes the guest's registration."""


class ScsiDisk(Disk):
    FILE = "scsi.img"
    PORTS: tuple[int, ...] = (3260,)
    WIRE = Iscsi
    path = "/dev/disk/by-id/wwn-0x6001405e7cf500100000000000000000"

    def attach(self, guest: Guest) -> None:
        records = "".join(f"iscsiadm -m node -T {IQN}:target -p {HOST}:{port},{port} -o new; " for port in self.PORTS)
        guest.run(f"pidof -q iscsid || systemctl start iscsid; {records}iscsiadm -m node --login; "
                  + wait_for_path(self.path))

    def detach(self, guest: Guest) -> None:
        guest.run("for disk in /sys/block/sd*; do echo 1 >$disk/device/delete; done; "
                  "iscsiadm -m node --logout; udevadm settle")

    def rescan(self, guest: Guest) -> None:
        guest.run("iscsiadm -m session --rescan")

    def keys(self, guest: Guest) -> list[int]:
        listing = self._target.get("/sys/kernel/config/target/core/iblock_0/shared/pr/res_pr_registered_i_pts")
        return sorted(int(key, 16) for key in re.findall(rb"Key: 0x(\w+)", listing))

    def register(self, guest: Guest, key: int) -> None:
        guest.run(f"sg_persist --out --register --param-sark={key:x} --param-aptpl {self.path}")

    def unregister(self, guest: Guest, key: int) -> None:
        guest.run(f"sg_persist --out --register --param-rk={key:x} --param-sark=0 {self.path}")


class MultipathDisk(ScsiDisk):
    """The iSCSI LUN through two sessions and multipathd."""
    PORTS = (3260, 3261)
    path = "/dev/mapper/mpatha"
    CONFIG = (b'defaults {\n user_friendly_names yes\n find_multipaths greedy\n polling_interval 1\n}\n'
              b'blacklist {\n devnode "^vd"\n}\n'
              b'overrides {\n fast_io_fail_tmo 1\n path_grouping_policy multibus\n}\n')

    def attach(self, guest: Guest) -> None:
        guest.put("/etc/multipath.conf", self.CONFIG)
        guest.run("modprobe -a dm_multipath dm_service_time scsi_dh_alua; systemctl start multipathd")
        super().attach(guest)
        self._wait_for_active_paths(guest, 2)

    def cut_path(self, guest: Guest, index: int) -> None:
        self.relays[index].cut(guest.address)
        self._wait_for_active_paths(guest, 1)

    def repair_path(self, guest: Guest, index: int) -> None:
        self.relays[index].repair(guest.address)
        self._wait_for_active_paths(guest, 2)

    def set_no_path_retry(self, guest: Guest, value: str) -> None:
        setting = f"overrides {{\n no_path_retry {value}\n".encode()
        guest.put("/etc/multipath.conf", self.CONFIG.replace(b"overrides {\n", setting))
        guest.run("multipathd reconfigure")
        shown = {"queue": "on", "fail": "off"}.get(value, f"{value} chk")
        wait_for(f"no_path_retry {value}", lambda: guest.attempt("multipathd show maps raw format %Q")[1] == shown)

    @contextlib.contextmanager
    def without_paths(self, guest: Guest) -> Iterator[None]:
        for relay in self.relays:
            relay.cut(guest.address)
        self._wait_for_active_paths(guest, 0)
        yield
        for relay in self.relays:
            relay.repair(guest.address)
        self._wait_for_active_paths(guest, 2)

    def _wait_for_active_paths(self, guest: Guest, count: int) -> None:
        wait_for(f"{count} active paths on {guest.name}",
                 lambda: len(re.findall(r"\d:\d+ A ", guest.run("dmsetup status mpatha"))) == count, interval=0.5)


class NvmeDisk(Disk):
    FILE = "nvme.img"
    PORTS = (4420,)
    WIRE = NvmeTcp
    path = f"/dev/disk/by-id/nvme-uuid.{NAMESPACE_UUID}"

    def attach(self, guest: Guest) -> None:
        # Only a fence may stop a late write, not the keep-alive timeout.
        guest.run(f"modprobe nvme_tcp; nvme connect -t tcp -a {HOST} -s {self.PORTS[0]} -n {NQN} --keep-alive-tmo 3600 "
                  f"--hostid {guest.uuid} --hostnqn nqn.2014-08.org.nvmexpress:uuid:{guest.uuid}; "
                  + wait_for_path(self.path))

    def detach(self, guest: Guest) -> None:
        guest.run(f"nvme disconnect -n {NQN}; udevadm settle")

    def rescan(self, guest: Guest) -> None:
        guest.run("nvme ns-rescan /dev/nvme?")

    def keys(self, guest: Guest) -> list[int]:
        report = json.loads(guest.run(f"nvme resv-report --eds --numd 255 -o json {self.path}"))
        return sorted(int(entry["rkey"]) for entry in report["regctlext"])

    def register(self, guest: Guest, key: int) -> None:
        guest.run(f"nvme resv-register --rrega 0 --nrkey {key} {self.path}")

    def unregister(self, guest: Guest, key: int) -> None:
        guest.run(f"nvme resv-register --rrega 1 --crkey {key} {self.path}")


DISKS: dict[str, type[Disk]] = {"scsi": ScsiDisk, "nvme": NvmeDisk, "multipath": MultipathDisk}
