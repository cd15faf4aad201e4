#!/usr/bin/env python3
"""Forwards TCP connections between two loopback ports and adds a delay to each round trip.

    bench/delay_relay.py LISTEN_PORT TARGET_PORT MILLISECONDS
"""

import contextlib
import queue
import socket
import sys
import threading
import time


def forward(source: socket.socket, sink: socket.socket, delay: float) -> None:
    pending: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()

    def receive() -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 18):
                pending.put((time.monotonic() + delay, data))
        pending.put((0, b""))

    threading.Thread(target=receive, daemon=True).start()
    with contextlib.suppress(OSError):
        for due, data in iter(pending.get, (0, b"")):
            time.sleep(max(0, due - time.monotonic()))
            sink.sendall(data)
        sink.shutdown(socket.SHUT_WR)


def main() -> None:
    listen_port, target_port, one_way = int(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3]) / 2000
    with socket.create_server(("127.0.0.1", listen_port)) as listener:
        while True:
            client = listener.accept()[0]
            server = socket.create_connection(("127.0.0.1", target_port))
            for source, sink in ((client, server), (server, client)):
                source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=forward, args=(source, sink, one_way), daemon=True).start()


if __name__ == "__main__":
    main()
