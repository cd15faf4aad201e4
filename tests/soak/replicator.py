"""A worker that replicates a volume of its own, promotes the copy and rolls the volume back."""

import json
import os
import time

import content
from content import differences, digest, read_tree
from keeper import REPLICATED, Commander

FILES = 6


class Replicator(Commander):
    """It compares each copy and each restored volume with the snapshot that it came from."""

    area = "replicated"
    # A fault of another node can end these commands too. The next run or the review must succeed.
    interruptions = "|run the command again|try again|another transfer to it is in progress"

    def __init__(self, state):
        super().__init__(state, "replicator")
        self.source = self.copy = None  # names; the copy may not exist yet
        self.sent = None  # the files of the copy, if they are known
        self.points = {}  # the source's own snapshots, with their files

    def read(self, *names):
        return digest(read_tree(self.path(*names), self.advanced))

    def expect(self, name, files):
        found = self.read(name)
        self.require("replica", lambda: found == files, lambda: f"{name}: {differences(files, found)}")

    def step(self):
        how = self.random.choice(["write", "write", "replicate", "replicate", "snapshot", "roll back", "promote"])
        if not self.source:
            self.do(self.begin)
        elif how == "write":
            self.do(self.write)
        elif how == "snapshot" and len(self.points) < 3:
            self.do(self.snapshot)
        elif how == "roll back" and self.points:
            self.do(self.roll_back, self.random.choice(sorted(self.points)))
        elif how == "promote" and self.sent is not None and self.random.random() < 0.4:
            self.do(self.promote)
        else:
            self.do(self.replicate)
        time.sleep(6 * self.state.pause_s)

    def review(self):
        if self.source:
            self.insist(self.replicate)
        if self.state.run.last_round:
            self.source = self.copy = None
        self.insist(self.remove_forgotten)

    def adopt(self, name):
        self.source, self.copy, self.sent, self.points = name, f"{name.partition('+')[0]}+{self.version}", None, {}

    def begin(self):
        self.ctl("volume", "create", self.path(), name := f"{REPLICATED}{self.version}")
        self.adopt(name)

    def write(self):
        content.put(self.path(self.source, str(self.random.randrange(FILES))),
                    self.random.randbytes(self.random.choice([100, 30_000, 600_000])), flags=0)

    def snapshot(self):
        self.ctl("snapshot", "create", self.path(self.source), name := f"p{self.version}")
        self.points[name] = self.read(self.source, ".snapshots", name)

    def roll_back(self, name):
        try:
            self.ctl("volume", "rollback", self.path(self.source), name, "--discard", "--yes")
        except OSError:
            self.source = self.copy = None  # the request may still take effect
            raise
        self.expect(self.source, self.points[name])

    def replicate(self):
        self.sent = None
        report = json.loads(self.ctl("volume", "replicate", self.path(self.source), self.path(self.copy), "--json",
                                     "--snapshots"))
        files = self.read(self.source, ".snapshots", report["snapshot"])
        self.expect(self.copy, files)
        for name, point in self.points.items():
            self.expect(f"{self.copy}/.snapshots/{name}", point)
        self.sent = files

    def promote(self):
        name, files = self.copy, self.sent
        self.source = self.copy = None
        self.ctl("volume", "promote", self.path(name))
        self.expect(name, files)
        self.adopt(name)
        self.remove_forgotten()

    def remove_forgotten(self):
        for link in json.loads(self.ctl("volume", "replicas", self.path(), "--json"))["replicas"]:
            unused = os.path.basename(link["path"]) not in (self.source, self.copy) or link["role"] == "promoted"
            if unused and link["peer"]:
                self.ctl("volume", "unreplicate", link["path"], "--peer", link["peer"])
        for volume in json.loads(self.ctl("volume", "list", self.path(), "--json"))["volumes"]:
            if (name := volume["name"]).startswith(REPLICATED) and name not in (self.source, self.copy) \
                    and not volume["removing"]:
                self.ctl("volume", "remove", self.path(), name, "--yes", "--force")
        if self.source:
            self.remove_inherited_snapshots()

    def remove_inherited_snapshots(self):
        """A promoted copy keeps the snapshots that it has received, and --snapshots would pass them on for ever."""
        for snapshot in json.loads(self.ctl("snapshot", "list", self.path(self.source), "--json"))["snapshots"]:
            if snapshot["name"] not in self.points and not snapshot["holds"] and not snapshot["removed"]:
                self.ctl("snapshot", "remove", self.path(), "--id", snapshot["id"])
