"""Visibility: one node makes a change, and the other node must see it at once.

In this module, `w` is the directory on the writing node, `r` the same directory on the reading node, and `i` the round.
"""

import contextlib
import errno
import mmap
import os
import stat
import time
from collections.abc import Callable
from typing import Generic, TypeVar

from fsbench.context import Context
from fsbench.files import read_file, touch, write_file
from fsbench.timing import CLOCK, latency_summary, percentile

ROUNDS = 100
POLL_S = 3.0
LIMIT_S = 12

Handle = TypeVar("Handle")


class KeptOpen(Generic[Handle]):
    """One descriptor or mapping per node that stays open across rounds."""

    def __init__(self, opener: Callable[[str], Handle], closer: Callable[[Handle], None]) -> None:
        self.opener, self.closer = opener, closer
        self.handles: dict[str, Handle] = {}

    def get(self, directory: str) -> Handle:
        if directory not in self.handles:
            self.handles[directory] = self.opener(directory)
        return self.handles[directory]

    def close(self) -> None:
        for handle in self.handles.values():
            self.closer(handle)
        self.handles.clear()


def poll(see: Callable[[str, int], bool], r: str, i: int, deadline: float) -> bool:
    seen = False
    while not seen and CLOCK() < deadline:
        time.sleep(0.001)
        with contextlib.suppress(OSError):
            seen = see(r, i)
    return seen


def visibility(c: Context, name: str, level: str, prime: Callable[[str, str, int], object],
               act: Callable[[str, int], object], see: Callable[[str, int], bool],
               close: Callable[[], None] = lambda: None) -> None:
    """In each round, `prime` fills the reader's caches, `act` makes the change and `see` must then return true.

    The result is the median time from the end of `act` until `see` has returned true. The nodes swap roles each round.
    """
    a, b = c.fresh_on_both("vis")
    check = c.check(name, level)
    delays, durations = [], []
    deadline = CLOCK() + min(c.limit, LIMIT_S)
    try:
        for i in range(c.count(ROUNDS)):
            w, r = ((a, b), (b, a))[i % 2]
            prime(w, r, i)
            begin = CLOCK()
            act(w, i)
            durations.append(CLOCK() - begin)
            begin = CLOCK()
            try:
                seen, reason = see(r, i), "wrong"
            except OSError as error:
                seen, reason = False, errno.errorcode.get(error.errno, str(error))
            seen_later = seen or poll(see, r, i, begin + POLL_S)
            delays.append(delay := CLOCK() - begin)
            if seen:
                check.ok()
            else:
                check.bad(f"round {i} ({'A->B' if w == a else 'B->A'}): {reason}, "
                          f"{'right' if seen_later else 'STILL WRONG'} after {delay * 1e3:.1f} ms",
                          delay_s=delay, never=not seen_later)
            if CLOCK() > deadline:
                break
    finally:
        if delays:
            seeing, acting = latency_summary(delays), latency_summary(durations)
            c.put(name, percentile(delays, 50) * 1e6, "us", n=len(delays), p99_us=seeing["p99_us"],
                  max_us=seeing["max_us"], act_p50_us=acting["p50_us"], act_max_us=acting["max_us"])
        close()
    c.wipe(a)


def is_gone(path: str) -> bool:
    try:
        os.stat(path)
        return False
    except FileNotFoundError:
        return True


def wait_for(path: str) -> None:
    deadline = CLOCK() + 5
    while is_gone(path) and CLOCK() < deadline:
        time.sleep(0.01)


def create(w: str, i: int) -> None:
    write_file(f"{w}/f{i}", b"x" * 16)


def sees_created(r: str, i: int) -> bool:
    return os.stat(f"{r}/f{i}").st_size == 16


def content(i: int) -> bytes:
    return (b"%08d" % i) * 512


def cache_content(w: str, r: str, i: int) -> None:
    if i == 0:
        write_file(w + "/c", content(-1))
        wait_for(r + "/c")
    read_file(r + "/c")


def overwrite(w: str, i: int) -> None:
    write_file(w + "/c", content(i), os.O_WRONLY)


def sees_content(r: str, i: int) -> bool:
    return read_file(r + "/c") == content(i)


def cache_attributes(name: str) -> Callable[[str, str, int], None]:
    def prime(w: str, r: str, i: int) -> None:
        if i == 0:
            touch(w + name)
        with contextlib.suppress(OSError):
            os.stat(r + name)
    return prime


def vis_create(c: Context) -> None:
    """Create, write and close; the other node must see the size."""
    visibility(c, "vis_create", "cto", lambda w, r, i: None, create, sees_created)


def vis_create_neg(c: Context) -> None:
    """Create, write and close a file for which the other node has just received ENOENT."""
    visibility(c, "vis_create_neg", "cto", lambda w, r, i: is_gone(f"{r}/f{i}"), create, sees_created)


def vis_readdir(c: Context) -> None:
    """Create a file in a directory that the other node has just listed."""
    visibility(c, "vis_readdir", "cto", lambda w, r, i: os.listdir(r), lambda w, i: touch(f"{w}/f{i}"),
               lambda r, i: f"f{i}" in os.listdir(r))


def vis_delete(c: Context) -> None:
    """Unlink a file that the other node has just looked up."""
    def prime(w: str, r: str, i: int) -> None:
        touch(f"{w}/f{i}")
        wait_for(f"{r}/f{i}")
    visibility(c, "vis_delete", "cto", prime, lambda w, i: os.unlink(f"{w}/f{i}"), lambda r, i: is_gone(f"{r}/f{i}"))


def vis_append_size(c: Context) -> None:
    """Append and close; the other node must see the new size."""
    visibility(c, "vis_append_size", "cto", cache_attributes("/log"),
               lambda w, i: write_file(w + "/log", b"y" * 100, os.O_WRONLY | os.O_APPEND),
               lambda r, i: os.stat(r + "/log").st_size == 100 * (i + 1))


def vis_content(c: Context) -> None:
    """Overwrite and close; the other node opens and reads."""
    visibility(c, "vis_content", "cto", cache_content, overwrite, sees_content)


def vis_rename_over(c: Context) -> None:
    """Replace a file by rename; the other node opens and reads."""
    def replace(w: str, i: int) -> None:
        write_file(f"{w}/tmp{i}", content(i))
        os.rename(f"{w}/tmp{i}", w + "/c")
    visibility(c, "vis_rename_over", "cto", cache_content, replace, sees_content)


def vis_chmod(c: Context) -> None:
    """chmod a file whose mode the other node has just read."""
    modes = (0o600, 0o644)
    visibility(c, "vis_chmod", "cto", cache_attributes("/m"), lambda w, i: os.chmod(w + "/m", modes[i % 2]),
               lambda r, i: stat.S_IMODE(os.stat(r + "/m").st_mode) == modes[i % 2])


def vis_content_openfd(c: Context) -> None:
    """Overwrite and close; the other node reads from a descriptor that it kept open."""
    kept = KeptOpen(lambda directory: os.open(directory + "/c", os.O_RDONLY), os.close)

    def prime(w: str, r: str, i: int) -> None:
        cache_content(w, r, i)
        os.pread(kept.get(r), 4096, 0)
    visibility(c, "vis_content_openfd", "strict", prime, overwrite,
               lambda r, i: os.pread(kept.get(r), 4096, 0) == content(i), kept.close)


def vis_content_unclosed(c: Context) -> None:
    """Overwrite without close or fsync; the other node opens and reads."""
    kept = KeptOpen(lambda directory: os.open(directory + "/c", os.O_WRONLY), os.close)
    visibility(c, "vis_content_unclosed", "strict", cache_content, lambda w, i: os.pwrite(kept.get(w), content(i), 0),
               sees_content, kept.close)


def vis_content_mmap(c: Context) -> None:
    """Overwrite and close; the other node reads from its existing shared mapping."""
    def map_file(directory: str) -> mmap.mmap:
        fd = os.open(directory + "/c", os.O_RDONLY)
        try:
            return mmap.mmap(fd, 4096, mmap.MAP_SHARED, mmap.PROT_READ)
        finally:
            os.close(fd)
    kept = KeptOpen(map_file, mmap.mmap.close)

    def prime(w: str, r: str, i: int) -> bytes:
        cache_content(w, r, i)
        return kept.get(r)[:]
    visibility(c, "vis_content_mmap", "strict", prime, overwrite, lambda r, i: kept.get(r)[:] == content(i), kept.close)


WORKLOADS = [vis_create, vis_create_neg, vis_readdir, vis_delete, vis_append_size, vis_content, vis_rename_over,
             vis_chmod, vis_content_openfd, vis_content_unclosed, vis_content_mmap]
