"""Makes the calls of a script on one mount. It judges nothing, and touches a file only as the call says."""

import contextlib
import dataclasses
import errno
import fcntl
import functools
import mmap
import os
import random
import re
import resource
import signal
import subprocess
import threading
import time

from . import syscalls
from .script import MAX_OFFSET, MAX_SIZE, PAGE, REQUEST, flags_of

OPEN = {"r": os.O_RDONLY, "w": os.O_WRONLY, "rw": os.O_RDWR, "append": os.O_APPEND, "direct": os.O_DIRECT,
        "dsync": os.O_DSYNC, "sync": os.O_SYNC, "fresh": 0, "": 0}
FALLOCATE = {"allocate": 0, "keep-size": 1, "punch": 3, "zero": 0x10, "zero-keep-size": 0x11, "collapse": 8,
             "insert": 0x20, "unshare": 0x40}
MAX_SIGHTINGS = 16


@dataclasses.dataclass
class Outcome:
    count: int = 0       # The bytes transferred, or the size or offset that the call returns.
    error: str = ""      # The name of an errno, SIGBUS or SIGKILL. A call of several steps can also have a count.
    data: bytes = b""
    position: int = 0
    blocks: int = 0
    holes: tuple = ()
    peeked: bytes = b""


@functools.cache
def noise():
    return random.Random(0).randbytes(2 * MAX_SIZE).replace(b"\0", b"\1")


def data_of(call, number):
    """What a write stores if it is that call of its script. No two pages are equal, and no byte is zero."""
    start = number * 65537 % MAX_SIZE
    return bytes(call.size) if call.zeros else noise()[start:start + call.size]


def name_of(error):
    return "SIGBUS" if isinstance(error, syscalls.BusError) else errno.errorcode[error.errno]


@contextlib.contextmanager
def size_limit(limit):
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (limit, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


@contextlib.contextmanager
def handled_signals():
    signal.signal(signal.SIGALRM, lambda *_: None)
    signal.setitimer(signal.ITIMER_REAL, 0.0001, 0.001)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)


def kill_during(action, delay):
    pid = os.fork()
    if pid == 0:
        try:
            signal.signal(signal.SIGALRM, signal.SIG_DFL)  # The kernel turns a fatal signal into SIGKILL.
            signal.setitimer(signal.ITIMER_REAL, delay)
            action()
        finally:
            os._exit(0)
    os.waitpid(pid, 0)


def repeat(outcome, size, step):
    """Calls step(done, left) until all is transferred or it returns 0, as a program must with such calls."""
    while outcome.count < size and (count := step(outcome.count, size - outcome.count)):
        outcome.count += count


def read_until_not_interrupted(*arguments):
    """A direct read fails with EINTR if its buffer is a mapped page that has left the cache meanwhile."""
    while True:
        with contextlib.suppress(InterruptedError):
            return syscalls.plain(False, *arguments)


@contextlib.contextmanager
def pipe():
    ends = os.pipe()
    try:
        fcntl.fcntl(ends[1], fcntl.F_SETPIPE_SZ, REQUEST)
        yield ends
    finally:
        for end in ends:
            os.close(end)


def advanced(offset, done):
    return None if offset < 0 else offset + done


class Watcher(threading.Thread):
    """Reads a range until it is stopped. A sighting is a size, or the offset, length and result of a read."""

    def __init__(self, fd, how, begin, end):
        super().__init__(daemon=True)
        self._fd = fd
        self._how, self._begin, self._end = how, begin, end
        self._done, self._sightings = threading.Event(), []
        self.start()

    def _look(self):
        begin, end = self._begin, self._end
        if self._how == "stat":
            return os.fstat(self._fd).st_size
        if self._how == "tail":
            begin = min(end, max(begin, os.fstat(self._fd).st_size - PAGE))
            end = min(end, begin + 2 * PAGE)
        return begin, end - begin, os.pread(self._fd, end - begin, begin)

    def run(self):
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGALRM])
        try:
            while not self._done.is_set():
                if (sighting := self._look()) not in self._sightings and len(self._sightings) < MAX_SIGHTINGS:
                    self._sightings.append(sighting)
                time.sleep(0.0001)
        except OSError as error:
            self._sightings.append(name_of(error))

    def stop(self):
        self._done.set()
        self.join()
        os.close(self._fd)
        return self._sightings


class Agent:
    """On the reference, the descriptors of both nodes are open, and flags that change no result are left out.

    Among those is O_DIRECT, with which ext4 would refuse unaligned transfers.
    """

    def __init__(self, is_reference=False):
        self._ignored = {"direct", "dsync", "sync", "rwf-dsync", "rwf-sync", "rwf-nowait"} if is_reference else set()
        self._prefix, self._watcher = "", None
        self._fds, self._mappings, self._queues = {}, {}, {"vector": syscalls.vectored}

    def _bits(self, table, words):
        return sum(table[word] for word in set(words) - self._ignored)

    def _queue(self, via):
        if via not in self._queues:
            self._queues[via] = syscalls.Aio() if via == "aio" else syscalls.Uring()
        return self._queues[via]

    def missing_features(self):
        """The words for what this kernel does not have."""
        with open(os.memfd_create("probe"), "wb") as file:
            probes = {"uring": lambda: self._queue("uring"), "aio": lambda: self._queue("aio"),
                      "rwf-noappend": lambda: os.pwritev(file.fileno(), [b"x"], 0, syscalls.RWF["rwf-noappend"])}
            version = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))
            missing = {"zero", "zero-keep-size"} if version < (5, 14) else set()  # FUSE did not pass ZERO_RANGE on.
            for word, probe in probes.items():
                try:
                    probe()
                except (OSError, NotImplementedError):
                    missing.add(word)
            return missing

    def command(self, *argv):
        done = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True)
        return done.returncode, done.stdout + done.stderr

    def fill(self, path, room):
        """Takes all free space but `room`."""
        with open(path, "ab") as file:
            size = file.tell()
            for step in (1 << 28, 1 << 24, 1 << 20, 1 << 16, PAGE):
                try:
                    while True:
                        syscalls.call("fallocate", file.fileno(), 0, size, step)
                        size += step
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise
            file.truncate(max(0, size - room))

    def remove(self, path):
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)

    def begin(self, prefix):
        """The path of a file is this prefix and its letter."""
        self._prefix = prefix
        os.makedirs(os.path.dirname(prefix), exist_ok=True)

    def end(self, remove_directory):
        for file in "fg":
            self.remove(self._prefix + file)
        if remove_directory:
            os.rmdir(os.path.dirname(self._prefix))

    def open(self, node, descriptor):
        """Returns the name of the error, if any. So does `close`."""
        flags = self._bits(OPEN, flags_of(descriptor)) | os.O_CREAT
        try:
            self._fds[node, descriptor] = os.open(self._prefix + descriptor[0], flags, 0o644)
        except OSError as error:
            return name_of(error)
        return ""

    def close(self, node, descriptor):
        self._unmap(node, descriptor)
        try:
            os.close(self._fds.pop((node, descriptor)))
        except OSError as error:
            return name_of(error)
        return ""

    def state(self, file, node="", descriptor=""):
        """The file's size, or None if it does not exist, and the descriptor's position."""
        size = os.stat(self._prefix + file).st_size if os.path.exists(self._prefix + file) else None
        fd = self._fds.get((node, descriptor))
        return size, 0 if fd is None else os.lseek(fd, 0, os.SEEK_CUR)

    def used_bytes(self):
        return sum(os.stat(path).st_blocks * 512 for file in "fg" if os.path.exists(path := self._prefix + file))

    def set_position(self, node, descriptor, position):
        os.lseek(self._fds[node, descriptor], position, os.SEEK_SET)

    def content(self, file, begin, end):
        if not os.path.exists(self._prefix + file):
            return b""
        fd = os.open(self._prefix + file, self._bits(OPEN, ["r", "direct"]))
        try:
            return os.pread(fd, max(0, min(end, os.fstat(fd).st_size) - begin), begin)
        finally:
            os.close(fd)

    def has_data(self, file, begin, end):
        data = self.content(file, begin, end)
        return data != bytes(len(data))

    def patch(self, file, offset, data):
        with open(self._prefix + file, "r+b") as stream:
            stream.seek(offset)
            stream.write(data)

    def start_watching(self, file, how, begin, end):
        fd = os.open(self._prefix + file, self._bits(OPEN, {"r", how} & OPEN.keys()))
        self._watcher = Watcher(fd, how, begin, end)

    def stop_watching(self):
        return self._watcher.stop()

    def perform(self, call, number, peek=None):
        """The call's offsets are numbers, with -1 for the file position. `peek` is an offset and a length."""
        outcome, fd = Outcome(), self._fds.get((call.node, call.fd))
        action = functools.partial(getattr(self, "_" + call.verb), call, fd, outcome)
        if call.verb in ("read", "write"):
            data = data_of(call, number) if call.verb == "write" else b""
            action = functools.partial(action, syscalls.Buffer(call.size, call.skew, call.bad, data))
        with contextlib.ExitStack() as stack:
            if call.limit != "":
                stack.enter_context(size_limit(call.limit))
            if call.signal == "handled":
                stack.enter_context(handled_signals())
            try:
                if call.signal == "kill":
                    kill_during(action, 0.0001 * (1 + number % 8))
                    outcome.error = "SIGKILL"
                else:
                    action()
            except OSError as error:
                outcome.error = name_of(error)
            if peek:
                outcome.peeked = os.pread(self._fds[call.node, f"{call.file}:r"], peek[1], peek[0])
        if outcome.error == "SIGBUS":
            self._unmap(call.node, call.fd)
        if fd is not None:
            outcome.position = os.lseek(fd, 0, os.SEEK_CUR)
        return outcome

    def _mapping(self, node, descriptor, private=False):
        if (node, descriptor, private) not in self._mappings:
            protection = syscalls.READ_WRITE if "rw" in flags_of(descriptor) else mmap.PROT_READ
            self._mappings[node, descriptor, private] = syscalls.Mapping(
                self._fds[node, descriptor], MAX_OFFSET + MAX_SIZE, protection,
                mmap.MAP_PRIVATE if private else mmap.MAP_SHARED)
        return self._mappings[node, descriptor, private]

    def _unmap(self, node, descriptor):
        for private in (False, True):
            if mapping := self._mappings.pop((node, descriptor, private), None):
                mapping.close()

    def _setfl(self, call, fd, _):
        fcntl.fcntl(fd, fcntl.F_SETFL, self._bits(OPEN, call.flags.split("+")))

    def _seek(self, call, fd, outcome):
        outcome.count = os.lseek(fd, *((0, os.SEEK_END) if call.via == "end" else (call.at, os.SEEK_SET)))

    def _stat(self, call, fd, outcome):
        status = os.stat(self._prefix + call.file if call.uses_path else fd)
        outcome.count, outcome.blocks = status.st_size, status.st_blocks

    def _holes(self, call, fd, outcome):
        """Lists the offsets at which holes and data begin in turn."""
        position, offsets = os.lseek(fd, 0, os.SEEK_CUR), [call.at]
        try:
            while len(offsets) < 4 or offsets[-1] > offsets[-3]:
                offsets.append(os.lseek(fd, offsets[-1], os.SEEK_HOLE if len(offsets) % 2 else os.SEEK_DATA))
        finally:
            outcome.holes = tuple(offsets[1:])
            os.lseek(fd, position, os.SEEK_SET)

    def _transfer(self, call, fd, outcome, buffer):
        writes = call.verb == "write"
        if call.via == "plain":
            outcome.count = syscalls.plain(writes, fd, buffer.address, call.size, call.at)
        elif call.via.endswith("map"):
            if writes and "rw" not in flags_of(call.fd):
                raise PermissionError(errno.EACCES, "mmap")
            mapping = self._mapping(call.node, call.fd, call.via == "private-map")
            repeat(outcome, call.size,
                   lambda done, left: mapping.access(writes, buffer.address + done, left, call.at + done))
        else:
            flags = self._bits(syscalls.RWF, filter(None, call.flags.split("+")))
            outcome.count = self._queue(call.via)(writes, fd, buffer.vector(call.pieces or 1), call.at, flags)

    def _read(self, call, fd, outcome, buffer):
        def through_pipe(done, left):
            at = advanced(call.at, done)
            count = os.splice(fd, into, left, at) if call.via == "splice" else os.sendfile(into, fd, at, left)
            return count and syscalls.plain(False, out, buffer.address + done, count, -1)

        try:
            if call.via in ("splice", "sendfile"):
                with pipe() as (out, into):
                    repeat(outcome, call.size, lambda done, left: through_pipe(done, min(left, REQUEST // 2)))
            else:
                self._transfer(call, fd, outcome, buffer)
        finally:
            outcome.data = buffer.head(outcome.count)

    def _write(self, call, fd, outcome, buffer):
        if call.via == "splice":
            self._splice(call, fd, outcome,
                         lambda into, done, left: syscalls.plain(True, into, buffer.address + done, left, -1))
        else:
            self._transfer(call, fd, outcome, buffer)

    def _splice(self, call, fd, outcome, fill):
        """Writes what fill(pipe, done, left) puts into a pipe."""
        def step(done, left):
            nonlocal in_pipe
            in_pipe = in_pipe or fill(into, done, min(left, REQUEST // 2))
            count = in_pipe and os.splice(out, fd, in_pipe, None, advanced(call.at, done))
            in_pipe -= count
            return count

        in_pipe = 0
        with pipe() as (out, into):
            repeat(outcome, call.size, step)

    def _copy(self, call, fd, outcome):
        source, start = self._fds[call.node, call.source], call.source_at
        if call.via == "splice":
            self._splice(call, fd, outcome, lambda into, done, left: os.splice(source, into, left, start + done))
            return
        repeat(outcome, call.size, {
            "copy-range": lambda done, left: os.copy_file_range(
                source, fd, left, start + done, advanced(call.at, done)),
            "sendfile": lambda done, left: os.sendfile(fd, source, start + done, left),
            "from-map": lambda done, left: syscalls.plain(
                True, fd, self._mapping(call.node, call.source).address + start + done, left, call.at + done),
            "into-map": lambda done, left: read_until_not_interrupted(
                source, self._mapping(call.node, call.fd).address + call.at + done, left, start + done),
        }[call.via])

    def _truncate(self, call, fd, _):
        path = self._prefix + call.file
        if call.via == "o-trunc":
            os.close(os.open(path, os.O_WRONLY | os.O_TRUNC))
        else:
            os.truncate(path if call.uses_path else fd, call.at)

    def _fallocate(self, call, fd, _):
        syscalls.call("fallocate", fd, FALLOCATE[call.via], call.at, call.size)

    def _flush(self, call, fd, _):
        if call.via in ("fsync", "fdatasync"):
            if "sync" not in self._ignored:
                getattr(os, call.via)(fd)
        elif call.via == "msync":
            mapping = self._mapping(call.node, call.fd)
            if "sync" not in self._ignored:
                mapping.sync()
        elif call.via == "munmap":
            self._unmap(call.node, call.fd)
        elif call.via == "sync-range":
            syscalls.call("sync_file_range", fd, call.at, call.size, 2)  # Starts the writeback, and does not wait.
        elif call.via == "flock":
            fcntl.flock(fd, fcntl.LOCK_EX)
            fcntl.flock(fd, fcntl.LOCK_UN)
        else:
            os.posix_fadvise(fd, call.at, call.size, getattr(os, f"POSIX_FADV_{call.via.upper()}"))


@functools.cache
def agent_of_process(is_reference):
    return Agent(is_reference)


def serve(is_reference, method, *arguments):
    """The entry point for a caller on another machine."""
    return getattr(agent_of_process(is_reference), method)(*arguments)
