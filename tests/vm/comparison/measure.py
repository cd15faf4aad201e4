"""The measurements. Each one is a round over all filesystems, and reports its figures through `record`."""

import contextlib
import io
import os
import tarfile
import time
from typing import Callable

from rig.host import TOP, Failure

from . import probes
from .bed import Bed
from .systems import ETCFS, EXT4, GFS2, NFS, PART, SHARED, System

Record = Callable[[System, str, float, str], None]  # The filesystem, a figure's name, its value and its unit.
WORKLOADS = ("create_empty", "untar", "append_fsync", "seq_write,seq_read")
FIGURES = ("create_empty", "untar_sync", "append_fsync", "seq_write_fsync", "seq_read_cold")
SCALE = 0.02  # 200 creates, 400 files in the archive, 40 appends, 20 MiB.
LOOP_SECONDS = 2
PATIENCE = 400


def copy_fsbench(bed: Bed) -> None:
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        tar.add(TOP / "bench/fsbench", "fsbench")
    bed.a.put("/run/fsbench.tar", archive.getvalue())
    bed.a.run("mkdir -p /run/bench; tar -xf /run/fsbench.tar -C /run/bench")


def speed(bed: Bed, number: int, record: Record) -> None:
    """Runs each workload on all filesystems before the next workload, so that they meet a similar host load."""
    with bed.a.process() as process:
        for index, names in enumerate(WORKLOADS):
            for system in (EXT4, *SHARED):
                metrics = process(probes.fsbench, f"{system.path}/speed{number}-{index}", names, SCALE, LOOP_SECONDS,
                                  timeout=PATIENCE)
                for name in FIGURES:
                    if name in metrics:
                        record(system, name, metrics[name]["runs"][0], metrics[name]["unit"])
    for system in SHARED:
        record(system, "both_create_same_dir", create_on_both(bed, f"{system.path}/both{number}"), "ops/s")


def create_on_both(bed: Bed, directory: str) -> float:
    with bed.a.process() as a, bed.b.process() as b:
        a(os.mkdir, directory)
        for process in (a, b):
            process(probes.create_files, directory, 0)  # Loads the module.
        begin = time.monotonic()
        a.start(probes.create_files, f"{directory}/a", LOOP_SECONDS)
        b.start(probes.create_files, f"{directory}/b", LOOP_SECONDS)
        created: int = a.result() + b.result()
        seconds = time.monotonic() - begin
        if (listed := len(a(os.listdir, directory))) != created:
            raise Failure(f"{directory} lists {listed} of {created} files")
    return created / seconds


def join_and_leave(bed: Bed, number: int, record: Record) -> None:
    """Node b stops and starts the filesystem and its cluster stack while node a writes. `quiet` is the control."""
    def join(system: System) -> None:
        bed.join(system)
        bed.b.run(f"echo joined >{system.path}/joined{number}")

    events: dict[str, Callable[[System], None]] = {"quiet": lambda _: time.sleep(2), "leave": bed.leave, "join": join}
    for system in SHARED:
        with bed.a.process() as writers:
            for name, event in events.items():
                writers(probes.start_writers, f"{system.path}/writers", 0.02)
                event(system)
                time.sleep(1)
                record(system, f"stall_{name}", max(writers(probes.stop_writers, timeout=PATIENCE).values()), "s")


def power_off(bed: Bed, number: int, record: Record) -> None:
    """Node b loses power while it writes two files on each filesystem, one of them under flock."""
    if not bed.b.running():
        bed.bring_back_b()
    synced = os.urandom(probes.BLOCK)
    files = {(system.name, lock): f"{system.path}/victim{number}/{lock:d}"
             for system in SHARED for lock in (False, True)}
    with contextlib.ExitStack() as stack:
        victim = stack.enter_context(contextlib.closing(bed.b.process()))
        survivors = {key: stack.enter_context(bed.a.process()) for key in files}
        writers = {system.name: stack.enter_context(bed.a.process()) for system in SHARED}
        for key, path in files.items():
            victim(probes.make_directories, os.path.dirname(path))
            victim(probes.hold, path, synced, key[1])
            survivors[key](probes.make_directories, "/")  # Loads the module.
        for system in SHARED:
            writers[system.name](probes.start_writers, f"{system.path}/writers", 0.25)
        time.sleep(2)
        bed.check_running()
        bed.switch.requests.clear()
        begin = time.monotonic()
        bed.b.power_off()

        def recover(system: System, lock: bool) -> None:
            if survivors[system.name, lock](probes.take_over, files[system.name, lock], lock,
                                            timeout=PATIENCE) != synced:
                raise Failure(f"{system.name} has lost the victim's synced block")
            record(system, "recovery_flock" if lock else "recovery", time.monotonic() - begin, "s")

        def watch(system: System) -> None:
            bed.each(lambda lock: recover(system, lock), (False, True))
            time.sleep(2)
            for name, seconds in writers[system.name](probes.stop_writers, timeout=PATIENCE).items():
                record(system, f"unrelated_{name}", seconds, "s")

        bed.each(watch, SHARED)
    if [name for name, _ in bed.switch.requests] != ["b"]:
        raise Failure(f"GFS2 should have fenced b once, but its requests were {bed.switch.requests}")
    record(GFS2, "fence_confirmed", bed.switch.requests[0][1] - begin, "s")


def restart_server(bed: Bed, number: int, record: Record) -> None:
    """The NFS server loses power and boots at once. This comes last, because etcd runs in the same guest."""
    for node in (bed.a, bed.b):
        if node.running():
            node.run(f"umount {ETCFS.path}")
    bed.server.run("sync")
    with bed.a.process() as writers:
        writers(probes.start_writers, f"{NFS.path}/writers", 0.25)
        begin = time.monotonic()
        bed.server.power_off()
        bed.server.boot()
        bed.server.wait_until_up()
        bed.attach(bed.server)
        bed.server.run(f"udevadm settle; mount {PART}4 /srv/nfs; systemctl start nfs-server")
        record(NFS, "server_boot", time.monotonic() - begin, "s")
        record(NFS, "server_restart", max(writers(probes.stop_writers, timeout=PATIENCE).values()), "s")
