"""Runs the client processes of a workload side by side, and turns their times into figures."""

import dataclasses
import functools
import itertools
import pathlib
import pickle
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence

from testbed import workers

Step = Callable[[int], object]  # one operation; the argument counts from 0
Figures = dict[str, float]
Rows = Iterator[tuple[str, int, Figures]]  # label, nodes, one run's figures

HANG_S = 180  # beyond the duration of a run


class WrongData(Exception):
    pass


def require(holds: bool, problem: str) -> None:
    if not holds:
        raise WrongData(problem)


def put(path: str, data: bytes = b"x" * 1000) -> None:
    with open(path, "wb") as file:
        file.write(data)


@dataclasses.dataclass
class Work:
    """A step that needs something between its calls, or after the last one."""

    step: Step
    finish: Callable[[], object] = lambda: None  # counts towards the client's time
    close: Callable[[], object] = lambda: None  # runs when all clients have finished
    pause_s: Callable[[int], float] = lambda n: 0  # before step n, and not part of its duration


class Client:
    """`prepare(*args)` runs in the client's process before the clock starts."""

    def __init__(self, prepare: Callable[..., Step | Work], *args: object, pause_s: float = 0,
                 most_steps: int | None = None) -> None:
        self.prepare = functools.partial(prepare, *args)
        self.pause_s = pause_s  # after each step, and not part of its duration
        self.most_steps = most_steps


@dataclasses.dataclass
class Tally:
    durations: list[float]  # of each step
    seconds: float

    @property
    def steps(self) -> int:
        return len(self.durations)


@dataclasses.dataclass
class Outcome:
    tallies: list[Tally]  # of each client
    costs: Figures  # the growth of the filesystem's counters

    def figures(self, per_s: float, counted: int | None = None) -> Figures:
        """Only the steps of the first `counted` clients are operations."""
        durations = sorted(duration for tally in self.tallies[:counted] for duration in tally.durations)
        return {"per_s": per_s, "p50_ms": durations[len(durations) // 2] * 1000,
                "p99_ms": durations[len(durations) * 99 // 100] * 1000, "slowest_ms": durations[-1] * 1000,
                **{f"{name}_per_op": cost / len(durations) for name, cost in self.costs.items()}}

    def as_one_job(self) -> Figures:
        """The rate is all steps over the time until the last client has finished."""
        return self.figures(sum(tally.steps for tally in self.tallies) / max(tally.seconds for tally in self.tallies))

    def as_independent(self, counted: int | None = None) -> Figures:
        """The rate is the sum of the clients' rates."""
        return self.figures(sum(tally.steps / tally.seconds for tally in self.tallies[:counted]), counted)


def repeat(client: Client, work: Work, seconds: float) -> Tally:
    durations, start = [], time.monotonic()
    begin = start
    for n in itertools.islice(itertools.count(), client.most_steps):
        if pause_s := work.pause_s(n):
            time.sleep(pause_s)
            begin = time.monotonic()
        work.step(n)
        durations.append(time.monotonic() - begin)
        if client.pause_s:
            time.sleep(client.pause_s)
        if (begin := time.monotonic()) >= start + seconds:
            break
    work.finish()
    return Tally(durations, time.monotonic() - start)


@dataclasses.dataclass
class Site:
    """Where one run of a workload takes place."""

    mounts: list[str]  # at least two
    name: str  # of an empty directory in the root
    run: int
    seconds: float
    read_counters: Callable[[], Figures]

    def directory(self, node: int) -> str:
        return f"{self.mounts[node]}/{self.name}"

    def measure(self, *clients: Client, seconds: float | None = None) -> Outcome:
        """Raises AssertionError if a client fails or hangs."""
        duration = seconds or self.seconds
        with tempfile.TemporaryDirectory() as results, workers.Team(duration + HANG_S) as team:
            def save(name: object, value: object) -> None:
                pathlib.Path(results, str(name)).write_bytes(pickle.dumps(value))

            start = workers.fork.Barrier(len(clients), lambda: save("before", self.read_counters()))
            end = workers.fork.Barrier(len(clients), lambda: save("after", self.read_counters()))

            def main(index: int, client: Client) -> None:
                prepared = client.prepare()
                work = prepared if isinstance(prepared, Work) else Work(prepared)
                start.wait()
                tally = repeat(client, work, duration)
                end.wait()
                work.close()
                save(index, tally)

            for index, client in enumerate(clients):
                team.go(f"client {index}", main, index, client)
            team.join()
            saved = {path.name: pickle.loads(path.read_bytes()) for path in pathlib.Path(results).iterdir()}
        return Outcome([saved[str(index)] for index in range(len(clients))],
                       {name: value - saved["before"][name] for name, value in saved["after"].items()})


@dataclasses.dataclass
class Job:
    """A workload on a certain number of nodes. `run` may also report rows with fewer nodes."""

    group: str
    workload: str
    nodes: int
    run: Callable[[Site], Rows]


def jobs_on(node_counts: Sequence[int], group: str, workload: str, run: Callable[[Site, int], Rows]) -> list[Job]:
    def job(nodes: int) -> Job:
        return Job(group, workload, nodes, lambda site: run(site, nodes))
    return [job(nodes) for nodes in node_counts]
