"""A large device, of which one node has preallocated 80 %."""
import os
import pathlib
import signal
import statistics
import time

import testbed

from .cluster import GIB, MIB, Cluster, Figure, preallocate, write_synced

FILE_BYTES = 256 * GIB


def reload(cluster: Cluster, probe: pathlib.Path) -> float:
    """Returns the seconds until the first synced write."""
    old, begin = cluster.bed.serving("a"), time.monotonic()
    cluster.bed.signal("a", signal.SIGUSR2)
    testbed.wait_for("the end of the serving process", lambda: not testbed.start_time(old), 300, 0.001)
    write_synced(probe, range(1), MIB)
    return time.monotonic() - begin


def run(cluster: Cluster, size: int) -> None:
    bed = cluster.bed
    memory = bed.mountpoint("memory")  # ext4 limits a file to 16 TiB
    memory.mkdir()
    testbed.run(["mount", "-t", "tmpfs", "-o", "size=4G", "tmpfs", memory])
    (bed.dir / "disk.img").symlink_to(memory / "disk.img")
    cluster.create(size, "--arena-size", "1G")
    here, there = (cluster.mount(node) for node in "ab")
    testbed.run(["losetup", "--detach", bed.device])  # both end when the last node has closed the device
    testbed.run(["umount", "--lazy", memory])
    for name in "images", "unrelated":
        cluster.ctl("volume", "create", here / name, "--overwrite", "in-place")
    empty_s = statistics.median(reload(cluster, here / "probe") for _ in range(3))
    for number in range(size * 4 // 5 // FILE_BYTES):
        preallocate(here / f"images/{number}", FILE_BYTES)
    guest = range(0, 16 * GIB, 256 * MIB)
    write_synced(here / "images/1", guest)
    cluster.figures["etcd, MiB"] = Figure(cluster.live_bytes() / MIB)

    with cluster.measured("df, three times", "b", requests=100, kib=256):
        for _ in range(3):
            os.statvfs(there)
            time.sleep(1.1)  # the lifetime of its cache
    with cluster.measured("snapshot of an unrelated volume", "a", requests=500, kib=1024):
        cluster.ctl("snapshot", "create", here / "unrelated", "s")
        cluster.ctl("snapshot", "remove", here / "unrelated", "s", "--wait")
    cluster.note_daemon("a", "filling node", 1024)
    with cluster.measured("reload", "a", requests=500):
        times = [reload(cluster, here / "probe")]
    times += [reload(cluster, here / "probe") for _ in range(2)]
    cluster.figures["reload: time against the empty device"] = Figure(statistics.median(times) / empty_s, aim=2)
    with cluster.measured("migration of 16 GiB", "b", requests=1000, kib=2048):
        write_synced(there / "images/1", guest)
    with cluster.measured("takeover from the dead node", "b"):
        bed.kill("a")
        write_synced(there / "probe", range(1))
    with cluster.measured("its next mount", "a"):
        write_synced(cluster.mount("a") / "probe", range(1))
    cluster.note_daemon("b", "other node")
