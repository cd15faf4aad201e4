"""Metadata operations on one node."""

import contextlib
import functools
import os
import random
import stat

from fsbench.context import Context
from fsbench.files import pattern, touch, write_file
from fsbench.processes import parallel
from fsbench.timing import CLOCK, run_ops


def empty_files(c: Context) -> list[str]:
    return c.file_set("empty", c.count(10000))


def create_empty(c: Context) -> None:
    """Create and close 10,000 files in one directory."""
    directory = c.fresh("empty")
    paths = [f"{directory}/f{i:06d}" for i in range(c.count(10000))]
    ops = run_ops(paths, touch, c.limit)
    c.file_sets["empty"] = paths[:ops.n]
    c.put_ops("create_empty", ops)


def create_mt4(c: Context) -> None:
    """Create and close 10,000 files in one directory, with four processes."""
    directory = c.fresh("mt4")
    n = c.count(10000) // 4

    def job(process: int) -> int:
        return run_ops((f"{directory}/t{process}-{i:06d}" for i in range(n)), touch, c.limit).n
    seconds, counts = parallel([functools.partial(job, process) for process in range(4)])
    c.put_rate("create_mt4", sum(counts), seconds)
    c.wipe(directory)


def create_4k(c: Context) -> None:
    """Create, write 4 KiB to and close 5,000 files, without fsync."""
    directory = c.fresh("c4k")
    data = pattern(2, 4096)
    c.put_ops("create_4k", run_ops((f"{directory}/f{i:06d}" for i in range(c.count(5000))),
                                   lambda path: write_file(path, data), c.limit))
    c.wipe(directory)


def stat_all(c: Context) -> None:
    """stat 10,000 files in random order, cold and warm."""
    paths = list(empty_files(c))
    random.Random(3).shuffle(paths)
    c.cold()
    c.put_ops("stat_cold", run_ops(paths, os.stat, c.limit))
    run_ops(paths, os.stat, c.limit)
    c.put_ops("stat_warm", run_ops(paths, os.stat, c.limit))


def readdir_stat(c: Context) -> None:
    """List 10,000 files with lstat of each, cold and warm, and then without lstat."""
    directory = os.path.dirname(empty_files(c)[0])
    c.cold()
    for name in ("readdir_stat_cold", "readdir_stat_warm"):
        begin = CLOCK()
        n = sum(1 for entry in os.scandir(directory) if stat.S_ISREG(os.lstat(entry.path).st_mode))
        c.put_rate(name, n, CLOCK() - begin)
    begin = CLOCK()
    n = len(os.listdir(directory))
    c.put_rate("readdir_warm", n, CLOCK() - begin)


def setattr_ops(c: Context) -> None:
    """chmod 10,000 files, then set their times."""
    paths = empty_files(c)
    c.put_ops("chmod", run_ops(paths, lambda path: os.chmod(path, 0o600), c.limit))
    c.put_ops("utimes", run_ops(paths, lambda path: os.utime(path, (1600000000, 1600000000)), c.limit))


def open_close(c: Context) -> None:
    """Open 10,000 files for reading and close them, warm."""
    paths = empty_files(c)

    def open_and_close(path: str) -> None:
        os.close(os.open(path, os.O_RDONLY))
    run_ops(paths[:200], open_and_close, c.limit)
    c.put_ops("open_close_warm", run_ops(paths, open_and_close, c.limit))


def rename_ops(c: Context) -> None:
    """Rename 5,000 files within their directory, then into another one."""
    paths = empty_files(c)
    half = paths[:len(paths) // 2]
    other = c.fresh("renamed")
    ops = run_ops(half, lambda path: os.rename(path, path + ".r"), c.limit)
    c.put_ops("rename_same_dir", ops)
    c.put_ops("rename_cross_dir", run_ops(
        half[:ops.n], lambda path: os.rename(path + ".r", other + "/" + os.path.basename(path)), c.limit))
    del c.file_sets["empty"]
    c.file_sets["rest"] = paths[len(half):]
    c.wipe(other)
    for path in half:
        for name in (path + ".r", path):
            with contextlib.suppress(OSError):
                os.unlink(name)


def unlink_all(c: Context) -> None:
    """Unlink 5,000 empty files in one directory."""
    paths = c.file_sets.pop("rest", None) or c.file_set("unl", c.count(5000))
    c.file_sets.pop("unl", None)
    c.put_ops("unlink", run_ops(paths, os.unlink, c.limit))
    c.wipe(os.path.dirname(paths[0]))


def mkdir_rmdir(c: Context) -> None:
    """Create 4,000 directories in one parent, then remove them."""
    directory = c.fresh("dirs")
    paths = [f"{directory}/d{i:06d}" for i in range(c.count(4000))]
    ops = run_ops(paths, os.mkdir, c.limit)
    c.put_ops("mkdir", ops)
    c.put_ops("rmdir", run_ops(paths[:ops.n], os.rmdir, c.limit))
    c.wipe(directory)


def hardlink_ops(c: Context) -> None:
    """Create four hard links to each of 1,000 files."""
    directory = c.fresh("links")
    n = c.count(4000)
    for i in range((n + 3) // 4):
        touch(f"{directory}/t{i:06d}")
    c.put_ops("hardlink", run_ops(
        range(n), lambda i: os.link(f"{directory}/t{i // 4:06d}", f"{directory}/h{i:06d}"), c.limit))
    c.wipe(directory)


def symlink_ops(c: Context) -> None:
    """Create 4,000 symbolic links, then read them."""
    directory = c.fresh("symlinks")
    ops = run_ops(range(c.count(4000)), lambda i: os.symlink(f"target-{i}", f"{directory}/s{i:06d}"), c.limit)
    c.put_ops("symlink", ops)
    c.put_ops("readlink", run_ops(range(ops.n), lambda i: os.readlink(f"{directory}/s{i:06d}"), c.limit))
    c.wipe(directory)


WORKLOADS = [create_empty, create_mt4, create_4k, stat_all, readdir_stat, setattr_ops, open_close, rename_ops,
             unlink_all, mkdir_rmdir, hardlink_ops, symlink_ops]
