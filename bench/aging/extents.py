"""One file with very many extents, in the mode `redirect`. The defragmenter is off, so that they stay."""
import os
import pathlib
import statistics

import costs
import testbed

from .cluster import BLOCK, GIB, MIB, Cluster, Figure, write_synced

ROUNDS, WRITES = 9, 200


def write_cpu_us(cluster: Cluster, file: pathlib.Path) -> float:
    daemon, size = cluster.bed.serving("a"), file.stat().st_size
    with file.open("r+b", buffering=0) as opened:
        before = costs.cpu_seconds(daemon)
        for _ in range(WRITES):
            os.pwrite(opened.fileno(), bytes(4 * BLOCK), cluster.random.randrange(0, size - 4 * BLOCK, BLOCK))
            os.fdatasync(opened.fileno())
        return (costs.cpu_seconds(daemon) - before) / WRITES * 1e6


def run(cluster: Cluster, extents: int) -> None:
    cluster.create(1024 * GIB)
    here, there = (cluster.mount(node, "--mover-rate", "0") / "v" for node in "ab")
    cluster.ctl("volume", "create", here)
    size = extents * BLOCK
    write_synced(here / "aged", range(0, size, MIB), MIB)
    write_synced(here / "aged", range(0, size, 2 * BLOCK))
    pairs = []
    for _ in range(ROUNDS):
        write_synced(here / "fresh", range(0, 64 * MIB, MIB), MIB)
        pairs.append((write_cpu_us(cluster, here / "aged"), write_cpu_us(cluster, here / "fresh")))
    cluster.figures["synced write: CPU, µs"] = Figure(statistics.median(aged for aged, _ in pairs))
    cluster.figures["synced write: CPU against a fresh file"] = Figure(
        statistics.median(aged / fresh for aged, fresh in pairs), aim=1.5)

    write_synced(there / "other", range(1))
    with cluster.measured("first write on another node", "b", requests=50, kib=1024):
        write_synced(there / "aged", range(size // 2, size // 2 + 1))
    with cluster.measured("snapshot", "b"):
        cluster.ctl("snapshot", "create", there, "s")
    with cluster.measured("clone", "b"):
        cluster.ctl("volume", "clone", there / ".snapshots/s", "c")
    testbed.run(["cmp", "--bytes", 64 * MIB, there / ".snapshots/s/aged", there / "../c/aged"])
    cluster.ctl("volume", "remove", there.with_name("c"), "--yes", "--wait")
    cluster.ctl("snapshot", "remove", there, "s", "--wait")
    with cluster.measured("deletion", "b", kib=extents / 4):
        cluster.ctl("volume", "remove", there, "--yes", "--wait")
    cluster.note_daemon("b", "other node")
    cluster.note_daemon("a", "writer")
