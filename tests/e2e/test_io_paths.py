#!/usr/bin/env python3
"""Calls that the kernel splits, or for which it sends a request of its own or none."""

import concurrent.futures
import contextlib
import ctypes
import itertools
import mmap
import os
import pathlib
import resource
import signal
import struct
import subprocess
import tarfile
import threading
import time

import testbed
from io_calls import syscalls
from testbed.linux_calls import outcome
from testbed.workers import opened

PAGE = 4096
MIB = 1 << 20
PUNCH = 3
RWF_APPEND, RWF_NOAPPEND = syscalls.RWF["rwf-append"], syscalls.RWF["rwf-noappend"]
aio, uring = syscalls.Aio(), syscalls.Uring()
numbers = itertools.count()


def write(interface, fd, data, offset=0, flags=0, **layout):
    buffer = syscalls.Buffer(len(data), data=data, **layout)
    return outcome(interface, True, fd, buffer.vector(1), offset, flags)


def read(interface, fd, size, offset):
    buffer = syscalls.Buffer(size)
    return buffer.head(interface(False, fd, buffer.vector(1), offset, 0))


def numbered(size):
    return b"".join(struct.pack("<I", page) * (PAGE // 4) for page in range(size // PAGE))


@contextlib.contextmanager
def meanwhile(step):
    """Repeats `step` in a thread."""
    done = threading.Event()

    def repeat():
        while not done.is_set():
            step()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


class Paths(testbed.Case):
    nodes = ("a", "b")
    mount_args = ("--ttl", "20")

    def new(self, *volume_options):
        """A path in a new directory or volume, on both nodes."""
        name = f"d{next(numbers)}"
        if volume_options:
            testbed.run([testbed.bin_dir() / "etcfsctl", "volume", "create", self.a / name, *volume_options])
        else:
            (self.a / name).mkdir()
        return self.a / name / "f", self.b / name / "f"

    def open(self, path, flags):
        return self.enterContext(opened(path, flags | os.O_CREAT))

    def assert_content(self, expected, *paths):
        for path in paths:
            found = path.read_bytes()
            self.assertEqual(len(expected), len(found), path)
            self.assertTrue(expected == found, path)


class FailedCalls(Paths):
    def test_a_failed_direct_write_keeps_what_another_node_has_added(self):
        for interface in (syscalls.vectored, aio, uring):
            for bad, error in ((0, "EDQUOT"), (MIB, "EFAULT")):
                with self.subTest(interface=interface, error=error):
                    on_a, on_b = self.new("--size", "1M")
                    fd = self.open(on_b, os.O_WRONLY | os.O_DIRECT)
                    on_a.write_bytes(b"a" * MIB)
                    self.assertEqual(error, write(interface, fd, b"b" * MIB, MIB, bad=bad))
                    self.assert_content(b"a" * MIB, on_a, on_b)

    def test_a_program_can_truncate_to_the_stale_size_after_a_failed_write(self):
        on_a, on_b = self.new("--size", "1M")
        fd = self.open(on_b, os.O_WRONLY | os.O_APPEND)
        on_a.write_bytes(b"a" * MIB)
        self.assertEqual("EDQUOT", outcome(os.write, fd, b"b"))
        os.ftruncate(fd, 0)
        self.assert_content(b"", on_a, on_b)

    def test_an_append_that_fails_in_a_later_part_leaves_nothing(self):
        for interface in (aio, uring):
            with self.subTest(interface=interface):
                on_a, on_b = self.new("--size", "2M")
                fd = self.open(on_a, os.O_WRONLY | os.O_APPEND)
                self.assertEqual(2 * PAGE, write(interface, fd, b"k" * 2 * PAGE))
                # The first MiB fits, the second does not, and the last page would.
                self.assertEqual("EDQUOT", write(interface, fd, numbered(2 * MIB + PAGE)))
                self.assertEqual(PAGE, write(interface, fd, b"n" * PAGE))
                self.assert_content(b"k" * 2 * PAGE + b"n" * PAGE, on_a, on_b)

    def test_a_refused_write_is_never_read(self):
        on_a, _ = self.new("--size", "1M")
        (on_a.parent / "filler").write_bytes(bytes(MIB))
        fd = self.open(on_a, os.O_RDWR)
        os.ftruncate(fd, 2 * MIB)
        for offset in range(0, MIB, 4 * PAGE):
            self.assertEqual("EDQUOT", outcome(os.pwrite, fd, b"N" * 2 * PAGE, offset))
            self.assertEqual(bytes(2 * PAGE), os.pread(fd, 2 * PAGE, offset))
            self.assertEqual("EDQUOT", outcome(os.pwrite, fd, b"N" * 100, offset + 7))
            self.assertEqual(bytes(PAGE), os.pread(fd, PAGE, offset))

    def test_a_failed_punch_shows_what_it_has_zeroed(self):
        on_a, on_b = self.new("--size", "8M")
        on_a.write_bytes(b"d" * MIB)
        testbed.run([testbed.bin_dir() / "etcfsctl", "snapshot", "create", on_a.parent, "s"])
        self.addCleanup((self.a / "filler").unlink)
        filler, filled = self.open(self.a / "filler", os.O_WRONLY), 0
        for size in (256 * MIB, 16 * MIB, MIB, 16 * PAGE, PAGE):
            while outcome(os.posix_fallocate, filler, filled, size) is None:
                filled += size
        fd = self.open(on_a, os.O_RDWR)
        os.pread(fd, MIB, 0)
        self.assertEqual("ENOSPC", outcome(syscalls.call, "fallocate", fd, PUNCH, 512, 900 << 10))
        self.assert_content(os.pread(fd, MIB, 0), on_b)


class Appends(Paths):
    def test_the_parts_of_an_asynchronous_append_keep_their_order(self):
        record = numbered(3 * MIB)
        for interface in (aio, uring):
            with self.subTest(interface=interface):
                on_a, _ = self.new()
                fd, reader = self.open(on_a, os.O_WRONLY | os.O_APPEND), self.open(on_a, os.O_RDONLY)
                with meanwhile(lambda: os.pread(reader, 2 * PAGE, max(0, os.fstat(reader).st_size - PAGE))):
                    for _ in range(15):
                        self.assertEqual(len(record), write(interface, fd, record))
                self.assert_content(record * 15, on_a)

    def test_a_mebibyte_from_an_unaligned_buffer_stays_whole(self):
        on_a, on_b = self.new()
        fd, other = (self.open(path, os.O_WRONLY | os.O_APPEND) for path in (on_a, on_b))
        with meanwhile(lambda: os.write(other, b"b")):
            for _ in range(15):
                self.assertEqual(MIB, write(syscalls.vectored, fd, b"a" * MIB, skew=100))
        self.assertEqual({0}, {len(run) % MIB for run in on_a.read_bytes().split(b"b")})

    def test_rwf_append_writes_at_the_true_end(self):
        for flags in (os.O_WRONLY, os.O_RDWR, os.O_WRONLY | os.O_DIRECT):
            with self.subTest(flags=flags):
                paths = self.new()
                descriptors = [self.open(path, flags) for path in paths]
                records = [bytes([65 + n]) * 1536 for n in range(12)]
                for n, record in enumerate(records):
                    self.assertEqual(len(record), write(syscalls.vectored, descriptors[n % 2], record, 0, RWF_APPEND))
                self.assert_content(b"".join(records), *paths)

    def test_rwf_append_loses_no_record_while_the_lock_moves(self):
        def append(path, tag):
            with opened(path, os.O_WRONLY) as fd:
                for number in range(60):
                    os.pwritev(fd, [b"%s%98d\n" % (tag, number)], 0, RWF_APPEND)
                    time.sleep(0.002)

        expected = sorted(b"%s%98d" % (tag, number) for tag in (b"a", b"b") for number in range(60))
        for number in range(10):
            paths = [top / f"log{number}" for top in (self.a, self.b)]
            paths[0].touch()
            with concurrent.futures.ThreadPoolExecutor(2) as pool:
                list(pool.map(append, paths, (b"a", b"b")))
            self.assertEqual(expected, sorted(paths[0].read_bytes().splitlines()))

    def test_an_asynchronous_overwrite_is_not_taken_for_the_next_call(self):
        overwrite, record = (syscalls.Buffer(PAGE, data=letter * PAGE) for letter in (b"o", b"r"))
        vectors = overwrite.vector(1), record.vector(1)
        for _ in range(10):
            on_a, on_b = self.new()
            on_a.write_bytes(b"x" * PAGE)
            fd = self.open(on_a, os.O_WRONLY | os.O_DIRECT)
            self.bed.signal("a", signal.SIGSTOP)  # until both calls have sent their requests
            threading.Timer(0.1, self.bed.signal, ["a", signal.SIGCONT]).start()
            aio.submit(True, fd, vectors[0], 0, 0)
            self.assertEqual(PAGE, syscalls.vectored(True, fd, vectors[1], 0, RWF_APPEND))
            self.assertEqual(PAGE, aio.complete())
            self.assert_content(b"o" * PAGE + b"r" * PAGE, on_a, on_b)

    def test_a_plain_write_at_a_stale_end_stays_there(self):
        on_a, on_b = self.new()
        fd = self.open(on_a, os.O_WRONLY)
        on_b.write_bytes(b"bbbb")
        os.pwrite(fd, b"aa", 0)
        self.assert_content(b"aabb", on_a, on_b)

    def test_rwf_noappend_overwrites(self):
        for flags in (os.O_WRONLY, os.O_RDWR):
            on_a, on_b = self.new()
            fd = self.open(on_a, flags | os.O_APPEND)
            os.write(fd, b"count=0 record")
            self.assertEqual(7, write(syscalls.vectored, fd, b"count=1", 0, RWF_NOAPPEND))
            self.assert_content(b"count=1 record", on_a, on_b)

    def test_an_asynchronous_rwf_noappend_is_refused(self):
        for interface in (aio, uring):
            on_a, on_b = self.new()
            fd = self.open(on_a, os.O_WRONLY | os.O_APPEND)
            os.write(fd, b"count=0 record")
            self.assertEqual("ENOTSUP", write(interface, fd, b"count=1", 0, RWF_NOAPPEND))
            self.assertEqual(1, write(interface, fd, b"!"))
            self.assert_content(b"count=0 record!", on_a, on_b)


class Growth(Paths):
    """The first access after another node's change lies beyond the old end."""

    def splice(self, fd, call):
        out, into = os.pipe()
        with open(out, "rb") as pipe:
            call(fd, into)
            os.close(into)
            return pipe.read()

    def copy(self, fd):
        _, target = self.new()
        with opened(target, os.O_WRONLY | os.O_CREAT) as into:
            os.copy_file_range(fd, into, 2 * PAGE, PAGE)
        return target.read_bytes()

    def load(self, fd):
        mapping, buffer = syscalls.Mapping(fd, 2 * PAGE, mmap.PROT_READ, mmap.MAP_SHARED), syscalls.Buffer(PAGE)
        with contextlib.closing(mapping):
            return buffer.head(mapping.access(False, buffer.address, PAGE, PAGE))

    def test_every_reader_finds_the_new_end(self):
        readers = {
            "sendfile": (0, lambda fd: self.splice(fd, lambda src, dst: os.sendfile(dst, src, PAGE, 2 * PAGE))),
            "splice": (0, lambda fd: self.splice(fd, lambda src, dst: os.splice(src, dst, 2 * PAGE, PAGE))),
            "copy_file_range": (0, self.copy),
            "mapping": (0, self.load),
            "aio": (os.O_RDWR, lambda fd: read(aio, fd, 2 * PAGE, PAGE)),
            "io_uring": (os.O_RDWR | os.O_APPEND, lambda fd: read(uring, fd, 2 * PAGE, PAGE)),
        }
        changes = {
            "write": (b"n" * PAGE, lambda fd: os.pwrite(fd, b"n" * PAGE, PAGE)),
            "ftruncate": (bytes(PAGE), lambda fd: os.ftruncate(fd, 2 * PAGE)),
            "fallocate": (bytes(PAGE), lambda fd: os.posix_fallocate(fd, PAGE, PAGE)),
        }
        for (reader, (flags, get)), (change, (added, grow)) in itertools.product(readers.items(), changes.items()):
            with self.subTest(reader=reader, change=change):
                on_a, on_b = self.new()
                on_a.write_bytes(b"o" * PAGE)
                with opened(on_a, os.O_WRONLY) as writer, opened(on_b, flags) as fd:
                    self.assertEqual(b"o" * PAGE, os.pread(fd, 2 * PAGE, 0))
                    grow(writer)
                    self.assertEqual(added, get(fd))


class Mappings(Paths):
    def store(self, mapping, size):
        """Returns how many bytes were stored before a SIGBUS."""
        page = syscalls.Buffer(PAGE, data=b"x" * PAGE)
        for offset in range(0, size, PAGE):
            if outcome(mapping.access, True, page.address, PAGE, offset) != PAGE:
                return offset
        return size

    def map(self, fd, size):
        mapping = syscalls.Mapping(fd, size, syscalls.READ_WRITE, mmap.MAP_SHARED)
        return self.enterContext(contextlib.closing(mapping))

    def test_stores_get_sigbus_at_the_limit_and_none_is_lost(self):
        on_a, on_b = self.new("--size", "2M")
        fd = self.open(on_a, os.O_RDWR)
        os.ftruncate(fd, 16 * MIB)
        self.assertEqual(2 * MIB, self.store(self.map(fd, 16 * MIB), 16 * MIB))
        os.fsync(fd)
        self.assert_content((b"x" * 2 * MIB).ljust(16 * MIB, b"\0"), on_a, on_b)

    def test_another_node_gets_all_the_room_that_no_store_has_taken(self):
        for cached_by in (os.O_RDWR, os.O_RDONLY):
            with self.subTest(cached_by=cached_by):
                on_a, on_b = self.new("--size", "4M")
                on_a.touch()
                os.truncate(on_a, 2 * MIB)
                (on_a.parent / "other").mkdir()
                filler = self.open(on_b.parent / "other/filler", os.O_WRONLY)
                os.pread(self.open(on_a, cached_by), 2 * MIB, 0)
                fd = self.open(on_a, os.O_RDWR)
                self.assertEqual(MIB, self.store(self.map(fd, 2 * MIB), MIB))
                os.posix_fallocate(filler, 0, 3 * MIB)
                self.assertEqual("EDQUOT", outcome(os.posix_fallocate, filler, 3 * MIB, PAGE))
                os.fsync(fd)
                self.assert_content((b"x" * MIB).ljust(2 * MIB, b"\0"), on_a, on_b)

    def test_a_write_gets_the_room_of_its_own_files_holes(self):
        on_a, on_b = self.new("--size", "4M")
        fd = self.open(on_a, os.O_RDWR)
        os.ftruncate(fd, 2 * MIB)
        self.assertEqual(MIB, self.store(self.map(fd, 2 * MIB), MIB))
        self.assertEqual(3 * MIB, os.pwrite(fd, b"w" * 3 * MIB, 2 * MIB))
        os.fsync(fd)
        self.assert_content(b"x" * MIB + bytes(MIB) + b"w" * 3 * MIB, on_a, on_b)

    def test_a_direct_read_into_a_page_that_is_invalidated_meanwhile_is_interrupted(self):
        third = self.bed.mount("c", *self.mount_args)
        self.addCleanup(self.bed.umount, "c")

        def has_pinned_its_buffer(thread):
            with open(f"/proc/{thread}/stack") as file:
                stack = file.read()
            return "fuse_direct_" in stack and "fault" not in stack

        def readv(fd, address):
            vector = (ctypes.c_size_t * 4)(address, 512, address + 512, PAGE - 512)
            return syscalls.call("readv", fd, ctypes.addressof(vector), 2)

        for read_into in (lambda fd, address: syscalls.plain(False, fd, address, PAGE, PAGE), readv):
            source_on_a, source_on_b = self.new()
            target = self.b / f"d{next(numbers)}/f"  # Node a has no lock there.
            target.parent.mkdir()
            target.write_bytes(bytes(2 * PAGE))
            address = self.map(self.open(target, os.O_RDWR), 2 * PAGE).address + PAGE
            source = self.open(source_on_b, os.O_RDONLY | os.O_DIRECT)
            os.lseek(source, PAGE, os.SEEK_SET)
            source_on_a.write_bytes(b"s" * 2 * PAGE)
            target_on_c = self.open(third / target.relative_to(self.b), os.O_RDONLY)
            with concurrent.futures.ThreadPoolExecutor(1) as pool:
                self.bed.signal("a", signal.SIGSTOP)
                try:
                    thread = pool.submit(threading.get_native_id).result()
                    reading = pool.submit(outcome, read_into, source, address)
                    testbed.wait_for("the read", lambda: has_pinned_its_buffer(thread))
                    self.assertEqual(bytes(PAGE), os.pread(target_on_c, PAGE, PAGE))
                finally:
                    self.bed.signal("a", signal.SIGCONT)
            self.assertEqual("EINTR", reading.result())
            self.assertEqual(PAGE, read_into(source, address))
            self.assertEqual(b"s" * PAGE, os.pread(target_on_c, PAGE, PAGE))

    def test_tar_archives_what_only_a_mapping_has(self):
        on_a, _ = self.new()
        fd = self.open(on_a, os.O_RDWR)
        os.ftruncate(fd, MIB)
        self.assertEqual(0, os.fstat(fd).st_blocks)
        self.store(self.map(fd, MIB), 4 * PAGE)
        archive = self.bed.dir / "sparse.tar"
        subprocess.run(["tar", "-C", on_a.parent, "--sparse", "-cf", archive, "f"], check=True)
        with tarfile.open(archive) as tar:
            self.assertTrue((b"x" * 4 * PAGE).ljust(MIB, b"\0") == tar.extractfile("f").read())


class PinnedFiles(Paths):
    def test_all_stay_usable_after_their_removal_on_another_node(self):
        resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
        on_a, on_b = (path.parent for path in self.new())
        names = [str(number) for number in range(1300)]
        for name in names:
            (on_a / name).write_text(name)
        pins = [self.enterContext(opened(on_a / name, os.O_PATH)) for name in names]
        for name in names:
            (on_b / name).unlink()
        self.assertEqual(names, [pathlib.Path(f"/proc/self/fd/{fd}").read_text() for fd in pins])


if __name__ == "__main__":
    testbed.main()
