#!/usr/bin/env python3
"""What the chaos tests have in common: a writer whose every byte is known, the judge of what is left of it.

The writer overwrites random runs of cells in a few files, syncs now and then, and says in a journal outside
of the filesystem what it begins, what was acknowledged and what an fsync has covered. The journal outlives
everybody, so after any fault each cell has a list of contents that it may have: the last one that was synced, or
one written later. `Content.settle` takes what is found for the truth; from then on the cell has to stay so, whoever
still has old data on its way.

  chaos.py DIR NAME SEED JOURNAL      the writer; runs until it is killed or gets an error
"""

import errno
import hashlib
import itertools
import os
import random
import sys
import time

CELL = 512
CELLS = 256     # in each file
FILES = 4
MOST_CELLS = 24  # of one write: partial pages, whole ones, and several
SYNC_EVERY = 16
PACE_S = 0.001


def cell_bytes(version, file, cell):
    """What the write `version` ("name.number") puts there; it says so itself in its first bytes."""
    if version is None:
        return bytes(CELL)
    label = f"{version}/{file}/{cell}\n".encode()
    return (label + hashlib.blake2b(label).digest() * (CELL // 64))[:CELL]


def write_for_ever(top, name, seed, journal):
    rng = random.Random(seed)
    out = os.open(journal, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)

    def say(*words):
        os.write(out, (" ".join(map(str, words)) + "\n").encode())

    try:
        fds = [os.open(f"{top}/f{i}", os.O_RDWR | os.O_CREAT) for i in range(FILES)]
        for n in itertools.count(1):
            file, first = rng.randrange(FILES), rng.randrange(CELLS)
            count = min(rng.randrange(1, MOST_CELLS), CELLS - first)
            say("begin", n, file, first, count)
            data = b"".join(cell_bytes(f"{name}.{n}", file, c) for c in range(first, first + count))
            if os.pwrite(fds[file], data, first * CELL) != len(data):
                raise OSError(errno.EIO, "short write")
            say("done", n)
            if n % SYNC_EVERY == 0:
                os.fsync(fds[file])
                say("synced", n, file)
            time.sleep(PACE_S)
    except OSError as e:
        say("error", errno.errorcode.get(e.errno, e.errno))


def journal_lines(journal):
    """Whole lines only: the writer may be in the middle of one."""
    try:
        text = open(journal).read()
    except FileNotFoundError:
        return []
    return [line.split() for line in text[:text.rfind("\n") + 1].splitlines()]


def synced_writes(journal):
    return sum(line[0] == "synced" for line in journal_lines(journal))


class Content:
    """What the files of one writer may hold: for each cell the versions, oldest first."""

    def __init__(self):
        self.cells = [[[None] for _ in range(CELLS)] for _ in range(FILES)]

    def replay(self, journal, name):
        begun = {}
        for word, *rest in journal_lines(journal):
            if word == "begin":
                n, file, first, count = map(int, rest)
                begun[n] = file
                for cell in range(first, first + count):
                    self.cells[file][cell].append(f"{name}.{n}")
            elif word == "synced":
                n, file = map(int, rest)
                for versions in self.cells[file]:
                    while len(versions) > 1 and int(versions[1].rpartition(".")[2]) <= n:
                        versions.pop(0)
        return self

    def read(self, top):
        """Yields (file, cell, its bytes)."""
        for file in range(FILES):
            try:
                with open(f"{top}/f{file}", "rb", buffering=0) as f:
                    data = f.readall()
            except FileNotFoundError:
                data = b""
            data = data.ljust(CELL * CELLS, b"\0")
            for cell in range(CELLS):
                yield file, cell, data[cell * CELL:(cell + 1) * CELL]

    def settle(self, top):
        """Checks that every cell holds something that it may; from now on it may hold nothing else.
        Returns how many cells have data."""
        wrong, written = [], 0
        for file, cell, data in self.read(top):
            versions = self.cells[file][cell]
            found = [v for v in versions if cell_bytes(v, file, cell) == data]
            if not found:
                wrong.append(f"f{file} cell {cell}: {data[:40]!r}, not one of {versions[-4:]}")
                continue
            versions[:] = found[-1:]
            written += found[-1] is not None
        if wrong:
            raise AssertionError(f"{top}: {len(wrong)} cells are wrong:\n" + "\n".join(wrong[:8]))
        return written

    def overwrite(self, top, version, part=0.5):
        """Writes and syncs random cells, by this process."""
        for file in range(FILES):
            fd = os.open(f"{top}/f{file}", os.O_RDWR | os.O_CREAT)
            try:
                for cell in random.sample(range(CELLS), int(CELLS * part)):
                    if os.pwrite(fd, cell_bytes(version, file, cell), cell * CELL) != CELL:
                        raise AssertionError("short write")
                    self.cells[file][cell] = [version]
                os.fsync(fd)
            finally:
                os.close(fd)


if __name__ == "__main__":
    write_for_ever(*sys.argv[1:])
