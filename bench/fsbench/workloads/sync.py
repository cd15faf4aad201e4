"""Synced writes on one node."""

import contextlib
import functools
import os

from fsbench.context import Context, Skip
from fsbench.files import MIB, pattern, write_file
from fsbench.fio import fio
from fsbench.processes import parallel
from fsbench.timing import run_ops


def fsync_create(c: Context) -> None:
    """Create, write 4 KiB to, fsync and close 2,000 files."""
    directory = c.fresh("fsc")
    data = pattern(4, 4096)
    c.put_ops("fsync_create", run_ops((f"{directory}/f{i:06d}" for i in range(c.count(2000))),
                                      lambda path: write_file(path, data, fsync=True), c.limit))
    c.wipe(directory)


def fsync_create_mt4(c: Context) -> None:
    """Create, write 4 KiB to, fsync and close 2,000 files, with four processes."""
    directory = c.fresh("fsc4")
    data = pattern(4, 4096)
    n = c.count(2000) // 4

    def job(process: int) -> int:
        return run_ops((f"{directory}/t{process}-{i:06d}" for i in range(n)),
                       lambda path: write_file(path, data, fsync=True), c.limit).n
    seconds, counts = parallel([functools.partial(job, process) for process in range(4)])
    c.put_rate("fsync_create_mt4", sum(counts), seconds)
    c.wipe(directory)


def append_fsync(c: Context) -> None:
    """Append 4 KiB to one file and fsync, 2,000 times."""
    path = os.path.join(c.a, "append.log")
    data = pattern(5, 4096)
    fd = os.open(path, os.O_CREAT | os.O_TRUNC | os.O_WRONLY | os.O_APPEND)

    def append(_: int) -> None:
        os.write(fd, data)
        os.fsync(fd)
    try:
        c.put_ops("append_fsync", run_ops(range(c.count(2000)), append, c.limit))
    finally:
        os.close(fd)
    os.unlink(path)


def dsync_write(c: Context) -> None:
    """Sequential 4 KiB overwrites with O_DSYNC (fio)."""
    size = c.size(256 * MIB)
    fio(c, "dsync_write_4k", c.big_file("big.256", size), size, "write", sync="dsync")


def sqlite_tx(c: Context) -> None:
    """1,000 SQLite transactions of one row with synchronous=FULL, with a rollback journal and with WAL."""
    try:
        import sqlite3
    except ImportError as error:
        raise Skip("python has no sqlite3") from error

    def transaction(key: int) -> None:
        database.execute("begin immediate")
        database.execute("insert into t values(?, ?)", (key, "v" * 100))
        database.execute("commit")
    for mode in ("DELETE", "WAL"):
        directory = c.fresh("sqlite")
        database: sqlite3.Connection = sqlite3.connect(directory + "/t.db", isolation_level=None, timeout=20)
        with contextlib.closing(database):
            accepted = database.execute(f"pragma journal_mode={mode}").fetchone()[0]
            if accepted.upper() != mode:
                raise RuntimeError(f"journal_mode={mode} refused: {accepted}")
            database.execute("pragma synchronous=FULL")
            database.execute("create table t(k integer primary key, v text)")
            c.put_ops(f"sqlite_{mode.lower()}", run_ops(range(1, c.count(1000) + 1), transaction, c.limit))
        c.wipe(directory)


WORKLOADS = [fsync_create, fsync_create_mt4, append_fsync, dsync_write, sqlite_tx]
