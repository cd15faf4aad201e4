"""Writes and reads the stream of `vos dump`: records with a type byte, each followed by tagged fields."""

import hashlib
import struct
from collections.abc import Iterator
from typing import IO

DUMP_HEADER, VOLUME_HEADER, VNODE, END = 1, 2, 3, 4
BEGIN_MAGIC, END_MAGIC, VERSION = 0xB3A11322, 0x3A214B6E, 1
FILE, DIRECTORY = 1, 2
ACL_BYTES = 192

# A field's encoding is a format of `struct`, or one of these.
STRING, ARRAY, ACL, DATA = "string", "array", "acl", "data"
ENCODINGS = {
    DUMP_HEADER: {"v": ">I", "n": STRING, "t": ARRAY},
    VOLUME_HEADER: {**dict.fromkeys("ivupcqmdfaoCAUEBDZ", ">I"), **dict.fromkeys("sbt", ">B"),
                    **dict.fromkeys("nOM", STRING), "W": ARRAY},
    VNODE: {**dict.fromkeys("vmaogps", ">I"), "t": ">B", "l": ">H", "b": ">H", "A": ACL, "f": DATA},
}
VNODE_FIELDS = {"u": "uniquifier", "t": "type", "l": "link count", "v": "data version", "m": "mtime", "a": "author",
                "o": "owner", "g": "group", "b": "mode", "p": "parent", "s": "server mtime", "A": "ACL", "f": "data"}

Fields = dict[str, int | bytes]


class DumpError(Exception):
    """The stream is malformed, or differs from the expected one."""


def encode(kind: int, fields: Fields, *numbers: int) -> bytes:
    parts = [struct.pack(f">B{len(numbers)}I", kind, *numbers)]
    for tag, value in fields.items():
        encoding = ENCODINGS[kind][tag]
        parts.append(tag.encode())
        if isinstance(value, int):
            parts.append(struct.pack(encoding, value))
        elif encoding == STRING:
            parts.append(value + b"\0")
        elif encoding == ARRAY:
            parts.append(struct.pack(">H", len(value) // 4) + value)
        elif encoding == ACL:
            parts.append(value.ljust(ACL_BYTES, b"\0"))
        else:
            parts.append(struct.pack(">I", len(value)) + value)
    return b"".join(parts)


def read_exactly(stream: IO[bytes], count: int) -> bytes:
    data = stream.read(count)
    if len(data) != count:
        raise DumpError("the dump is truncated")
    return data


def read_number(stream: IO[bytes], encoding: str = ">I") -> int:
    return int.from_bytes(read_exactly(stream, struct.calcsize(encoding)), "big")


def read_value(stream: IO[bytes], encoding: str) -> int | bytes:
    if encoding == STRING:
        return b"".join(iter(lambda: read_exactly(stream, 1), b"\0"))
    if encoding == ARRAY:
        return read_exactly(stream, 4 * read_number(stream, ">H"))
    if encoding == ACL:
        return read_exactly(stream, ACL_BYTES)
    if encoding == DATA:
        return digest(read_exactly(stream, read_number(stream)))
    return read_number(stream, encoding)


def digest(data: bytes) -> bytes:
    return f"{len(data)} bytes, SHA-256 {hashlib.sha256(data).hexdigest()}".encode()


def read_vnodes(stream: IO[bytes]) -> Iterator[tuple[int, Fields]]:
    """Yields each vnode's number and fields, with the digest in place of the data. Files must be below 4 GiB."""
    kind = read_number(stream, ">B")
    if (kind, read_number(stream), read_number(stream)) != (DUMP_HEADER, BEGIN_MAGIC, VERSION):
        raise DumpError("the stream is not a volume dump")
    while kind != END:
        fields: Fields = {}
        if kind == VNODE:
            number, fields["u"] = read_number(stream), read_number(stream)
        while not DUMP_HEADER <= (tag := read_exactly(stream, 1)[0]) <= END:
            if chr(tag) not in ENCODINGS[kind]:
                raise DumpError(f"unknown tag {tag:#x} in a record of type {kind}")
            fields[chr(tag)] = read_value(stream, ENCODINGS[kind][chr(tag)])
        if kind == VNODE:
            yield number, fields
        kind = tag
    if read_number(stream) != END_MAGIC or stream.read(1):
        raise DumpError("the dump has a malformed end")


def compare(expected: IO[bytes], actual: IO[bytes]) -> int:
    """Requires the same vnodes with the same metadata and bytes, in any order. Returns their number."""
    wanted = dict(read_vnodes(expected))
    count = len(wanted)
    for number, fields in read_vnodes(actual):
        if (original := wanted.pop(number, None)) is None:
            raise DumpError(f"vnode {number} is not in the input, or occurs twice")
        if fields != original:
            raise DumpError(f"vnode {number}: " + "; ".join(
                f"{name} is {fields.get(tag)!r} instead of {original.get(tag)!r}"
                for tag, name in VNODE_FIELDS.items() if fields.get(tag) != original.get(tag)))
    if wanted:
        raise DumpError(f"{len(wanted)} of {count} vnodes are missing, such as {min(wanted)}")
    return count
