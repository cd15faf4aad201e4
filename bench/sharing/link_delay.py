#!/usr/bin/env python3
"""Delays every IP packet between the processes of this network namespace, whatever its port.

    link_delay.py MILLISECONDS ADDRESS...      the delay of a round trip, and the local addresses

Routing rules send the packets to a TUN device, and this process writes them back when they are due. Unlike netem, that
works on every kernel, but it costs CPU time for each packet. Run it only in a namespace made for the purpose.
"""

import collections
import contextlib
import fcntl
import os
import pathlib
import select
import struct
import subprocess
import sys
import time

DEVICE, TABLE = "delay", 100
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
MTU = 65535
READY = "ready"


def ip(arguments: str) -> None:
    subprocess.run(["ip", *arguments.split()], check=True)


def divert(addresses: list[str]) -> int:
    """Returns the descriptor of the device. Its routes end with it, and the packets then take their usual way."""
    tun = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), IFF_TUN | IFF_NO_PI))
    for setting, value in ((f"{DEVICE}/accept_local", 1), (f"{DEVICE}/route_localnet", 1), (f"{DEVICE}/rp_filter", 0),
                           ("all/rp_filter", 0)):
        pathlib.Path("/proc/sys/net/ipv4/conf", setting).write_text(str(value))
    ip(f"link set {DEVICE} mtu {MTU} txqueuelen 10000 up")
    for address in addresses:
        ip(f"route add {address} dev {DEVICE} src {address} table {TABLE}")
    # "iif lo" matches the packets that processes send, and not those that come back from the device.
    ip(f"rule add priority 1 iif lo table {TABLE}")
    ip("rule add priority 2 table local")
    ip("rule delete priority 0")
    return tun


def relay(tun: int, one_way_s: float) -> None:
    pending: collections.deque[tuple[float, bytes]] = collections.deque()
    while True:
        if select.select([tun], [], [], max(0, pending[0][0] - time.monotonic()) if pending else None)[0]:
            with contextlib.suppress(BlockingIOError):
                packet = os.read(tun, MTU)
                pending.append((time.monotonic() + one_way_s, packet))
        while pending and pending[0][0] <= time.monotonic():
            os.write(tun, pending.popleft()[1])


def main() -> None:
    if subprocess.check_output(["ip", "route", "show", "default"]):
        sys.exit("link_delay: this network namespace has a route out, so it is not the benchmark's")
    tun = divert(sys.argv[2:])
    try:  # a busy machine must not lengthen the delay
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    except PermissionError:
        os.nice(-20)
    print(READY, flush=True)
    relay(tun, float(sys.argv[1]) / 2000)


if __name__ == "__main__":
    main()
