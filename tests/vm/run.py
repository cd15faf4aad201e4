#!/usr/bin/env python3
"""Runs the EtcFS package in QEMU guests on iSCSI and NVMe/TCP disks. Needs root."""

import argparse
import contextlib
import dataclasses
import fcntl
import functools
import json
import multiprocessing
import os
import shutil
import signal
import statistics
import subprocess
import sys
import time
import traceback
from pathlib import Path
from typing import Callable, Iterator

from cluster import Cluster, Settings, System
from rig import arm64, images, storage
from rig.debian import ARM64_KERNELS, KERNEL_SUITES
from rig.host import TOP, Failure, leave_interrupts_to_parent, prune, say
from scenarios import SCENARIOS, Scenario

DAY = 24 * 3600
PROGRAMS = ("etcfs", "etcfsctl")


@dataclasses.dataclass
class Result:
    name: str
    device: str
    kernels: tuple[str, str]
    ttl: float
    seconds: float = 0
    takeovers: list[float] = dataclasses.field(default_factory=list)
    error: str | None = None


def kernel_pair(text: str) -> tuple[str, str]:
    names = text.split(",")
    if len(names) > 2 or not set(names) <= set(KERNEL_SUITES):
        raise argparse.ArgumentTypeError(f"give one or two of {', '.join(KERNEL_SUITES)}")
    return names[0], names[-1]


def with_kernels(scenario: Scenario, kernels: tuple[str, str] | None) -> Scenario:
    """An arm64 node keeps its kernel."""
    if kernels and scenario.kernels[1] in ARM64_KERNELS:
        kernels = kernels[0], scenario.kernels[1]
    return dataclasses.replace(scenario, kernels=kernels or scenario.kernels)


def matches(scenario: Scenario, name: str) -> bool:
    return f"-{name}-" in f"-{scenario.name}-"


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="./dev suite vm", description=__doc__)
    add = parser.add_argument
    add("names", nargs="*", metavar="NAME", help="a scenario, or words of its name such as fence-nvme (default: all)")
    add("--list", action="store_true", help="list the scenarios")
    add("--rounds", type=int, default=20, metavar="N", help="fencing rounds per device, made even (default: 20)")
    add("--kernel", type=kernel_pair, metavar="K[,K]", help=f"kernels of the nodes: {', '.join(KERNEL_SUITES)}")
    add("--deb", type=Path, metavar="FILE", help="the package to test (default: build one)")
    add("--arm64-deb", type=Path, metavar="FILE", help="the same for the arm64 scenarios")
    add("--programs", type=Path, metavar="DIRECTORY",
        help="test etcfs and etcfsctl of a build on Debian 12, in scenarios that need neither package nor service")
    add("--ttl", type=float, default=6, metavar="SECONDS", help="least TTL of the nodes (default: 6)")
    add("--jobs", type=int, default=min(2, len(os.sched_getaffinity(0))), metavar="N",
        help="scenarios at a time; each needs a CPU and 3 GiB (default: %(default)s)")
    add("--output", type=Path, default=TOP / "build/vm", metavar="DIRECTORY", help="for logs and results.json")
    add("--hold", choices=("start", "failure"), help="keep the guests up at that point, for tests/vm/shell.py")
    arguments = parser.parse_intermixed_args()
    for name in arguments.names:
        if not any(matches(scenario, name) for scenario in SCENARIOS):
            parser.error(f"no scenario matches '{name}'; see --list")
    if min(arguments.rounds, arguments.jobs) < 1 or not 0.5 <= arguments.ttl <= 60:
        parser.error("--rounds and --jobs must be at least 1, and --ttl between 0.5 and 60")
    for deb in (arguments.deb, arguments.arm64_deb):
        if deb and not (deb.is_file() and deb.suffix == ".deb"):
            parser.error(f"{deb} is not a .deb file")
    if arguments.programs and (arguments.deb or not all((arguments.programs / name).is_file() for name in PROGRAMS)):
        parser.error("--programs needs a directory with etcfs and etcfsctl, and excludes --deb")
    if os.geteuid() != 0 and not arguments.list:
        parser.error("building the images and the network needs root")
    return arguments


def build_package(directory: Path, architecture: str = "amd64") -> Path:
    shutil.rmtree(directory, ignore_errors=True)
    if subprocess.call([TOP / "dev", "package", "deb", "--arch", architecture, "--output", directory]) != 0:
        raise Failure("cannot build the package")
    return next(directory.glob("*.deb"))


def hold(cluster: Cluster) -> None:
    say(f"the guests stay up until Ctrl-C or `kill {os.getpid()}`\n"
        f"  run:   tests/vm/shell.py {os.getpid()} a|b|target COMMAND\n"
        f"  mkfs:  {cluster.ctl(f'mkfs --device {cluster.disk.path}')}\n  mount: {cluster.mount_command()}")
    signal.pause()


def run_scenario(scenario: Scenario, settings: Settings, systems: dict[str, System], output: Path,
                 hold_at: str | None) -> Result:
    say(f"{scenario.name}: Linux {' and '.join(scenario.kernels)}")
    directory = output / scenario.name
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    settings = dataclasses.replace(settings, ttl=max(settings.ttl, scenario.min_ttl))
    start = time.monotonic()
    with contextlib.closing(Cluster(settings, directory, scenario.device, scenario.kernels,
                                    system_of_a=systems.get(scenario.name))) as cluster:
        result = Result(scenario.name, scenario.device, scenario.kernels, settings.ttl, takeovers=cluster.takeovers)
        try:
            cluster.start()
            if hold_at == "start":
                hold(cluster)
            scenario.function(cluster)
            cluster.verify()
        except Exception as error:
            result.error = str(error) if isinstance(error, Failure) else repr(error)
            (directory / "failure.txt").write_text(traceback.format_exc())
            say(f"{scenario.name} FAILED: {result.error}\n  logs and disks are in {directory}")
            if hold_at == "failure":
                hold(cluster)
    if not result.error:
        shutil.rmtree(directory / "etcd")
        for disk in [*directory.glob("*.img"), *directory.glob("*.qcow2")]:
            disk.unlink()
    result.seconds = round(time.monotonic() - start, 1)
    if not result.error:
        say(f"{scenario.name} passed in {result.seconds:.0f} s")
    return result


def run_each(run: Callable[[Scenario], Result], scenarios: list[Scenario], jobs: int) -> Iterator[Result]:
    if jobs == 1:
        yield from map(run, scenarios)
        return
    with multiprocessing.get_context("fork").Pool(jobs, leave_interrupts_to_parent) as pool:
        yield from pool.imap(run, [scenario for scenario in scenarios if not scenario.alone])
    yield from map(run, [scenario for scenario in scenarios if scenario.alone])


def print_table(results: list[Result]) -> None:
    row = "{:22}{:11}{:16}{:7}{:8}{:>6}  {}".format
    print(row("SCENARIO", "DEVICE", "KERNELS", "TTL", "RESULT", "TIME", "TAKEOVER min/median/max"))
    for result in results:
        times = result.takeovers
        takeover = times and f"{min(times):.2f}/{statistics.median(times):.2f}/{max(times):.2f} s (n={len(times)})"
        print(row(result.name, result.device, ", ".join(result.kernels), f"{result.ttl:g} s",
                  "FAILED" if result.error else "passed", f"{result.seconds:.0f} s", takeover or "").rstrip())


def run_suite(scenarios: list[Scenario], arguments: argparse.Namespace, output: Path) -> int:
    if arguments.programs and any(scenario.prepare or scenario.system_of_a for scenario in scenarios):
        raise Failure("some of these scenarios need a package; omit --programs")
    software = arguments.programs or arguments.deb or build_package(output / "package")
    for pattern in ("image-*", "state-*"):
        prune(pattern, DAY)
    kernels = sorted({storage.TARGET_KERNEL, *(kernel for scenario in scenarios for kernel in scenario.kernels)})
    for kernel in kernels:
        images.boot_files(kernel)
    for scenario in scenarios:
        if scenario.prepare:
            scenario.prepare(software, output)
    systems = {scenario.name: scenario.system_of_a(software) for scenario in scenarios if scenario.system_of_a}
    if arguments.programs:
        node_root = images.root_image(programs=[software / name for name in PROGRAMS])
    else:
        node_root = images.root_image([software])
    settings = Settings(node_root, images.root_image(), arguments.ttl, arguments.rounds)
    if ARM64_KERNELS.keys() & kernels:
        arm64_deb = arguments.arm64_deb or build_package(output / "package-arm64", "arm64")
        settings = dataclasses.replace(settings, arm64_root=arm64.root_image(arm64_deb))
    report = {"package": software.name, "ttl": settings.ttl,
              "kernels": {k: images.kernel_release(k) for k in kernels}}
    results = []
    run = functools.partial(run_scenario, settings=settings, systems=systems, output=output, hold_at=arguments.hold)
    for result in run_each(run, scenarios, 1 if arguments.hold else arguments.jobs):
        results.append(result)
        report["scenarios"] = list(map(dataclasses.asdict, results))
        (output / "results.json").write_text(json.dumps(report, indent=2) + "\n")
    print_table(results)
    passed = sum(not result.error for result in results)
    say(f"{passed} of {len(results)} passed; see {output}/results.json")
    return 0 if passed == len(results) else 1


@contextlib.contextmanager
def locked(output: Path) -> Iterator[Path]:
    output = output.resolve()
    output.mkdir(parents=True, exist_ok=True)
    with open(output / "lock", "w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Failure(f"another run uses {output}; choose a different --output") from None
        yield output


def main() -> int:
    arguments = parse_arguments()
    scenarios = [with_kernels(scenario, arguments.kernel) for scenario in SCENARIOS
                 if not arguments.names or any(matches(scenario, name) for name in arguments.names)]
    if arguments.list:
        for scenario in scenarios:
            print(f"{scenario.name:22}{scenario.device:11}{', '.join(scenario.kernels)}")
        return 0
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with locked(arguments.output) as output:
        return run_suite(scenarios, arguments, output)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except Failure as failure:
        sys.exit(f"vm: {failure}")
    except KeyboardInterrupt:
        sys.exit(130)
