"""The groups busy, paced, file, tree and large: several nodes in one directory, file or tree."""

import functools
import os
import random
import subprocess
import time
from collections.abc import Callable, Sequence

from sharing.clients import Client, Job, Rows, Site, Step, jobs_on, put, require
from sharing.forwarding import forwarded

Workload = Callable[[str, int], Step]

HOT_FILES = 200
FILE_BYTES = 1000
HALF_BYTES = 1 << 23
PAUSE_S = 0.005
TREE_DIRECTORIES, TREE_FILES = 300, 10
LARGE_SIZES, LARGE_WARMUP, LARGE_TURNS = (20_000, 200_000), 100, 300


def create(directory: str, me: int) -> Step:
    return lambda n: put(f"{directory}/{me}.{n}")


def churn(directory: str, me: int) -> Step:
    def step(n: int) -> None:
        path = f"{directory}/{me}.{n}"
        put(path)
        os.stat(path)
        os.unlink(path)
    return step


def read_and_replace(directory: str, me: int, reads_per_write: int) -> Step:
    rng = random.Random(me)

    def step(n: int) -> None:
        path = f"{directory}/s{rng.randrange(HOT_FILES)}"
        with open(path, "rb") as file:
            require(len(file.read()) == FILE_BYTES, "a file has the wrong size")
        if n % reads_per_write == 0:
            put(f"{directory}/t{me}")
            os.rename(f"{directory}/t{me}", path)
    return step


def hotset(directory: str, me: int) -> Step:
    return read_and_replace(directory, me, 10)


def read_mostly(directory: str, me: int) -> Step:
    return read_and_replace(directory, me, 1000)


def append(path: str, me: int) -> Step:
    fd = os.open(path, os.O_WRONLY | os.O_APPEND)
    return lambda n: os.write(fd, b"x" * 100)


def tail(path: str, me: int) -> Step:
    fd = os.open(path, os.O_RDONLY)

    def step(n: int) -> None:
        os.read(fd, 1 << 20)
        time.sleep(0.01)
    return step


def overwrite_half(path: str, me: int) -> Step:
    fd = os.open(path, os.O_RDWR | os.O_DSYNC)
    return lambda n: os.pwrite(fd, b"x" * 4096, me * HALF_BYTES + n * 37 % 2048 * 4096)


WORKLOADS: dict[str, Workload] = {work.__name__: work for work in (create, churn, hotset, read_mostly)}


def on_first_node(work: Workload, directory: str, me: int) -> Step:
    return forwarded(work(directory, me), directory)


def in_one_directory(workload: str, pause_s: float, forward: bool, site: Site, nodes: int) -> Rows:
    for i in range(HOT_FILES):
        put(f"{site.directory(0)}/s{i}")
    work = WORKLOADS[workload]
    outcome = site.measure(*(Client(on_first_node, work, site.directory(0), me, pause_s=pause_s) if forward and me > 0
                             else Client(work, site.directory(me), me, pause_s=pause_s) for me in range(nodes)))
    steps = [tally.steps for tally in outcome.tallies]
    yield f"{workload}, paced" if pause_s else workload, nodes, {
        **outcome.figures(sum(steps) / site.seconds), "least_share": min(steps) * nodes / sum(steps)}


def in_one_file(site: Site, nodes: int) -> Rows:
    for label, size, works, writers in (("tailed_log", 1000, (append, tail), 1),
                                        ("file_halves", 2 * HALF_BYTES, (overwrite_half, overwrite_half), 2)):
        put(f"{site.directory(0)}/{label}", bytes(size))
        outcome = site.measure(*(Client(work, f"{site.directory(me % nodes)}/{label}", me)
                                 for me, work in enumerate(works)))
        per_s = sum(tally.steps for tally in outcome.tallies[:writers]) / site.seconds
        yield label, nodes, {**outcome.figures(per_s, writers), "slowest_ms": outcome.figures(per_s)["slowest_ms"]}


def tree(site: Site, nodes: int) -> Rows:
    for i in range(TREE_DIRECTORIES):
        os.mkdir(f"{site.directory(0)}/{i}")
        for j in range(TREE_FILES):
            put(f"{site.directory(0)}/{i}/{j}")
    for label, command in (("read_tree", ["grep", "-rc", "x"]), ("remove_tree", ["rm", "-r"])):
        begin = time.monotonic()
        subprocess.run([*command, site.directory(nodes - 1)], stdout=subprocess.DEVNULL, check=True)
        yield label, nodes, {"per_s": TREE_DIRECTORIES * TREE_FILES / (time.monotonic() - begin)}


def large(site: Site) -> Rows:
    """All runs use the directories of the first one."""
    for size in LARGE_SIZES:
        name = f"large {size}"
        if site.run == 0:
            os.mkdir(f"{site.mounts[0]}/{name}")
            for i in range(size):
                os.mknod(f"{site.mounts[0]}/{name}/{i}")
        ends = []
        for turn in range(LARGE_WARMUP + LARGE_TURNS):
            os.mknod(f"{site.mounts[turn % 2]}/{name}/{site.run}.{turn}")
            ends.append(time.monotonic())
        yield f"handoff, {size:,} entries", 2, {"per_s": LARGE_TURNS / (ends[-1] - ends[LARGE_WARMUP - 1])}


def jobs(workloads: Sequence[str], node_counts: Sequence[int], forward: bool) -> list[Job]:
    found = [job for group, pause_s in (("busy", 0), ("paced", PAUSE_S)) for workload in workloads
             for job in jobs_on(node_counts, group, workload,
                                functools.partial(in_one_directory, workload, pause_s, forward))]
    return [*found, *jobs_on((1, 2), "file", "file", in_one_file), *jobs_on((1, 2), "tree", "tree", tree),
            Job("large", "large", 2, large)]
