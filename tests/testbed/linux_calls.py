"""System calls that Python lacks, and a way to make calls under another identity."""

import ctypes
import errno
import os
import pickle
import struct

libc = ctypes.CDLL(None, use_errno=True)
CLONE_NEWNS, CLONE_NEWUSER, CLONE_NEWNET, MNT_DETACH = 0x20000, 0x10000000, 0x40000000, 2
AT_FDCWD, AT_SYMLINK_FOLLOW = -100, 0x400
RENAME_NOREPLACE, RENAME_EXCHANGE = 1, 2
MAX_HANDLE_SZ = 128


def checked(name, *args):
    result = getattr(libc, name)(*args)
    if result < 0:
        raise OSError(ctypes.get_errno(), name)
    return result


def renameat2(old, new, flags):
    if libc.renameat2(AT_FDCWD, os.fsencode(old), AT_FDCWD, os.fsencode(new), flags) != 0:
        e = ctypes.get_errno()
        raise OSError(e, os.strerror(e), os.fspath(new))


def syncfs(path):
    """Use this instead of os.sync(), which also flushes and waits for the mounts of other tests."""
    fd = os.open(path, os.O_RDONLY)
    try:
        if libc.syncfs(fd) != 0:
            e = ctypes.get_errno()
            raise OSError(e, os.strerror(e), os.fspath(path))
    finally:
        os.close(fd)


def link_open_file(fd, new):
    """Gives an open file a name (os.link cannot follow the link in /proc)."""
    old = f"/proc/self/fd/{fd}".encode()
    if libc.linkat(AT_FDCWD, old, AT_FDCWD, os.fsencode(new), AT_SYMLINK_FOLLOW) != 0:
        e = ctypes.get_errno()
        raise OSError(e, os.strerror(e), os.fspath(new))


def outcome(call, *args):
    """The result of the call, or the name of its errno."""
    try:
        return call(*args)
    except OSError as error:
        return errno.errorcode[error.errno]


def in_child(call, parent=lambda pid: None):
    """The outcome of `call` in a child process. `parent` runs here meanwhile."""
    read_end, write_end = os.pipe()
    pid = os.fork()
    if pid == 0:
        try:
            with open(write_end, "wb") as pipe:
                try:
                    pickle.dump(outcome(call), pipe)
                except Exception as error:
                    pickle.dump(error, pipe)
        finally:
            os._exit(0)
    os.close(write_end)
    parent(pid)
    with open(read_end, "rb") as pipe:
        result = pickle.load(pipe)
    os.waitpid(pid, 0)
    if isinstance(result, Exception):
        raise result
    return result


def kernel_shows_stacks():
    return os.path.exists("/proc/self/stack")


def become(uid, groups=()):
    os.setgroups(groups)
    os.setgid(uid)
    os.setuid(uid)


def as_user(uid, call, *args, groups=()):
    def body():
        become(uid, groups)
        return call(*args)
    return in_child(body)


def as_namespace_root(id_map, call):
    """Runs `call` as uid 0 of a new user namespace with this uid and gid map."""
    unshared, mapped = os.pipe(), os.pipe()

    def body():
        checked("unshare", CLONE_NEWUSER)
        os.write(unshared[1], b"!")
        os.read(mapped[0], 1)
        become(0)
        return call()

    def write_maps(pid):
        os.read(unshared[0], 1)
        for name in ("uid_map", "gid_map"):
            with open(f"/proc/{pid}/{name}", "w") as file:
                file.write(id_map)
        os.write(mapped[1], b"!")

    try:
        return in_child(body, write_maps)
    finally:
        for fd in unshared + mapped:
            os.close(fd)


def handle_of(path):
    handle = ctypes.create_string_buffer(struct.pack("I", MAX_HANDLE_SZ), 8 + MAX_HANDLE_SZ)
    checked("name_to_handle_at", AT_FDCWD, os.fsencode(path), handle, ctypes.byref(ctypes.c_int()), 0)
    return handle.raw


def open_by_handle(mount, handle):
    root = os.open(mount, os.O_RDONLY)
    try:
        return checked("open_by_handle_at", root, handle, os.O_RDONLY)
    finally:
        os.close(root)
