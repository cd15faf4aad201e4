"""The command line of bench/compare.py, and the filesystems that it selects."""

import argparse
import os
import pathlib
import re
import shlex

import cpu_state
import testbed
from comparison.filesystems import Ceph, EtcFS, Ext4, Filesystem, Gluster, Memory, Moose
from fsbench.workloads import GROUPS, TWO_NODE_GROUPS, choose

FSBENCH = pathlib.Path(__file__).resolve().parents[1] / "fsbench"
PEERS = "ext4,etcfs,etcfs-in-place,gluster,moosefs,ceph,memory"


def positive(text: str) -> float:
    if not 0 < (value := float(text)) < float("inf"):
        raise argparse.ArgumentTypeError(f"{text} is not a positive number")
    return value


def scales(text: str) -> dict[str, float]:
    found = {"default": 1.0}
    for part in text.split(","):
        group, _, value = part.rpartition("=")
        if group and group not in GROUPS:
            raise argparse.ArgumentTypeError(f"{group!r} is not one of {', '.join(GROUPS)}")
        found[group or "default"] = positive(value)
    return found


def etcfs_column(text: str) -> tuple[str, EtcFS]:
    label, equals, arguments = text.partition("=")
    if not equals:
        raise ValueError(f"--etcfs: {text!r} is not LABEL=ARGS")
    if not re.fullmatch(r"[A-Za-z0-9][\w.+-]*", label) or label == "results":
        raise ValueError(f"--etcfs: {label!r} cannot be a label; use letters, digits and . _ + -")
    parser = argparse.ArgumentParser(prog=f"--etcfs {label}=", add_help=False, allow_abbrev=False)
    parser.add_argument("--bin", type=pathlib.Path, default=testbed.bin_dir())
    parser.add_argument("--overwrite", choices=("in-place", "redirect"))
    parser.add_argument("--groups", default=",".join(GROUPS))
    own, options = parser.parse_known_args(shlex.split(arguments))
    column = EtcFS(own.bin.resolve(), own.overwrite, options)
    column.groups = tuple(own.groups.split(","))
    if not set(column.groups) <= set(GROUPS):
        raise ValueError(f"--etcfs {label}: --groups takes only {', '.join(GROUPS)}")
    return label, column


def choose_columns(known: dict[str, Filesystem], labels: list[str], etcfs: list[str]) -> dict[str, Filesystem]:
    """`labels` are the values of --peers, and `etcfs` those of --etcfs."""
    for label, filesystem in map(etcfs_column, etcfs):
        if label in known:
            raise ValueError(f"--etcfs: the label {label} is taken")
        known[label] = filesystem
        labels.append(label)
    if unknown := [label for label in labels if label not in known]:
        raise ValueError(f"--peers: {unknown[0]!r} is not one of {', '.join(known)}")
    return {label: known[label] for label in labels}


def select(args: argparse.Namespace) -> dict[str, Filesystem]:
    programs = testbed.bin_dir().resolve()
    known: dict[str, Filesystem] = {
        "ext4": Ext4(), "etcfs": EtcFS(programs, args.overwrite, args.mount_option),
        "etcfs-in-place": EtcFS(programs, "in-place", args.mount_option), "gluster": Gluster(), "moosefs": Moose(),
        "ceph": Ceph(), "memory": Memory((args.floor or programs / "memory_fuse").resolve())}
    labels = (args.peers or ("etcfs" if args.two else PEERS)).split(",") + (["memory"] if args.floor else [])
    return choose_columns(known, labels, args.etcfs)


def parse(description: str | None) -> tuple[argparse.Namespace, dict[str, Filesystem]]:
    parser = argparse.ArgumentParser(prog="./dev bench", description=description)
    add = parser.add_argument
    add("--peers", help=f"columns; the first is the base of the ratios (default: {PEERS})")
    add("--etcfs", action="append", default=[], metavar="LABEL=ARGS",
        help="another EtcFS column (repeatable); ARGS: --bin DIR, --overwrite MODE, --groups LIST, options of etcfs")
    add("--only", help=f"groups ({', '.join(GROUPS)}), workloads or globs, comma-separated (default: all)")
    add("--skip", help="groups, workloads or globs to leave out")
    add("--two", action="store_true", help="short for --peers etcfs --only two,vis")
    add("--scale", type=scales, default="1", help="factor for counts and sizes, also per group: 0.1,data=0.5")
    add("--repeat", type=int, metavar="N", default=3, help="runs of each workload (default: 3)")
    add("--minutes", type=positive, help="leave out second and later runs of a group that would end after this time")
    add("--max-seconds", type=positive, default=20, help="limit of each timed loop (default: 20)")
    add("--fio-seconds", type=positive, default=5, help="length of each fio job (default: 5)")
    add("--size", default="20G", help="size of each sparse image file (default: 20G)")
    add("--out", type=pathlib.Path, help="directory for results (default: bench-results, or that of --redraw)")
    add("--redraw", type=pathlib.Path, metavar="JSON", help="only write tables and plots of this results.json")
    add("--overwrite", choices=("in-place", "redirect"), help="mkfs option of the column etcfs")
    add("--mount-option", action="append", default=[],
        help="argument for etcfs in the built-in columns, as in --mount-option=--power-saving (repeatable)")
    add("--floor", type=pathlib.Path, metavar="PATH", help="the program of the column memory")
    add("--fsbench", default=os.environ.get("FSBENCH") or str(FSBENCH), metavar="PATH",
        help="another fsbench (default: $FSBENCH, or bench/fsbench)")
    add("--list-packages", action="store_true", help="only print the Debian packages that the peers need")
    cpu_state.add_option(parser)
    args = parser.parse_args()
    args.out = args.out or (args.redraw.parent if args.redraw else pathlib.Path("bench-results"))
    try:
        if args.repeat < 1:
            raise ValueError("--repeat must be at least 1")
        if not os.path.exists(args.fsbench):
            raise ValueError(f"{args.fsbench}: no such file")
        if not re.fullmatch(r"\d+[KMG]?", args.size):
            raise ValueError(f"--size: {args.size!r} is not a size such as 20G")
        args.workloads = choose(args.only or (",".join(TWO_NODE_GROUPS) if args.two else None), args.skip, True)
        filesystems = {label: filesystem for label, filesystem in select(args).items()
                       if any(workload.group in filesystem.groups for workload in args.workloads)}
        if not filesystems:
            raise ValueError("none of the chosen peers runs any of the chosen workloads")
    except ValueError as error:
        parser.error(str(error))
    return args, filesystems
