"""A worker that makes, verifies and removes snapshots and clones of the volume, and starts the scrubber."""

import errno
import json
import os
import re
import time
import zlib

import content
import editor
from cluster import etcfsctl
from content import differences, digest, read_tree
from testbed.workers import opened
from worker import Worker

MOST_KEPT = 5
REPLICATED = "replicated-"  # the names of the replicator's volumes begin with this


class Commander(Worker):
    """A worker that runs etcfsctl."""

    interruptions = ""  # further alternatives for the pattern of such messages

    def path(self, *names):
        return self.state.path(self.node, *names)

    def ctl(self, *args):
        """Returns the output, or raises the error that corresponds to the command's message."""
        self.advanced()
        self.progress.in_command = True
        try:
            done = etcfsctl(*args)
        finally:
            self.advanced()
            self.progress.in_command = False
        self.log(f"{' '.join(map(str, args))}: {done.returncode} {done.stderr.strip()}")
        if re.search("the replica lacks the snapshot .*: input/output error", done.stderr):  # only a warning
            raise OSError(errno.ENXIO, f"etcfsctl {args[0]} {args[1]}: {done.stderr.strip()}")
        if done.returncode == 0:
            return done.stdout
        causes = {"may or may not be done|was aborted" + self.interruptions: errno.EINTR,
                  r"cannot read (block \d+ of )?the device": errno.ENXIO,
                  "no answer from etcd|a member replies but has no quorum": errno.ENETUNREACH,
                  "space|full": errno.ENOSPC, "limit": errno.EDQUOT, "": errno.EPROTO}
        raise OSError(next(code for pattern, code in causes.items() if re.search(pattern, done.stderr)),
                      f"etcfsctl {args[0]} {args[1]}: {done.stderr.strip()}")

    def do(self, operation, *args):
        return self.attempt(operation, *args, expected=[errno.EINTR])


class Keeper(Commander):
    area = "vol"

    def __init__(self, state):
        super().__init__(state, "keeper")
        self.snapshots, self.clones = {}, {}  # path from the root -> digest

    def step(self):
        pick, known = self.random, {**self.snapshots, **self.clones}
        how = pick.choice(["snapshot", "snapshot", "compare", "compare", "clone", "scribble", "forget", "scrub"])
        if known and (how == "forget" or len(known) > MOST_KEPT):
            name = pick.choice(sorted(known))
            (self.clones if name in self.clones else self.snapshots).pop(name)
            self.do(self.remove_forgotten)
        elif how == "snapshot" and self.do(self.mark):
            self.do(self.snapshot, pick.choice(["vol", "vol", *self.clones]))
        elif how == "compare" and known:
            self.do(self.compare, pick.choice(sorted(known)))
        elif how == "clone" and self.snapshots:
            self.do(self.clone, pick.choice(sorted(self.snapshots)))
        elif how == "scribble" and self.clones:
            self.do(self.scribble, pick.choice(sorted(self.clones)))
        elif how == "scrub" and pick.random() < 0.3:
            self.state.bed.inspect("scrub", "start", "--rate", "500", "--data", "--restart")  # etcd may be away
        time.sleep(6 * self.state.pause_s)

    def review(self):
        for name in [*self.snapshots, *self.clones]:
            self.insist(self.compare, name)
        if self.state.run.last_round:
            self.snapshots, self.clones = {}, {}
        self.insist(self.remove_forgotten)

    def mark(self):
        content.put(self.path("vol/marker"), b"%d" % self.version, flags=0)
        self.marker, self.marker_stamp = self.version, self.stamp

    def snapshot(self, volume):
        self.ctl("snapshot", "create", self.path(volume), f"s{self.version}")
        name = f"{volume}/.snapshots/s{self.version}"
        tree = read_tree(self.path(name), self.advanced)
        if not self.undisturbed():
            return
        self.snapshots[name] = digest(tree)
        if volume != "vol":
            if found := differences(self.clones[volume], digest(tree)):
                self.wrong("snapshot", f"{name} differs from its idle volume: {found}")
            return
        marker = int(tree["marker"][1] or 0) if "marker" in tree else 0
        self.require("snapshot", lambda: marker >= self.marker or not self.state.certain(self.marker_stamp),
                     lambda: f"{name} lacks an earlier write")
        work = {path.removeprefix("work/"): value for path, value in tree.items() if path.startswith("work/")}
        for problem in editor.broken_rules(work):
            self.wrong("snapshot", f"{name}: {problem}")

    def compare(self, name):
        tree = read_tree(self.path(name), self.advanced)
        found = differences({**self.snapshots, **self.clones}[name], digest(tree))
        self.require("snapshot", lambda: not found, lambda: f"{name} has changed: {found}")

    def clone(self, origin):
        self.ctl("volume", "clone", self.path(origin), name := f"clone{self.version}", "--size", "none")
        self.clones[name] = dict(self.snapshots[origin])
        self.compare(name)

    def scribble(self, name):
        expected = self.clones.pop(name)  # it is unknown if this fails
        for path in self.random.sample([path for path in expected if path.startswith("work/cells")], 3):
            data = bytearray(content.get(self.path(name, path)))
            at, new = self.random.randrange(len(data) + 1), self.random.randbytes(30000)
            with opened(self.path(name, path), os.O_RDWR) as fd:
                if self.random.random() < 0.3:
                    os.ftruncate(fd, at)
                    del data[at:]
                os.lseek(fd, at, os.SEEK_SET)
                content.write_all(fd, new)
                os.fsync(fd)
            self.advanced()
            data[at:at + len(new)] = new
            expected[path] = (*expected[path][:2], (len(data), len(data), zlib.crc32(data)))
        self.clones[name] = expected

    def remove_forgotten(self):
        """Also removes what interrupted commands have made."""
        for volume in json.loads(self.ctl("volume", "list", self.path(), "--json"))["volumes"]:
            if (name := volume["name"]) not in ("vol", *self.clones) and not volume["removing"] \
                    and not name.startswith(REPLICATED):
                self.snapshots = {path: value for path, value in self.snapshots.items()
                                  if not path.startswith(name + "/")}
                self.ctl("volume", "remove", self.path(), name, "--yes", "--force")
        known = set(map(os.path.basename, self.snapshots))
        for snapshot in json.loads(self.ctl("snapshot", "list", self.path(), "--json"))["snapshots"]:
            if re.fullmatch(r"s\d+", snapshot["name"]) and snapshot["name"] not in known and not snapshot["removed"]:
                self.ctl("snapshot", "remove", self.path(), "--id", snapshot["id"])
