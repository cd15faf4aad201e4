"""File operations that run in a guest through `Process`."""

import errno
import fcntl
import mmap
import os
import time

MAPPINGS = {}


def write(path, data, offset=0):
    fd = os.open(path, os.O_WRONLY | os.O_CREAT)
    try:
        overwrite(fd, data, offset)
    finally:
        os.close(fd)


def overwrite(fd, data, offset):
    assert os.pwrite(fd, data, offset) == len(data)
    os.fsync(fd)


def append(path, records, mode="ab"):
    with open(path, mode, buffering=0) as file:
        for record in records:
            assert file.write(record) == len(record)


def read(path):
    with open(path, "rb") as file:
        return file.read()


def try_lock(fd):
    try:
        fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def map_shared(fd):
    MAPPINGS[fd] = mmap.mmap(fd, 0)


def load(fd, length):
    return MAPPINGS[fd][:length]


def load_in_child(fd):
    """Returns the first byte of the mapping, or the negated signal that the access raises."""
    if (child := os.fork()) == 0:
        os._exit(MAPPINGS[fd][0])
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


def store(fd, data, flush=True):
    MAPPINGS[fd][:len(data)] = data
    if flush:
        MAPPINGS[fd].flush()


def unmap(fd):
    MAPPINGS.pop(fd).close()


def fill(path):
    """Preallocates all free space."""
    with open(path, "wb") as file:
        for step in (16 << 20, 1 << 20):
            try:
                while True:
                    os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, step)
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise


def record(number):
    return b"%07d\n" % number * 100


def work(directory, stop, pause):
    """Repeats operations that fail if one is lost or applied twice, until `stop` exists. Returns the count."""
    count = 0
    with open(f"{directory}/log", "a+b", buffering=0) as log:
        while not os.path.exists(stop):
            log.write(record(count))
            with open(f"{directory}/new", "xb") as file:
                file.write(record(count))
            os.rename(f"{directory}/new", f"{directory}/moved")
            assert read(f"{directory}/moved") == record(count)
            os.unlink(f"{directory}/moved")
            if count % 8 == 0:
                os.fsync(log.fileno())
            count += 1
            time.sleep(pause)
    return count


def numbered_block(number):
    return b"%07d\n" % number * 512


def write_and_verify(path, stop):
    """Overwrites block 0, appends a block and reads both back, until `stop` exists.

    Returns the number of rounds and the seconds of the longest.
    """
    fd, buffer = os.open(path, os.O_RDWR | os.O_DIRECT), mmap.mmap(-1, 4096)
    count = longest = 0
    while not os.path.exists(stop):
        count += 1
        start = time.monotonic()
        for offset in (0, count * len(buffer)):
            buffer[:] = numbered_block(count)
            overwrite(fd, buffer, offset)
            buffer[:] = bytes(len(buffer))
            os.preadv(fd, [buffer], offset)
            assert buffer[:] == numbered_block(count)
        longest = max(longest, time.monotonic() - start)
        with open("/run/rounds", "ab") as rounds:
            rounds.write(b".")
        time.sleep(0.05)
    os.close(fd)
    return count, longest
