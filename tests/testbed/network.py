"""Local ports and HTTP requests."""

import atexit
import http.client
import random
import socket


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
