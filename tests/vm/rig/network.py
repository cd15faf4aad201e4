"""The guests' network: one bridge in a new network namespace that has no route out."""

import ctypes
import os

from .host import Failure, run

CLONE_NEWNET = 0x40000000
BRIDGE = "rig-bridge"
SUBNET = "192.0.2"
HOST = f"{SUBNET}.1"


class Network:
    """Moves the calling thread, and all that it starts from now on, into the namespace. Download everything first."""

    def __init__(self) -> None:
        if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) != 0:
            raise Failure(f"cannot create a network namespace: {os.strerror(ctypes.get_errno())}")
        run("ip", "link", "set", "lo", "up")
        # Saved guests have this MAC address in their ARP cache.
        run("ip", "link", "add", BRIDGE, "address", "52:54:00:00:00:01", "up", "type", "bridge")
        run("ip", "address", "add", f"{HOST}/24", "dev", BRIDGE)

    def plug(self, number: int) -> tuple[str, list[str]]:
        """Returns the address and the QEMU arguments of guest `number` (2 to 254)."""
        tap, address, mac = f"tap{number}", f"{SUBNET}.{number}", f"52:54:00:00:00:{number:02x}"
        run("ip", "tuntap", "add", tap, "mode", "tap")
        run("ip", "link", "set", tap, "master", BRIDGE, "up")
        run("ip", "neighbour", "add", address, "lladdr", mac, "dev", BRIDGE, "nud", "permanent")
        return address, ["-netdev", f"tap,id=net,ifname={tap},script=no,downscript=no",
                         "-device", f"virtio-net-pci,netdev=net,mac={mac},romfile="]


def enter(pid: int) -> None:
    """Moves the calling thread into the `Network` of another process."""
    with open(f"/proc/{pid}/net/dev") as devices, open(f"/proc/{pid}/ns/net") as namespace:
        if f"{BRIDGE}:" not in devices.read().split():
            raise Failure(f"process {pid} runs no guests")
        if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), CLONE_NEWNET) != 0:
            raise Failure(f"cannot enter the network of process {pid}: {os.strerror(ctypes.get_errno())}")
