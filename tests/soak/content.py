"""File contents that describe themselves, and the calls that read and write them.

A record names its file, place, version and length, and repeats that header to its end. The parsers return a word for
what is wrong in place of a value.
"""

import collections
import os
import struct
import zlib

from testbed.workers import opened

MIB = 1 << 20
CELL = 1024  # the size of the records in a file that is changed in place
HEADER = struct.Struct("<5I")

Record = collections.namedtuple("Record", "place version size")


def read_all(fd):
    return b"".join(iter(lambda: os.read(fd, MIB), b""))


def write_all(fd, data):
    while data:
        data = data[os.write(fd, data):]


def get(path):
    with opened(path, os.O_RDONLY) as fd:
        return read_all(fd)


def put(path, data, sync=False, flags=os.O_TRUNC):
    with opened(path, os.O_WRONLY | os.O_CREAT | flags) as fd:
        write_all(fd, data)
        if sync:
            os.fsync(fd)


def fsync(path):
    with opened(path, os.O_RDONLY) as fd:
        os.fsync(fd)


def identity(name):
    return zlib.crc32(name.encode())


def record(name, place, version, size):
    fields = (identity(name), place, version, size)
    header = HEADER.pack(*fields, zlib.crc32(struct.pack("<4I", *fields)))
    return (header * (size // HEADER.size + 1))[:size]


def cell_range(name, version, first, count):
    return b"".join(record(name, place, version, CELL) for place in range(first, first + count))


def parse(name, data, at=0):
    if len(data) < at + HEADER.size:
        return "short"
    owner, place, version, size, checksum = HEADER.unpack_from(data, at)
    if checksum != zlib.crc32(data[at:at + 16]):
        return "garbage" if any(data[at:at + HEADER.size]) else "zeros"
    if owner != identity(name):
        return f"foreign({owner:x},{place},{version})"
    return Record(place, version, size) if data[at:at + size] == record(name, place, version, size) else "torn"


def version_of(name, data):
    """For a file of one record."""
    found = parse(name, data) if data else "empty"
    if isinstance(found, str):
        return found
    return found.version if found.size == len(data) else "mixed"


def cell_versions(name, data):
    """For a file of cells. A hole has version 0."""
    for place, at in enumerate(range(0, len(data), CELL)):
        found = parse(name, data, at) if data[at:at + CELL] != bytes(CELL) else Record(place, 0, CELL)
        if isinstance(found, str):
            yield found
        else:
            yield found.version if found.place == place else f"foreign(place {found.place})"


def appended_records(name, data):
    at = 0
    while at < len(data):
        yield (found := parse(name, data, at))
        if isinstance(found, str):
            return
        at += found.size


def read_tree(top, advanced=lambda: None):
    """Maps each relative path to its stat result and its content, which is None for a directory.

    Calls `advanced` after each entry.
    """
    tree = {}
    for entry in list(os.scandir(top)):
        tree[entry.name] = (entry.stat(follow_symlinks=False), None if entry.is_dir() else get(entry.path))
        advanced()
        if entry.is_dir():
            tree.update({f"{entry.name}/{path}": value for path, value in read_tree(entry.path, advanced).items()})
    return tree


def digest(tree):
    return {path: (status.st_mode, status.st_nlink, data is not None and (status.st_size, len(data), zlib.crc32(data)))
            for path, (status, data) in tree.items()}


def differences(one, other):
    """The first few differences between two digests."""
    return [(path, one.get(path), other.get(path)) for path in sorted({*one, *other})
            if one.get(path) != other.get(path)][:4]
