#!/usr/bin/env python3
"""Installs the Helm chart on two real kubelets, in namespaces without a route out. Needs root and cgroup v1."""

import argparse
import contextlib
import fcntl
import os
import random
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Iterator, TextIO

from rig.images import build_base_image
from rig.machines import Machine
from rig.support import TOP, Failure, run, say, spawn
from scenarios import SCENARIOS

PROGRAMS = ("etcfs", "etcfsctl", "etcfs-csi")
OLDEST_CHART = "a5c325a"
DISK_BYTES = 8 << 30
DRIVER = ("python3", "-B", "/src/tests/kubernetes/driver.py")


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="./dev suite kubernetes", description=__doc__)
    add = parser.add_argument
    add("names", nargs="*", metavar="NAME", help="the scenarios to run (default: all; none with --hold)")
    add("--list", action="store_true", help="list the scenarios")
    add("--programs", type=Path, metavar="DIRECTORY", help=f"take {', '.join(PROGRAMS)} from here instead of building")
    add("--output", type=Path, default=TOP / "build/kubernetes", metavar="DIRECTORY", help="for the disk and logs/")
    add("--seed", type=int, default=random.randrange(2**31), help="repeat the data and the order of the kills")
    mode = parser.add_mutually_exclusive_group().add_argument
    mode("--hold", action="store_true", help="keep the cluster after the scenarios or the first failure")
    mode("--attach", action="store_true", help="run the scenarios in the cluster that --hold keeps, with its image")
    arguments = parser.parse_intermixed_args()
    for name in arguments.names:
        if name not in SCENARIOS:
            parser.error(f"there is no scenario '{name}'; see --list")
    for name in PROGRAMS:
        if arguments.programs and not (arguments.programs / name).is_file():
            parser.error(f"{arguments.programs} has no {name}")
    return arguments


def find_tools() -> Path:
    """Checks that this host can run the cluster, and returns the directory of the Kubernetes programs."""
    if os.geteuid() != 0:
        raise Failure("namespaces, cgroups and loop devices need root")
    if not Path("/sys/fs/cgroup/memory/tasks").exists():
        raise Failure("the suite can confine kubelet only with cgroup v1; boot with systemd.unified_cgroup_hierarchy=0")
    if not (kubelet := shutil.which("kubelet")):
        raise Failure("kubelet is not in PATH; ./dev suite kubernetes installs it")
    return Path(kubelet).parent


def build_programs() -> Path:
    if subprocess.call([TOP / "dev", "build", *PROGRAMS]) != 0:
        raise Failure("cannot build the programs")
    return TOP / "build/bin"


def build_images(directory: Path, programs: Path) -> None:
    say("building the images")
    directory.mkdir()
    build_base_image(directory / "base.tar")
    run(TOP / "packaging/make-image", "--programs", programs, "--output", directory)
    run("git", "-C", TOP, "archive", "--prefix=released/", f"--output={directory}/released.tgz", OLDEST_CHART, "deploy")
    run("tar", "-xf", "released.tgz", cwd=directory)


@contextlib.contextmanager
def loop_disk(directory: Path) -> Iterator[str]:
    """The device and its file disappear at the last close, even if the suite is killed."""
    with tempfile.NamedTemporaryFile(dir=directory) as file:
        file.truncate(DISK_BYTES)
        device = run("losetup", "--find", "--show", "--direct-io=on", file.name).strip()
    with open(device, "rb"):
        run("losetup", "--detach", device)
        yield device


def drive(control: Machine, arguments: argparse.Namespace) -> int:
    names = arguments.names or ([] if arguments.hold else list(SCENARIOS))
    flags = [] if arguments.attach else ["--start"]
    return subprocess.call(control.command(*DRIVER, f"--seed={arguments.seed}", *flags, *names))


def hold(control: Machine, output: Path) -> None:
    say(f"the cluster stays up until Ctrl-C or `kill {os.getpid()}`; the chart is at /src/deploy/helm/etcfs\n"
        f"  kubectl, helm, bash: {shlex.join(control.command('kubectl', 'get', 'pods'))}\n"
        f"  a scenario:          ./dev suite kubernetes --attach --output {shlex.quote(str(output))} NAME")
    signal.pause()


def run_cluster(control: Machine, arguments: argparse.Namespace, output: Path) -> int:
    binds = [f"{TOP}/tests:/src/tests:ro", f"{TOP}/deploy:/src/deploy:ro", f"{find_tools()}:/opt/tools:ro",
             f"{TOP}/proto:/src/proto:ro", f"{output}/images:/opt/images:ro"]
    for name in ("images", "logs"):
        shutil.rmtree(output / name, ignore_errors=True)
    programs = (arguments.programs or build_programs()).resolve()
    if not arguments.names and not arguments.hold:
        say("testing the chart's templates and scripts")
        for test in sorted(Path(__file__).parent.glob("test_*.py")):
            run("env", f"ETCFS_BIN={programs}", sys.executable, test)
    build_images(output / "images", programs)
    with loop_disk(output) as disk:
        try:
            control.boot(disk, binds, spawn)
            status = drive(control, arguments)
            say(f"the logs and results.json are in {control.logs}")
            if arguments.hold:
                hold(control, output)
            return status
        finally:
            control.remove()


def try_lock(file: TextIO) -> bool:
    with contextlib.suppress(BlockingIOError):
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return True
    return False


def main() -> int:
    arguments = parse_arguments()
    if arguments.list:
        for name, scenario in SCENARIOS.items():
            print(f"{name:16}{scenario.function.__doc__}")
        return 0
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    output = arguments.output.resolve()
    output.mkdir(parents=True, exist_ok=True)
    control = Machine(f"etcfs-kubernetes-{os.getpid()}", output / "root", output / "logs")
    with open(output / "lock", "w") as lock:
        in_use = not try_lock(lock)
        if arguments.attach and not in_use:
            raise Failure(f"no cluster runs in {output}; start one with --hold")
        if in_use and not arguments.attach:
            raise Failure(f"a cluster runs in {output}; use --attach or a different --output")
        return drive(control, arguments) if arguments.attach else run_cluster(control, arguments, output)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except Failure as failure:
        sys.exit(f"kubernetes: {failure}")
    except KeyboardInterrupt:
        sys.exit(130)
