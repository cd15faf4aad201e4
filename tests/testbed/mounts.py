"""Mounts and loop devices. They are looked up in the kernel's tables, so any process can remove them."""

import ctypes
import os
import pathlib
import re
import subprocess

from .commands import BedError, run, say
from .linux_calls import CLONE_NEWNS, MNT_DETACH, libc
from .paths import REPO, beds_root, bin_dir

UMOUNT_WAIT_S = 30


def mounts_under(path):
    """(mount point, FUSE connection number, type) of what is mounted at or below path, deepest first."""
    found = []
    prefix = str(path).rstrip("/")
    for line in pathlib.Path("/proc/self/mountinfo").read_text(errors="surrogateescape").splitlines():
        fields, _, rest = line.partition(" - ")
        fields = fields.split()
        point = re.sub(r"\\([0-7]{3})", lambda m: chr(int(m.group(1), 8)), fields[4])
        if point == prefix or point.startswith(prefix + "/"):
            major, minor = map(int, fields[2].split(":"))  # a fuseblk mount has its loop device's numbers
            found.append((point, major << 20 | minor, rest.split()[0]))
    return sorted(found, key=lambda m: -len(m[0]))


def isolate_mounts():
    """Moves this process to its own mount namespace.

    A new namespace keeps a copy of every mount that it can see, and a daemon runs until the last copy is gone.
    Without isolation, a test that creates a namespace would delay the unmounts of all other tests.
    """
    if libc.unshare(CLONE_NEWNS) != 0:
        raise BedError(f"cannot create a mount namespace (needs root): {os.strerror(ctypes.get_errno())}")
    run(["mount", "--make-rprivate", "/"])
    for point, _, kind in mounts_under("/"):
        needed = any(path.resolve().is_relative_to(point) for path in (REPO, bin_dir(), beds_root()))
        if kind.endswith(".etcfs") and not needed:
            libc.umount2(os.fsencode(point), MNT_DETACH)  # only this namespace's copy


def abort_connection(connection):
    """Ends a FUSE connection: everything that waits for its daemon fails at once."""
    control = pathlib.Path("/sys/fs/fuse/connections")
    if not control.joinpath(str(connection)).exists():
        subprocess.run(["mount", "-t", "fusectl", "fusectl", str(control)],
                       stderr=subprocess.DEVNULL, check=False)
    try:
        control.joinpath(str(connection), "abort").write_text("1")
    except OSError:
        pass


def unmount(point, timeout=UMOUNT_WAIT_S):
    """Unmounts; true if it went in the ordinary way, false if it had to be forced."""
    clean = True
    for where, connection, kind in [m for m in mounts_under(point) if m[0] == str(point)]:
        with subprocess.Popen(["umount", where], stderr=subprocess.PIPE, text=True) as p:
            try:
                message = p.communicate(timeout=timeout)[1].strip()
                if p.returncode == 0:
                    continue
                say(f"umount {where}: {message}")
                hangs = False
            except subprocess.TimeoutExpired:
                say(f"umount {where} hangs")
                hangs = True
            clean = False
            # No signal interrupts the unmount of a fuseblk mount, so abort it first. After a completed
            # unmount, the connection number may belong to another mount.
            if kind.startswith("fuse") and ((hangs and kind.startswith("fuseblk")) or mounts_under(where)):
                abort_connection(connection)
            p.kill()
        subprocess.run(["umount", "-l", where], timeout=timeout, check=False, capture_output=True)
    return clean


def loops_under(path):
    found = []
    for back in pathlib.Path("/sys/block").glob("loop*/loop/backing_file"):
        try:
            name = back.read_text().rstrip("\n").removesuffix(" (deleted)")
        except OSError:
            continue
        if name.startswith(str(path) + "/"):
            found.append("/dev/" + back.parts[3])
    return found


def attach_loop(image):
    direct = run(["losetup", "--find", "--show", "--direct-io=on", image], check=False)
    if direct.returncode != 0:  # a filesystem without O_DIRECT
        direct = run(["losetup", "--find", "--show", image])
    return direct.stdout.split()[-1]
