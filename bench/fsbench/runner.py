"""The `run` command: executes the chosen workloads and keeps the JSON file current."""

import argparse
import contextlib
import fcntl
import functools
import os
import platform
import signal
import sys
import time
import traceback
from collections.abc import Iterator

from fsbench import VERSION, results
from fsbench.context import Context, Skip
from fsbench.timing import CLOCK
from fsbench.workloads import Workload, choose

CALIBRATION_PERIOD_S = 10


def timestamp() -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S%z")


def mount_info(path: str) -> dict[str, str]:
    best = ("", "?", "?", "?")
    real = os.path.realpath(path)
    with open("/proc/mounts", errors="replace") as mounts:
        for line in mounts:
            device, point, kind, options = line.split()[:4]
            if (real == point or real.startswith(point.rstrip("/") + "/")) and len(point) >= len(best[0]):
                best = (point, device, kind, options)
    return {"device": best[1], "fstype": best[2], "options": best[3]}


def busy_cpu_seconds() -> float:
    """Counts the whole machine, so that daemons and servers are included."""
    with open("/proc/stat") as file:
        ticks = [int(field) for field in file.readline().split()[1:9]]
    return (sum(ticks) - ticks[3] - ticks[4]) / os.sysconf("SC_CLK_TCK")


@functools.lru_cache(maxsize=1)
def calibrate(period: int) -> float:
    """Times a fixed computation once per period. An unusual time shows that other load disturbed the run."""
    begin = CLOCK()
    total = 0
    for i in range(2000000):
        total += i & 7
    return round(CLOCK() - begin, 4)


@contextlib.contextmanager
def locked(path: str | None) -> Iterator[float]:
    """Holds an flock on `path`, if there is one, and yields the time spent waiting for it."""
    if not path:
        yield 0.0
        return
    fd = os.open(path, os.O_CREAT | os.O_RDWR, 0o666)
    try:
        begin = CLOCK()
        fcntl.flock(fd, fcntl.LOCK_EX)
        yield CLOCK() - begin
    finally:
        os.close(fd)
    time.sleep(0.05)  # flock is not fair, so give a waiting run time to take it


def run_once(c: Context, workload: Workload, document: results.Document) -> bool:
    """Records a failure in the document, so that the remaining workloads can still run."""
    with locked(c.args.lock) as waited:
        calibration = calibrate(int(CLOCK() // CALIBRATION_PERIOD_S))
        busy, begin = busy_cpu_seconds(), CLOCK()
        status = "ok"
        try:
            workload.run(c)
        except Skip as reason:
            status = f"skipped: {reason}"
            document["skipped"][workload.name] = str(reason)
        except Exception as error:
            status = document["errors"][workload.name] = f"ERROR {type(error).__name__}: {error}"
            if c.args.verbose:
                traceback.print_exc()
        document["workloads"][workload.name] = {
            "wall_s": round(CLOCK() - begin, 3), "calib_s": calibration, "cpu_s": round(busy_cpu_seconds() - busy, 2),
            "lock_wait_s": round(waited, 2), "status": status}
    return status == "ok"


def new_document(c: Context) -> results.Document:
    args = c.args
    return {"fsbench": VERSION, "label": args.label, "argv": sys.argv[1:], "started": timestamp(), "scale": args.scale,
            "note": args.note,
            "host": {"kernel": platform.release(), "cpus": os.cpu_count(), "python": platform.python_version()},
            "mount_a": mount_info(args.a), "mount_b": mount_info(args.b) if args.b else None,
            "metrics": c.metrics, "checks": c.checks, "errors": {}, "skipped": {}, "workloads": {},
            "wipe_failures": c.wipe_failures}


def print_summary(document: results.Document, out: str) -> None:
    failed = {name: check for name, check in document["checks"].items() if check["violations"]}
    print(f"{document['label']}: {len(document['metrics'])} figures, {len(document['errors'])} errors, "
          f"{len(failed)} kinds of violation -> {out}")
    for name, check in sorted(failed.items()):
        print(f"  VIOLATION {name:<30} ({check['class']}) {check['violations']} of {check['checks']}; "
              f"e.g. {check['examples'][0]}")


def interrupt(number: int, _: object) -> None:
    raise KeyboardInterrupt(f"signal {number}")


def run(args: argparse.Namespace) -> None:
    for mount in (args.a, args.b):
        if mount is not None and not os.path.isdir(mount):
            raise ValueError(f"{mount} is not a directory")
    if args.repeat < 1:
        raise ValueError("--repeat must be at least 1")
    chosen = choose(args.only, args.skip, bool(args.b))
    c = Context(args)
    out = args.out or f"fsbench-{args.label}.json"
    document = new_document(c)
    signal.signal(signal.SIGTERM, interrupt)
    c.wipe(c.a, strict=True)
    os.makedirs(c.a)
    try:
        for position, workload in enumerate(chosen, 1):
            for _ in range(args.repeat):
                if not run_once(c, workload, document):
                    break
            results.compute_medians(document)
            results.save(out, document)
            last = document["workloads"][workload.name]
            print(f"[{position:2}/{len(chosen)}] {workload.name:<22} {last['wall_s']:7.1f}s  {last['status'][:90]}",
                  flush=True)
    except KeyboardInterrupt as cause:
        document["interrupted"] = str(cause) or "interrupt"
        print("interrupted", file=sys.stderr)
    finally:
        document["finished"] = timestamp()
        results.compute_medians(document)
        results.save(out, document)
        if not args.keep:
            with contextlib.suppress(Exception):
                c.wipe(c.a)
    print_summary(document, out)
