#!/usr/bin/env python3
"""Measures synced overwrites on ext4 and on EtcFS volumes of both overwrite modes, each on a loop device. Needs root.

1. pgbench's default transaction against PostgreSQL, which listens only on a Unix socket.
2. A random 4 KiB write and fsync in a 256 MiB file, after more and more random overwrites have fragmented it.

Bytes are those of all gRPC requests that etcd received, heartbeats included. The results are rewritten after each
filesystem.
"""

import argparse
import contextlib
import json
import os
import pathlib
import pwd
import random
import re
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from typing import Any

import cpu_state
import testbed
from comparison.filesystems import mount_ext4, mount_volume

FILESYSTEMS = ("ext4", "redirect", "in-place")
BLOCK = 4096
FILE_BLOCKS = 65_536
OVERWRITES = (0, 1_000, 10_000, 50_000)  # before each measurement of part 2
Row = dict[str, Any]


def positive(text: str) -> int:
    if not text.isdecimal() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"{text!r} is not a positive number")
    return int(text)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="./dev bench pgbench", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--filesystems", nargs="+", choices=FILESYSTEMS, default=FILESYSTEMS, help="default: all")
    parser.add_argument("--scale", type=positive, default=10, help="pgbench's scale factor (%(default)s)")
    parser.add_argument("--clients", type=positive, nargs="+", default=[1, 8], help="one run for each (1 8)")
    parser.add_argument("--seconds", type=positive, default=12, help="of each pgbench run (%(default)s)")
    parser.add_argument("--writes", type=positive, default=500, help="synced writes in each measurement (%(default)s)")
    parser.add_argument("--output", type=pathlib.Path, default=testbed.REPO / "build" / "bench", metavar="DIR",
                        help="for pgbench.json and pgbench.md (build/bench)")
    cpu_state.add_option(parser)
    return parser.parse_args()


def postgres_programs() -> pathlib.Path:
    found = sorted(pathlib.Path("/usr/lib/postgresql").glob("*/bin/pgbench"), key=lambda path: float(path.parts[-3]))
    if not found:
        raise testbed.BedError("PostgreSQL is not installed: run ./dev bench pgbench")
    return found[-1].parent


def mount(bed: testbed.Testbed, filesystem: str, scale: int) -> pathlib.Path:
    size = f"{4 + scale // 20}G"
    if filesystem == "ext4":
        return mount_ext4(bed, size, "a")[1]
    return mount_volume(bed, size, filesystem)


def etcd_bytes(bed: testbed.Testbed) -> float:
    return float(bed.etcd_counter("etcd_network_client_grpc_received_bytes_total"))


@contextlib.contextmanager
def postgres(bed: testbed.Testbed, data: pathlib.Path) -> Iterator[list[str]]:
    """Runs a server with default settings, and yields the pgbench command that reaches it."""
    programs, user, sockets = postgres_programs(), pwd.getpwnam("nobody"), bed.dir / "sockets"
    for directory in (data, sockets):
        directory.mkdir(mode=0o700)
        os.chown(directory, user.pw_uid, user.pw_gid)
    as_user = {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": [], "cwd": "/", "env": {"LC_ALL": "C"}}
    testbed.run([programs / "initdb", "--auth=trust", "--username=bench", "--no-sync", data], 600, **as_user)
    server = bed.spawn("postgres", [programs / "postgres", "-D", data, "-h", "", "-k", sockets], **as_user)
    address = ["-h", str(sockets), "-p", "5432", "-U", "bench"]
    try:
        ready = testbed.poll(lambda: server.poll() is not None or testbed.run(
            [programs / "pg_isready", *address], check=False, env={}).returncode == 0, 60, 0.1)
        if not ready or server.poll() is not None:
            raise testbed.BedError(f"PostgreSQL does not start\n{testbed.tail(bed.log('postgres'))}")
        yield [str(programs / "pgbench"), *address, "postgres"]
    finally:
        server.terminate()
        server.wait(600)


def figure(output: str, label: str) -> float:
    match = re.search(rf"^{label}(?::| =) ([\d.]+)", output, re.MULTILINE)
    if not match:
        raise testbed.BedError(f"pgbench did not report {label!r}\n{output}")
    return float(match.group(1))


def run_pgbench(bed: testbed.Testbed, top: pathlib.Path, args: argparse.Namespace) -> Iterator[Row]:
    with postgres(bed, top / "postgres") as pgbench:
        testbed.run([*pgbench, "--initialize", "--quiet", f"--scale={args.scale}"], 120 + 10 * args.scale, env={})
        for clients in args.clients:
            testbed.syncfs(top)
            before = etcd_bytes(bed)
            output = testbed.run([*pgbench, "--no-vacuum", f"--client={clients}", f"--time={args.seconds}"],
                                 args.seconds + 120, env={}).stdout
            testbed.syncfs(top)
            transactions = figure(output, "number of transactions actually processed")
            yield {"clients": clients, "tps": round(figure(output, "tps")),
                   "latency_ms": figure(output, "latency average"),
                   "etcd_bytes": round((etcd_bytes(bed) - before) / transactions) if bed.ports else None}


def run_synced_writes(bed: testbed.Testbed, top: pathlib.Path, writes: int) -> Iterator[Row]:
    chance = random.Random(1)
    data = chance.randbytes(BLOCK)
    with open(top / "file", "wb", buffering=0) as file:
        for _ in range(FILE_BLOCKS // 256):
            file.write(data * 256)
        for done, overwrites in zip((0, *OVERWRITES), OVERWRITES):
            os.fsync(file)
            for _ in range(overwrites - done):
                os.pwrite(file.fileno(), data, chance.randrange(FILE_BLOCKS) * BLOCK)
            os.fsync(file)
            extents = bed.ctl("extents", f"/{top.name}/file").stdout.count("written") if bed.ports else None
            before, seconds = etcd_bytes(bed), []
            for _ in range(writes):
                start = time.perf_counter()
                os.pwrite(file.fileno(), data, chance.randrange(FILE_BLOCKS) * BLOCK)
                os.fsync(file)
                seconds.append(time.perf_counter() - start)
            yield {"overwrites": overwrites, "extents": extents,
                   "median_ms": round(statistics.median(seconds) * 1000, 3),
                   "etcd_bytes": round((etcd_bytes(bed) - before) / writes) if bed.ports else None}


def table(headings: list[str], rows: list[Row]) -> str:
    cells = [["-" if value is None else value if isinstance(value, str) else f"{value:,}" for value in row.values()]
             for row in rows]
    return "".join(f"| {' | '.join(line)} |\n" for line in (headings, ["---"] * len(headings), *cells))


def markdown(results: dict[str, Any]) -> str:
    return "\n".join((
        table(["Filesystem", "Clients", "TPS", "Mean latency, ms", "Bytes to etcd per transaction"],
              results["pgbench"]),
        table(["Filesystem", "Earlier overwrites", "Extents", "Median write + fsync, ms", "Bytes to etcd per write"],
              results["synced_writes"])))


def measure_all(args: argparse.Namespace, idle_cpus: str) -> None:
    args.output.mkdir(parents=True, exist_ok=True)
    version = testbed.run([postgres_programs() / "postgres", "--version"]).stdout.strip()
    results: dict[str, Any] = {"postgres": version, "scale": args.scale, "seconds": args.seconds,
                               "idle_cpus": idle_cpus, "pgbench": [], "synced_writes": []}
    testbed.isolate_mounts()
    for filesystem in args.filesystems:
        testbed.say(filesystem)
        label = {"filesystem": filesystem if filesystem == "ext4" else f"EtcFS, {filesystem}"}
        with testbed.Testbed.temporary(1800 + 10 * args.scale + args.seconds * len(args.clients)) as bed:
            top = mount(bed, filesystem, args.scale)
            results["pgbench"] += [label | row for row in run_pgbench(bed, top, args)]
            results["synced_writes"] += [label | row for row in run_synced_writes(bed, top, args.writes)]
            if bed.ports:
                bed.umount("a")
                bed.ctl("check")
        (args.output / "pgbench.json").write_text(json.dumps(results, indent=2) + "\n")
        (args.output / "pgbench.md").write_text(markdown(results))
    print(markdown(results), end="")


def main() -> None:
    args = arguments()
    with cpu_state.hold(args) as idle_cpus:
        measure_all(args, idle_cpus)


if __name__ == "__main__":
    try:
        main()
    except (testbed.BedError, OSError, subprocess.SubprocessError) as error:
        sys.exit(f"pgbench.py: {error}")
