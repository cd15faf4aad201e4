#!/usr/bin/env python3
"""A snapshot as programs see it: system calls compared with read-only ext4, locks, handles and backups."""

import ctypes
import fcntl
import hashlib
import itertools
import mmap
import os
import pathlib
import select
import shutil
import socket
import stat
import struct
import subprocess

import testbed
from ctl_case import CtlCase
from testbed import AT_FDCWD, run
from testbed.linux_calls import (as_user, become, checked, handle_of, in_child, kernel_shows_stacks, open_by_handle,
                                 outcome)
from testbed.workers import Counters, Team, opened

BLOCK, MIB = 4096, 1 << 20
OWNER, STRANGER = 1000, 1001
FS_IOC_GETFLAGS, FS_IOC_SETFLAGS, FIONREAD, FS_NODUMP_FL = 0x80086601, 0x40086602, 0x541B, 0x40
DATA = bytes(range(256)) * 40
TIMES = (1_000_000_001, 2_000_000_002)


def populate(top):
    for name in ("dir", "empty"):
        (top / name).mkdir()
    for name in ("file", "private", "dir/linked"):
        (top / name).write_bytes(DATA)
    with opened(top / "sparse", os.O_WRONLY | os.O_CREAT) as fd:
        os.pwrite(fd, DATA[:BLOCK], MIB)
        os.ftruncate(fd, 2 * MIB)
    shutil.copy(shutil.which("id"), top / "program")
    os.link(top / "dir/linked", top / "link")
    os.symlink("file", top / "symlink")
    os.symlink("/dev/null", top / "outward")
    os.mkfifo(top / "fifo")
    os.mknod(top / "null", stat.S_IFCHR | 0o644, os.makedev(1, 3))
    os.mknod(top / "socket", stat.S_IFSOCK | 0o644)
    for name in ("file", "dir"):
        os.setxattr(top / name, "user.note", b"kept")
        os.setxattr(top / name, "trusted.note", b"hidden")
    run(["chattr", "+d", top / "file"])
    os.chmod(top / "private", 0o600)
    run(["setfacl", "-m", f"u:{STRANGER}:rw", top / "dir/linked"])
    for path in (top, *top.rglob("*")):
        os.lchown(path, OWNER, OWNER)
        os.utime(path, ns=TIMES, follow_symlinks=False)


def with_fd(call, flags=os.O_RDONLY):
    def on_path(path):
        with opened(path, flags | os.O_NONBLOCK) as fd:
            return call(fd)
    return on_path


def attributes(path):
    found = os.lstat(path)
    sizes = () if stat.S_ISDIR(found.st_mode) else (found.st_size, found.st_blocks)
    return found.st_mode, found.st_nlink, found.st_uid, found.st_gid, found.st_rdev, found.st_mtime_ns, sizes


def statx_mask(path):
    result = ctypes.create_string_buffer(256)
    checked("statx", AT_FDCWD, os.fsencode(path), 0, 0xFFF, result)
    return struct.unpack_from("I", result)[0] & 0xFFF


def listing(path):
    with os.scandir(path) as entries:
        return sorted((entry.name, entry.is_dir(follow_symlinks=False), entry.inode() == os.lstat(entry).st_ino)
                      for entry in entries)


def record_lock(fd, command, kind):
    """Returns the type, start and length that the call leaves in its argument."""
    layout = struct.Struct("hhqqi4x")
    kind, _, start, length, _ = layout.unpack(fcntl.fcntl(fd, command, layout.pack(kind, 0, 2, 3, 0)))
    return kind, start, length


def against_second_open(first, second):
    def call(path):
        with opened(path, os.O_RDONLY | os.O_NONBLOCK) as one, opened(path, os.O_RDONLY | os.O_NONBLOCK) as two:
            first(one)
            try:
                return second(two)
            finally:  # a close would release these a moment later
                for fd in (one, two):
                    fcntl.flock(fd, fcntl.LOCK_UN)
                    record_lock(fd, fcntl.F_OFD_SETLK, fcntl.F_UNLCK)
    return call


def flock(mode):
    return lambda fd: fcntl.flock(fd, mode | fcntl.LOCK_NB)


def mapped(flags, protection):
    def call(fd):
        with mmap.mmap(fd, BLOCK, flags, protection) as memory:
            if protection & mmap.PROT_WRITE:
                memory[:1] = b"x"
            return memory[:8], os.pread(fd, 8, 0)
    return with_fd(call)


def read_direct(fd):
    with mmap.mmap(-1, BLOCK) as aligned:
        return os.preadv(fd, [aligned], BLOCK), aligned[:8]


def send_to_pipe(fd):
    reader, writer = os.pipe()
    return os.sendfile(writer, fd, 1, 4), os.splice(fd, writer, 4, 8), os.read(reader, 8)


def bind(path):
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(str(path))


def connect(path):
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(str(path))


def reopen_by_handle(flags):
    def call(path):
        with opened(path.parent, os.O_RDONLY) as mount:
            os.close(checked("open_by_handle_at", mount, handle_of(path), flags | os.O_NONBLOCK))
    return call


def access(mode, flags):
    return lambda path: checked("faccessat", AT_FDCWD, os.fsencode(path), mode, flags)


OPEN_FLAGS = ("RDONLY", "WRONLY", "RDWR", "TRUNC", "CREAT", "CREAT|EXCL", "CREAT|WRONLY", "APPEND", "APPEND|WRONLY",
              "DIRECTORY", "NOFOLLOW", "NOATIME", "PATH", "SYNC", "TMPFILE|WRONLY")
# Each of these gets each path of TARGETS.
CALLS = {
    **{f"open {names}": with_fd(lambda fd: None, sum(getattr(os, f"O_{name}") for name in names.split("|")))
       for names in OPEN_FLAGS},
    **{f"access {mode} {flags:#x}": access(mode, flags) for mode in range(8) for flags in (0, 0x100, 0x200)},
    "access(2)": lambda path: checked("access", os.fsencode(path), os.W_OK),
    "lstat": attributes,
    "statx": statx_mask,
    "list": listing,
    "readlink": os.readlink,
    "chdir": os.chdir,
    "name_max": lambda path: os.pathconf(path, "PC_NAME_MAX"),
    "getxattr": lambda path: [outcome(os.getxattr, path, f"{space}.note") for space in ("user", "trusted")],
    "acl": lambda path: os.getxattr(path, "system.posix_acl_access"),
    "listxattr": lambda path: sorted(os.listxattr(path)),
    "exec": lambda path: subprocess.run([path, "-u"], capture_output=True).stdout,
    "connect": connect,
    "handle": reopen_by_handle(os.O_RDONLY),
    "handle for writing": reopen_by_handle(os.O_WRONLY),
    "truncate": lambda path: os.truncate(path, 0),
    "chmod": lambda path: os.chmod(path, 0o666),
    "chown": lambda path: os.lchown(path, OWNER, OWNER),
    "touch": lambda path: os.utime(path, follow_symlinks=False),
    "utime": lambda path: os.utime(path, (1, 1), follow_symlinks=False),
    "setxattr": lambda path: os.setxattr(path, "user.x", b"1"),
    "removexattr": lambda path: os.removexattr(path, "user.note"),
    "unlink": os.unlink,
    "rmdir": os.rmdir,
    "mkdir": os.mkdir,
    "mkfifo": os.mkfifo,
    "bind": bind,
    "symlink": lambda path: os.symlink("x", path),
    "link": lambda path: os.link(path, path.parent / "new", follow_symlinks=False),
    "rename": lambda path: os.rename(path, path.parent / "new"),
}
TARGETS = ("file", "private", "link", "program", "dir", "empty", "symlink", "fifo", "null", "socket", "absent",
           "absent/below", "file/below")
# Each of these gets each path of OPEN_TARGETS.
DESCRIPTOR_CALLS = {
    "read": with_fd(lambda fd: [os.pread(fd, 8, at) for at in (0, BLOCK - 1, len(DATA) - 1, MIB, 4 * MIB)]),
    "read direct": with_fd(read_direct, os.O_DIRECT),
    "sendfile and splice": with_fd(send_to_pipe),
    "poll": with_fd(lambda fd: [len(ready) for ready in select.select([fd], [fd], [fd], 0)]),
    "write": with_fd(lambda fd: os.write(fd, b"x")),
    "ftruncate": with_fd(lambda fd: os.ftruncate(fd, 0)),
    "fallocate": with_fd(lambda fd: os.posix_fallocate(fd, 0, BLOCK)),
    "fsync": with_fd(os.fsync),
    "fdatasync": with_fd(os.fdatasync),
    "syncfs": with_fd(lambda fd: checked("syncfs", fd)),
    "fadvise": with_fd(lambda fd: os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)),
    "lsattr": with_fd(lambda fd: struct.unpack("l", fcntl.ioctl(fd, FS_IOC_GETFLAGS, bytes(8)))[0] & 0xFF),
    "chattr": with_fd(lambda fd: fcntl.ioctl(fd, FS_IOC_SETFLAGS, struct.pack("l", FS_NODUMP_FL))),
    "fionread": with_fd(lambda fd: fcntl.ioctl(fd, FIONREAD, bytes(4))),
    "fchmod": with_fd(lambda fd: os.fchmod(fd, 0o666)),
    "lease": with_fd(lambda fd: fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_RDLCK)),
    "map shared": mapped(mmap.MAP_SHARED, mmap.PROT_READ),
    "map shared for writing": mapped(mmap.MAP_SHARED, mmap.PROT_READ | mmap.PROT_WRITE),
    "map private": mapped(mmap.MAP_PRIVATE, mmap.PROT_READ | mmap.PROT_WRITE),
    **{f"flock {first} then {second}": against_second_open(flock(first), flock(second))
       for first, second in itertools.product((fcntl.LOCK_SH, fcntl.LOCK_EX), repeat=2)},
    **{f"fcntl {held} then {asked} {kind}": against_second_open(
        lambda fd, held=held: record_lock(fd, held, fcntl.F_RDLCK),
        lambda fd, asked=asked, kind=kind: record_lock(fd, asked, kind))
       for held in (fcntl.F_SETLK, fcntl.F_OFD_SETLK) for kind in (fcntl.F_RDLCK, fcntl.F_WRLCK)
       for asked in (fcntl.F_GETLK, fcntl.F_SETLKW, fcntl.F_OFD_GETLK, fcntl.F_OFD_SETLK)},
}
OPEN_TARGETS = ("file", "dir")


def outcomes(top, outside):
    """The outcome of each call, by its name and target. `outside` is a writable directory."""
    calls = {(name, target): (call, top / target) for name, call in CALLS.items() for target in TARGETS}
    calls |= {(name, target): (call, top / target)
              for name, call in DESCRIPTOR_CALLS.items() for target in OPEN_TARGETS}
    calls |= {("seek", f"{whence} {at}"): (with_fd(lambda fd, at=at, whence=whence: os.lseek(fd, at, whence)),
                                           top / "sparse")
              for whence in (os.SEEK_END, os.SEEK_DATA, os.SEEK_HOLE) for at in (-1, 0, MIB, MIB + BLOCK, 2 * MIB)}
    calls |= {
        ("read", "sparse"): (DESCRIPTOR_CALLS["read"], top / "sparse"),
        ("write", "null"): (with_fd(lambda fd: os.write(fd, b"x"), os.O_WRONLY), top / "null"),
        ("write", "fifo"): (with_fd(lambda fd: (os.write(fd, b"x"), os.read(fd, 1)), os.O_RDWR), top / "fifo"),
        ("access", "outward"): (access(os.W_OK, 0), top / "outward"),
        ("open", "outward"): (CALLS["open CREAT|WRONLY"], top / "outward"),
        ("access", "top"): (access(os.W_OK, 0), top),
        ("link", "in"): (os.link, outside / "file", top / "new"),
        ("link", "out"): (os.link, top / "file", outside / "new"),
        ("rename", "in"): (os.rename, outside / "file", top / "new"),
        ("rename", "out"): (os.rename, top / "file", outside / "new"),
        ("statvfs", "top"): (lambda: os.statvfs(top).f_flag & os.ST_RDONLY,),
    }
    return {key: outcome(*call) for key, call in calls.items()}


def decided_by_kernel(user):
    """The outcomes that differ from read-only ext4, because no request precedes them that could change them."""
    special = ("fifo", "null", "socket")
    results = {("statvfs", "top"): 0, ("rename", "absent"): "ENOENT"}
    results |= {(f"access {mode} 0x100", "symlink"): 0 for mode in range(8) if mode & os.W_OK}
    results |= dict.fromkeys(itertools.product(("setxattr", "removexattr"), special), "EPERM")
    if user == STRANGER:
        existing = [target for target in TARGETS if target != "absent" and "/" not in target]
        results |= dict.fromkeys(itertools.product(("chmod", "chown", "utime"), existing), "EPERM")
        results |= dict.fromkeys(itertools.product(("chattr", "fchmod"), OPEN_TARGETS), "EPERM")
        results |= {("touch", target): "EACCES" for target in special}
        results |= {("rename", "out"): "EROFS", ("rename", "in"): "EACCES"}
        if pathlib.Path("/proc/sys/fs/protected_hardlinks").read_text() == "1\n":
            results |= {("link", target): "EPERM" for target in (*existing, "in", "out") if target != "link"}
    return results


def other_outcomes(user, call, target):
    """What may replace EROFS if the daemon cannot tell the purpose of a request from the caller's kernel stack."""
    also = {"EACCES"} if user == STRANGER or call.startswith(("access 3", "access 7")) else set()  # with X_OK
    directory = target in ("dir", "empty")
    if call.startswith("access"):
        also.add(0)
    if call == "link" and directory:
        also.add("EPERM")
    if call == "connect":
        also.add("ECONNREFUSED")
    if call in ("unlink", "rmdir"):
        if target == "absent":
            also.add("ENOENT")
        elif directory != (call == "rmdir"):
            also.add("EISDIR" if directory else "ENOTDIR")
    return also


def with_hidden_stack(user, *args):
    def body():
        run(["mount", "--bind", "/dev/null", f"/proc/{os.getpid()}/stack"])  # ends with the process
        become(user)
        return outcomes(*args)
    return in_child(body)


class SnapshotViews(CtlCase):
    nodes = ("a", "b")
    device_size = "128M"
    maxDiff = None

    def volume(self):
        """A new volume's path on both nodes."""
        name = f"v{len(os.listdir(self.a))}"
        self.ctl("volume", "create", self.a, name)
        return self.a / name, self.b / name

    def snapshot(self, volume, name="s"):
        self.ctl("snapshot", "create", volume, name)
        return volume / ".snapshots" / name

    def mount(self, name, *args):
        point = self.bed.mountpoint(name)
        point.mkdir(exist_ok=True)
        run(["mount", *args, point])
        self.addCleanup(run, ["umount", point])
        return point

    def test_calls_have_the_results_of_read_only_ext4(self):
        device = self.bed.make_device("16M", "ext4.img")
        run(["mkfs.ext4", "-q", "-b", str(BLOCK), device])
        ext4 = self.mount("ext4", device)
        on_a, on_b = self.volume()
        for top in (ext4, on_a):
            populate(top)
        run(["mount", "-o", "remount,ro", ext4])
        snapshot = self.snapshot(on_b)
        for user in (0, OWNER, STRANGER):
            expected = as_user(user, outcomes, ext4, on_b) | decided_by_kernel(user)
            runs = {"as it is": as_user(user, outcomes, snapshot, on_b)}
            if kernel_shows_stacks():
                self.assertEqual("EROFS", runs["as it is"]["access(2)", "file"])
                runs["hidden"] = with_hidden_stack(user, snapshot, on_b)
            for stack, got in runs.items():
                with self.subTest(user=user, stack=stack):
                    self.assertEqual([], [(key, right, got[key]) for key, right in expected.items() if got[key] != right
                                          and not (right == "EROFS" and got[key] in other_outcomes(user, *key))])

    def test_a_snapshot_is_a_lower_layer_and_a_source_of_copies(self):
        on_a, on_b = self.volume()
        populate(on_a)
        snapshot = self.snapshot(on_b)
        for name in ("upper", "work"):
            (on_b / name).mkdir()
        merged = self.mount("merged", "-t", "overlay", "none", "-o",
                            f"lowerdir={snapshot},upperdir={on_b}/upper,workdir={on_b}/work")
        self.assertEqual([True, True], [os.access(merged / name, os.W_OK) for name in ("file", "dir")])
        run(["sh", "-ec", "printf x >>file; touch dir/new; rm private; mkdir empty/new"], cwd=merged)
        self.assertEqual((DATA + b"x", DATA), ((merged / "file").read_bytes(), (snapshot / "file").read_bytes()))
        with opened(snapshot / "file", os.O_RDONLY) as source, opened(on_b / "copy", os.O_WRONLY | os.O_CREAT) as copy:
            self.assertEqual(len(DATA), os.copy_file_range(source, copy, MIB))
        self.assertEqual(DATA, (on_a / "copy").read_bytes())

    def test_a_copy_out_of_a_snapshot_keeps_holes(self):
        on_a, on_b = self.volume()
        with opened(on_a / "sparse", os.O_WRONLY | os.O_CREAT) as file:
            os.pwrite(file, b"x", 8 * MIB)
        snapshot = self.snapshot(on_b)
        with opened(snapshot / "sparse", os.O_RDONLY) as source, \
                opened(on_b / "copy", os.O_WRONLY | os.O_CREAT) as copy:
            while os.copy_file_range(source, copy, 16 * MIB):
                pass
        self.assertEqual((bytes(8 * MIB) + b"x", 8), ((on_a / "copy").read_bytes(), (on_a / "copy").stat().st_blocks))

    def test_the_time_of_the_snapshots_directory_follows_its_listing(self):
        (on_a, on_b), (_, other) = self.volume(), self.volume()

        def time_of_listing():
            (other / ".snapshots").stat()  # the daemon caches the attributes of the last such directory
            return (on_b / ".snapshots").stat().st_mtime_ns

        times = [time_of_listing()]
        for verb, name in (("create", "one"), ("create", "two"), ("remove", "one")):
            self.ctl("snapshot", verb, on_a, name)
            times.append(time_of_listing())
        self.assertEqual((4, times[-1]), (len(set(times)), time_of_listing()))

    def test_a_read_only_bind_mount_has_the_remaining_errors(self):
        on_a, on_b = self.volume()
        populate(on_a)
        bound = self.mount("bound", "-o", "bind,ro", self.snapshot(on_b))
        self.assertEqual(os.ST_RDONLY, os.statvfs(bound).f_flag & os.ST_RDONLY)
        calls = CALLS | DESCRIPTOR_CALLS
        for call, target in (("rename", "absent"), ("chmod", "file"), ("link", "file"), ("chattr", "file")):
            self.assertEqual("EROFS", as_user(STRANGER, calls[call], bound / target), call)

    def test_locks_exclude_other_nodes_and_survive_a_restart(self):
        on_a, on_b = self.volume()
        (on_a / "file").write_bytes(DATA)
        self.snapshot(on_a)
        with opened(on_b / ".snapshots/s/file", os.O_RDONLY) as waiter:
            with opened(on_a / ".snapshots/s/file", os.O_RDONLY) as holder:
                fcntl.flock(holder, fcntl.LOCK_EX)
                self.bed.kill_serving("a")
                self.assertEqual(DATA, os.read(holder, MIB))
                self.assertEqual("EAGAIN", outcome(flock(fcntl.LOCK_SH), waiter))
                self.assertIsNone(with_fd(flock(fcntl.LOCK_EX))(on_b / "file"))
                self.assertIn("flock", self.ctl("locks", on_b / ".snapshots/s/file").stdout)
                self.ctl("check", self.b)
            fcntl.flock(waiter, fcntl.LOCK_EX)
            self.ctl("snapshot", "remove", on_a, "s", "--wait")

    def test_file_handles_open_on_a_node_that_has_seen_no_path(self):
        on_a, on_b = self.volume()
        (on_a / "dir/sub").mkdir(parents=True)
        (on_a / "dir/file").write_bytes(DATA)
        self.snapshot(on_a, "older")
        top = self.snapshot(on_a)
        for path in (top / "dir/sub", top / "dir/file", top, top.parent, on_a / "dir"):
            self.bed.umount("b")
            self.bed.mount("b")
            self.assertEqual(["dir"], os.listdir(on_b))  # the kernel now has this listing cached
            fd = open_by_handle(self.b, handle_of(path))
            found = os.fstat(fd).st_ino
            os.close(fd)
            self.assertEqual((path.stat().st_ino, ["dir"]), (found, os.listdir(on_b)))

    def test_only_an_unchanged_file_keeps_its_inode_number(self):
        on_a, on_b = self.volume()
        populate(on_a)
        first = self.snapshot(on_a, "1")
        (on_a / "private").write_bytes(DATA[::-1])
        os.utime(on_a / "private", ns=TIMES)
        second = self.snapshot(on_b, "2")

        def same_numbers(one, other):
            return {name for name in os.listdir(one) if os.lstat(one / name).st_ino == os.lstat(other / name).st_ino}
        self.assertEqual({"file", "sparse", "program"}, same_numbers(first, second))
        self.assertEqual(set(), same_numbers(second, on_b))

    def test_a_file_with_many_extent_records_equals_its_snapshot_and_clone(self):
        on_a, on_b = self.volume()
        with open(on_a / "image", "wb", buffering=0) as image:
            # The second pass fills the first holes, so that one run of data spans several records.
            for blocks in range(3, 900, 2), range(4, 300, 2):
                for block in blocks:
                    os.pwrite(image.fileno(), struct.pack("I", block) * (BLOCK // 4), block * BLOCK)
                os.fsync(image.fileno())
            image.truncate(910 * BLOCK + 1)
        snapshot = self.snapshot(on_b)
        self.ctl("volume", "clone", snapshot, "image-clone")

        def state(directory):
            with open(directory / "image", "rb", buffering=0) as file:
                fd = file.fileno()
                seeks = [outcome(os.lseek, fd, at, whence)
                         for at in range(0, 915 * BLOCK, BLOCK + 512) for whence in (os.SEEK_DATA, os.SEEK_HOLE)]
                return os.fstat(fd).st_blocks, seeks, hashlib.sha256(os.pread(fd, 4 * MIB, 0)).digest()
        self.assertEqual(state(on_a), state(snapshot))
        self.assertEqual(state(on_a), state(self.a / "image-clone"))

    def test_tar_selects_changed_files_by_time(self):
        on_a, on_b = self.volume()
        (on_a / "dir").mkdir()
        for name in ("dir/old", "dir/changed"):
            (on_a / name).write_bytes(DATA)
        (on_a / "stamp").touch()
        first = self.snapshot(on_b, "1")
        (on_a / "dir/changed").write_bytes(b"new")
        archive = self.bed.dir / "changes.tar"
        run(["tar", "-C", self.snapshot(on_b, "2"), f"--newer={first}/stamp", "-cf", archive, "dir"])
        self.assertEqual(["dir/", "dir/changed"], run(["tar", "-tf", archive]).stdout.split())

    def test_no_write_is_in_a_snapshot_without_the_earlier_ones(self):
        volumes = self.volume()
        paths = [volumes[index % 2] / str(index) for index in range(4)]
        for path in paths:
            path.write_bytes(b"%08d" % 0)
        rounds, stop = Counters(1), Counters(1)

        def write_in_turn():
            descriptors = [os.open(path, os.O_WRONLY) for path in paths]
            while not stop[0]:
                for fd in descriptors:
                    os.pwrite(fd, b"%08d" % (rounds[0] + 1), 0)
                rounds[0] += 1

        with Team() as team:
            team.go("writer", write_in_turn)
            self.eventually(True, lambda: rounds[0] > 0)
            snapshots = [self.snapshot(volumes[0], str(number)) for number in range(4)]
            stop[0] = 1
            team.join()
        for snapshot in snapshots:
            found = [int((snapshot / path.name).read_bytes()) for path in paths]
            self.assertIn([count - found[-1] for count in found],
                          ([0, 0, 0, 0], [1, 0, 0, 0], [1, 1, 0, 0], [1, 1, 1, 0]))


if __name__ == "__main__":
    testbed.main()
