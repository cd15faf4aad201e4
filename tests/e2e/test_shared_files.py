#!/usr/bin/env python3
"""Handoffs and cache misses that sharing a file or directory must not cause, and the coherence that remains."""

import ctypes
import fcntl
import mmap
import os
import re
import struct
import subprocess
import time

import testbed
from testbed import wait_for
from testbed.workers import opened

MIB = 1 << 20
PAGE = 4096


def asynchronous_read(fd, size, offset):
    """Reads through io_submit."""
    setup, destroy, submit, getevents = (206, 207, 209, 208) if os.uname().machine == "x86_64" else (0, 1, 2, 4)
    libc = ctypes.CDLL(None, use_errno=True)

    def syscall(*args):
        if libc.syscall(*map(ctypes.c_ulong, args)) < 0:
            raise OSError(ctypes.get_errno(), f"system call {args[0]}")

    context, data, event = ctypes.c_ulong(), ctypes.create_string_buffer(size), ctypes.create_string_buffer(32)
    iocb = ctypes.create_string_buffer(struct.pack("20xIQQq16x", fd, ctypes.addressof(data), size, offset))
    requests = ctypes.c_void_p(ctypes.addressof(iocb))
    syscall(setup, 1, ctypes.addressof(context))
    try:
        syscall(submit, context.value, 1, ctypes.addressof(requests))
        syscall(getevents, context.value, 1, 1, ctypes.addressof(event), 0)
    finally:
        syscall(destroy, context.value)
    result, = struct.unpack("16xq8x", event.raw)
    if result < 0:
        raise OSError(-result, os.strerror(-result))
    return data.raw[:result]


class SharedFiles(testbed.Case):
    nodes = ("a", "b")

    @classmethod
    def set_up_nodes(cls, bed):
        super().set_up_nodes(bed)
        bed.mount("direct", "-o", "direct-rdwr")

    def setUp(self):
        name = self._testMethodName
        os.mkdir(self.a / name)
        self.fa, self.fb = self.a / name / "f", self.b / name / "f"
        self.fdirect = self.bed.mountpoint("direct") / name / "f"

    def counter(self, name, *nodes):
        texts = (testbed.http_get(port, "/metrics", host) for host, port in map(self.bed.metrics_addresses.get, nodes))
        return sum(int(value) for text in texts for value in re.findall(rf"^etcfs_{name}\S* (\d+)", text, re.M))

    def handoffs(self):
        return self.counter("locks_given_up_total", "a", "b", "direct")

    def bytes_to_read(self, node, fd, expected, counter="read_bytes_total"):
        """By default, the bytes that the page cache lacks."""
        before = self.counter(counter, node)
        self.assertTrue(expected == os.pread(fd, len(expected), 0))
        return self.counter(counter, node) - before

    def check_parallel_reads(self, first, second, flags):
        """The readers share the lock, and yet see a store through a mapping that is made afterwards."""
        self.fa.write_bytes(b"x" * MIB)
        buffer = mmap.mmap(-1, PAGE)
        with opened(first, flags) as one, opened(second, flags) as two:
            before = self.handoffs()
            for i in range(100):
                os.preadv((one, two)[i % 2], [buffer], i * PAGE)
                self.assertEqual(b"x" * PAGE, buffer[:])
            self.assertLessEqual(self.handoffs() - before, 1)
            for writer, reader, byte in ((one, two, b"1"), (two, one, b"2")):
                with mmap.mmap(writer, PAGE) as mapping:
                    mapping[:1] = byte
                    os.preadv(reader, [buffer], 0)
                    self.assertEqual(byte, buffer[:1])

    def test_direct_readers_share_the_lock(self):
        self.check_parallel_reads(self.fa, self.fb, os.O_RDWR | os.O_DIRECT)

    def test_direct_rdwr_lets_the_first_descriptor_share_the_lock(self):
        self.check_parallel_reads(self.fdirect, self.fb, os.O_RDWR)

    def test_a_lock_lets_an_asynchronous_read_see_another_nodes_append(self):
        self.fb.write_bytes(b"0")
        with opened(self.fdirect, os.O_RDWR) as reader, opened(self.fb, os.O_WRONLY) as writer:
            for offset, lock in enumerate((fcntl.lockf, fcntl.flock) * 4, start=1):
                lock(writer, fcntl.LOCK_EX)
                os.pwrite(writer, b"%d" % offset, offset)
                lock(writer, fcntl.LOCK_UN)
                lock(reader, fcntl.LOCK_SH)
                self.assertEqual(b"%d" % offset, asynchronous_read(reader, 10, offset))
                lock(reader, fcntl.LOCK_UN)

    def test_readers_that_reopen_for_writing_share_the_lock(self):
        self.fa.write_bytes(b"data")
        before = self.handoffs()
        for i in range(200):
            with opened((self.fa, self.fb)[i % 2], os.O_RDWR) as fd:
                self.assertEqual(b"data", os.pread(fd, 10, 0))
        self.assertLessEqual(self.handoffs() - before, 20)

    def test_listing_on_another_node_keeps_the_writers_cache(self):
        data = os.urandom(4 * MIB)
        with opened(self.fa, os.O_CREAT | os.O_RDWR, 0o640) as fd:
            os.write(fd, data)
            self.keep_from_reclaim(fd)
            os.setxattr(fd, "user.note", b"value")
            self.assertEqual(len(data), self.fb.stat().st_size)
            listing = subprocess.check_output(["ls", "-l", self.fb.parent], text=True)
            self.assertRegex(listing, rf"-rw-r----- .* {len(data)} .* f\n")
            self.assertEqual(b"value", os.getxattr(self.fb, "user.note"))
            os.write(fd, b"more")
            seen, own = self.fb.stat(), os.fstat(fd)
            self.assertEqual((len(data) + 4, own.st_mtime_ns), (seen.st_size, seen.st_mtime_ns))
            self.assertEqual(0, self.bytes_to_read("a", fd, data))
            with mmap.mmap(fd, PAGE) as mapping:
                self.fb.stat()
                mapping[:6] = b"stored"
                self.assertTrue(b"stored" + data[6:] + b"more" == self.fb.read_bytes())

    def test_an_acl_that_is_read_without_the_lock_is_current(self):
        def acl(uid):
            entries = ((1, 6, -1), (2, 4, uid), (4, 4, -1), (0x10, 4, -1), (0x20, 0, -1))
            return (2).to_bytes(4, "little") + b"".join(
                tag.to_bytes(2, "little") + rights.to_bytes(2, "little") + who.to_bytes(4, "little", signed=True)
                for tag, rights, who in entries)

        with opened(self.fa, os.O_CREAT | os.O_RDWR) as fd:
            os.write(fd, bytes(4 * MIB))
            self.keep_from_reclaim(fd)
            for uid in (1000, 1001):
                os.setxattr(fd, "system.posix_acl_access", acl(uid))
                self.assertEqual(acl(uid), os.getxattr(self.fb, "system.posix_acl_access"))
            self.assertEqual(0, self.bytes_to_read("a", fd, bytes(4 * MIB)))

    def test_a_path_descriptor_keeps_a_file_alive_that_stat_has_seen(self):
        with opened(self.fa, os.O_CREAT | os.O_RDWR) as fd:
            os.write(fd, b"x" * (4 * MIB))
            self.fb.stat()
            reference = os.open(self.fb, os.O_PATH)
            self.addCleanup(os.close, reference)
            self.fa.unlink()
        with open(f"/proc/self/fd/{reference}", "rb") as file:
            self.assertEqual(b"xxxx", file.read(4))

    def test_a_descriptor_that_was_opened_second_caches_when_it_is_alone(self):
        data = os.urandom(4 * MIB)
        with opened(self.fa, os.O_CREAT | os.O_RDWR) as old:
            os.write(old, data)
            new = os.open(self.fb, os.O_RDWR)
        self.addCleanup(os.close, new)
        first, second = (self.bytes_to_read("b", new, data, "device_read_bytes_total") for _ in range(2))
        self.assertGreaterEqual(first, len(data))
        self.assertLess(second, 16 * PAGE)  # the daemon also reads the device's stamp once a second
        with opened(self.fa, os.O_WRONLY) as writer:
            os.pwrite(writer, b"changed", 0)
        self.assertEqual(b"changed", os.pread(new, 7, 0))

    def test_a_handoff_reads_only_the_changed_extents(self):
        def sent():
            return self.bed.etcd_counter(r"etcd_network_client_grpc_sent_bytes_total ")

        with opened(self.fa, os.O_CREAT | os.O_RDWR) as one:
            for i in range(4000):
                os.pwrite(one, b"x", 2 * i * PAGE)
            with opened(self.fb, os.O_RDWR) as two:
                before = sent()
                for i in range(20):
                    os.pwrite((one, two)[i % 2], bytes([i]), 200 * i * PAGE)
                    self.assertEqual(bytes([i]), os.pread((two, one)[i % 2], 1, 200 * i * PAGE))
                self.assertLess((sent() - before) / 20, 12_000)  # the whole map has 50 kB

    def test_names_stay_cached_beside_a_slow_writer(self):
        """With slow commits, the first changes can start a service, after which names are uncached for up to 3 s."""
        self.fa.touch()
        requests = []

        def change_and_read():
            name = f"new{len(requests)}"
            (self.fa.parent / name).touch()
            self.assertTrue((self.fb.parent / name).exists())
            time.sleep(0.1)  # at most ten changes a second. In the first 50 ms, the node may cache no names
            before = self.counter("fuse_request_seconds_count", "b")
            for _ in range(2000):
                os.stat(self.fb)
            requests.append(self.counter("fuse_request_seconds_count", "b") - before)
            return len(requests) >= 4 and max(requests[-4:]) < 200

        wait_for("cached names after four changes in a row", change_and_read,
                 details=lambda: f"requests for 2,000 stat calls: {requests}")


if __name__ == "__main__":
    testbed.main()
