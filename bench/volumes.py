#!/usr/bin/env python3
"""Measures volume operations on a large tree, beside their equivalents on ext4 in the same run.

The tree has 193,141 files with 1.88 GiB, 17 to a directory, with exponentially distributed sizes. Both filesystems are
on loop devices. Node a runs the commands, while a writer on node b records its slowest call. Needs root and a build.

A rollback is compared with the clone of the same run, both with and without a snapshot of the previous state.

With --meta, the script also runs fsbench's group meta outside any volume, and inside a volume
with a quota and ten snapshots. With --owner-limits, the tree gets a limit for its user and its group after the restore,
and meta runs in a volume without and in one with such limits.

With --schedules, it instead measures one round of hourly schedules on 1,000 volumes of ten files.
"""

import argparse
import contextlib
import json
import multiprocessing
import os
import pathlib
import random
import re
import statistics
import subprocess
import sys
import tarfile
import time
from collections.abc import Iterator
from multiprocessing.connection import Connection
from typing import Any

import testbed
import volume_schedules
from comparison.filesystems import mount_ext4
from comparison.options import FSBENCH
from fsbench.results import speed

FILES, FILES_PER_DIRECTORY, MEAN_BYTES, MAX_BYTES = 193_141, 17, 10_473, 65_000
TINY_MEAN_BYTES = 100
BLOCK, MIB = 4096, 1 << 20
WRITER_PAUSE_S = 0.01
SNAPSHOTS = 10
LIMITS = ("--size", "100G", "--inodes", "10000000")

# Operation: its equivalent on ext4 or EtcFS, and the highest ratio of their times that is the aim.
BASELINES = {
    "restore": ("tar x + sync", 1.5),
    "snapshot": ("cp -al", 1.0),
    "clone": ("cp -al", 2.0),
    "remove clone": ("rm -rf of links", 0.1),
    "remove snapshot": ("rm -rf of links", 0.1),
    "remove volume": ("rm -rf", 0.1),
    "rollback": ("clone (EtcFS)", 1.0),
    "rollback, discard": ("clone (EtcFS)", 1.0),
}
STALL_AIM_MS, MEMORY_AIM_MIB, META_AIM = 200, 512, 0.95

Figures = dict[str, float]
Command = list[str | pathlib.Path]


def write_archive(path: pathlib.Path, files: int, mean_bytes: int) -> int:
    """Returns the bytes in all files."""
    sizes, data, total = random.Random(7), os.urandom(MAX_BYTES), 0
    with path.open("wb") as archive:
        def add(name: str, kind: bytes, mode: int, size: int) -> None:
            member = tarfile.TarInfo(name)
            member.type, member.mode, member.size, member.mtime = kind, mode, size, 1_100_000_000
            archive.write(member.tobuf(tarfile.USTAR_FORMAT) + data[:size] + bytes(-size % tarfile.BLOCKSIZE))

        for number in range(files):
            directory = f"d{number // FILES_PER_DIRECTORY:05}"
            if number % FILES_PER_DIRECTORY == 0:
                add(directory, tarfile.DIRTYPE, 0o755, 0)
            size = min(MAX_BYTES, int(sizes.expovariate(1 / mean_bytes)))
            add(f"{directory}/file_{number:06}.c", tarfile.REGTYPE, 0o644, size)
            total += size
        archive.write(bytes(2 * tarfile.BLOCKSIZE))
    testbed.syncfs(path)
    return total


def timed(command: Command, stdin: pathlib.Path = pathlib.Path(os.devnull)) -> Figures:
    with stdin.open("rb") as source:
        begin = time.monotonic()
        process = subprocess.Popen(command, stdin=source, stdout=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode != 0:
        raise subprocess.CalledProcessError(process.returncode, command)
    return {"seconds": time.monotonic() - begin, "command_mib": usage.ru_maxrss / 1024}


def measure_ext4(top: pathlib.Path, archive: pathlib.Path) -> Figures:
    tree, links = top / "tree", top / "links"
    tree.mkdir()
    commands: dict[str, Command] = {
        "tar x + sync": ["sh", "-c", 'tar -xf "$0" -C "$1" && sync -f "$1"', archive, tree],
        "cp -al": ["cp", "-al", tree, links],
        "rm -rf of links": ["rm", "-rf", links],
        "rm -rf": ["rm", "-rf", tree],
    }
    seconds = {}
    for name, command in commands.items():
        seconds[name] = timed(command)["seconds"]
        testbed.syncfs(top)
    return seconds


def write_steadily(directory: pathlib.Path, parent: Connection) -> None:
    """Overwrites, syncs, creates and deletes until the parent sends a message. Replies with the slowest calls."""
    slowest = {"stall_ms": 0.0, "fsync_ms": 0.0}

    @contextlib.contextmanager
    def clocked(figure: str) -> Iterator[None]:
        begin = time.monotonic()
        yield
        slowest[figure] = max(slowest[figure], (time.monotonic() - begin) * 1000)

    data = os.urandom(BLOCK)
    fd = os.open(directory / "overwritten", os.O_WRONLY | os.O_CREAT)
    os.write(fd, data * 256)
    os.fsync(fd)
    parent.send("ready")
    while not parent.poll(WRITER_PAUSE_S):
        with clocked("stall_ms"):
            os.pwrite(fd, data, random.randrange(256) * BLOCK)
        with clocked("stall_ms"):
            (directory / "created").write_bytes(data)
        with clocked("fsync_ms"):
            os.fsync(fd)
        with clocked("stall_ms"):
            (directory / "created").unlink()
    os.close(fd)
    parent.send(slowest)


class Cluster:
    def __init__(self, bed: testbed.Testbed) -> None:
        self.bed = bed
        self.a: pathlib.Path = bed.mount("a")
        self.b: pathlib.Path = bed.mount("b")
        self.etcfsctl: pathlib.Path = testbed.bin_dir() / "etcfsctl"

    def report(self, *words: str | pathlib.Path) -> Any:
        return json.loads(subprocess.check_output([self.etcfsctl, *words, "--json"]))

    @contextlib.contextmanager
    def observed(self, writer_directory: str) -> Iterator[Figures]:
        """Adds the writer's slowest calls and the daemons' peak memory to the figures that it yields."""
        daemons = [pathlib.Path(f"/proc/{self.bed.serving(node)}") for node in "ab"]
        for daemon in daemons:
            (daemon / "clear_refs").write_text("5")  # resets VmHWM
        (self.b / writer_directory).mkdir(exist_ok=True)
        ours, theirs = multiprocessing.Pipe()
        writer = multiprocessing.Process(target=write_steadily, args=(self.b / writer_directory, theirs), daemon=True)
        writer.start()
        theirs.close()
        ours.recv()
        figures: Figures = {}
        yield figures
        ours.send("stop")
        figures.update(ours.recv())
        writer.join()
        peaks = [re.findall(r"VmHWM:\s*(\d+)", (daemon / "status").read_text())[0] for daemon in daemons]
        figures["daemon_mib"] = max(map(int, peaks)) / 1024

    def operation(self, writer_directory: str, *words: str | pathlib.Path,
                  stdin: pathlib.Path = pathlib.Path(os.devnull)) -> Figures:
        print("etcfsctl", *words, file=sys.stderr, flush=True)
        with self.observed(writer_directory) as figures:
            figures.update(timed([self.etcfsctl, *words], stdin))
            if words[1] in ("remove", "rollback"):
                begin = time.monotonic()
                testbed.wait_for("the removal", lambda: not self.removal_is_running(), 6 * 3600, 0.1)
                figures["background_s"] = time.monotonic() - begin
        return figures

    def removal_is_running(self) -> bool:
        return (any(volume["removing"] for volume in self.report("volume", "list", self.a)["volumes"])
                or any(snapshot["removed"] for snapshot in self.report("snapshot", "list", self.a)["snapshots"]))


def measure_volumes(cluster: Cluster, archive: pathlib.Path, inodes: int, owner_limits: bool) -> dict[str, Figures]:
    top, outside, inside = cluster.a, "writer", "tree/writer"
    with cluster.observed(outside) as idle:
        time.sleep(2)
    rows = {"idle": idle, "restore": cluster.operation(outside, "volume", "restore", top, "tree", stdin=archive)}
    restored = cluster.report("volume", "list", top, "tree")["volumes"][0]["used_inodes"]
    if restored != inodes:
        sys.exit(f"volumes: the restored volume has {restored} inodes instead of {inodes}")
    if owner_limits:
        rows["scanning report"] = cluster.operation(inside, "quota", "report", top / "tree")
        rows["first limit"] = cluster.operation(inside, "quota", "set", top / "tree", "--user", "0", *LIMITS)
        rows["next limit"] = cluster.operation(inside, "quota", "set", top / "tree", "--group", "0", *LIMITS)
        rows["report"] = cluster.operation(inside, "quota", "report", top / "tree")
    rows["snapshot"] = cluster.operation(inside, "snapshot", "create", top / "tree", "s")
    rows["clone"] = cluster.operation(inside, "volume", "clone", top / "tree/.snapshots/s", "clone")
    rows["remove clone"] = cluster.operation(inside, "volume", "remove", top, "clone", "--yes")
    rows["remove snapshot"] = cluster.operation(inside, "snapshot", "remove", top / "tree", "s")
    cluster.report("snapshot", "create", top / "tree", "s")
    rows["rollback"] = cluster.operation(outside, "volume", "rollback", top / "tree", "s", "--keep-as", "kept")
    rows["rollback, discard"] = cluster.operation(outside, "volume", "rollback", top / "tree", "s", "--discard",
                                                  "--yes")
    rows["flatten"] = cluster.operation(inside, "volume", "flatten", top / "tree")
    for name in "s", "kept":
        cluster.report("snapshot", "remove", top / "tree", name, "--wait")
    rows["remove volume"] = cluster.operation(outside, "volume", "remove", top, "tree", "--yes")
    return rows


def prepare_places(cluster: Cluster, owner_limits: bool) -> dict[str, pathlib.Path]:
    places = {"outside": cluster.a / "plain", "inside": cluster.a / "limited"}
    cluster.report("volume", "create", places["inside"], *LIMITS)
    if owner_limits:
        cluster.report("volume", "create", places["outside"], *LIMITS)
        cluster.report("quota", "set", places["inside"], "--user", "0", "--group", "0", *LIMITS)
        return places
    places["outside"].mkdir()
    for number in range(SNAPSHOTS):
        for place in places.values():
            (place / "changing").write_bytes(os.urandom(MIB))
        cluster.report("snapshot", "create", places["inside"], f"s{number}")
    return places


def measure_meta(cluster: Cluster, args: argparse.Namespace) -> Figures:
    """Returns each workload's speed inside the volume relative to outside, from the medians of alternating runs."""
    bed, places = cluster.bed, prepare_places(cluster, args.owner_limits)
    remount = bed.remount_command("a")
    runs: dict[str, list[Any]] = {label: [] for label in places}
    for run in range(args.repeat):
        for label in sorted(places, reverse=run % 2 == 1):
            out = bed.dir / "fsbench.json"
            subprocess.run([sys.executable, args.fsbench, "run", "--label", label, "--out", out, "--only", "meta",
                            "--repeat", "1", "--scale", str(min(args.scale, 1)), "--a", places[label],
                            "--remount-cmd", remount], stdout=sys.stderr, check=True)
            result = json.loads(out.read_text())
            if result.get("errors"):
                sys.exit(f"volumes: fsbench failed: {result['errors']}")
            runs[label].append(result["metrics"])

    def median(label: str, name: str) -> dict[str, Any]:
        return {"value": statistics.median(run[name]["value"] for run in runs[label]),
                "better": runs[label][0][name]["better"]}

    speeds = {name: speed(median("inside", name), median("outside", name)) for name in runs["inside"][0]}
    return {name: ratio for name, ratio in speeds.items() if ratio is not None}


def missed_aims(name: str, row: Figures) -> list[str]:
    limits = {"ratio": BASELINES[name][1], "stall_ms": STALL_AIM_MS, "fsync_ms": STALL_AIM_MS,
              "daemon_mib": MEMORY_AIM_MIB, "command_mib": MEMORY_AIM_MIB}
    return [f"{name}: {figure}" for figure, limit in limits.items() if row[figure] > limit]


def show(result: dict[str, Any]) -> None:
    print(f"{result['files']:,} files, {result['bytes'] / (1 << 30):.2f} GiB, --overwrite {result['overwrite']}")
    columns = {"seconds": ".3f", "ext4_s": ".3f", "ratio": ".2f", "aim": ".1f", "background_s": ".1f",
               "stall_ms": ".0f", "fsync_ms": ".0f", "daemon_mib": ".0f", "command_mib": ".0f"}
    print(f"{'operation':<19}{'on ext4':<16}" + "".join(f"  {column:>7}" for column in columns))
    for name, row in result["operations"].items():
        cells = (f"  {format(row[column], style) if column in row else '':>{max(7, len(column))}}"
                 for column, style in columns.items())
        print(f"{name:<19}{BASELINES[name][0] if name in BASELINES else '':<16}" + "".join(cells))
    if "meta" in result:
        print("\nSpeed in a volume that limits the user and the group, relative to one that does not:"
              if result["owner_limits"] else
              f"\nSpeed inside a volume with a quota and {SNAPSHOTS} snapshots, relative to outside:")
        for name, ratio in {**result["meta"], "geometric mean": result["meta_mean"]}.items():
            print(f"{name:<26}{ratio:.2f}")
    print("\n" + (f"Missed aims: {', '.join(result['missed'])}" if result["missed"] else "All aims are reached."))


def measure(bed: testbed.Testbed, args: argparse.Namespace) -> dict[str, Any]:
    files = max(1, round(FILES * args.scale))
    archive = bed.dir / "tree.tar"
    total = write_archive(archive, files, MEAN_BYTES if args.scale <= 1 else TINY_MEAN_BYTES)
    device_size = f"{4 + (files * 24 * 1024 >> 30)}G"  # ext4 has one inode per 16 KiB; the images are sparse
    _, ext4 = mount_ext4(bed, device_size)
    baselines = measure_ext4(ext4, archive)
    testbed.run(["umount", ext4])
    testbed.run(["losetup", "-d", *testbed.loops_under(bed.dir)])
    (bed.dir / "ext4.img").unlink()

    bed.etcd_args = ("--quota-backend-bytes", str(8 << 30))
    bed.start_etcd()
    bed.make_device(device_size)
    bed.mkfs("--overwrite", args.overwrite)
    cluster = Cluster(bed)
    rows = measure_volumes(cluster, archive, 1 + files + -(-files // FILES_PER_DIRECTORY), args.owner_limits)
    baselines["clone (EtcFS)"] = rows["clone"]["seconds"]
    missed = []
    for name, (baseline, aim) in BASELINES.items():
        rows[name].update(ext4_s=baselines[baseline], ratio=rows[name]["seconds"] / baselines[baseline], aim=aim)
        missed += missed_aims(name, rows[name])
    result = {"files": files, "bytes": total, "overwrite": args.overwrite, "operations": rows, "missed": missed,
              "owner_limits": args.owner_limits}
    if args.fsbench:
        speeds = measure_meta(cluster, args)
        mean = statistics.geometric_mean(speeds.values())
        result.update(meta=speeds, meta_mean=mean)
        if mean < META_AIM:
            missed.append("meta")
    return result


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scale", type=float, default=1,
                        help=f"factor for the number of files; above 1 they have {TINY_MEAN_BYTES} bytes on average")
    parser.add_argument("--overwrite", default="redirect", choices=("redirect", "in-place"), help="as of mkfs")
    parser.add_argument("--fsbench", default=os.environ.get("FSBENCH"), metavar="PATH",
                        help="like --meta, with another fsbench (default: $FSBENCH)")
    parser.add_argument("--meta", action="store_const", const=FSBENCH, dest="fsbench", help="also run fsbench's meta")
    parser.add_argument("--owner-limits", action="store_true", help="measure user and group quotas; implies --meta")
    parser.add_argument("--repeat", type=int, choices=range(1, 100), metavar="N", default=5,
                        help="runs of fsbench in each place (default: 5)")
    parser.add_argument("--schedules", action="store_true", help="measure a round of snapshot schedules instead")
    parser.add_argument("--keep", type=int, choices=range(1, 1001), metavar="N", default=3,
                        help="hourly snapshots of each volume with --schedules (default: 3)")
    parser.add_argument("--json", type=pathlib.Path, metavar="FILE", help="also write the results here")
    args = parser.parse_args()
    if args.owner_limits and not args.fsbench:
        args.fsbench = FSBENCH
    if not 0 < args.scale <= 100:
        parser.error("--scale must be above 0 and at most 100")
    if args.fsbench and not os.path.exists(args.fsbench):
        parser.error(f"{args.fsbench}: no such file")
    return args


def main() -> None:
    args = arguments()
    with testbed.Testbed.temporary(deadline_s=6 * 3600, fs="bench") as bed:
        try:
            if args.schedules:
                result = volume_schedules.measure(bed, Cluster, args.scale, args.keep, args.overwrite)
            else:
                result = measure(bed, args)
        except (subprocess.SubprocessError, EOFError):
            testbed.show_logs(bed.dir)
            raise
    (volume_schedules.show if args.schedules else show)(result)
    if args.json:
        args.json.write_text(json.dumps(result, indent=1) + "\n")


if __name__ == "__main__":
    try:
        main()
    except (testbed.BedError, subprocess.SubprocessError) as error:
        sys.exit(f"volumes: {error}")
