"""Two kernels on one filesystem, without faults."""

import fcntl
import os

from cluster import MOUNT, expect
from rig.host import wait_for
from rig.storage import DISK_SIZE

from . import ops
from .common import BLOCK, block, error_of, write_synced


def check_names_and_attributes(writer, reader, path):
    first = path + ".first"
    expect(error_of(reader, os.stat, first), "ENOENT", "lookup before the create")
    writer(ops.append, first, [b"one"])
    expect(reader(ops.read, first), b"one", "create after a negative lookup")
    writer(os.rename, first, path)
    expect(error_of(reader, os.stat, first), "ENOENT", "old name after a rename")
    fd = reader(os.open, path, os.O_RDONLY)
    writer(ops.append, path, [b"two"])
    expect(reader(os.lseek, fd, 0, os.SEEK_END), 6, "SEEK_END after an append")
    expect(reader(os.pread, fd, 9, 0), b"onetwo", "read after an append")
    writer(os.truncate, path, 4)
    expect(reader(os.pread, fd, 9, 0), b"onet", "read after a truncate")
    writer(os.chmod, path, 0o604)
    expect(reader(os.stat, path).st_mode, 0o100604, "mode after a chmod")
    expect(reader(os.listdir, MOUNT), [os.path.basename(path)], "listing")
    writer(os.unlink, path)
    expect(reader(os.listdir, MOUNT), [], "listing after an unlink")
    expect(reader(os.pread, fd, 9, 0), b"onet", "read of an unlinked file")
    reader(os.close, fd)


def check_locks_and_mappings(writer, reader, path):
    writer(ops.write, path, bytes(BLOCK))
    ours, theirs = writer(os.open, path, os.O_RDWR), reader(os.open, path, os.O_RDWR)
    expect((writer(ops.try_lock, ours), reader(ops.try_lock, theirs)), (True, False), "POSIX locks")
    writer(fcntl.lockf, ours, fcntl.LOCK_UN)
    expect(reader(ops.try_lock, theirs), True, "lock after an unlock")
    writer(ops.map_shared, ours)
    reader(ops.map_shared, theirs)
    expect(reader(ops.load, theirs, 5), bytes(5), "new mapping")
    writer(os.pwrite, ours, b"write", 0)
    expect(reader(ops.load, theirs, 5), b"write", "mapping after a write")
    writer(ops.store, ours, b"store")
    expect(reader(os.pread, theirs, 5, 0), b"store", "read after an msync")
    writer(ops.store, ours, b"again")
    expect(reader(ops.load, theirs, 5), b"again", "mapping after an msync")
    for process, fd in ((writer, ours), (reader, theirs)):
        process(ops.unmap, fd)
        process(os.close, fd)
    writer(os.unlink, path)


def check_concurrent_appends(a, b, path, mode):
    records = [b"%04d\n" % number * 600 for number in range(200)]
    a.start(ops.append, path, records[:100], mode)
    b(ops.append, path, records[100:], mode)
    a.result()
    data = a(ops.read, path)
    expect(sorted(data[at:at + 3000] for at in range(0, len(data), 3000)), records, f"appends in mode {mode}")


def coherence(cluster):
    cluster.mkfs_and_mount()
    expect(len(cluster.disk.keys(cluster.a)), 2, "registrations")
    with cluster.a.process() as a, cluster.b.process() as b:
        for writer, reader in [(a, b), (b, a)] * 2:
            check_names_and_attributes(writer, reader, f"{MOUNT}/file")
            check_locks_and_mappings(writer, reader, f"{MOUNT}/mapped")
        for mode in ("ab", "a+b"):
            check_concurrent_appends(a, b, f"{MOUNT}/{mode}", mode)
        data = os.urandom(8 << 20)
        b(ops.write, f"{MOUNT}/large", data)
        expect(a(ops.read, f"{MOUNT}/large"), data, "large file")
    cluster.on_both(cluster.unmount)
    expect(cluster.disk.keys(cluster.a), [], "registrations after clean unmounts")


def append_mapping(cluster):
    """Before Linux 6.7 the kernel refuses shared mappings of a descriptor that bypasses the page cache."""
    cluster.mkfs_and_mount()
    for node in cluster.nodes:
        path = f"{MOUNT}/{node.name}"
        write_synced(cluster.other(node), path, b"before")
        with node.process() as process:
            fd = process(os.open, path, os.O_RDWR | os.O_APPEND)
            process(ops.map_shared, fd)
            expect(process(ops.load, fd, 6), b"before", "mapping")
            process(ops.store, fd, b"mapped")
            process(os.write, fd, b" appended")
            process(ops.unmap, fd)
        expect(cluster.other(node).get(path), b"mapped appended", "the other node's view")


def growth(cluster):
    cluster.mkfs_and_mount()
    with cluster.a.process() as a, cluster.b.process() as b:
        def size(process):
            stats = process(os.statvfs, MOUNT)
            return stats.f_blocks * stats.f_frsize

        a(ops.fill, f"{MOUNT}/filler")
        data = block("grown") * 1024
        expect(error_of(a, ops.write, f"{MOUNT}/refused", data), "ENOSPC", "write to the full device")
        before = size(a)
        cluster.disk.grow(2 * DISK_SIZE)
        cluster.on_both(cluster.disk.rescan)
        for name, writer, reader in (("a", a, b), ("b", b, a)):
            # The overwrite reserve, which statfs omits, grows with the device.
            wait_for("the new size", lambda: min(size(a), size(b)) >= before + DISK_SIZE - (16 << 20))
            writer(ops.write, f"{MOUNT}/{name}", data)
            expect(reader(ops.read, f"{MOUNT}/{name}"), data, "file in the new space")
