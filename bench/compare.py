#!/usr/bin/env python3
"""Compares EtcFS with ext4, GlusterFS, MooseFS, CephFS and an in-memory FUSE filesystem. See bench/README.md."""

import contextlib
import os
import signal
import sys

import cpu_state
import testbed
from comparison import filesystems, measurement, options, report
from fsbench import results, runner, tables

# At least this much of ext4's speed (1 = ext4's) is the aim.
AIMS = {
    "create_empty": 0.4, "create_4k": 0.4, "mkdir": 0.4, "rename_same_dir": 0.4, "unlink": 0.4,
    "stat_warm": 0.8, "readdir_warm": 0.8, "stat_cold": 0.25, "readdir_stat_cold": 0.25, "find_cold": 0.25,
    "rm_rf": 0.25, "du_cold": 0.3, "du_warm": 0.3, "git_status_warm": 0.3,
    "untar": 0.4, "grep_cold": 0.4, "git_clone": 0.4,
    "fsync_create": 0.5, "fsync_create_mt4": 0.5, "append_fsync": 0.5, "sqlite_delete": 0.5, "sqlite_wal": 0.5,
    "seq_write_fsync": 0.9, "seq_read_cold": 0.9, "mmap_seq_read_cold": 0.9, "dsync_write_4k": 0.9,
    "rand_read_4k_direct_qd16": 0.7, "rand_write_4k_direct_qd16": 0.7, "buffered_write_4k": 0.2,
    "rand_read_4k_warm": 0.95, "mmap_rand_read_warm": 0.95, "seq_read_warm": 0.95,
}
REDIRECT_AIMS = {"dsync_write_4k": 0.35, "rand_write_4k_direct_qd16": 0.4, "sqlite_delete": 0.4, "sqlite_wal": 0.4}
TXN = r'grpc_server_handled_total\{.*grpc_code="OK",grpc_method="Txn"'


def table(ours, ext4, floor, aims):
    """Aims against what was reached, and the floor's ratio; returns the rows that miss."""
    print(f"\n{'workload':<20} {'unit':<6} {'ext4':>12} {'etcfs':>12} {'ratio':>7} {'floor':>7} "
          f"{'aim':>6}")
    missed = []
    for name, aim in aims.items():
        x, y = ext4.get(name), ours.get(name)
        ratio, least = results.speed(y, x), results.speed(floor.get(name), x)
        end = f"{'-' if least is None else f'{least:.2f}':>7} {aim:>6}"
        if ratio is None:
            print(f"{name:<20} {'-':<6} {'-':>12} {'-':>12} {'-':>7} {end}  not measured")
            continue
        note = "" if ratio >= aim else "  below"
        if note:
            missed.append(name)
        print(f"{name:<20} {x['unit']:<6} {x['value']:>12.6g} {y['value']:>12.6g} {ratio:>7.2f} "
              f"{end}{note}")
    return missed


def count_transactions(args, bed, out, point):
    """etcd transactions per entry of fsbench's tree, from etcd's own counter."""
    tree = bed.dir / "count-tree"
    files = max(10, int(20_000 * args.scale.get("tree", args.scale["default"])))
    for i in range(files // 10):
        d = tree / f"d{i}"
        d.mkdir(parents=True)
        for j in range(10):
            (d / f"f{j}").write_bytes(b"x" * 1500)
    tar = bed.dir / "count.tar"
    testbed.run(["tar", "-cf", tar, "-C", bed.dir, "count-tree"], timeout=300)
    before = bed.etcd_counter(TXN)
    testbed.run(["tar", "-xf", tar, "-C", point], timeout=600)
    testbed.run(["sync", "-f", point], timeout=300)
    used = bed.etcd_counter(TXN) - before
    line = f"etcd transactions per created file in untar: {used / files:.4f} ({used:.0f} for {files})"
    print(line)
    (out / "transactions.txt").write_text(line + "\n")
    testbed.run(["rm", "-rf", point / "count-tree"], timeout=600)


def measure(args, chosen):
    filesystems.isolate()
    signal.signal(signal.SIGTERM, runner.interrupt)
    run = measurement.Measurement(args, chosen)
    with cpu_state.hold(args) as idle_cpus, contextlib.ExitStack() as beds:
        run.document["machine"]["Idle CPUs"] = idle_cpus
        try:
            run.start(beds)
            run.repeat()
            if "etcfs" in run.running and "untar" in run.columns["etcfs"]["metrics"]:
                bed = chosen["etcfs"].bed
                count_transactions(args, bed, args.out, bed.mountpoint("a"))
        except (KeyboardInterrupt, *measurement.FAILURES) as error:
            for label in run.running:
                run.columns[label]["errors"]["interrupted"] = str(error) or "the results are incomplete"
        run.save()
    if args.two and "etcfs" in run.columns:
        results.save(args.out / "two.json", run.columns["etcfs"])
    return run.document


def publish(document, out):
    from comparison import plots  # needs matplotlib, which --help and --list-packages must not need
    text = report.markdown(document)
    (out / "results.md").write_text(text)
    plots.write(document, out)
    print(text)


def show_aims(args, metrics):
    aims = AIMS if args.overwrite == "in-place" else {**AIMS, **REDIRECT_AIMS}
    aims = {name: aim for name, aim in aims.items() if name in metrics.get("ext4", {})}
    if aims and "etcfs" in metrics:
        missed = table(metrics["etcfs"], metrics["ext4"], metrics.get("memory", {}), aims)
        print(f"\nbelow the aim: {', '.join(missed)}" if missed else "\nno measured workload is below its aim")


def main():
    args, chosen = options.parse(__doc__)
    if args.list_packages:
        print(*(package for filesystem in chosen.values() for package in filesystem.packages))
        return 0
    args.out.mkdir(parents=True, exist_ok=True)
    if args.redraw:
        if "columns" not in (document := results.load(args.redraw)):
            sys.exit(f"bench: {args.redraw} is the result of one filesystem; --redraw needs results.json")
        publish(document, args.out)
        print(f"tables and plots are in {args.out}")
        return 0
    if os.geteuid() != 0:
        sys.exit("bench: needs root (loop devices, mounts)")
    columns = (document := measure(args, chosen))["columns"]
    publish(document, args.out)
    show_aims(args, {column["label"]: column["metrics"] for column in columns})
    failures = [line for column in columns for line in tables.problems(column)]
    failures += [f"{column['label']}: coherence check {name}" for column in columns
                 if isinstance(chosen[column["label"]], filesystems.EtcFS)
                 for name, check in column["checks"].items() if check["violations"]]
    for failure in failures:
        print(f"bench: FAILED: {failure}", file=sys.stderr)
    print(f"results, tables and plots are in {args.out}")
    return 1 if failures else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except measurement.FAILURES as failure:
        sys.exit(f"bench: {failure}")
