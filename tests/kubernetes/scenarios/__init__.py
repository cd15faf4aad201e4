"""The list of scenarios. Each is a function of an installed release, and may return what it has measured."""

from dataclasses import dataclass
from typing import Any, Callable

from releases import BUNDLED, EXTERNAL, Release

from . import backups, benchmark, claims, installation, outages, replication, restarts, volumes


@dataclass(frozen=True)
class Scenario:
    release: Release
    function: Callable[[Any], object]
    errors: tuple[str, ...] = ()  # patterns of the ERROR lines that it provokes


SCENARIOS = {
    "sharing": Scenario(BUNDLED, volumes.sharing),
    "options": Scenario(BUNDLED, volumes.options),
    "claims": Scenario(BUNDLED, claims.life_cycle),
    "credentials": Scenario(BUNDLED, installation.credentials),
    "kills": Scenario(BUNDLED, restarts.kills),
    "etcd-restart": Scenario(BUNDLED, outages.etcd_restart),
    "reinstall": Scenario(BUNDLED, installation.reinstall),
    "upgrade": Scenario(BUNDLED, installation.upgrade),
    "replication": Scenario(BUNDLED, replication.cron_job),
    "backup": Scenario(BUNDLED, backups.loss_of_etcd),
    "benchmark": Scenario(EXTERNAL, benchmark.compare),
    "many-volumes": Scenario(EXTERNAL, volumes.many),
    "drain": Scenario(EXTERNAL, outages.drain),
    "back-off": Scenario(EXTERNAL, restarts.back_off),
    "etcd-outage": Scenario(EXTERNAL, outages.etcd_outage),
    "mount-lost": Scenario(EXTERNAL, restarts.mount_lost),
    "partition": Scenario(EXTERNAL, outages.partition, ("killed a process whose advisory lock was lost",)),
    "node-lost": Scenario(EXTERNAL, outages.node_lost),
}
