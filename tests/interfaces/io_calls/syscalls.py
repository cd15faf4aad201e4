"""The system calls that Python lacks or would repeat, on raw addresses. Each returns a count or raises OSError."""

import ctypes
import errno
import mmap
import os
import platform
import signal
import struct

libc = ctypes.CDLL(None, use_errno=True)
libc.syscall.restype = libc.mmap.restype = ctypes.c_long
for _name in ("read", "write", "pread", "pwrite", "preadv2", "pwritev2"):
    getattr(libc, _name).restype = ctypes.c_long

IO_SETUP, IO_SUBMIT, IO_GETEVENTS = (206, 209, 208) if platform.machine() == "x86_64" else (0, 2, 4)
IO_URING_SETUP, IO_URING_ENTER = 425, 426
MAP_FIXED = 0x10
READ_WRITE = mmap.PROT_READ | mmap.PROT_WRITE
RWF = {"rwf-hipri": 1, "rwf-dsync": 2, "rwf-sync": 4, "rwf-nowait": 8, "rwf-append": 0x10, "rwf-noappend": 0x20}


def call(name, *arguments):
    result = getattr(libc, name)(*map(ctypes.c_long, arguments))
    return checked(-ctypes.get_errno() if result == -1 else result)


def checked(result):
    if result < 0:
        raise OSError(-result, os.strerror(-result))
    return result


def wait(*arguments):
    """A system call that only waits for a completion, which a signal does not cancel."""
    while True:
        try:
            return call("syscall", *arguments)
        except InterruptedError:
            pass


class Buffer:
    """Memory that begins `skew` bytes into a page, or else whose last `bad` bytes are inaccessible."""

    def __init__(self, size, skew=0, bad=0, data=b""):
        self.size = size
        self._start = (bad - size if bad else skew) % mmap.PAGESIZE
        self._memory = mmap.mmap(-1, self._start + size + 1, mmap.MAP_PRIVATE)
        self._memory[self._start:self._start + len(data)] = data
        self.address = ctypes.addressof(ctypes.c_char.from_buffer(self._memory)) + self._start
        self._good = size - bad
        if bad:
            call("mprotect", self.address + self._good, bad, 0)

    def head(self, count):
        return self._memory[self._start:self._start + min(count, self._good)]

    def vector(self, pieces):
        cuts = [self.size * index // pieces for index in range(pieces + 1)]
        words = [word for begin, end in zip(cuts, cuts[1:]) for word in (self.address + begin, end - begin)]
        return (ctypes.c_ulong * len(words))(*words)


def plain(writes, fd, address, size, offset):
    name = "write" if writes else "read"
    return call(name, fd, address, size) if offset < 0 else call("p" + name, fd, address, size, offset)


def vectored(writes, fd, vector, offset, flags):
    return call("pwritev2" if writes else "preadv2", fd, ctypes.addressof(vector), len(vector) // 2, offset, flags)


class Aio:
    """The calls behind libaio."""

    def __init__(self):
        self._context = ctypes.c_ulong()
        call("syscall", IO_SETUP, 1, ctypes.addressof(self._context))

    def __call__(self, writes, fd, vector, offset, flags):
        self.submit(writes, fd, vector, offset, flags)
        return self.complete()

    def submit(self, writes, fd, vector, offset, flags):
        request = ctypes.create_string_buffer(struct.pack(
            "QIIHhIQQqQII", 0, 0, flags, 8 if writes else 7, 0, fd, ctypes.addressof(vector), len(vector) // 2, offset,
            0, 0, 0))
        requests = ctypes.c_ulong(ctypes.addressof(request))
        call("syscall", IO_SUBMIT, self._context.value, 1, ctypes.addressof(requests))

    def complete(self):
        event = (ctypes.c_long * 4)()
        wait(IO_GETEVENTS, self._context.value, 1, 1, ctypes.addressof(event), 0)
        return checked(event[2])


class Uring:
    """A ring with one entry."""

    def __init__(self):
        parameters = (ctypes.c_uint32 * 30)()
        self._fd = call("syscall", IO_URING_SETUP, 1, ctypes.addressof(parameters))
        self._sq_tail, self._cq_head, self._cq_tail, self._cqes = (parameters[index] // 4 for index in (11, 20, 21, 25))
        self._cq_entries = parameters[1]
        self._rings = memoryview(mmap.mmap(self._fd, mmap.PAGESIZE)).cast("i")
        self._entry = mmap.mmap(self._fd, 64, offset=0x10000000)

    def __call__(self, writes, fd, vector, offset, flags):
        rings = self._rings
        self._entry[:32] = struct.pack("BBHiqQII", 2 if writes else 1, 0, 0, fd, offset, ctypes.addressof(vector),
                                       len(vector) // 2, flags)
        rings[self._sq_tail] += 1
        wait(IO_URING_ENTER, self._fd, 1, 0, 0, 0, 0)
        while rings[self._cq_head] == rings[self._cq_tail]:
            wait(IO_URING_ENTER, self._fd, 0, 1, 1, 0, 0)
        result = rings[self._cqes + 4 * (rings[self._cq_head] % self._cq_entries) + 2]
        rings[self._cq_head] += 1
        return checked(result)


class BusError(OSError):
    def __init__(self):
        super().__init__(errno.EFAULT, "SIGBUS")


class Mapping:
    """After SIGBUS, anonymous memory takes the mapping's place, so that the access can end.

    A child process could not make the access instead: its exit writes the dirty pages back (`fuse_vma_close`).
    """

    def __init__(self, fd, size, protection, kind):
        self._size, self.broken = size, False
        self.address = call("mmap", 0, size, protection, kind, fd, 0)
        self._handler = ctypes.CFUNCTYPE(None, ctypes.c_int)(self._replace)

    def _replace(self, _):
        self.broken = True
        call("mmap", self.address, self._size, READ_WRITE, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | MAP_FIXED, -1, 0)

    def access(self, writes, address, size, offset):
        """Loads or stores up to the end of a page."""
        size = min(size, mmap.PAGESIZE - offset % mmap.PAGESIZE)
        libc.signal(signal.SIGBUS, self._handler)
        ctypes.memmove(*((self.address + offset, address) if writes else (address, self.address + offset)), size)
        libc.signal(signal.SIGBUS, None)
        if self.broken:
            raise BusError
        return size

    def sync(self):
        call("msync", self.address, self._size, 4)

    def close(self):
        call("munmap", self.address, self._size)
