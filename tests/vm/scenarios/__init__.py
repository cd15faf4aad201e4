"""The list of scenarios. A scenario is a function of a started `Cluster` whose disk is attached and empty."""

from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Callable

from cluster import Cluster, System

from . import (architectures, automount, fencing, interfaces, kernels, multipath, qualify, reservations, restarts,
               selinux, setup, sharing, terraform)

OLD = ("6.1", "5.10")
NEW = ("6.1", "recent")
# A new serving process must send a heartbeat within the TTL. On an emulated CPU that can take more than 6 s.
RESTART_TTL = 15


@dataclass(frozen=True)
class Scenario:
    name: str
    device: str
    kernels: tuple[str, str]
    function: Callable[[Cluster], None]
    # Gets the package and the output directory before any guest starts, and may download.
    prepare: Callable[[Path, Path], None] | None = None
    alone: bool = False  # It has limits in real time or needs several CPUs, so no other scenario runs beside it.
    system_of_a: Callable[[Path], System] | None = None  # Gets the package, and replaces node a's usual system.
    min_ttl: float = 0  # Overrides a shorter --ttl.


SCENARIOS = [
    Scenario("coherence-scsi", "scsi", OLD, sharing.coherence),
    Scenario("coherence-nvme", "nvme", NEW, sharing.coherence),
    Scenario("append-mapping", "scsi", OLD, sharing.append_mapping),
    Scenario("interfaces", "scsi", ("5.10", "5.10"), interfaces.compare_with_ext4, min_ttl=RESTART_TTL),
    Scenario("growth-scsi", "scsi", OLD, sharing.growth),
    Scenario("growth-nvme", "nvme", NEW, sharing.growth),
    Scenario("control-scsi", "scsi", OLD, partial(fencing.control, pause=True), alone=True),
    Scenario("control-nvme", "nvme", NEW, partial(fencing.control, pause=False), alone=True),
    Scenario("fence-scsi-in-place", "scsi", OLD, partial(fencing.rounds, overwrite="in-place"), alone=True),
    Scenario("fence-scsi-redirect", "scsi", NEW, partial(fencing.rounds, overwrite="redirect"), alone=True),
    Scenario("fence-nvme-in-place", "nvme", NEW, partial(fencing.rounds, overwrite="in-place"), alone=True),
    Scenario("fence-nvme-redirect", "nvme", OLD, partial(fencing.rounds, overwrite="redirect"), alone=True),
    Scenario("last-survivor-scsi", "scsi", OLD, fencing.last_survivor),
    Scenario("last-survivor-nvme", "nvme", OLD, fencing.last_survivor),
    Scenario("lost-path", "multipath", OLD, fencing.lost_path, min_ttl=RESTART_TTL, alone=True),
    Scenario("no-path-queue", "multipath", OLD, partial(multipath.outage, no_path_retry="queue"), alone=True),
    Scenario("no-path-fail", "multipath", OLD, partial(multipath.outage, no_path_retry="fail"), alone=True),
    Scenario("no-path-doctor", "multipath", OLD, multipath.doctor),
    Scenario("reattach", "scsi", OLD, fencing.reattach),
    Scenario("part-of-disk", "scsi", NEW, reservations.part_of_disk),
    Scenario("second-node", "scsi", OLD, reservations.second_node),
    Scenario("shut-out-scsi", "scsi", OLD, reservations.shut_out),
    Scenario("shut-out-nvme", "nvme", NEW, reservations.shut_out),
    Scenario("missing-key", "scsi", OLD, reservations.missing_key),
    Scenario("leftover-key-scsi", "scsi", OLD, reservations.leftover_key),
    Scenario("leftover-key-nvme", "nvme", OLD, reservations.leftover_key),
    Scenario("stale-keys-scsi", "scsi", OLD, reservations.stale_keys),
    Scenario("stale-keys-nvme", "nvme", OLD, reservations.stale_keys),
    Scenario("qualify-verdicts", "scsi", OLD, qualify.verdicts),
    Scenario("qualify-multipath", "multipath", NEW, qualify.multipath),
    Scenario("power-cut-scsi", "scsi", OLD, restarts.power_cut),
    Scenario("power-cut-nvme", "nvme", OLD, restarts.power_cut),
    Scenario("sync-recent", "scsi", NEW, kernels.sync_then_power_off, min_ttl=RESTART_TTL),
    Scenario("sync-5.10-6.1", "scsi", OLD, partial(kernels.sync_then_power_off, both=True), min_ttl=RESTART_TTL),
    Scenario("sync-6.12", "scsi", ("6.1", "6.12"), kernels.sync_then_power_off, min_ttl=RESTART_TTL),
    Scenario("sync-no-barrier", "scsi", ("6.12", "6.1"), kernels.no_barrier,
             system_of_a=kernels.without_writers_of_mounted_devices),
    Scenario("selinux", "scsi", OLD, selinux.enforcing, system_of_a=selinux.system, min_ttl=RESTART_TTL),
    Scenario("arm64-4k", "nvme", ("6.1", "arm64-4k"), partial(architectures.arm64, page_bytes=4096),
             min_ttl=RESTART_TTL),
    Scenario("arm64-16k", "nvme", ("6.1", "arm64-16k"), partial(architectures.arm64, page_bytes=16384),
             min_ttl=RESTART_TTL),
    Scenario("boot", "scsi", OLD, restarts.boot_and_shutdown),
    Scenario("automount-autofs", "scsi", OLD, automount.autofs),
    Scenario("automount-systemd", "scsi", OLD, automount.systemd),
    Scenario("crash", "scsi", OLD, restarts.crash, min_ttl=RESTART_TTL),
    Scenario("upgrade", "scsi", OLD, restarts.package_upgrade, min_ttl=RESTART_TTL),
    Scenario("removal", "scsi", OLD, restarts.package_removal),
    Scenario("service-killed", "scsi", OLD, partial(restarts.service_killed, whom="all")),
    Scenario("supervisor-killed", "scsi", OLD, partial(restarts.service_killed, whom="main")),
    Scenario("oom", "nvme", NEW, restarts.oom_kill, min_ttl=RESTART_TTL),
    Scenario("luks-scsi", "scsi", OLD, setup.luks, system_of_a=setup.system, min_ttl=RESTART_TTL),
    Scenario("luks-nvme", "nvme", OLD, setup.luks, system_of_a=setup.system, min_ttl=RESTART_TTL),
    Scenario("cluster", "scsi", OLD, setup.create, system_of_a=setup.system, min_ttl=2 * RESTART_TTL, alone=True),
    Scenario("terraform", "nvme", OLD, terraform.boot_scripts, terraform.prepare, alone=True),
]
