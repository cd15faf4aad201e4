"""Generates the dump of the benchmark's volume: small files with exponentially distributed sizes."""

import os
import random
import struct
from collections.abc import Iterator

from afs import directory, dump_format
from afs.dump_format import DIRECTORY, FILE, Fields

FILES, FILES_PER_DIRECTORY, MEAN_BYTES, MAX_BYTES = 193_141, 17, 9_900, 65_000
MAX_FILES = 500_000  # the root directory's link count is a signed 16-bit number
VOLUME_ID, VOLUME_NAME, TIME, ROOT = 536_870_999, b"synth", 1_100_000_000, 1
ADMINISTRATORS, ANY_USER, ALL_RIGHTS = -204, -101, 0x7f


def headers(files: int, directories: int) -> bytes:
    dump: Fields = {"v": VOLUME_ID, "n": VOLUME_NAME, "t": struct.pack(">II", 0, TIME)}
    volume: Fields = {"i": VOLUME_ID, "v": 1, "n": VOLUME_NAME, "s": 1, "b": 1, "u": files + directories + 100, "t": 0,
                      "p": VOLUME_ID, "c": 0, "q": 0, "m": 0, "d": 0, "f": files + directories + 1, "a": 0, "o": 0,
                      "C": TIME, "A": TIME, "U": TIME, "E": 0, "B": 0, "O": b"", "M": b"", "W": bytes(28), "D": TIME,
                      "Z": 0}
    return (dump_format.encode(dump_format.DUMP_HEADER, dump, dump_format.BEGIN_MAGIC, dump_format.VERSION)
            + dump_format.encode(dump_format.VOLUME_HEADER, volume))


def vnode(number: int, uniquifier: int, kind: int, links: int, mode: int, parent: int, data: bytes,
          acl: bytes = b"") -> bytes:
    fields: Fields = {"t": kind, "l": links, "v": 1, "m": TIME, "a": 0, "o": 0, "b": mode, "p": parent, "s": TIME}
    if acl:
        fields["A"] = acl
    return dump_format.encode(dump_format.VNODE, {**fields, "f": data}, number, uniquifier)


def records(files: int, group: int) -> Iterator[bytes]:
    """Directories have odd vnode numbers and precede the files, as in a real dump. `group` gets all rights."""
    acl = struct.pack(">7i", 28, 1, 1, 1, 0, group, ALL_RIGHTS)  # size, version, total, positive and negative entries
    count = -(-files // FILES_PER_DIRECTORY)
    directories = [(f"d{index:05}", 3 + 2 * index, 2 + index) for index in range(count)]
    entries = [(f"file_{index:06}.c", 2 + 2 * index, 2 + count + index) for index in range(files)]
    yield headers(files, count)
    yield vnode(ROOT, 1, DIRECTORY, 2 + count, 0o777, 0,
                directory.encode([(".", ROOT, 1), ("..", ROOT, 1), *directories]), acl)
    for index, (_, number, uniquifier) in enumerate(directories):
        children = entries[index * FILES_PER_DIRECTORY:(index + 1) * FILES_PER_DIRECTORY]
        yield vnode(number, uniquifier, DIRECTORY, 2, 0o755, ROOT,
                    directory.encode([(".", number, uniquifier), ("..", ROOT, 1), *children]), acl)
    # Each file starts at its own offset in the random bytes, so that a block of another file does not compare equal.
    sizes, data = random.Random(7), os.urandom(files + MAX_BYTES)
    for index, (_, number, uniquifier) in enumerate(entries):
        size = min(MAX_BYTES, int(sizes.expovariate(1 / MEAN_BYTES)))
        parent = directories[index // FILES_PER_DIRECTORY][1]
        yield vnode(number, uniquifier, FILE, 1, 0o644, parent, data[index:index + size])
    yield dump_format.encode(dump_format.END, {}, dump_format.END_MAGIC)


def write_dump(path: os.PathLike[str], files: int, group: int = ADMINISTRATORS) -> None:
    with open(path, "wb") as dump:
        dump.writelines(records(files, group))
        dump.flush()
        os.fsync(dump.fileno())
