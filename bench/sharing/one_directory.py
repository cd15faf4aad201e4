"""The group one-directory: hosts that work in one directory at a pace that leaves the processors idle."""

import functools
import os
import random
import time
from collections.abc import Callable, Sequence

from sharing import directories
from sharing.clients import Client, Job, Rows, Site, Step, Work, jobs_on, put, require
from sharing.directories import FILE_BYTES

Workload = Callable[[str, int], Step]

SCRIPT_FILES, SCRIPT_PAUSE_S = 500, 0.001
SERVED_FILES = 50
PAUSES_S = (0.02, 0.08)
SETTLE_S = 1.5  # the kernel's cached names expire
PACED_RUN_FACTOR = 2  # a 99th percentile needs a few hundred steps


def script(directory: str, me: int) -> Work:
    """Three shell loops: touch, stat and rm. The pause stands for the fork of a command."""
    def step(n: int) -> None:
        phase, path = n // SCRIPT_FILES, f"{directory}/{me}-{n % SCRIPT_FILES}"
        if phase == 0:
            open(path, "w").close()
        else:
            os.stat(path)
        if phase == 2:
            os.unlink(path)
    return Work(step, pause_s=lambda n: SCRIPT_PAUSE_S if n >= SCRIPT_FILES else 0)


def uploads(directory: str, me: int) -> Step:
    rng = random.Random(me)

    def step(n: int) -> None:
        path = f"{directory}/{me}.{n}"
        put(f"{path}.part")
        os.rename(f"{path}.part", path)
        with open(f"{directory}/s{rng.randrange(SERVED_FILES)}", "rb") as file:
            require(len(file.read()) == FILE_BYTES, "a file has the wrong size")
    return step


def spool(directory: str, me: int) -> Step:
    def step(n: int) -> None:
        name = f"{me}.{n}"
        put(f"{directory}/tmp/{name}")
        os.rename(f"{directory}/tmp/{name}", f"{directory}/new/{name}")
        require(name in os.listdir(f"{directory}/new"), "a listing lacks a delivered message")
        os.unlink(f"{directory}/new/{name}")
    return step


def job_dirs(directory: str, me: int) -> Step:
    def step(n: int) -> None:
        path = f"{directory}/{me}.{n}"
        os.mkdir(path)
        put(f"{path}/out")
        os.unlink(f"{path}/out")
        os.rmdir(path)
    return step


PACED: dict[str, Workload] = {"slow_churn": directories.churn, "uploads": uploads, "spool": spool, "job_dirs": job_dirs}


def paced(workload: Workload, directory: str, me: int) -> Work:
    rng = random.Random(me)
    return Work(workload(directory, me), pause_s=lambda n: rng.uniform(*PAUSES_S))


def run(name: str, site: Site, nodes: int) -> Rows:
    for subdirectory in ("tmp", "new"):
        os.mkdir(f"{site.directory(0)}/{subdirectory}")
    for i in range(SERVED_FILES):
        put(f"{site.directory(0)}/s{i}")
    time.sleep(SETTLE_S)
    if name == "script":
        outcome = site.measure(*(Client(script, site.directory(me), me, most_steps=3 * SCRIPT_FILES)
                                 for me in range(nodes)), seconds=60)
    else:
        outcome = site.measure(*(Client(paced, PACED[name], site.directory(me), me) for me in range(nodes)),
                               seconds=PACED_RUN_FACTOR * site.seconds)
    yield name, nodes, outcome.as_one_job()


def jobs(node_counts: Sequence[int]) -> list[Job]:
    shared = [nodes for nodes in node_counts if nodes > 1]
    return [job for name in ("script", *PACED)
            for job in jobs_on(shared, "one-directory", name, functools.partial(run, name))]
