"""A FUSE server of one file, which passes requests to a device. See sickness.DevicePath.

path_server.py MOUNTPOINT DEVICE SWITCH
"""

import ctypes
import errno
import mmap
import os
import struct
import sys
import time

# From linux/fuse.h.
FORGET, GETATTR, OPEN, READ, WRITE, RELEASE, FSYNC, INIT, INTERRUPT, BATCH_FORGET = 2, 3, 14, 15, 16, 18, 20, 26, 36, 42
BIG_WRITES, DIRECT_IO = 32, 1
MAX_WRITE = 1 << 17


class Server:
    def __init__(self, device, switch):
        self.device, self.switch = os.open(device, os.O_RDWR | os.O_DIRECT), switch
        self.buffer = memoryview(mmap.mmap(-1, MAX_WRITE))

    def answer(self, opcode, request):
        if opcode == INIT:
            return struct.pack("4I2HI40x", 7, 31, 0, BIG_WRITES, 16, 12, MAX_WRITE)
        if opcode == GETATTR:
            size = os.lseek(self.device, 0, os.SEEK_END)
            return struct.pack("Q8x3Q36x2I20x", 9999, 1, size, size // 512, 0o100600, 1)
        if opcode == OPEN:
            return struct.pack("QI4x", 0, DIRECT_IO)
        if opcode in (READ, WRITE, FSYNC):
            return self.transfer(opcode, request)
        if opcode == RELEASE:
            return b""
        raise OSError(errno.ENOSYS, "not implemented")

    def transfer(self, opcode, request):
        while (mode := os.readlink(self.switch)) == "hang":
            time.sleep(0.05)
        if mode == "fail":
            raise OSError(errno.EIO, "no path")
        if mode != "ok":
            time.sleep(float(mode))
        if opcode == FSYNC:
            return b""
        offset, size = struct.unpack_from("QI", request, 48)
        if opcode == READ:
            return bytes(self.buffer[:os.preadv(self.device, [self.buffer[:size]], offset)])
        self.buffer[:size] = request[80:]
        return struct.pack("I4x", os.pwrite(self.device, self.buffer[:size], offset))


def main(point, device, switch):
    server, fuse = Server(device, switch), os.open("/dev/fuse", os.O_RDWR)
    options = b"fd=%d,rootmode=100000,user_id=0,group_id=0,allow_other" % fuse
    if ctypes.CDLL(None, use_errno=True).mount(b"path", os.fsencode(point), b"fuse", 0, options) != 0:
        sys.exit(f"cannot mount {point}: {os.strerror(ctypes.get_errno())}")
    while True:
        request = os.read(fuse, MAX_WRITE + 4096)
        opcode, unique = struct.unpack_from("4xIQ", request)
        if opcode in (FORGET, INTERRUPT, BATCH_FORGET):
            continue
        try:
            error, reply = 0, server.answer(opcode, request)
        except OSError as failure:
            error, reply = -failure.errno, b""
        os.write(fuse, struct.pack("IiQ", 16 + len(reply), error, unique) + reply)


if __name__ == "__main__":
    main(*sys.argv[1:])
