"""Tracks processes in pid files. A file also holds the start time, so a reused pid never gets a signal."""

import os
import pathlib
import signal

from .polling import poll

KILL_WAIT_S = 10

children = []  # the Popen objects of all beds of this process


def start_time(pid):
    """Start time of a process in clock ticks since boot; None if there is none, or only a zombie."""
    try:
        fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except (OSError, ValueError):
        return None
    return None if fields[0] in "ZX" else int(fields[19])


def has_threads(pid):
    """Whether the process has threads besides its first."""
    try:
        return len(os.listdir(f"/proc/{pid}/task")) > 1
    except OSError:
        return False


def waits_for_lock(pid):
    """Whether the process waits for a lock that this host's kernel keeps."""
    with open("/proc/locks") as locks:
        return any("->" in line and f" {pid} " in line for line in locks)


def record_pid(path, pid):
    path.parent.mkdir(exist_ok=True)
    path.write_text(f"{pid} {start_time(pid) or 0}\n")


def recorded_pid(path):
    """The recorded process if it still runs, else None."""
    try:
        pid, started = map(int, path.read_text().split())
    except (OSError, ValueError):
        return None
    return pid if start_time(pid) == started else None


def wait_gone(path, seconds):
    """Returns whether the recorded process has ended in time."""
    gone = poll(lambda: recorded_pid(path) is None, seconds)
    reap()
    return gone


def reap():
    """Collects the exit states of children started by any bed of this process."""
    for p in children:
        p.poll()


def children_of(pid):
    try:
        return [int(c) for c in
                pathlib.Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
    except OSError:
        return []


def kill_recorded(path, sig=signal.SIGKILL):
    """Signals the recorded process and returns its pid. SIGSTOP and SIGCONT also go to its children."""
    pid = recorded_pid(path)
    if pid is not None:
        if sig in (signal.SIGSTOP, signal.SIGCONT):
            for child in children_of(pid):
                os.kill(child, sig)
        try:
            os.kill(pid, sig)
        except ProcessLookupError:
            pass
    return pid
