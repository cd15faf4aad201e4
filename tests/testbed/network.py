"""Local ports, HTTP requests and network isolation."""

import atexit
import http.client
import random
import socket

from .commands import BedError, run
from .linux_calls import CLONE_NEWNET, libc

isolated = False  # whether this process has left the host's network


def isolate_network(other_namespaces=0):
    """Moves this process and its future children to a network namespace that has only loopback."""
    global isolated
    if libc.unshare(CLONE_NEWNET | other_namespaces) != 0:
        raise BedError("cannot create a network namespace")
    run(["ip", "link", "set", "lo", "up"])
    isolated = True


def free_port():
    """A free port between those of the peer channel and the ephemeral range, which outgoing connections take.

    An abstract socket reserves it against all tests until this process exits, also while no server listens.
    """
    while True:
        port = random.randrange(25000, 32000)
        reservation = socket.socket(socket.AF_UNIX)
        with socket.socket() as s:
            try:
                reservation.bind(f"\0etcfs-test-port-{port}")
                s.bind(("127.0.0.1", port))
            except OSError:
                reservation.close()
                continue
        atexit.register(reservation.close)
        return port


def http_get(port, path, host="127.0.0.1"):
    c = http.client.HTTPConnection(host, port, timeout=5)
    try:
        c.request("GET", path)
        return c.getresponse().read().decode()
    finally:
        c.close()
