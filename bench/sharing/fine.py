"""The group fine: nearly every operation depends on one that another node has just made.

Each workload returns the step of client `me` of `clients`. One node runs two clients, and otherwise each node runs one.
The pause of a paced workload is part of its step, and so of its percentiles.
"""

import fcntl
import functools
import mmap
import os
import random
import struct
import time
from collections.abc import Callable, Sequence

from sharing import directories
from sharing.clients import Client, Job, Rows, Site, Step, Tally, Work, jobs_on, put, require
from sharing.directories import FILE_BYTES, HOT_FILES, PAUSE_S

Workload = Callable[[str, int, int], Step | Work]

BLOCK = 4096
REGION_BLOCKS = 2048
REGION_BYTES = REGION_BLOCKS * BLOCK
RECORD_BYTES, MOST_RECORDS = 47008, 2000


def paced(operation: Step) -> Step:
    def step(n: int) -> None:
        operation(n)
        time.sleep(PAUSE_S)
    return step


def paced_churn(directory: str, me: int, clients: int) -> Step:
    return paced(directories.churn(directory, me))


def paced_hotset(directory: str, me: int, clients: int) -> Step:
    return paced(directories.hotset(directory, me))


def log_line(me: int) -> bytes:
    return b"%099d\n" % me


def paced_log(directory: str, me: int, clients: int) -> Step:
    fd = os.open(f"{directory}/log", os.O_WRONLY | os.O_APPEND)
    return paced(lambda n: os.write(fd, log_line(me)))


def paced_sessions(directory: str, me: int, clients: int) -> Step:
    rng = random.Random(me)

    def step(n: int) -> None:
        with open(f"{directory}/s{rng.randrange(HOT_FILES)}", "r+b", buffering=0) as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            data = file.read()
            require(len(data) == FILE_BYTES, "a session file has the wrong size")
            file.seek(0)
            file.write(data)
    return paced(step)


def lock_ring(directory: str, me: int, clients: int) -> Work:
    """The clients move hand over hand round one-byte locks, so each step needs a lock that another one just had."""
    fd, locks = os.open(f"{directory}/big", os.O_RDWR), clients + 1
    fcntl.lockf(fd, fcntl.LOCK_EX, 1, me)

    def step(n: int) -> None:
        fcntl.lockf(fd, fcntl.LOCK_EX, 1, (me + n + 1) % locks)
        fcntl.lockf(fd, fcntl.LOCK_UN, 1, (me + n) % locks)
    return Work(step, finish=lambda: os.close(fd))


def direct_regions(directory: str, me: int, clients: int) -> Step:
    """A database's pattern: random O_DIRECT writes and reads, each client in its own part of one file."""
    fd, buffer, rng = os.open(f"{directory}/big", os.O_RDWR | os.O_DIRECT), mmap.mmap(-1, BLOCK), random.Random(me)

    def step(n: int) -> None:
        offset, data = me * REGION_BYTES + rng.randrange(REGION_BLOCKS) * BLOCK, struct.pack("qq", me, n) * 256
        buffer[:] = data
        os.pwritev(fd, [buffer], offset)
        buffer[:] = bytes(BLOCK)
        os.preadv(fd, [buffer], offset)
        require(buffer[:] == data, "a read does not return the last write")
    return step


def synced_regions(directory: str, me: int, clients: int) -> Step:
    return directories.overwrite_half(f"{directory}/big", me)


def record(me: int) -> bytes:
    return bytes([ord("A") + me]) * RECORD_BYTES


def interleaved(directory: str, me: int, clients: int) -> Work:
    """A parallel job's checkpoint: unaligned records in turn, which extend one file and are synced at the end."""
    fd, data = os.open(f"{directory}/log", os.O_WRONLY), record(me)
    return Work(lambda n: os.pwrite(fd, data, (n * clients + me) * RECORD_BYTES), finish=lambda: os.fsync(fd))


def create_files(work: Workload, directory: str, clients: int) -> None:
    put(f"{directory}/log", b"")
    if work in (paced_hotset, paced_sessions):
        for i in range(HOT_FILES):
            put(f"{directory}/s{i}")
    if work in (lock_ring, direct_regions, synced_regions):
        with open(f"{directory}/big", "wb") as file:
            file.write(bytes(clients * REGION_BYTES))
            file.flush()
            os.fsync(file.fileno())


def verify_log(work: Workload, path: str, tallies: list[Tally]) -> None:
    steps = [(me, n) for me, tally in enumerate(tallies) for n in range(tally.steps)]
    with open(path, "rb") as file:
        if work is paced_log:
            require(sorted(file) == [log_line(me) for me, _ in steps], "the log has other lines than were written")
        if work is interleaved:
            require(all(os.pread(file.fileno(), RECORD_BYTES, (n * len(tallies) + me) * RECORD_BYTES) == record(me)
                        for me, n in steps), "a record is wrong")


def run(work: Workload, site: Site, nodes: int) -> Rows:
    clients = max(nodes, 2)
    create_files(work, site.directory(0), clients)
    outcome = site.measure(*(Client(work, site.directory(me % nodes), me, clients,
                                    most_steps=MOST_RECORDS if work is interleaved else None) for me in range(clients)))
    verify_log(work, f"{site.directory(-1)}/log", outcome.tallies)
    os.unlink(f"{site.directory(0)}/log")
    yield work.__name__, nodes, outcome.as_one_job()


def jobs(node_counts: Sequence[int]) -> list[Job]:
    scaling: list[Workload] = [paced_churn, paced_hotset, paced_log, paced_sessions]
    pairs: list[Workload] = [lock_ring, direct_regions, synced_regions, interleaved]
    return [job for works, counts in ((scaling, node_counts), (pairs, (1, 2))) for work in works
            for job in jobs_on(counts, "fine", work.__name__, functools.partial(run, work))]
