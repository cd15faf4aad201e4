"""Benchmarks a local, FUSE or cluster filesystem that is already mounted.

`run` executes the workloads on MNT_A. With --b, a second mount of the same filesystem, it also runs the two-node
workloads. The JSON file is rewritten after each workload, so an interrupted run keeps its results.

Selection  --only and --skip take comma-separated names, groups or globs (see `list`). A workload creates missing
           input files before its clock starts, so any subset can run alone.
Size       --scale multiplies file counts and sizes. Scale 1 means 10,000 files, a tree of 20,000 files and a file of
           1 GiB. A loop stops after --max-seconds and reports its rate so far. A job measured in seconds always
           runs to its end.
Cold runs  fsbench runs sync and --remount-cmd, then drops the kernel's caches. A FUSE client needs --remount-cmd,
           because its daemon has caches of its own.
Coherence  The two-node workloads check what they read. Close-to-open consistency requires the checks of class
           `cto`; POSIX also requires those of class `strict`. A value that becomes correct later counts as a
           violation, with its delay.

Higher is better for ops/s, IOPS and MB/s (10^6 bytes), and lower for s, ms and us. The ratios of `compare` are
speeds: 2.00x is twice as fast as the base.

fsbench calls tar, find, du, grep, rm, sync, git and fio. Without git or fio it reports their workloads as skipped.
"""

import argparse
import pathlib
import sys

sys.path[0] = str(pathlib.Path(__file__).resolve().parents[1])  # `python3 bench/fsbench` put the package itself there
from fsbench import results, runner, tables  # noqa: E402
from fsbench.workloads import WORKLOADS  # noqa: E402


def list_workloads(_: argparse.Namespace) -> None:
    for workload in WORKLOADS:
        print(f"{workload.group:<5} {workload.name:<22} {workload.doc}{' [two nodes]' if workload.two else ''}")


def compare(args: argparse.Namespace) -> None:
    documents = [results.load(path) for path in args.files]
    base = next((document for document in documents if args.base in (None, document["label"])), None)
    if base is None:
        sys.exit(f"fsbench: no result labelled {args.base!r}")
    print(tables.comparison(documents, base, args.format, args.metrics.split(",") if args.metrics else None))


def merge(args: argparse.Namespace) -> None:
    base = results.load(args.base)
    for path in args.extra:
        later = results.load(path)
        if later["scale"] != base["scale"]:
            sys.exit(f"fsbench: {path} ran at another --scale")
        results.replace(base, later, pathlib.Path(path).name)
    results.save(args.base, base)


def add_run_options(run: argparse.ArgumentParser) -> None:
    run.add_argument("--label", required=True, help="name of this filesystem")
    run.add_argument("--a", required=True, metavar="MNT_A")
    run.add_argument("--b", metavar="MNT_B", help="second mount of the same filesystem")
    run.add_argument("--out", help="JSON file to write (default: fsbench-LABEL.json)")
    run.add_argument("--only", help="names, groups or globs, comma-separated")
    run.add_argument("--skip", help="names, groups or globs to leave out")
    run.add_argument("--scale", type=float, default=1.0)
    run.add_argument("--repeat", type=int, default=1, help="runs of each workload; the median is reported")
    run.add_argument("--max-seconds", type=float, default=20, help="limit of each timed loop (default: 20)")
    run.add_argument("--fio-seconds", type=float, default=5, help="length of each fio job (default: 5)")
    run.add_argument("--cmd-timeout", type=float, default=400, help="limit of each external command (default: 400)")
    run.add_argument("--remount-cmd", help="shell command that mounts MNT_A again")
    run.add_argument("--lock", help="flock this file during each workload, so that several runs take turns")
    run.add_argument("--note", default="", help="free text for the JSON file")
    run.add_argument("--keep", action="store_true", help="keep the work files")
    run.add_argument("--verbose", action="store_true", help="print the traceback of a failed workload")


def main() -> None:
    parser = argparse.ArgumentParser(prog="fsbench", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(dest="cmd", required=True)
    command = commands.add_parser("run", help="run the workloads")
    add_run_options(command)
    command.set_defaults(action=runner.run)
    command = commands.add_parser("compare", help="print a table of several results")
    command.add_argument("files", nargs="+")
    command.add_argument("--base", help="label to compare with (default: that of the first file)")
    command.add_argument("--metrics", help="only these, comma-separated")
    command.add_argument("--format", choices=("text", "md"), default="text")
    command.set_defaults(action=compare)
    command = commands.add_parser("merge", help="replace figures that were measured again")
    command.add_argument("base", help="the JSON file to change")
    command.add_argument("extra", nargs="+", help="JSON files of partial runs")
    command.set_defaults(action=merge)
    commands.add_parser("list", help="list the workloads").set_defaults(action=list_workloads)
    args = parser.parse_args()
    try:
        args.action(args)
    except (OSError, ValueError) as error:
        sys.exit(f"fsbench: {error}")


if __name__ == "__main__":
    main()
