"""Compares I/O in a pod with I/O on the node's mount. It only reports: no speed fails the suite."""

import json
import statistics
from typing import Callable

from releases import Release
from rig.node import A
from rig.pods import Pod
from rig.support import say

PAIRS = 9
JOBS = {
    "write 1 MiB, direct": "--rw=write --bs=1M --direct=1",
    "read 1 MiB, direct": "--rw=read --bs=1M --direct=1",
    "random write 4 KiB, fsync": "--rw=randwrite --bs=4k --fsync=1",
    "random read 4 KiB, direct": "--rw=randread --bs=4k --direct=1",
    "random read 4 KiB, cached": "--rw=randread --bs=4k --invalidate=0",
}


def measure(shell: Callable[[str], str], path: str, options: str) -> float:
    output = shell(f"fio --output-format=json --thread --name=job --filename={path} --size=64M --time_based "
                   f"--runtime=400ms --clocksource=clock_gettime {options}")
    job, = json.loads(output)["jobs"]
    return job["read"]["iops"] + job["write"]["iops"]


def compare(release: Release) -> dict[str, object]:
    """fio in a pod and on the host mount, in alternating runs on the same files"""
    claim = release.claim()
    pod = Pod.create("benchmark", A, claim, cpu="1")  # the scheduling weight of a process on the host
    places = [("host", A.run, f"{release.mount_point}/{claim['/data']}/file"), ("pod", pod.run, "/data/file")]
    report: dict[str, object] = {}
    say(f"     {f'median IOPS of {PAIRS} runs':28}{'host':>9}{'pod':>9}  pod/host (range of the pairs)")
    for name, options in JOBS.items():
        pod.run("dd if=/dev/urandom of=/data/file bs=1M count=64 conv=fsync; cat /data/file >/dev/null")
        runs: dict[str, list[float]] = {"host": [], "pod": []}
        for _ in range(PAIRS):
            for place, shell, path in places:
                runs[place].append(measure(shell, path, options))
            places.reverse()
        on_host, in_pod = map(statistics.median, runs.values())
        pairs = [inside / outside for outside, inside in zip(*runs.values())]
        say(f"     {name:28}{on_host:9.0f}{in_pod:9.0f}  {in_pod / on_host:.2f} ({min(pairs):.2f} to {max(pairs):.2f})")
        report[name] = {"ratio": round(in_pod / on_host, 3), **runs}
    return report
