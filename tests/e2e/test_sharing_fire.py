#!/usr/bin/env python3
"""Two nodes under fire: all kinds of work on the same file and directory, everything checked at once.

What was acknowledged stands in memory that all workers share. A worker reads there what had been
acknowledged before its look and what had been begun after it: what it sees must lie between. So bytes, names
and sizes that are older than an acknowledged change are found at the moment they are seen, and so is what
comes back later. No call may take longer than 30 s.

ETCFS_E2E_FIRE_SECONDS: how long (20).
"""

import errno
import mmap
import os
import random
import struct
import subprocess
import sys
import time

import testbed
from testbed import workers
from testbed.workers import Counters, opened

SECONDS = float(os.environ.get("ETCFS_E2E_FIRE_SECONDS") or 20)
LONGEST_S = 30

REGIONS, REGION = 32, 1024  # of one file, four in a page; writer r % 8 owns region r
SLOTS = 12                  # names that come, are replaced and go
RECORD = 40                 # of the files that grow
STABLE = 60                 # names that stay

# Versions of a slot: absent, made, replaced, absent, …
def exists(version):
    return version % 3 != 0


class Log:
    """For each thing: up to which version changes were begun, and up to which acknowledged."""

    def __init__(self, n):
        self.begun, self.done = Counters(n), Counters(n)

    def change(self, i, body):
        version = self.done[i] + 1
        self.begun[i] = version
        body(version)
        self.done[i] = version


class Fire:
    def __init__(self, tops, seed):
        self.tops, self.seed = tops, seed
        self.regions, self.slots, self.grown = Log(REGIONS), Log(SLOTS), Log(2)
        self.stop, self.roles = Counters(1), []
        self.since, self.count, self.longest = Counters(64), Counters(64), Counters(64)

    def roles_of(self, node):
        yield "writer", self.writer
        yield "writer", self.writer
        yield "mapping writer", self.mapping_writer
        yield "mapping writer", self.mapping_writer
        yield "reader", self.reader
        yield "mapping reader", self.mapping_reader
        yield "creator", self.creator
        yield "looker", self.looker
        yield "appender", self.appender
        yield "lister", self.lister
        yield "ls -l", self.ls

    def run(self, index, node, role, nth):
        rng = random.Random(f"{self.seed} {index}")
        steps = role(self.tops[node], node, nth, rng)
        while not self.stop[0]:
            begun = time.monotonic_ns()
            self.since[index] = begun
            next(steps)
            self.since[index] = 0
            self.count[index] += 1
            self.longest[index] = max(self.longest[index], time.monotonic_ns() - begun)

    # -- the bytes of one file --

    def content(self, region, version):
        return struct.pack("<Q", version << 16 | region) * (REGION // 8)

    def check_region(self, region, data, low, high, who):
        """Each 8 bytes for themselves: a local reader may see two versions, as on any filesystem."""
        assert len(data) == REGION, (who, region, len(data))
        for i, cell in enumerate(struct.unpack(f"<{REGION // 8}Q", data)):
            assert cell & 0xffff == region and low <= cell >> 16 <= high, \
                f"{who}: region {region}, cell {i}: {cell & 0xffff}/{cell >> 16}, not {low} to {high}"

    def mine(self, node, nth):
        return range(node * 4 + nth, REGIONS, 8)

    def writer(self, top, node, nth, rng):
        with opened(top / "regions", os.O_RDWR) as fd:
            while True:
                r = rng.choice(self.mine(node, nth))
                now = self.regions.done[r]
                self.check_region(r, os.pread(fd, REGION, r * REGION), now, now, "its writer")
                self.regions.change(r, lambda v: os.pwrite(fd, self.content(r, v), r * REGION))
                if rng.random() < 0.02:
                    os.fsync(fd)
                yield

    def mapping_writer(self, top, node, nth, rng):
        with opened(top / "regions", os.O_RDWR) as fd, mmap.mmap(fd, REGIONS * REGION) as m:
            while True:
                r = rng.choice(self.mine(node, 2 + nth))
                at, now = slice(r * REGION, (r + 1) * REGION), self.regions.done[r]
                self.check_region(r, m[at], now, now, "its mapping writer")
                self.regions.change(r, lambda v: m.__setitem__(at, self.content(r, v)))
                if rng.random() < 0.02:
                    m.flush()
                yield

    def reader(self, top, node, nth, rng):
        with opened(top / "regions", os.O_RDONLY) as fd:
            while True:
                first = rng.randrange(REGIONS)
                last = min(REGIONS, first + rng.choice((1, 1, 3, REGIONS)))
                low = self.regions.done.values[first:last].tolist()
                data = os.pread(fd, (last - first) * REGION, first * REGION)
                high = self.regions.begun.values[first:last].tolist()
                for i, r in enumerate(range(first, last)):
                    piece = data[i * REGION:(i + 1) * REGION]
                    self.check_region(r, piece, low[i], high[i], f"reader {node}")
                yield

    def mapping_reader(self, top, node, nth, rng):
        with opened(top / "regions", os.O_RDONLY) as fd, \
                mmap.mmap(fd, REGIONS * REGION, prot=mmap.PROT_READ) as m:
            while True:
                r = rng.randrange(REGIONS)
                low = self.regions.done[r]
                data = m[r * REGION:(r + 1) * REGION]
                self.check_region(r, data, low, self.regions.begun[r], f"mapping reader {node}")
                yield

    # -- names --

    def creator(self, top, node, nth, rng):
        while True:
            s = rng.choice(range(node, SLOTS, 2))

            def change(version):
                if not exists(version):
                    os.unlink(top / f"slot{s}")
                    return
                (top / f"temp{s}").write_text(f"{s} {version}")
                os.rename(top / f"temp{s}", top / f"slot{s}")

            self.slots.change(s, change)
            yield

    def check_slot(self, s, seen, low, high, who):
        """seen: the version found, "some" if only that there is one, or None."""
        if seen is None or seen == "some":
            good = any(exists(v) == (seen is not None) for v in range(low, min(high, low + 3) + 1))
        else:
            good = low <= seen <= high and exists(seen)
        assert good, f"{who}: slot {s} is at {seen}, not {low} to {high}"

    def look(self, top, s):
        try:
            slot, version = (top / f"slot{s}").read_text().split()
        except FileNotFoundError:
            return None
        assert int(slot) == s, (slot, s)
        return int(version)

    def looker(self, top, node, nth, rng):
        while True:
            s = rng.randrange(SLOTS)
            low = self.slots.done[s]
            seen = self.look(top, s)
            self.check_slot(s, seen, low, self.slots.begun[s], f"looker {node}")
            yield

    # -- sizes and listings --

    def appender(self, top, node, nth, rng):
        while True:
            def append(version):
                with opened(top / f"grows{node}", os.O_WRONLY | os.O_APPEND) as fd:
                    os.write(fd, f"{version:{RECORD - 1}}\n".encode())

            self.grown.change(node, append)
            assert os.stat(top / f"grows{node}").st_size == self.grown.done[node] * RECORD
            yield

    def check_listing(self, sizes, slots, grown, who):
        """sizes: {name: size}; slots and grown: what was acknowledged before."""
        for s in range(SLOTS):
            seen = "some" if f"slot{s}" in sizes else None
            self.check_slot(s, seen, slots[s], self.slots.begun[s], who)
        for n in range(2):
            size, high = sizes[f"grows{n}"], self.grown.begun[n]
            assert grown[n] * RECORD <= size <= high * RECORD, (who, n, grown[n], size, high)
        for i in range(STABLE):
            assert sizes[f"stable{i}"] == i, (who, i, sizes)

    def lister(self, top, node, nth, rng):
        while True:
            slots, grown = self.slots.done.values.tolist(), self.grown.done.values.tolist()
            sizes, names = {}, os.listdir(top)
            for name in {n for n in names if names.count(n) > 1}:  # only if it went and came meanwhile
                if name.startswith("temp"):
                    continue
                s = int(name.removeprefix("slot"))
                gone = any(not exists(v) for v in range(slots[s], self.slots.begun[s] + 1))
                assert gone, f"{name} is in the listing {names.count(name)} times: {slots[s]}"
            for name in set(names):
                try:
                    sizes[name] = os.lstat(top / name).st_size
                except OSError as e:  # it has gone meanwhile
                    assert e.errno == errno.ENOENT and name[:4] in ("slot", "temp"), e
            self.check_listing(sizes, slots, grown, f"lister {node}")
            yield

    def ls(self, top, node, nth, rng):
        while True:
            slots, grown = self.slots.done.values.tolist(), self.grown.done.values.tolist()
            p = subprocess.run(["ls", "-l", top], capture_output=True, text=True, check=False)
            for line in p.stderr.splitlines():  # names that went between listing and look
                name = line.split(": ")[-2].rpartition("/")[2].rstrip("'")
                assert line.endswith("No such file or directory"), p.stderr
                assert name[:4] in ("slot", "temp"), p.stderr
            sizes = {f[8]: int(f[4]) for f in map(str.split, p.stdout.splitlines())
                     if len(f) > 8 and f[4] != "?"}
            self.check_listing(sizes, slots, grown, f"ls {node}")
            yield

    # -- the end --

    def check_all(self, top):
        data = (top / "regions").read_bytes()
        for r in range(REGIONS):
            now = self.regions.done[r]
            self.check_region(r, data[r * REGION:(r + 1) * REGION], now, now, "the end")
        for s in range(SLOTS):
            now = self.slots.done[s]
            assert self.look(top, s) == (now if exists(now) else None), (s, now, self.look(top, s))
        for n in range(2):
            records = (top / f"grows{n}").read_bytes()
            assert records == b"".join(f"{v:{RECORD - 1}}\n".encode()
                                       for v in range(1, self.grown.done[n] + 1)), n
        names = {f"slot{s}" for s in range(SLOTS) if exists(self.slots.done[s])}
        names |= {"regions", "grows0", "grows1"} | {f"stable{i}" for i in range(STABLE)}
        assert set(os.listdir(top)) == names, set(os.listdir(top)) ^ names


class UnderFire(testbed.Case):
    nodes = ("a", "b")

    def test_fire(self):
        os.mkdir(self.a / "fire")
        fire = Fire((self.a / "fire", self.b / "fire"), workers.new_seed())
        for i in range(STABLE):
            (fire.tops[0] / f"stable{i}").write_bytes(b"s" * i)
        for n in range(2):
            (fire.tops[n] / f"grows{n}").touch()
        (fire.tops[0] / "regions").write_bytes(b"".join(fire.content(r, 0) for r in range(REGIONS)))
        with workers.Team(SECONDS + 2 * LONGEST_S) as team:
            for node in range(2):
                seen = {}
                for name, role in fire.roles_of(node):
                    nth = seen[name] = seen.get(name, -1) + 1
                    fire.roles.append(f"{'ab'[node]} {name}")
                    team.go(fire.roles[-1], fire.run, len(fire.roles) - 1, node, role, nth)
            self.watch(fire, team)
            fire.stop[0] = 1
            team.join()
        rows = [f"{fire.count[i]:8} {fire.longest[i] / 1e9:8.2f} s  {role}"
                for i, role in enumerate(fire.roles)]
        print("\n   calls  longest\n" + "\n".join(rows), file=sys.stderr, flush=True)
        for i, role in enumerate(fire.roles):
            self.assertGreater(fire.count[i], 0, role)
            self.assertLess(fire.longest[i], LONGEST_S * 1e9, role)
        for top in fire.tops:
            fire.check_all(top)

    def watch(self, fire, team):
        """Until the time is over: no worker has failed, and none is in a call for too long."""
        end = time.monotonic() + SECONDS
        while time.monotonic() < end:
            time.sleep(0.2)
            for i, w in enumerate(team.workers):
                if w.read(0):
                    self.fail(f"{w.name} has ended: {w.said.decode(errors='replace')}")
                since = fire.since[i]
                waits = (time.monotonic_ns() - since) / 1e9 if since else 0
                self.assertLess(waits, LONGEST_S, f"{w.name}\n{workers.where(w.pid)}")


if __name__ == "__main__":
    testbed.main(scale=SECONDS / 100)
