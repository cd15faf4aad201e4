#!/usr/bin/env python3
"""Runs every suite on the checked-out commit, one at a time, and prints one table.

Results and logs are kept by commit. A second run skips the suites that have passed on that commit, so it resumes after
an interruption. Several runs at once share the work. The exit status is 0 only if every selected suite has passed.
"""

import argparse
import contextlib
import dataclasses
import fcntl
import json
import os
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

TOP = Path(__file__).resolve().parents[2]
INTERRUPTS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
# For each suite: what its directory is, and its command, in which {} stands for that directory.
EXTERNAL = {"pjdfstest": ("a built checkout of pjdfstest", ["tests/external/pjdfstest", "{}"]),
            "xfstests": ("a built checkout of xfstests", ["tests/external/xfstests", "{}"]),
            "proxmox": ("a directory with checkouts of pve-storage and pve-common",
                        ["./dev", "suite", "proxmox", "{}/pve-storage", "{}/pve-common"])}
Command = list[str] | None  # None: an external suite without a checkout


class Refusal(Exception):
    pass


def suites(checkouts: dict[str, Path | None]) -> dict[str, Command]:
    """The shortest come first, so that a broken commit shows early."""
    found: dict[str, Command] = {name: ["./dev", name] for name in ("lint", "test", "models")}
    for name in ("sync", "etcd", "mixed", "package", "terraform", "openafs", "kubernetes", "applications", "sanitize",
                 "vm", "aging", "mutations"):
        found[name] = ["./dev", "suite", name]
    found["package-extras"] = [*found["package"], "arm64", "workflow"]
    for name, checkout in checkouts.items():
        found[name] = [word.format(checkout.resolve()) for word in EXTERNAL[name][1]] if checkout else None
    soak = ["./dev", "suite", "soak"]
    return {**found,
            "interfaces": ["./dev", "suite", "interfaces", "3600"],
            "soak": [*soak, "7200"],
            "soak-in-place": [*soak, "3600", "--overwrite", "in-place"],
            "soak-leaks": [*soak, "3600", "--faults", "partition,stop,hiccup"],
            "soak-full-speed": [*soak, "7200", "--pause", "0"]}


@dataclasses.dataclass
class Attempt:
    command: list[str]
    started: str
    log: str
    result: str = "unfinished"
    seconds: int = 0


class Results:
    """Every attempt on one commit. A failure stays on record, so that a flaky suite cannot pass unnoticed."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def of(self, name: str) -> list[Attempt]:
        file = self.directory / f"{name}.json"
        try:
            return [Attempt(**item) for item in json.loads(file.read_text())] if file.exists() else []
        except (ValueError, TypeError) as error:
            raise Refusal(f"{file} is damaged ({error}); remove it to start again") from error

    def passed(self, name: str) -> bool:
        return any(attempt.result == "passed" for attempt in self.of(name))

    def save(self, name: str, attempts: list[Attempt]) -> None:
        temporary = self.directory / f"{name}.tmp"
        with temporary.open("w") as file:
            json.dump(attempts, file, indent=2, default=dataclasses.asdict)
            file.flush()
            os.fsync(file.fileno())
        temporary.replace(temporary.with_suffix(".json"))

    @contextlib.contextmanager
    def claim(self, name: str) -> Iterator[bool]:
        """Yields False if another process is running that suite."""
        self.directory.mkdir(parents=True, exist_ok=True)
        with (self.directory / f"{name}.lock").open("w") as file:
            claimed = False
            with contextlib.suppress(BlockingIOError):
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                claimed = True
            yield claimed

    def table(self, names: list[str]) -> str:
        rows = [f"{'SUITE':17}{'RESULT':13}{'MINUTES':>7}  {'FAILURES':10}LOG"]
        for name in names:
            last = self.of(name)[-1] if self.of(name) else Attempt([], "", "", "not run")
            failures = sum(attempt.result == "failed" for attempt in self.of(name))
            rows.append(f"{name:17}{last.result:13}{last.seconds / 60:7.1f}  {failures:<10}{last.log}".rstrip())
        return "\n".join(rows)


def clean_commit(top: Path) -> str:
    def git(*arguments: str) -> str:
        done = subprocess.run(["git", "-C", top, *arguments], capture_output=True, text=True, errors="replace")
        if done.returncode != 0:
            raise Refusal(f"results belong to a commit, but git fails: {done.stderr.strip()}")
        return done.stdout.rstrip()

    if changes := git("status", "--porcelain"):
        raise Refusal(f"results belong to a commit; commit or remove these changes:\n{changes}")
    return git("rev-parse", "HEAD")


def execute(command: list[str], top: Path, log: Path) -> int:
    """After an interrupt, waits until the suite has removed its mounts and guests."""
    def allow_interrupts() -> None:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, INTERRUPTS)

    signal.pthread_sigmask(signal.SIG_BLOCK, INTERRUPTS)  # An interrupt inside Popen would leave the suite running.
    with log.open("w") as output, subprocess.Popen(command, cwd=top, stdin=subprocess.DEVNULL, stdout=output,
                                                   stderr=output, start_new_session=True,
                                                   preexec_fn=allow_interrupts) as process:
        try:
            allow_interrupts()
            return process.wait()
        except KeyboardInterrupt:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGINT)
            process.wait()
            raise


def run_suite(name: str, command: list[str], commit: str, results: Results) -> None:
    earlier = results.of(name)
    attempt = Attempt(command, time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()), f"{name}.{len(earlier) + 1}.log")
    results.save(name, [*earlier, attempt])
    print(f"{attempt.started} {shlex.join(command)}", flush=True)
    start = time.monotonic()
    status = execute(command, TOP, results.directory / attempt.log)
    if clean_commit(TOP) != commit:
        raise Refusal(f"another commit was checked out while {name} ran")
    attempt.result, attempt.seconds = "failed" if status else "passed", round(time.monotonic() - start)
    results.save(name, [*earlier, attempt])


def run(selected: dict[str, Command], commit: str, results: Results) -> None:
    for name, command in selected.items():
        with results.claim(name) as claimed:
            if results.passed(name):
                continue
            if claimed and command:
                run_suite(name, command, commit, results)
            else:
                print(f"{name}: needs --{name} DIR" if claimed else f"{name}: runs in another process", flush=True)


def parse_arguments() -> tuple[argparse.Namespace, dict[str, Command]]:
    parser = argparse.ArgumentParser(prog="./dev suite all", description=__doc__)
    add = parser.add_argument
    add("names", nargs="*", metavar="NAME", help=f"{', '.join(suites(dict.fromkeys(EXTERNAL)))} (default: all)")
    for name, (checkout_help, _) in EXTERNAL.items():
        add(f"--{name}", type=Path, metavar="DIR", help=checkout_help)
    add("--output", type=Path, default=TOP / "build/suites", metavar="DIR", help="default: build/suites")
    add("--table", action="store_true", help="run nothing, and only print the table")
    arguments = parser.parse_intermixed_args()
    checkouts = {name: getattr(arguments, name) for name in EXTERNAL}
    for checkout in filter(None, checkouts.values()):
        if not checkout.is_dir():
            parser.error(f"{checkout} is not a directory")
    known = suites(checkouts)
    if unknown := set(arguments.names) - set(known):
        parser.error(f"no suite '{min(unknown)}'; there are: {', '.join(known)}")
    return arguments, {name: known[name] for name in arguments.names or known}


def main() -> int:
    arguments, selected = parse_arguments()
    for number in INTERRUPTS:
        if number == signal.SIGINT or signal.getsignal(number) != signal.SIG_IGN:  # nohup ignores SIGHUP
            signal.signal(number, signal.default_int_handler)
    commit = clean_commit(TOP)
    results = Results(arguments.output.resolve() / commit)
    try:
        run({} if arguments.table else selected, commit, results)
    finally:
        print(f"\n{results.directory}\n{results.table(list(selected))}")
    return 0 if all(map(results.passed, selected)) else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except Refusal as refusal:
        print(f"./dev suite all: {refusal}", file=sys.stderr)
        sys.exit(2)
    except KeyboardInterrupt:
        sys.exit(130)
