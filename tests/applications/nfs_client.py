"""What the NFS scenarios run in their guests: the client's programs, and the nodes' view of the same files."""

import fcntl
import mmap
import os
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

RECORD = 512
LOCKED = (100, 1000)  # length and start
PACE_S = 0.4
IDLE = "deep/down/idle"


def record(label):
    return (f"<{label}>".encode() * RECORD)[:RECORD]


def journal(count):
    return b"".join(map(record, range(count)))


def store(fd, data, offset):
    require(os.pwrite(fd, data, offset), len(data), "bytes written")
    os.fsync(fd)


def load(fd, size, offset=0):
    """For descriptors with O_DIRECT, whose reads the server has to answer."""
    with mmap.mmap(-1, size) as buffer:
        return buffer[:os.preadv(fd, [buffer], offset)]


def listing(fd):
    os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)  # Drops the client's cached listing.
    return set(os.listdir(fd))


def require(actual, wanted, what):
    if actual != wanted:
        raise AssertionError(f"{what}: got {actual!r:.100}, expected {wanted!r:.100}")


class Program:
    """Uses one mount through descriptors that it opens once. Its thread appends, overwrites and creates."""

    def __init__(self, top, locks):
        os.makedirs(f"{top}/{IDLE}")
        os.mkdir(f"{top}/names")
        self.names, self.idle = (os.open(f"{top}/{name}", os.O_DIRECTORY) for name in ("names", IDLE))
        self.journal, self.head, self.late, self.untouched = (
            os.open(f"{top}/{name}", os.O_RDWR | os.O_CREAT)
            for name in ("journal", "head", "late", "deep/down/untouched"))
        store(self.untouched, record("untouched"), 0)
        self.readers = {name: os.open(f"{top}/{name}", os.O_DIRECT) for name in ("journal", "head", "late")}
        fcntl.fcntl(self.untouched, fcntl.F_SETFL, os.O_DIRECT)
        if locks:  # If the lock is lost, Linux fails all further writes with EIO.
            fcntl.lockf(self.journal, fcntl.LOCK_EX | fcntl.LOCK_NB, *LOCKED)
        self.idle_names = set()
        self.steps = []  # the duration of each acknowledged step
        self.stopping = threading.Event()
        self.writer = ThreadPoolExecutor().submit(self.write)

    def write(self):
        while not self.stopping.wait(PACE_S):
            number, start = len(self.steps), time.monotonic()
            store(self.journal, record(number), number * RECORD)
            store(self.head, record(number), 0)
            os.close(os.open(str(number), os.O_WRONLY | os.O_CREAT, dir_fd=self.names))
            require(load(self.readers["head"], RECORD), record(number), "the overwritten record")
            self.steps.append(time.monotonic() - start)

    def progress(self):
        if self.writer.done():
            self.writer.result()
        return self.steps

    def make_directory(self, name):
        os.mkdir(name, dir_fd=self.idle)
        self.idle_names.add(name)

    def overwrite(self, label):
        store(self.late, record(label), 0)

    def verify(self, label):
        """`label` is that of the last `overwrite`."""
        count = len(self.steps)
        require(load(self.untouched, RECORD), record("untouched"), "the untouched file")
        require(listing(self.idle), self.idle_names, "the idle directory")
        require(set(map(str, range(count))) - listing(self.names), set(), "missing names")
        require(load(self.readers["journal"], count * RECORD), journal(count), "the journal")
        require(load(self.readers["late"], RECORD), record(label), "the late file")

    def stop(self):
        self.stopping.set()
        self.writer.result()
        return len(self.steps)


PROGRAM = []  # one for each process


def begin(top, locks):
    PROGRAM.append(Program(top, locks))


def call(method, *arguments):
    return getattr(PROGRAM[0], method)(*arguments)


def delay_client_records(path, seconds):
    """Locks nfsdcld's database until `seconds` after that daemon's start, as if the database were slow to open."""
    def release():
        while subprocess.call(["pidof", "-q", "nfsdcld"]) != 0:
            time.sleep(0.2)
        time.sleep(seconds)
        os.close(fd)

    fd = os.open(path, os.O_RDWR)
    fcntl.lockf(fd, fcntl.LOCK_EX)
    threading.Thread(target=release).start()


def verify_on_node(top, count, label, locked):
    """Reads from EtcFS what the first `count` steps have stored."""
    with open(f"{top}/journal", "r+b") as file, open(f"{top}/late", "rb") as late:
        require(file.read(count * RECORD), journal(count), "the journal on EtcFS")
        require(late.read(), record(label), "the late file on EtcFS")
        require(set(map(str, range(count))) - set(os.listdir(f"{top}/names")), set(), "names missing on EtcFS")
        try:
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, *LOCKED)
            refused = False
        except BlockingIOError:
            refused = True
        require(refused, locked, "the client's lock excludes this node")
