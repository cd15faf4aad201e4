"""Reads and writes of large files on one node."""

import contextlib
import os

from fsbench.context import Context
from fsbench.files import MIB, NEW_FILE, pattern, read_file, write_all
from fsbench.fio import fio
from fsbench.timing import CLOCK


def seq_write(c: Context) -> None:
    """Write 1 GiB to a new file in blocks of 1 MiB, then fsync."""
    size = c.size(1024 * MIB)
    path = os.path.join(c.a, "seq")
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)
    block = pattern(1)
    fd = os.open(path, NEW_FILE, 0o644)
    begin = CLOCK()
    for _ in range(size // MIB):
        write_all(fd, block)
    written = CLOCK()
    os.fsync(fd)
    synced = CLOCK()
    os.close(fd)
    c.big_files.add(("seq", size))
    c.put("seq_write_fsync", size / 1e6 / (synced - begin), "MB/s", write_s=round(written - begin, 3),
          fsync_s=round(synced - written, 3))


def seq_read(c: Context) -> None:
    """Read 1 GiB in blocks of 1 MiB, cold and warm."""
    size = c.size(1024 * MIB)
    path = c.big_file("seq", size)
    block = bytearray(MIB)
    c.cold()
    for name in ("seq_read_cold", "seq_read_warm"):
        fd = os.open(path, os.O_RDONLY)
        begin = CLOCK()
        offset = 0
        while length := os.preadv(fd, [block], offset):
            offset += length
        seconds = CLOCK() - begin
        os.close(fd)
        if offset != size:
            raise RuntimeError(f"read {offset} of {size} bytes")
        c.put(name, size / 1e6 / seconds, "MB/s")


def rand_read_warm(c: Context) -> None:
    """Random 4 KiB reads of a cached file of 256 MiB (fio)."""
    size = c.size(256 * MIB)
    path = c.big_file("big.256", size)
    read_file(path)
    fio(c, "rand_read_4k_warm", path, size, "randread", invalidate=0)


def rand_read_direct(c: Context) -> None:
    """Random 4 KiB O_DIRECT reads of 512 MiB at queue depth 16, cold (fio with libaio)."""
    size = c.size(512 * MIB)
    path = c.big_file("big.512", size)
    c.cold()
    fio(c, "rand_read_4k_direct_qd16", path, size, "randread", engine="libaio", depth=16, direct=1)


def rand_write_direct(c: Context) -> None:
    """Random 4 KiB O_DIRECT overwrites of 512 MiB at queue depth 16 (fio with libaio)."""
    size = c.size(512 * MIB)
    path = c.big_file("big.512", size)
    fio(c, "rand_write_4k_direct_qd16", path, size, "randwrite", engine="libaio", depth=16, direct=1)


def small_writes(c: Context) -> None:
    """Write 256 MiB to a new file in buffered blocks of 4 KiB (fio)."""
    path = os.path.join(c.a, "smallw")
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)
    fio(c, "buffered_write_4k", path, c.size(256 * MIB), "write", timed=False, unit="MB/s")
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)


def mmap_read(c: Context) -> None:
    """Read a mapped file of 256 MiB, sequentially while cold and randomly while warm (fio)."""
    size = c.size(256 * MIB)
    path = c.big_file("big.256", size)
    c.cold()
    fio(c, "mmap_seq_read_cold", path, size, "read", bs="64k", engine="mmap", timed=False, unit="MB/s", invalidate=0)
    fio(c, "mmap_rand_read_warm", path, size, "randread", engine="mmap", invalidate=0)
    for name in ("big.256", "big.512", "seq"):
        with contextlib.suppress(OSError):
            os.unlink(os.path.join(c.a, name))
    c.big_files.clear()


WORKLOADS = [seq_write, seq_read, rand_read_warm, rand_read_direct, rand_write_direct, small_writes, mmap_read]
