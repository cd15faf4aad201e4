"""A host has no path to the disk, as during an array's failover."""

import re
import time

from cluster import MOUNT, expect
from rig.host import say, wait_for

from . import ops

OUTAGE = 20


def outage(cluster, no_path_retry):
    a, b, disk, path = cluster.a, cluster.b, cluster.disk, f"{MOUNT}/file"

    def progress():
        a.put("/run/rounds", b"")
        wait_for("the writer", lambda: len(a.get("/run/rounds")) >= 5, interval=0.5)

    disk.set_no_path_retry(a, no_path_retry)
    cluster.mkfs_and_mount("--overwrite in-place")
    keys = set(disk.keys(b))
    a.put(path, b"")
    with a.process() as writer:
        writer.start(ops.write_and_verify, path, "/run/stop")
        try:
            progress()
            with disk.without_paths(a):
                time.sleep(OUTAGE)
            progress()
        finally:
            a.put("/run/stop", b"")
            count, longest = writer.result()
    say(f"  {count} rounds; the longest took {longest:.1f} s")
    expect(longest >= OUTAGE, True, "the outage held the writer")
    expect(b.get(path), b"".join(map(ops.numbered_block, [count, *range(1, count + 1)])), "the file on the other node")
    expect([cluster.report(node)["epoch"] for node in cluster.nodes], [1, 1], "epochs")
    expect(set(disk.keys(b)), keys, "reservation keys")
    expect("--longest-request is too short" in cluster.log(a), False, "a warning about timeouts")


def doctor(cluster):
    a = cluster.a

    def held(text):
        return re.findall(r"mpatha can hold a request (.*?) \(", text)

    def verdict(config=""):
        output = a.attempt(cluster.ctl(f"doctor --device {cluster.disk.path} {config}"))[1]
        return re.search(r"^\w+ +io-timeouts .*", output, re.M)[0]

    cluster.mkfs("--overwrite in-place")
    expect("the host is a virtual machine" in verdict(), True, "doctor without longest-request")
    a.put("/run/timer.toml", b'longest-request = "30s"\n')
    for setting, wanted in (("fail", []), ("12", []), ("queue", ["without limit"]), ("60", ["for 61 s"])):
        cluster.disk.set_no_path_retry(a, setting)
        expect(held(verdict("--config /run/timer.toml")), wanted, f"doctor with no_path_retry {setting}")
    cluster.mount(a, agent="none,longest-request=30s")
    cluster.unmount(a)
    cluster.mount(a)
    expect(verdict().split()[0], "ok", "doctor with reservations")
    expect(held(a.get("/var/log/etcfs-a.log").decode()), ["for 61 s"], "warnings of the two mounts")
