"""Runs fsbench on all filesystems in turn, and collects the repetitions in one document."""

import argparse
import contextlib
import os
import pathlib
import re
import shlex
import subprocess
import sys
import time

import testbed
from comparison.filesystems import Filesystem, output
from fsbench import VERSION, results
from fsbench.results import Document
from fsbench.runner import mount_info, timestamp
from fsbench.workloads import GROUPS, TWO_NODE_GROUPS

DEADLINE_S = 24 * 3600
FAILURES = (testbed.BedError, subprocess.SubprocessError, OSError, ValueError)


def describe_machine() -> dict[str, str]:
    model = re.search(r"^model name\s*: (.*)", pathlib.Path("/proc/cpuinfo").read_text(), re.M)
    disk = mount_info(str(testbed.beds_root()))
    commit = testbed.run(["git", "-C", testbed.REPO, "describe", "--always", "--dirty"], check=False)
    return {"CPU": f"{len(os.sched_getaffinity(0))} x {model[1] if model else os.uname().machine}",
            "Memory": f"{os.sysconf('SC_PHYS_PAGES') * os.sysconf('SC_PAGE_SIZE') / 2**30:.0f} GiB",
            "Kernel": os.uname().release, "Storage": f"loop devices on {disk['fstype']} ({disk['device']})",
            "Load average at the start": f"{os.getloadavg()[0]:.2f}", "fio": output("fio", "--version"),
            "Commit": "unknown" if commit.returncode else commit.stdout.strip()}


def add_run(column: Document, run: Document) -> None:
    for name, metric in run["metrics"].items():
        column["metrics"][name] = {**metric, "runs": column["metrics"].get(name, {}).get("runs", []) + metric["runs"]}
    for name, check in run["checks"].items():
        if (total := column["checks"].setdefault(name, check)) is not check:
            for count in ("checks", "violations", "never"):
                total[count] += check[count]
            total["max_delay_ms"] = max(total["max_delay_ms"], check["max_delay_ms"])
            total["examples"] = total["examples"] or check["examples"]
    for section in ("errors", "skipped", "workloads"):
        column[section].update(run[section])
    for key in ("host", "mount_a", "mount_b"):
        column[key] = run[key] or column.get(key)
    results.compute_medians(column)


class Measurement:
    def __init__(self, args: argparse.Namespace, filesystems: dict[str, Filesystem]) -> None:
        self.args, self.running, self.begin = args, dict(filesystems), time.monotonic()
        self.columns: dict[str, Document] = {
            label: {"fsbench": VERSION, "label": label, "started": timestamp(), "scale": args.scale["default"],
                    "metrics": {}, "checks": {}, "errors": {}, "skipped": {}, "workloads": {}} for label in filesystems}
        self.document: Document = {
            "fsbench": VERSION, "command": shlex.join(["./dev", "bench", *sys.argv[1:]]), "started": timestamp(),
            "machine": describe_machine(), "columns": list(self.columns.values()),
            "options": {name: getattr(args, name) for name in ("scale", "size", "max_seconds", "fio_seconds")}}

    def fail(self, label: str, step: str, error: BaseException) -> None:
        """Records the failure and takes the filesystem out of the remaining runs."""
        bed = self.running.pop(label).bed
        self.columns[label]["errors"][step] = str(error)
        logs = self.args.out / f"{label}.log"
        logs.write_text("".join(f"--- {log.name}\n{testbed.tail(log)}\n" for log in sorted(bed.dir.glob("log/*"))))
        testbed.say(f"FAILED: {label}, {step}: {error} (see {logs})")
        bed.close()

    def start(self, beds: contextlib.ExitStack) -> None:
        for label, filesystem in list(self.running.items()):
            testbed.say(f"starting {label}")
            filesystem.create_bed(beds, DEADLINE_S)
            try:
                filesystem.start(self.args.size)
                filesystem.mount_first_node()
                self.columns[label].update(version=filesystem.version(), setup=filesystem.setup)
            except FAILURES as error:
                self.fail(label, "start", error)

    def run_group(self, label: str, group: str, names: list[str]) -> None:
        args, filesystem = self.args, self.running[label]
        bed, two_nodes = filesystem.bed, group in TWO_NODE_GROUPS
        if two_nodes:
            filesystem.mount("b")
        nodes = ["--b", bed.mountpoint("b")] if two_nodes else ["--remount-cmd", filesystem.remount_command()]
        testbed.run([sys.executable, args.fsbench, "run", "--label", label, "--out", bed.dir / "run.json",
                     "--only", ",".join(names), "--scale", args.scale.get(group, args.scale["default"]),
                     "--max-seconds", args.max_seconds, "--fio-seconds", args.fio_seconds,
                     "--a", bed.mountpoint("a"), *nodes], timeout=3600)
        add_run(self.columns[label], results.load(bed.dir / "run.json"))
        if two_nodes:
            filesystem.unmount("b")

    def repeat(self) -> None:
        """Each group runs on all filesystems before the next group starts, in alternating order."""
        durations: dict[str, float] = {}
        for repetition in range(self.args.repeat):
            for position, group in enumerate(GROUPS):
                if not (names := [workload.name for workload in self.args.workloads if workload.group == group]):
                    continue
                begin, limit = time.monotonic(), self.args.minutes
                if limit and repetition and begin + durations[group] > self.begin + 60 * limit:
                    testbed.say(f"--minutes leaves no time for run {repetition + 1} of {group}")
                    continue
                labels = [label for label, filesystem in self.running.items() if group in filesystem.groups]
                for label in labels[::-1] if (repetition + position) % 2 else labels:
                    testbed.say(f"run {repetition + 1} of {self.args.repeat}: {group} on {label}")
                    try:
                        self.run_group(label, group, names)
                    except FAILURES as error:
                        self.fail(label, group, error)
                    self.save()
                durations[group] = time.monotonic() - begin

    def save(self) -> None:
        self.document["seconds"] = round(time.monotonic() - self.begin)
        results.save(self.args.out / "results.json", self.document)
        for label, column in self.columns.items():
            results.save(self.args.out / f"{label}.json", column)
