"""A prototype of forwarding operations to a directory's lock holder, for bench/shared_work.py --forward.

The client sends each step over TCP to a process on the holder's mount. That process runs the step and waits for
its commit before it replies, because the holder may die while the client lives on. The result is an upper bound:
one message covers all system calls of a step, and there is no authentication, retry or transfer of file data.
"""

import os
import socket
import struct

from sharing.clients import Step

MESSAGE = struct.Struct("Q")


def serve(connection: socket.socket, step: Step, directory: str) -> None:
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    while request := connection.recv(MESSAGE.size, socket.MSG_WAITALL):
        step(MESSAGE.unpack(request)[0])
        os.fsync(descriptor)
        connection.sendall(request)


def forwarded(step: Step, directory: str) -> Step:
    """`step` and `directory` belong to the holder's mount. The server ends when the result is dropped."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client = socket.create_connection(listener.getsockname())
        server = listener.accept()[0]
    for end in (client, server):
        end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if os.fork() == 0:
        try:
            client.close()
            serve(server, step, directory)
        finally:
            os._exit(0)
    server.close()

    def call(n: int) -> None:
        client.sendall(MESSAGE.pack(n))
        if not client.recv(MESSAGE.size, socket.MSG_WAITALL):
            raise RuntimeError(f"step {n} failed on the lock holder")
    return call
