"""Functions that run in pods. They may import only the standard library."""

import fcntl
import os
import signal
import subprocess
import time

children = []


def read(path):
    with open(path, "rb") as file:
        return file.read()


def write(path, data):
    with open(path, "wb") as file:
        file.write(data)


def is_running(pid):
    try:
        return read(f"/proc/{pid}/stat").rpartition(b")")[2].split()[0] != b"Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


def append_records(path, name, lock, stop_file, limit):
    """Appends numbered lines. Without O_APPEND, only the lock keeps writers from overwriting each other."""
    fd = os.open(path, os.O_RDWR | os.O_CREAT)
    count = 0
    while count < limit and not os.path.exists(stop_file):
        lock(fd, fcntl.LOCK_EX)
        size = os.fstat(fd).st_size
        time.sleep(0.005)
        os.pwrite(fd, f"{name} {count}\n".encode(), size)
        lock(fd, fcntl.LOCK_UN)
        count += 1
        time.sleep(0.02)
    os.fsync(fd)
    os.close(fd)
    return count


def start_child(command):
    children.append(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True))


def interrupt_child():
    """Returns whether it was still running, and its output."""
    child = children.pop()
    running = child.poll() is None
    child.send_signal(signal.SIGINT)
    return running, child.communicate()[0]
