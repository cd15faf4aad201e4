"""The filesystems under test, each on a loop device of its own."""

import collections
import pathlib
import re
import shutil
from typing import Protocol

import testbed

# The commands that create a filesystem and that check all its metadata without changing it.
LOCAL = {
    "ext4": (["mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0"], ["e2fsck", "-f", "-n"]),
    "xfs": (["mkfs.xfs", "-q"], ["xfs_repair", "-n"]),
    "btrfs": (["mkfs.btrfs", "-q"], ["btrfs", "check", "--readonly"]),
}
WAIT_S = 3600


class Partition(Protocol):
    path: pathlib.Path

    def mkfs(self) -> None: ...
    def mount(self) -> None: ...
    def unmount(self) -> None: ...
    def fsck(self) -> None: ...

    def requests(self) -> collections.Counter[str]:
        """The FUSE requests by operation since the mount."""

    def gauges(self) -> dict[str, float]:
        """The present use of resources."""


def why_unavailable(kind: str) -> str | None:
    for program, *_ in LOCAL[kind]:
        if not shutil.which(program):
            return f"{program} is not installed"
    if kind not in pathlib.Path("/proc/filesystems").read_text().split():
        if not shutil.which("modprobe") or testbed.run(["modprobe", kind], check=False).returncode:
            return f"this kernel has no {kind}"
    return None


class Local:
    def __init__(self, bed: testbed.Testbed, size: str, kind: str) -> None:
        self.kind, self.device, self.path = kind, bed.make_device(size), bed.mountpoint(kind)
        self.path.mkdir()

    def mkfs(self) -> None:
        testbed.run([*LOCAL[self.kind][0], self.device], timeout=WAIT_S)

    def mount(self) -> None:
        testbed.run(["mount", "-t", self.kind, self.device, self.path])

    def unmount(self) -> None:
        testbed.run(["umount", self.path], timeout=WAIT_S)

    def fsck(self) -> None:
        testbed.run([*LOCAL[self.kind][1], self.device], timeout=WAIT_S)

    def requests(self) -> collections.Counter[str]:
        return collections.Counter()

    def gauges(self) -> dict[str, float]:
        return {}


class Etcfs:
    """One node, and one etcd member on the same disk."""

    def __init__(self, bed: testbed.Testbed, size: str, options: list[str]) -> None:
        self.bed, self.options, self.path = bed, options, bed.mountpoint("a")
        self.metrics_port = 0
        bed.start_etcd()
        bed.make_device(size)

    def mkfs(self) -> None:
        self.bed.mkfs()

    def mount(self) -> None:
        self.metrics_port = testbed.free_port()
        options = ["-o", ",".join(self.options)] if self.options else []
        self.bed.mount("a", "--metrics", f"127.0.0.1:{self.metrics_port}", *options)

    def unmount(self) -> None:
        testbed.syncfs(self.path)
        self.bed.umount("a")
        if errors := self.bed.error_lines():
            raise testbed.BedError("the daemon logged errors:\n" + "\n".join(errors))

    def fsck(self) -> None:
        self.bed.ctl("fsck", "--device", self.bed.device, timeout=WAIT_S)

    def requests(self) -> collections.Counter[str]:
        page = testbed.http_get(self.metrics_port, "/metrics") if self.bed.pid("a") else ""
        counts = re.findall(r'^etcfs_fuse_request_seconds_count\{.*operation="(\w+)".*\} (\S+)$', page, re.MULTILINE)
        return collections.Counter({operation: int(float(count)) for operation, count in counts})

    def gauges(self) -> dict[str, float]:
        gauges = {"etcd_bytes": self.bed.etcd_counter("etcd_mvcc_db_total_size_in_bytes ")}
        if self.bed.pid("a"):
            status = pathlib.Path(f"/proc/{self.bed.serving('a')}/status").read_text()
            gauges["daemon_peak_bytes"] = int(re.findall(r"VmHWM:\s*(\d+)", status)[0]) * 1024
        return gauges
