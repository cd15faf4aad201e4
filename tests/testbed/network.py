"""Local ports and HTTP requests."""

import http.client
import random
import socket


def free_port():
    """A free port below the ephemeral range, whose ports any outgoing connection may take at any time."""
    while True:
        port = random.randrange(20000, 32000)
        with socket.socket() as s:
            try:
                s.bind(("127.0.0.1", port))
                return port
            except OSError:
                pass


def http_get(port, path, host="127.0.0.1"):
    c = http.client.HTTPConnection(host, port, timeout=5)
    try:
        c.request("GET", path)
        return c.getresponse().read().decode()
    finally:
        c.close()
