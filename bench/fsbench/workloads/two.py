"""Two nodes, A and B, that work on the same files or directories. Most workloads also check the outcome."""

import fcntl
import functools
import os
from collections.abc import Callable

from fsbench.context import Context
from fsbench.files import MIB, NEW_FILE, pattern, read_file, touch, write_all, write_file
from fsbench.processes import parallel
from fsbench.timing import CLOCK, percentile, run_ops

RECORD_BYTES = 64


def pass_files(c: Context, a: str, b: str, label: str, size: int, repetitions: int) -> None:
    check = c.check("write_a_read_b", "cto")
    filler = pattern(6)
    first_bytes, write_rates, read_rates = [], [], []
    deadline = CLOCK() + c.limit
    for i in range(repetitions):
        name = f"/{label}-{i}"
        blocks = [(b"%015d\n" % (k * 7919 + i) + filler)[:min(size, MIB)] for k in range(max(1, size // MIB))]
        begin = CLOCK()
        fd = os.open(a + name, NEW_FILE)
        for block in blocks:
            write_all(fd, block)
        os.close(fd)
        closed = CLOCK()
        try:
            fd = os.open(b + name, os.O_RDONLY)
        except OSError as error:
            check.bad(f"{name}: open on B: {error}")
            continue
        received = [os.read(fd, 4096)]
        first_bytes.append(CLOCK() - closed)
        while block := os.read(fd, MIB):
            received.append(block)
        read_rates.append(size / 1e6 / (CLOCK() - closed))
        write_rates.append(size / 1e6 / (closed - begin))
        os.close(fd)
        data, wanted = b"".join(received), b"".join(blocks)
        difference = "content differs" if len(data) == len(wanted) else f"wanted {len(wanted)}"
        check.expect(data == wanted, f"{name}: B read {len(data)} bytes, {difference}")
        os.unlink(a + name)
        if CLOCK() > deadline:
            break
    if first_bytes:
        c.put(f"ab_first_byte_{label}", percentile(first_bytes, 50) * 1e3, "ms", n=len(first_bytes),
              p99_us=percentile(first_bytes, 99) * 1e6)
        if size >= MIB:
            c.put(f"ab_read_{label}", percentile(read_rates, 50), "MB/s", a_write_MBps=percentile(write_rates, 50))


def write_a_read_b(c: Context) -> None:
    """A writes and closes files of 4 KiB to 256 MiB, and B reads each at once."""
    a, b = c.fresh_on_both("wab")
    for label, size, repetitions in (("4k", 4096, 50), ("1m", MIB, 20), ("64m", c.size(64 * MIB), 2),
                                     ("256m", c.size(256 * MIB), 1)):
        pass_files(c, a, b, label, size, repetitions)
    c.wipe(a)


def check_records(c: Context, name: str, a: str, b: str, written: list[bytes]) -> None:
    """Both nodes must find every record in the file `log`."""
    check = c.check(name, "strict")
    for node, directory in (("A", a), ("B", b)):
        data = read_file(directory + "/log")
        found = {data[i:i + RECORD_BYTES] for i in range(0, len(data), RECORD_BYTES)}
        missing = [record for record in written if record not in found]
        check.ok(len(written) - len(missing))
        if missing:
            check.bad(f"{node} lacks {len(missing)} of {len(written)} records, first {missing[0].strip()!r} "
                      f"(size {len(data)})", n=len(missing))


def pingpong_append(c: Context) -> None:
    """A and B take turns at checking the size of one open file and appending 64 bytes."""
    a, b = c.fresh_on_both("ppa")
    touch(a + "/log")
    fds = [os.open(directory + "/log", os.O_WRONLY | os.O_APPEND) for directory in (a, b)]
    check = c.check("pingpong_append.size", "strict")
    written = []

    def turn(i: int) -> None:
        size = os.fstat(fds[i % 2]).st_size
        check.expect(size == RECORD_BYTES * i, f"turn {i}: fstat says {size}, not {RECORD_BYTES * i}")
        record = b"%-63d\n" % i
        os.write(fds[i % 2], record)
        written.append(record)
    ops = run_ops(range(c.count(1000)), turn, c.limit)
    for fd in fds:
        os.close(fd)
    check_records(c, "pingpong_append.lost_records", a, b, written)
    c.put_ops("pingpong_append", ops)
    c.wipe(a)


def pingpong_page(c: Context) -> None:
    """A writes 8 bytes, and B reads them and answers in the same page."""
    a, b = c.fresh_on_both("ppp")
    write_file(a + "/page", bytes(4096))
    fd_a, fd_b = (os.open(directory + "/page", os.O_RDWR) for directory in (a, b))
    check = c.check("pingpong_page.stale_read", "strict")

    def exchange(i: int) -> None:
        value = b"%08d" % i
        for writer, reader, offset, node in ((fd_a, fd_b, 0, "B"), (fd_b, fd_a, 8, "A")):
            os.pwrite(writer, value, offset)
            found = os.pread(reader, 8, offset)
            check.expect(found == value, f"{node} read {found!r}, not {value!r}")
    ops = run_ops(range(c.count(1000)), exchange, c.limit)
    os.close(fd_a)
    os.close(fd_b)
    c.put_ops("pingpong_page", ops)
    c.wipe(a)


def concurrent_append(c: Context) -> None:
    """A and B append records of 64 bytes to one file at the same time, with O_APPEND."""
    a, b = c.fresh_on_both("cap")
    touch(a + "/log")

    def job(directory: str, tag: bytes) -> int:
        fd = os.open(directory + "/log", os.O_WRONLY | os.O_APPEND)
        ops = run_ops(range(c.count(1000)), lambda i: os.write(fd, b"%s%-62d\n" % (tag, i)), c.limit)
        os.close(fd)
        return ops.n
    seconds, counts = parallel([lambda: job(a, b"A"), lambda: job(b, b"B")])
    written = [b"%s%-62d\n" % (tag, i) for tag, count in zip((b"A", b"B"), counts) for i in range(count)]
    check_records(c, "concurrent_append.lost_records", a, b, written)
    c.put_rate("concurrent_append", sum(counts), seconds)
    c.wipe(a)


def both_create(c: Context, name: str, same_directory: bool) -> None:
    a, b = c.fresh_on_both(name)
    directories = [a, b] if same_directory else [a + "/a", b + "/b"]
    if not same_directory:
        for directory in directories:
            os.mkdir(directory)

    def job(directory: str, tag: str) -> int:
        return run_ops((f"{directory}/{tag}{i:06d}" for i in range(c.count(4000))), touch, c.limit).n
    seconds, counts = parallel([functools.partial(job, *pair) for pair in zip(directories, "ab")])
    c.put_rate(name, sum(counts), seconds)
    check = c.check(name + ".listing", "cto")
    created = [f"{tag}{i:06d}" for tag, count in zip("ab", counts) for i in range(count)]
    for node, root in (("A", a), ("B", b)):
        listed = {entry for below in ([""] if same_directory else ["/a", "/b"]) for entry in os.listdir(root + below)}
        missing = [entry for entry in created if entry not in listed]
        check.ok(len(created) - len(missing))
        if missing:
            check.bad(f"{node} does not list {len(missing)} of {len(created)}, e.g. {missing[0]}", n=len(missing))
    c.wipe(a)


def both_create_same_dir(c: Context) -> None:
    """A and B create 4,000 files each in one directory at the same time."""
    both_create(c, "both_create_same_dir", True)


def both_create_diff_dirs(c: Context) -> None:
    """A and B create 4,000 files each in separate directories at the same time."""
    both_create(c, "both_create_diff_dirs", False)


def both_write_files(c: Context) -> None:
    """A and B write and fsync separate files of 256 MiB at the same time."""
    a, b = c.fresh_on_both("bwf")
    size = c.size(256 * MIB)
    block = pattern(1)

    def job(path: str) -> None:
        fd = os.open(path, NEW_FILE)
        for _ in range(size // MIB):
            write_all(fd, block)
        os.fsync(fd)
        os.close(fd)
    seconds, _ = parallel([lambda: job(a + "/a"), lambda: job(b + "/b")])
    c.put("both_write_files", 2 * size / 1e6 / seconds, "MB/s")
    c.wipe(a)


def both_write_regions(c: Context) -> None:
    """A and B write the two halves of one file of 128 MiB at the same time."""
    a, b = c.fresh_on_both("bwr")
    size = c.size(128 * MIB, 2 * MIB) // (2 * MIB) * (2 * MIB)
    touch(a + "/f")
    blocks = [pattern(11), pattern(12)]
    check = c.check("both_write_regions.content", "cto")

    def job(path: str, half: int) -> None:
        fd = os.open(path, os.O_WRONLY)
        for i in range(size // 2 // MIB):
            os.pwrite(fd, blocks[half], half * size // 2 + i * MIB)
        os.fsync(fd)
        os.close(fd)
    seconds, _ = parallel([lambda: job(a + "/f", 0), lambda: job(b + "/f", 1)])
    for node, directory in (("A", a), ("B", b)):
        data = read_file(directory + "/f")
        if len(data) != size:
            check.bad(f"{node} sees size {len(data)}, not {size}")
        for i in range(len(data) // MIB):
            check.expect(data[i * MIB:(i + 1) * MIB] == blocks[2 * i * MIB // size], f"{node}: block {i} differs")
    c.put("both_write_regions", size / 1e6 / seconds, "MB/s")
    c.wipe(a)


def flock_handoff(c: Context) -> None:
    """A and B take and release an flock in turn, after a check that it excludes the other node."""
    a, b = c.fresh_on_both("flh")
    touch(a + "/l")
    fds = [os.open(directory + "/l", os.O_RDWR) for directory in (a, b)]
    check = c.check("flock.exclusion", "strict")

    def contend(_: int) -> None:
        fcntl.flock(fds[0], fcntl.LOCK_EX)
        try:
            fcntl.flock(fds[1], fcntl.LOCK_EX | fcntl.LOCK_NB)
            check.bad("B locked while A held the lock")
            fcntl.flock(fds[1], fcntl.LOCK_UN)
        except BlockingIOError:
            check.ok()
        fcntl.flock(fds[0], fcntl.LOCK_UN)

    def turn(i: int) -> None:
        fcntl.flock(fds[i % 2], fcntl.LOCK_EX)
        fcntl.flock(fds[i % 2], fcntl.LOCK_UN)
    try:
        run_ops(range(20), contend, c.limit)
        c.put_ops("flock_handoff", run_ops(range(c.count(2000)), turn, c.limit))
    finally:
        for fd in fds:
            os.close(fd)
    c.wipe(a)


def locked_counter(c: Context, name: str, lock: Callable[[int, int], object]) -> None:
    a, b = c.fresh_on_both("lct")
    write_file(a + "/n", b"%016d" % 0)

    def job(path: str) -> int:
        fd = os.open(path, os.O_RDWR)

        def increment(_: int) -> None:
            lock(fd, fcntl.LOCK_EX)
            os.pwrite(fd, b"%016d" % (int(os.pread(fd, 16, 0)) + 1), 0)
            lock(fd, fcntl.LOCK_UN)
        ops = run_ops(range(c.count(500)), increment, c.limit)
        os.close(fd)
        return ops.n
    seconds, counts = parallel([lambda: job(a + "/n"), lambda: job(b + "/n")])
    final = max(int(read_file(directory + "/n") or b"0") for directory in (a, b))
    check = c.check(name + ".lost_updates", "strict")
    lost = max(0, sum(counts) - final)
    check.ok(sum(counts) - lost)
    if lost:
        check.bad(f"{sum(counts)} increments, counter says {final}", n=lost)
    c.put_rate(name, sum(counts), seconds)
    c.wipe(a)


def flock_counter(c: Context) -> None:
    """A and B increment a counter in one file under flock."""
    locked_counter(c, "flock_counter", fcntl.flock)


def posix_counter(c: Context) -> None:
    """A and B increment a counter in one file under a POSIX lock."""
    locked_counter(c, "posix_counter", fcntl.lockf)


def excl_race(c: Context) -> None:
    """A and B create the same 500 names with O_EXCL. Exactly one node must succeed for each."""
    a, b = c.fresh_on_both("exr")

    def job(directory: str) -> list[bool]:
        won = []

        def create(i: int) -> None:
            try:
                touch(f"{directory}/x{i:05d}")
                won.append(True)
            except FileExistsError:
                won.append(False)
        run_ops(range(c.count(500)), create, c.limit)
        return won
    seconds, (won_a, won_b) = parallel([lambda: job(a), lambda: job(b)])
    check = c.check("excl_race.one_winner", "strict")
    for i, outcomes in enumerate(zip(won_a, won_b)):
        check.expect(sum(outcomes) == 1, f"name {i}: {sum(outcomes)} winners")
    c.put_rate("excl_race", len(won_a) + len(won_b), seconds)
    c.wipe(a)


WORKLOADS = [write_a_read_b, pingpong_append, pingpong_page, concurrent_append, both_create_same_dir,
             both_create_diff_dirs, both_write_files, both_write_regions, flock_handoff, flock_counter, posix_counter,
             excl_race]
