"""File operations that use a fixed sequence of system calls, without Python's buffering."""

import os
import random

MIB = 1 << 20
NEW_FILE = os.O_CREAT | os.O_EXCL | os.O_WRONLY


def pattern(seed: int, size: int = MIB) -> bytes:
    """Returns incompressible bytes that depend only on the arguments."""
    return random.Random(seed).randbytes(size)


def write_all(fd: int, data: bytes) -> None:
    view = memoryview(data)
    while view:
        view = view[os.write(fd, view):]


def write_file(path: str, data: bytes, flags: int = os.O_CREAT | os.O_TRUNC | os.O_WRONLY, fsync: bool = False) -> None:
    fd = os.open(path, flags, 0o644)
    try:
        write_all(fd, data)
        if fsync:
            os.fsync(fd)
    finally:
        os.close(fd)


def read_file(path: str) -> bytes:
    fd = os.open(path, os.O_RDONLY)
    try:
        blocks = []
        while block := os.read(fd, MIB):
            blocks.append(block)
        return b"".join(blocks)
    finally:
        os.close(fd)


def touch(path: str) -> None:
    os.close(os.open(path, NEW_FILE, 0o644))
