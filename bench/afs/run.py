#!/usr/bin/python3
"""Times OpenAFS 1.8's servers on EtcFS and on local filesystems, each on a loop device. Needs root and a build.

step            OpenAFS                          native (etcfsctl, without OpenAFS)
mkfs            the filesystem's mkfs            mkfs
restore         vos restore                      volume restore
salvage         bos salvage                      fsck --volume
fsck            its check, while unmounted       fsck
backup          vos backup                       snapshot create; then volume clone
verify          vos dump equals the input        tar --compare
remove-backup   vos remove of the backup volume  volume remove --wait of the clone; then snapshot remove --wait
remove          vos remove                       volume remove --wait

The backup runs with cold caches after fsck. The verification is not timed, and warms the caches again. The worst-case
clone rate is the number of files divided by the slowest creation or removal of a backup or clone.
The results are rewritten after each step.
"""

import argparse
import importlib.util
import os
import pathlib
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable, Sequence

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path[0] = str(ROOT / "bench")  # this script is part of the package afs
import cpu_state  # noqa: E402
import testbed  # noqa: E402
from afs import partitions, report, steps, workload  # noqa: E402

FILESYSTEMS = (*partitions.LOCAL, "etcfs", "etcfs-localflocks", "native")
ALL_STEPS = (*steps.STEPS, "verify")


def list_of(choices: Sequence[str]) -> Callable[[str], list[str]]:
    def parse(text: str) -> list[str]:
        words = list(dict.fromkeys(word.strip() for word in text.split(",")))
        for word in words:
            if word not in choices:
                raise argparse.ArgumentTypeError(f"{word!r} is not one of {', '.join(choices)}")
        return words
    return parse


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="./dev bench afs", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=int, default=workload.FILES, help="files in the volume (%(default)s)")
    parser.add_argument("--filesystems", type=list_of(FILESYSTEMS), default=FILESYSTEMS, metavar="LIST",
                        help=f"default: {','.join(FILESYSTEMS)}")
    parser.add_argument("--steps", type=list_of(ALL_STEPS), default=ALL_STEPS, metavar="LIST",
                        help="default: all; mkfs and restore always run, and so does any step that another needs")
    parser.add_argument("--repeat", type=int, default=1, help="runs on each filesystem (%(default)s)")
    parser.add_argument("-o", "--mount-option", action="append", default=[], metavar="OPTION",
                        help="for every EtcFS mount; repeatable")
    parser.add_argument("--build", type=pathlib.Path, metavar="DIR", help="build directory with bin/etcfs (build)")
    parser.add_argument("--size", default="12G", help="size of each sparse image (%(default)s)")
    parser.add_argument("--out", type=pathlib.Path, default=ROOT / "bench-results", metavar="DIR",
                        help="receives afs.json, afs.md and afs.svg (bench-results)")
    cpu_state.add_option(parser)
    args = parser.parse_args()
    if not 0 < args.files <= workload.MAX_FILES:
        parser.error(f"--files must be from 1 to {workload.MAX_FILES}")
    if args.repeat < 1:
        parser.error("--repeat must be at least 1")
    if not re.fullmatch(r"[1-9]\d*[MG]", args.size):
        parser.error("--size must be a whole number with M or G")
    if args.build:
        os.environ["ETCFS_BIN"] = str(args.build.resolve() / "bin")
    if not (testbed.bin_dir() / "etcfs").is_file():
        parser.error(f"{testbed.bin_dir() / 'etcfs'}: no such file")
    if not all(map(shutil.which, ("bosserver", "bwrap", "etcd"))):
        parser.error("OpenAFS, bubblewrap or etcd is missing; ./dev bench afs installs them")
    if not importlib.util.find_spec("matplotlib"):
        parser.error("this Python lacks matplotlib; ./dev bench afs installs it for /usr/bin/python3")
    args.steps = {"mkfs", "restore", *args.steps}
    if {"backup", "remove"} <= args.steps or "remove-backup" in args.steps:
        args.steps |= {"backup", "remove-backup"}
    return args


def describe_setup(idle_cpus: str) -> dict[str, str]:
    models = re.findall(r"model name\s*: (.*)", pathlib.Path("/proc/cpuinfo").read_text())
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    return {"command": shlex.join(["./dev", "bench", "afs", *sys.argv[1:]]),
            "machine": f"{os.cpu_count()} CPUs ({(models or [os.uname().machine])[0]}), {memory / 2**30:.0f} GiB",
            "idle CPUs": idle_cpus,
            "kernel": os.uname().release,
            "EtcFS": testbed.run([testbed.bin_dir() / "etcfs", "--version"]).stdout.strip(),
            "OpenAFS": testbed.run(["dpkg-query", "-W", "-f=${Version}", "openafs-fileserver"]).stdout,
            "etcd": testbed.run(["etcd", "--version"]).stdout.splitlines()[0]}


def measure(name: str, args: argparse.Namespace, results: report.Results) -> None:
    def on_step(step: str) -> None:
        testbed.say(f"{name}: {step} {run.seconds[step]:.2f} s")
        report.write(results, args.out)

    run = steps.Run()
    results.runs.setdefault(name, []).append(run)
    with testbed.Testbed.temporary(deadline_s=3 * 3600, fs="bench") as bed:
        try:
            partition: partitions.Partition
            if name in partitions.LOCAL:
                partition = partitions.Local(bed, args.size, name)
            else:
                extra = ["localflocks"] if name == "etcfs-localflocks" else []
                partition = partitions.Etcfs(bed, args.size, args.mount_option + extra)
            session = steps.Session(bed, partition, args.files, args.steps, run, on_step)
            (steps.measure_native if name == "native" else steps.measure_openafs)(session)
        except (testbed.BedError, subprocess.SubprocessError, OSError) as error:
            run.error = str(error)
            testbed.say(f"{name} failed: {error}")
            testbed.show_logs(bed.dir)


def measure_all(args: argparse.Namespace, idle_cpus: str) -> int:
    testbed.isolate_mounts()
    args.out.mkdir(parents=True, exist_ok=True)
    results = report.Results(args.files, describe_setup(idle_cpus))
    for name in args.filesystems:
        if name in partitions.LOCAL and (reason := partitions.why_unavailable(name)):
            results.unavailable[name] = reason
            testbed.say(f"{name} will not be measured: {reason}")
    names = [name for name in args.filesystems if name not in results.unavailable]
    for repetition in range(args.repeat):
        for name in names[::-1] if repetition % 2 else names:
            measure(name, args, results)
            report.write_plot(results, args.out)
    report.write(results, args.out)
    print(report.markdown(results))
    testbed.say(f"the results are in {args.out}")
    return 1 if not names or any(run.error for runs in results.runs.values() for run in runs) else 0


def main() -> int:
    args = arguments()
    with cpu_state.hold(args) as idle_cpus:
        return measure_all(args, idle_cpus)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (testbed.BedError, OSError) as failure:
        sys.exit(f"bench afs: {failure}")
