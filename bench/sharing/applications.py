"""The group apps: the access patterns of applications that run on two hosts, A and B."""

import contextlib
import fcntl
import functools
import mmap
import os
import pathlib
import random
import shutil
import sqlite3
import time
from collections.abc import Callable

from sharing.clients import Client, Job, Rows, Site, Step, put, require

Workload = Callable[[Site, str, str], Rows]  # with the directory as A and B see it

RECORD_BYTES = 47008
PAGE_BYTES, PAGES_PER_NODE = 8192, 4096
TABLE_ROWS = 50_000
LINE = b"x" * 199 + b"\n"
SESSIONS = 500
MESSAGE = b"m" * 5000
NAME_CACHING_RESUMES_S = 3.5


def fill(path: str, mib: int) -> None:
    with open(path, "wb") as file:
        for _ in range(mib):
            file.write(b"x" * (1 << 20))
        file.flush()
        os.fsync(file.fileno())


def get(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read()


def ior_hard(site: Site, a: str, b: str) -> Rows:
    """Both nodes write alternating unaligned records, first at full speed and then in step."""
    def record(me: int) -> bytes:
        return bytes([me + 1]) * RECORD_BYTES

    def writer(path: str, me: int) -> Step:
        fd, data = os.open(path, os.O_RDWR), record(me)
        return lambda n: os.pwrite(fd, data, (2 * n + me) * RECORD_BYTES)

    for name, pause_s in (("ior_hard", 0), ("ior_hard_paced", 0.002)):
        put(f"{a}/{name}", b"")
        outcome = site.measure(*(Client(writer, f"{top}/{name}", me, pause_s=pause_s) for me, top in enumerate((a, b))))
        with open(f"{b}/{name}", "rb") as file:
            require(all(os.pread(file.fileno(), RECORD_BYTES, (2 * n + me) * RECORD_BYTES) == record(me)
                        for me, tally in enumerate(outcome.tallies) for n in range(tally.steps)), "a record is wrong")
        os.unlink(f"{a}/{name}")
        yield name, 2, outcome.as_independent()


def shared_datafile(site: Site, a: str, b: str) -> Rows:
    """A shared-disk database: direct I/O, each node in its own half of one file."""
    def database(path: str, flags: int, first_page: int, write_share: float) -> Step:
        fd, buffer, rng = os.open(path, flags | os.O_DIRECT), mmap.mmap(-1, PAGE_BYTES), random.Random(first_page)

        def step(n: int) -> None:
            transfer = os.pwritev if rng.random() < write_share else os.preadv
            transfer(fd, [buffer], (first_page + rng.randrange(PAGES_PER_NODE)) * PAGE_BYTES)
        return step

    for name in ("db", "db2"):
        fill(f"{a}/{name}", 64)
    for label, file_of_b, flags, write_share in (("read_rdonly", "db", os.O_RDONLY, 0),
                                                 ("read_rdwr", "db", os.O_RDWR, 0),
                                                 ("mixed", "db", os.O_RDWR | os.O_DSYNC, 0.3),
                                                 ("mixed_own_files", "db2", os.O_RDWR | os.O_DSYNC, 0.3)):
        yield f"datafile_{label}", 2, site.measure(
            Client(database, f"{a}/db", flags, 0, write_share, pause_s=0.001),
            Client(database, f"{b}/{file_of_b}", flags, PAGES_PER_NODE, write_share, pause_s=0.001)).as_independent()


def cached_readers(site: Site, a: str, b: str) -> Rows:
    """Both nodes only read one file through the page cache."""
    def reader(path: str, flags: int) -> Step:
        fd, rng = os.open(path, flags), random.Random(path)
        return lambda n: [os.pread(fd, 4096, rng.randrange(4096) * 4096) for _ in range(20)]

    fill(f"{a}/r", 16)
    for label, flags in (("rdonly", os.O_RDONLY), ("rdwr", os.O_RDWR)):
        yield f"cached_readers_{label}", 2, site.measure(
            *(Client(reader, f"{top}/r", flags, pause_s=0.002) for top in (a, b))).as_independent()


def reopening_readers(site: Site, a: str, b: str) -> Rows:
    """Short-lived programs on both nodes open one file for reading and writing, and only read it."""
    def reader(path: str) -> Step:
        def step(n: int) -> None:
            with open(path, "r+b", buffering=0) as file:
                require(file.read(PAGE_BYTES) == b"x" * PAGE_BYTES, "a read returns wrong data")
        return step

    fill(f"{a}/r", 1)
    yield "reopening_readers", 2, site.measure(
        *(Client(reader, f"{top}/r", pause_s=0.002) for top in (a, b))).as_independent()


def watched_image(site: Site, a: str, b: str) -> Rows:
    """A reads a disk image that is in its page cache, and writes now and then. B asks for its size."""
    def guest(path: str) -> Step:
        fd, rng = os.open(path, os.O_RDWR), random.Random(path)
        while os.read(fd, 1 << 20):
            pass

        def step(n: int) -> None:
            for _ in range(100):
                os.pread(fd, PAGE_BYTES, rng.randrange(PAGES_PER_NODE) * PAGE_BYTES)
            if n % 10 == 0:
                os.pwrite(fd, b"x" * PAGE_BYTES, 0)
        return step

    def watcher(path: str) -> Step:
        return lambda n: os.stat(path)

    fill(f"{a}/image", PAGES_PER_NODE * PAGE_BYTES >> 20)
    yield "watched_image", 2, site.measure(
        Client(guest, f"{a}/image"), Client(watcher, f"{b}/image", pause_s=0.25)).as_independent(counted=1)


def sqlite_readers(site: Site, a: str, b: str) -> Rows:
    """SELECT by primary key on two connections, without a writer."""
    def reader(path: str) -> Step:
        db, rng = sqlite3.connect(path), random.Random(path)
        return lambda n: db.execute("select v from t where k = ?", (rng.randrange(TABLE_ROWS),)).fetchall()

    with contextlib.closing(sqlite3.connect(f"{a}/s.db")) as db, db:
        db.execute("create table t(k integer primary key, v)")
        db.executemany("insert into t values(?, ?)", ((key, "v" * 200) for key in range(TABLE_ROWS)))
    for nodes, second in ((1, a), (2, b)):
        yield "sqlite_readers", nodes, site.measure(
            *(Client(reader, f"{top}/s.db") for top in (a, second))).as_independent()


def range_locks(site: Site, a: str, b: str) -> Rows:
    """Each node locks and unlocks its own byte of one file, so the locks never conflict."""
    def locker(path: str, me: int) -> Step:
        fd = os.open(path, os.O_RDWR)

        def step(n: int) -> None:
            fcntl.lockf(fd, fcntl.LOCK_EX, 1, me)
            fcntl.lockf(fd, fcntl.LOCK_UN, 1, me)
        return step

    put(f"{a}/l", b"")
    yield "range_locks", 2, site.measure(Client(locker, f"{a}/l", 0), Client(locker, f"{b}/l", 1)).as_independent()


def logs(site: Site, a: str, b: str) -> Rows:
    """A writes a line every millisecond. B follows the log, and then writes to it too."""
    def writer(path: str) -> Step:
        fd = os.open(path, os.O_WRONLY | os.O_APPEND)
        return lambda n: os.write(fd, LINE)

    def follower(path: str) -> Step:
        fd = os.open(path, os.O_RDONLY)
        return lambda n: (os.fstat(fd), os.read(fd, 1 << 20))

    put(f"{a}/log", b"")
    followed = site.measure(Client(writer, f"{a}/log", pause_s=0.001), Client(follower, f"{b}/log", pause_s=0.1))
    shared = site.measure(*(Client(writer, f"{top}/log", pause_s=0.001) for top in (a, b)))
    lines = sum(tally.steps for tally in (followed.tallies[0], *shared.tallies))
    require(os.stat(f"{b}/log").st_size == lines * len(LINE), "the log has the wrong size")
    yield "log_followed", 2, followed.as_independent(counted=1)
    yield "log_shared", 2, shared.as_independent()


def sessions(site: Site, a: str, b: str) -> Rows:
    """PHP's session files behind a load balancer, which may be sticky. One request in 20 starts a session."""
    def server(directory: str, me: int, sticky: bool) -> Step:
        rng = random.Random(me)

        def choose(n: int) -> object:
            if n % 20 == 19:
                return f"new{me}.{n}"
            return rng.randrange(SESSIONS) // 2 * 2 + me if sticky else rng.randrange(SESSIONS)

        def step(n: int) -> None:
            fd = os.open(f"{directory}/sess_{choose(n)}", os.O_CREAT | os.O_RDWR)
            fcntl.flock(fd, fcntl.LOCK_EX)
            count = int(os.pread(fd, os.fstat(fd).st_size, 0) or 0)
            os.pwrite(fd, b"%300d" % (count + 1), 0)
            os.close(fd)
        return step

    for name, sticky in (("sessions_any_node", False), ("sessions_sticky", True)):
        os.mkdir(f"{a}/{name}")
        for i in range(SESSIONS):
            put(f"{a}/{name}/sess_{i}", b"%300d" % 0)
        outcome = site.measure(*(Client(server, f"{top}/{name}", me, sticky, pause_s=0.002)
                                 for me, top in enumerate((a, b))))
        counted = sum(int(path.read_bytes()) for path in pathlib.Path(a, name).iterdir())
        require(counted == sum(tally.steps for tally in outcome.tallies), "the sessions have not counted every request")
        yield name, 2, outcome.as_independent()


def maildir(site: Site, a: str, b: str) -> Rows:
    """A delivers: it writes in tmp, syncs, and links into new. B polls new and moves the messages to cur."""
    def deliver(box: str) -> Step:
        def step(n: int) -> None:
            fd = os.open(f"{box}/tmp/{n}", os.O_CREAT | os.O_EXCL | os.O_WRONLY)
            os.write(fd, MESSAGE)
            os.fsync(fd)
            os.close(fd)
            os.link(f"{box}/tmp/{n}", f"{box}/new/{n}")
            os.unlink(f"{box}/tmp/{n}")
        return step

    def fetch(box: str) -> Step:
        def step(n: int) -> None:
            for name in os.listdir(f"{box}/new"):
                os.rename(f"{box}/new/{name}", f"{box}/cur/{name}:2,")
                require(len(get(f"{box}/cur/{name}:2,")) == len(MESSAGE), "a message has the wrong size")
        return step

    for name in ("tmp", "new", "cur"):
        os.makedirs(f"{a}/m/{name}")
    outcome = site.measure(Client(deliver, f"{a}/m"), Client(fetch, f"{b}/m", pause_s=0.02))
    require(len(os.listdir(f"{a}/m/new") + os.listdir(f"{a}/m/cur")) == outcome.tallies[0].steps,
            "the mailbox does not have exactly the delivered messages")
    yield "maildir", 2, outcome.as_independent(counted=1)


def web_root(site: Site, a: str, b: str) -> Rows:
    """A request on B stats 100 source files and reads ten. A is idle, and then replaces a cache file beside them."""
    sources = [f"site/m{i % 10}/f{i}.php" for i in range(100)]

    def request(top: str) -> Step:
        return lambda n: ([os.stat(f"{top}/{name}") for name in sources],
                          [get(f"{top}/{name}") for name in sources[:10]])

    def cache(top: str) -> Step:
        def step(n: int) -> None:
            put(f"{top}/site/t", b"c" * 999)
            os.rename(f"{top}/site/t", f"{top}/site/cache")
        return step

    for name in sources:
        os.makedirs(os.path.dirname(f"{a}/{name}"), exist_ok=True)
        put(f"{a}/{name}", b"p" * 8000)
    request(b)(0)
    time.sleep(NAME_CACHING_RESUMES_S)
    yield "web_root_quiet", 2, site.measure(Client(request, b)).as_independent()
    yield "web_root_one_writer", 2, site.measure(
        Client(request, b), Client(cache, a, pause_s=0.1)).as_independent(counted=1)


def run(work: Workload, site: Site) -> Rows:
    yield from work(site, site.directory(0), site.directory(1))
    shutil.rmtree(site.directory(0))


def jobs() -> list[Job]:
    return [Job("apps", work.__name__, 2, functools.partial(run, work)) for work in (
        ior_hard, shared_datafile, cached_readers, reopening_readers, watched_image, sqlite_readers, range_locks,
        logs, sessions, maildir, web_root)]
