"""Runs in each guest and forks one process per connection, which executes the calls that the host sends.

There is no authentication: the guests' network has no route out.
"""

import os
import pickle
import signal
import socket
import subprocess

PORT = 7000


def shell(script: str) -> tuple[int, str]:
    # A daemon that the script starts would keep a pipe open.
    with open(os.memfd_create("output"), "w+", errors="replace") as output:
        status = subprocess.call(["sh", "-ec", script], stdout=output, stderr=output)
        output.seek(0)
        return status, output.read()


def serve(connection: socket.socket) -> None:
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    requests = connection.makefile("rb")
    # The listener's number, which is below the connection's, stays taken.
    names = {"shell": shell, "close_files": lambda: os.closerange(connection.fileno() + 1, 256)}
    while requests.peek(1):
        source, function, arguments = pickle.load(requests)
        try:
            exec(source, names)
            reply = pickle.dumps((None, names.get(function, function)(*arguments)))
        except Exception as error:
            reply = pickle.dumps((error, None))
        connection.sendall(reply)


def main() -> None:
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    listener = socket.create_server(("", PORT))
    while True:
        with listener.accept()[0] as connection:
            if os.fork() == 0:
                os.setsid()  # Like a new login, which an earlier one's lost changes do not concern.
                os.dup2(0, listener.fileno(), inheritable=False)
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                serve(connection)
                os._exit(0)


if __name__ == "__main__":
    main()
