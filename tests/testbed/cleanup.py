"""Removes a bed's mounts, processes, loop devices and network, given only its directory.

This also works after the bed's owner was killed. A temporary bed has a janitor, a process that waits for the owner to
end and then removes what is left. After the deadline it first aborts the FUSE connections, because a process that
waits for a daemon cannot be killed.
"""

import os
import pathlib
import select
import shutil
import signal
import subprocess
import sys
import time
import traceback

from .commands import say, tail
from .mounts import UMOUNT_WAIT_S, abort_connection, loops_under, mounts_under, unmount
from .paths import beds_root
from .processes import KILL_WAIT_S, children_of, kill_recorded, recorded_pid, wait_gone

PREFIX = "etcfs-e2e-"  # of the directory of a temporary bed


def remove_network(directory):
    """Removes the namespaces and then the bridge that a NetBed has recorded."""
    record = directory / "network"
    if not record.exists():
        return
    for line in reversed(record.read_text().splitlines()):
        kind, name = line.split()
        argv = ["ip", "netns", "del", name] if kind == "netns" else ["ip", "link", "del", name]
        subprocess.run(argv, check=False, capture_output=True)


def teardown(directory, keep_files=False, umount_wait_s=UMOUNT_WAIT_S, kill_wait_s=KILL_WAIT_S):
    """Removes everything under a bed's directory. Returns whether nothing needed force."""
    directory = pathlib.Path(directory).resolve()
    pids = directory / "pids"
    clean = all([unmount(m[0], umount_wait_s) for m in mounts_under(directory)])
    nodes = sorted(pids.glob("node-*")) if pids.is_dir() else []
    for path in nodes:  # a daemon ends by itself once it is unmounted
        if not wait_gone(path, kill_wait_s):
            say(f"{path.name} does not end after umount, killing it")
            clean = False
    others = sorted(set(pids.iterdir()) - set(nodes)) if pids.is_dir() else []
    for path in nodes + others:  # the data of these etcds is thrown away: no need to be gentle
        kill_recorded(path)
    for path in nodes + others:
        wait_gone(path, kill_wait_s)
    for where, connection, kind in mounts_under(directory):
        if kind.startswith("fuse"):
            abort_connection(connection)
        subprocess.run(["umount", "-l", where], check=False, capture_output=True)
    for loop in loops_under(directory):
        subprocess.run(["losetup", "-d", loop], check=False, capture_output=True)
    remove_network(directory)
    if not keep_files:
        shutil.rmtree(directory, ignore_errors=True)
    return clean


def sweep():
    """Removes the temporary beds whose owners have ended."""
    for directory in sorted(beds_root().glob(PREFIX + "*")):
        try:
            age_s = time.time() - directory.stat().st_mtime
        except FileNotFoundError:  # another test has just finished
            continue
        if recorded_pid(directory / "owner") is None and age_s > 10:  # not one being made just now
            say(f"sweeping {directory}")
            teardown(directory)


def diagnose(directory):
    """Prints where the threads of each node wait, and the end of its log."""
    for path in sorted((directory / "pids").glob("*")):
        pid = recorded_pid(path)
        say(f"{path.name}: " + ("not running" if pid is None else f"pid {pid}"))
        if pid is None or not path.name.startswith("node-"):
            continue
        threads = [t for p in (pid, *children_of(pid))
                   for t in pathlib.Path(f"/proc/{p}/task").glob("*")]
        for thread in sorted(threads):
            try:
                say(f"  thread {thread.name} {(thread / 'comm').read_text().strip()} in "
                    f"{(thread / 'wchan').read_text().strip() or '?'}")
            except OSError:
                pass
    show_logs(directory)


def show_logs(directory):
    for log in sorted((directory / "log").glob("node-*")):
        print(f"--- end of {log.name}\n{tail(log)}", file=sys.stderr, flush=True)


def start_janitor(directory, deadline_s):
    """Returns the descriptor whose closing (also by death) tells the janitor that we are done."""
    read_end, write_end = os.pipe()
    if os.fork() != 0:
        os.close(read_end)
        return write_end
    try:
        os.close(write_end)
        os.setsid()
        for s in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(s, signal.SIG_IGN)
        owner = directory / "owner"
        if not select.select([read_end], [], [], deadline_s)[0]:
            say(f"deadline of {deadline_s} s passed: aborting the mounts")
            diagnose(directory)
            for _, connection, kind in mounts_under(directory):
                if kind.startswith("fuse"):
                    abort_connection(connection)
            pid = recorded_pid(owner)
            if not select.select([read_end], [], [], 20)[0] and pid is not None:
                os.kill(pid, signal.SIGKILL)
        if directory.exists():
            teardown(directory)
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(0)
