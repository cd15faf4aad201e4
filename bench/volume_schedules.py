"""`bench/volumes.py --schedules`: one round of hourly schedules, in which each volume gains and loses a snapshot.

The daemons get an hour of many years, whose length decides which hour it is. Each remount thereby fills in one earlier
round, and the measured one begins by itself shortly after the last mount.
"""

import contextlib
import json
import os
import pathlib
import subprocess
import sys
import time
from collections.abc import Callable
from typing import Any, Protocol

import testbed
from testbed.raw_records import Records

VOLUMES, FILES, BLOCK = 1000, 10, 4096
LEAD_S = 15  # from the last mount to the measured round
AIMS = {"seconds": 300, "stall_ms": 200, "fsync_ms": 200, "daemon_mib": 512}


class Observer(Protocol):
    def observed(self, writer_directory: str) -> contextlib.AbstractContextManager[dict[str, float]]: ...


def ctl(*words: str | pathlib.Path) -> Any:
    return json.loads(subprocess.check_output([testbed.bin_dir() / "etcfsctl", *words, "--json"]))


def set_hour(seconds: int) -> None:
    os.environ["ETCFS_TEST_SCHEDULE_HOUR"] = str(seconds)


def change(volumes: list[pathlib.Path], files: range) -> None:
    for volume in volumes:
        for number in files:
            (volume / str(number % FILES)).write_bytes(os.urandom(4 * BLOCK))
    testbed.syncfs(volumes[0])


def await_round(bed: testbed.Testbed) -> None:
    records = Records(bed)
    testbed.wait_for("a round to begin", lambda: records.read("job/schedule/"), 10 * LEAD_S, 0.01)
    testbed.wait_for("the round and its removals", lambda: not records.read("job/"), 3600, 0.25)


def prepare(bed: testbed.Testbed, volumes: list[pathlib.Path], keep: int) -> None:
    """Gives each volume `keep` snapshots, with a change after each. The last is of hour 1, and none of hour 2."""
    for done, hour in enumerate([*range(3, keep + 2), 1]):
        print(f"earlier round {done + 1} of {keep}", file=sys.stderr, flush=True)
        set_hour(2 * int(time.time()) // (2 * hour + 1))
        bed.mount("a")
        if done == 0:
            for volume in volumes:
                ctl("volume", "create", volume)
                change([volume], range(FILES))
                ctl("snapshot", "schedule", volume, "--hourly", str(keep))
        else:
            await_round(bed)
        change(volumes, range(done, done + 1))
        bed.umount("a")


def measure(bed: testbed.Testbed, mount: Callable[[testbed.Testbed], Observer], scale: float, keep: int,
            overwrite: str) -> dict[str, Any]:
    bed.start_etcd()
    bed.make_device(f"{2 + round(scale * (2 + keep / 20))}G")
    bed.mkfs("--overwrite", overwrite)
    volumes = [bed.mountpoint("a") / f"v{number}" for number in range(max(1, round(VOLUMES * scale)))]
    prepare(bed, volumes, keep)
    begin = (int(time.time()) + LEAD_S) // 2 * 2
    set_hour(begin // 2)
    cluster = mount(bed)
    time.sleep(max(0.0, begin - 2 - time.time()))
    with cluster.observed(f"{volumes[len(volumes) // 2].name}/writer") as figures:
        await_round(bed)
        figures["seconds"] = time.time() - begin
    names = [snapshot["name"] for snapshot in ctl("snapshot", "list", bed.mountpoint("a"))["snapshots"]]
    if len(names) != keep * len(volumes) or len(set(names[-len(volumes):])) != 1:
        sys.exit(f"volumes: the round has left {len(names)} snapshots instead of {keep * len(volumes)}")
    return {"volumes": len(volumes), "keep": keep, "overwrite": overwrite, **figures,
            "missed": [figure for figure, aim in AIMS.items() if figures[figure] > aim]}


def show(result: dict[str, Any]) -> None:
    print(f"One round of {result['volumes']:,} volumes with --hourly {result['keep']}, "
          f"--overwrite {result['overwrite']}")
    for figure, aim in AIMS.items():
        print(f"{figure:<12}{result[figure]:>8.1f}   aim: {aim}")
    print("\n" + (f"Missed aims: {', '.join(result['missed'])}" if result["missed"] else "All aims are reached."))
