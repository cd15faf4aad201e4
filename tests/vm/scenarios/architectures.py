"""An arm64 node beside an x86-64 node."""

import os

from cluster import MOUNT, expect

from . import ops, sharing
from .common import replace_server
from .restarts import undisturbed


def check_large_requests(writer, reader, directory):
    """The kernel sizes its requests in pages, and one page covers up to 16 blocks."""
    writer(os.mkdir, directory)
    path, data = f"{directory}/file", bytearray(os.urandom((5 << 20) + 4097))
    writer(ops.write, path, bytes(data))
    fd = reader(os.open, path, os.O_RDWR)
    reader(ops.map_shared, fd)
    expect(reader(ops.load, fd, len(data)), data, "mapping of a large file")
    for offset in (4096, 16384 - 1, 65536 + 8192):
        data[offset:offset + 5] = b"piece"
        writer(ops.write, path, b"piece", offset)
        expect(reader(ops.load, fd, 1 << 17), data[:1 << 17], f"mapping after a write at {offset}")
    data[:70000] = os.urandom(70000)
    reader(ops.store, fd, bytes(data[:70000]))
    reader(ops.unmap, fd)
    reader(os.close, fd)
    expect(writer(ops.read, path), data, "file after a store across pages")
    writer(os.truncate, path, 5000)
    writer(os.truncate, path, 70000)
    expect(reader(ops.read, path), data[:5000] + bytes(65000), "file after a truncate within a page")
    names = [f"{number:0250}" for number in range(300)]  # more than 64 KiB of entries
    for name in names:
        writer(os.symlink, "file", f"{directory}/{name}")
    expect(sorted(reader(os.listdir, directory)), [*names, "file"], "long listing")


def arm64(cluster, page_bytes):
    a, b = cluster.nodes
    expect((a.run("uname -m"), b.run("uname -m")), ("x86_64", "aarch64"), "architectures")
    with b.process() as process:
        expect(process(os.sysconf, "SC_PAGESIZE"), page_bytes, "page size")
    sharing.coherence(cluster)
    cluster.on_both(cluster.mount)
    with a.process() as x86, b.process() as arm:
        check_large_requests(x86, arm, f"{MOUNT}/from-x86")
        check_large_requests(arm, x86, f"{MOUNT}/from-arm")
    cluster.allow_log("process has died; another")
    with undisturbed(cluster, b, pause=0.5) as progress:
        replace_server(cluster, b, "kill -KILL $pid")
        progress()
        replace_server(cluster, b, "dpkg -i /rig/*.deb", timeout=600)  # dpkg is slow on an emulated arm64 CPU
