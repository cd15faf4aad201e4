"""Writes the records of a large tree straight into etcd, which is much faster than creating its files.

The records are those that a node would store for files of 100 bytes, and `etcfsctl check` accepts them. File n has
device block n + 1, which is never written.
"""
import collections
import dataclasses
import itertools
import os
import stat
from collections.abc import Iterator
from typing import Any

os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"  # read at import; no child process uses gRPC
import grpc  # type: ignore[import]  # noqa: E402
import testbed  # noqa: E402
from testbed.raw_records import entry_key, inode_key, message, varint  # noqa: E402

ROOT, TOP = 1 << 24, 2 << 24
TOP_NAME = "tree"
CHUNK_BLOCKS = 4096
KEYS_PER_TXN = 5000
FILL_ARGS = ("--max-txn-ops", KEYS_PER_TXN, "--snapshot-count", 50)  # etcd's options for fill()
TIMES = message(dict.fromkeys((6, 7, 8, 9), message({1: 3_500_000_000, 2: 123_456_789})))

Record = tuple[str, bytes]


@dataclasses.dataclass(frozen=True)
class Tree:
    """The directory `tree` has all other directories, and they have the files."""

    files: int
    per_directory: int = 1000
    arena_blocks: int = 1 << 18
    is_volume: bool = False

    @property
    def directories(self) -> int:
        return -(-self.files // self.per_directory)

    def directory_path(self, number: int) -> str:
        return f"{TOP_NAME}/dir-{number}"

    def file_path(self, number: int) -> str:
        return f"{self.directory_path(number // self.per_directory)}/file-{number:012}"

    def records(self) -> Iterator[Record]:
        volume = message({21: TOP >> 24}) if self.is_volume else b""
        yield _directory(ROOT, ROOT, 1, 1, b"")
        yield entry_key(ROOT, TOP_NAME), message({1: TOP, 2: 4, 3: 16})
        yield _directory(TOP, ROOT, self.directories, self.directories, volume)
        yield "counter/family", message({1: self.directories + 3})
        for number in range(self.directories):
            yield from self._directory_records(number, volume)
        yield from self._space_records()
        if self.is_volume:
            name = f"{TOP >> 24:010x}"
            yield f"volume/{name}", message({1: TOP_NAME.encode(), 2: ROOT})
            yield f"vfam/{name}/{name}", message({1: self.directories + 1})
            yield f"quota/{name}/folded", message({1: 2 * self.files, 2: 2 * (self.files + self.directories + 1)})

    def _directory_records(self, number: int, volume: bytes) -> Iterator[Record]:
        ino, start = (number + 3) << 24, number * self.per_directory
        count = min(self.per_directory, self.files - start)
        yield _directory(ino, TOP, count, 0, volume)
        yield entry_key(TOP, f"dir-{number}"), message({1: ino, 2: 4, 3: number + 16})
        attributes = message({1: stat.S_IFREG | 0o644, 2: 1000, 3: 1000, 4: 1, 5: 100}) + TIMES + volume
        names, inodes = entry_key(ino, "file-"), inode_key(ino)[:-6]
        for index in range(1, count + 1):  # encodes Dirent and Extent inline, because message() takes twice as long
            block = varint(start + index)
            yield f"{names}{start + index - 1:012}", b"\x08%b\x10\x08\x18%b" % (varint(ino + index), varint(index + 15))
            yield f"{inodes}{index:06x}", b"%b\x6a%c\x10%b\x18\x01" % (attributes, len(block) + 3, block)

    def _space_records(self) -> Iterator[Record]:
        used: collections.Counter[int] = collections.Counter()
        for first in range(0, self.files + 1, CHUNK_BLOCKS):
            bits = (1 << min(CHUNK_BLOCKS, self.files + 1 - first)) - (2 if first == 0 else 1)
            arena, offset = divmod(first, self.arena_blocks)
            used[arena] += bits.bit_count()
            yield (f"amap/{arena:08x}/{offset // CHUNK_BLOCKS:08x}",
                   message({1: bits.to_bytes(CHUNK_BLOCKS // 8, "little")}))
        for arena, blocks in used.items():
            yield f"arena/{arena:08x}", message({4: blocks})


def _directory(ino: int, parent: int, entries: int, subdirectories: int, volume: bytes) -> Record:
    return inode_key(ino), TIMES + volume + message({
        1: stat.S_IFDIR | 0o755, 4: 2 + subdirectories, 15: parent, 16: ino >> 24, 17: entries + 1, 18: entries + 16})


def _put(key: bytes, value: bytes) -> bytes:
    """One element of TxnRequest.success in etcd's protocol."""
    put = b"\x0a%b%b\x12%b%b" % (varint(len(key)), key, varint(len(value)), value)
    operation = b"\x12%b%b" % (varint(len(put)), put)
    return b"\x12%b%b" % (varint(len(operation)), operation)


def fill(bed: testbed.Testbed, tree: Tree) -> None:
    """The filesystem must be new, and have arenas of the tree's size."""
    prefix, records = f"/etcfs/{bed.fs}/", tree.records()
    with grpc.insecure_channel(bed.endpoints, options=[("grpc.enable_http_proxy", 0)]) as channel:
        txn = channel.unary_unary("/etcdserverpb.KV/Txn")
        previous = None
        try:
            while request := b"".join(_put((prefix + key).encode(), value)
                                      for key, value in itertools.islice(records, KEYS_PER_TXN)):
                if previous:
                    _finish(txn, *previous)
                previous = request, txn.future(request)  # etcd works while the next request is encoded
            if previous:
                _finish(txn, *previous)
        except grpc.RpcError as error:
            raise testbed.BedError(f"etcd rejects the records: {error.details()}") from error


def _finish(txn: Any, request: bytes, reply: Any) -> None:
    """A busy etcd lets a request time out. Sending it again stores the same records."""
    for _ in range(10):
        if reply.code() != grpc.StatusCode.UNAVAILABLE:
            break
        reply = txn.future(request)
    reply.result()
