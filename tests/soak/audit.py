"""The checks of the whole filesystem between two rounds and at the end, while no worker is active."""

import collections
import json
import os
import re
import shutil
import stat
from pathlib import Path

import content
import editor
import growth
from cluster import etcfsctl
from content import differences, digest, read_tree
from state import AREAS, NODES, STUCK_S, now
from testbed import poll, wait_for

KEYS_LEFT = 100  # of nodes, arenas and the scrubber, in an empty filesystem


def without_locks(counts):
    return counts.total() - counts["lock"]


class Audit:
    def __init__(self, state):
        """The filesystem must be empty."""
        self.state, self.bed = state, state.bed
        self.samples = collections.defaultdict(list)
        self.kind_samples = []
        self.empty_bytes, self.empty_keys = self.used_bytes(), without_locks(self.key_counts())

    def used_bytes(self):
        return json.loads(self.bed.ctl("df", "--json").stdout)["used_bytes"]

    def key_counts(self):
        """The number of keys of each kind."""
        prefix = f"/etcfs/{self.bed.fs}/"
        keys = wait_for("etcd's keys", lambda: self.bed.etcdctl("get", "--prefix", prefix, "--keys-only").stdout)
        return collections.Counter(key.split("/")[3] for key in keys.splitlines() if key.startswith(prefix))

    def after_round(self):
        for node in NODES:
            self.bed.wait_serving(node)
            self.state.nodes[node].loss_accepted = now()
            etcfsctl("accept-loss", self.state.path(node)).check_returncode()
        path = self.state.logs / "acknowledged"
        path.touch()
        acknowledged = [json.loads(line.partition(" ")[2]) for line in path.read_text().splitlines()]
        for area in AREAS:
            tree, *others = (read_tree(self.state.path(node, area, "work")) for node in NODES)
            problems = [*editor.broken_rules(tree), *(differences(digest(tree), digest(other)) for other in others)]
            for problem in filter(None, problems):
                self.state.violation("tree", f"{area}: {problem}")
            certain = collections.defaultdict(list)
            for where, name, value, stamp in acknowledged:
                if where == area and self.state.certain(stamp):
                    certain[name].append(value)
            self.check_log(area, tree["log"][1], certain["log"])
            self.check_number(area, int(tree["number"][1]), certain["number"])
        path.replace(path.with_suffix(".last"))
        self.check_usage()
        self.check_metadata()
        self.sample()

    def check_log(self, area, data, acknowledged):
        found = [record[:2] for record in content.appended_records("log", data) if not isinstance(record, str)]
        if lost := sorted(set(map(tuple, acknowledged)) - set(found)):
            self.state.violation("log-file", f"{area}: lost (editor, version): {lost[:5]}")
        if len(set(found)) < len(found) or sorted(found, key=lambda record: record[0]) != sorted(found):
            self.state.violation("log-file", f"{area}: records are repeated or out of order")
        os.truncate(self.state.path(NODES[0], area, "work/log"), 0)

    def check_number(self, area, final, acknowledged):
        twice = [value for value, count in collections.Counter(acknowledged).items() if count > 1]
        if twice or final < max(acknowledged, default=0):
            self.state.violation("counter", f"{area}: counted twice: {twice[:5]}; the file has {final}, "
                                            f"and {max(acknowledged)} was acknowledged")

    def volumes(self, *names):
        return json.loads(etcfsctl("volume", "list", self.state.path(NODES[0]), *names, "--json").stdout)["volumes"]

    def check_usage(self):
        inodes = {status.st_ino: status.st_blocks * 512 if stat.S_ISREG(status.st_mode) else 0
                  for status, _ in read_tree(self.state.path(NODES[1], "vol")).values()}
        counted = (sum(inodes.values()), len(inodes) + 1)

        def listed():
            volume, = self.volumes("vol")
            return volume["used_bytes"], volume["used_inodes"]

        if not poll(lambda: listed() == counted, 30, 0.1):
            self.state.violation("usage", f"the volume lists (bytes, inodes) {listed()}, and its files have {counted}")

    def check_metadata(self):
        for args in (("check", "--device", self.bed.device), ("scrub", "status")):
            done = self.bed.inspect(*args, "--json")
            if done.returncode or re.search(r'"finding_count": ?[1-9]', done.stdout):
                self.state.violation(args[0], " ".join((done.stdout + done.stderr).split())[:2000])

    def clone_keys(self):
        """The inodes and directory entries of the keeper's clones, whose number is random."""
        return sum(2 * each["used_inodes"] for each in self.volumes() if each["name"] != "vol" and not each["removing"])

    def sample(self):
        """Memory and descriptors are those of the largest supervisor or serving process."""
        processes = [Path(f"/proc/{pid}") for node in NODES for pid in (self.bed.pid(node), self.bed.serving(node))]
        memory = max(int(re.search(r"VmRSS:\s*(\d+)", (path / "status").read_text())[1]) >> 10 for path in processes)
        descriptors = max(len(os.listdir(path / "fd")) for path in processes)
        counts = self.key_counts()
        keys = without_locks(counts) - self.clone_keys()
        for name, value in zip(growth.MARGINS, (memory, descriptors, keys, counts["lock"])):
            self.samples[name].append(value)
        del counts["lock"]  # these follow the nodes' caches
        self.kind_samples.append(counts)

    def at_end(self):
        """Removes everything. All space and all keys must return."""
        for name in ("plain", "ballast"):
            shutil.rmtree(self.state.path(NODES[1], name))
        etcfsctl("volume", "remove", self.state.path(NODES[2], "vol"), "--yes", "--force").check_returncode()
        if not poll(lambda: self.used_bytes() == self.empty_bytes, STUCK_S, 0.1):
            self.state.violation("space", f"{self.used_bytes() - self.empty_bytes} bytes stay in use")
        for node in NODES:
            self.bed.umount(node)
        self.check_metadata()
        self.state.note("keys", self.bed.etcdctl("get", "--prefix", "/", "--keys-only").stdout)
        if (keys := without_locks(self.key_counts())) > self.empty_keys + KEYS_LEFT:
            self.state.violation("growth", f"{keys} keys stay, after {self.empty_keys} at the start")
        for name, values in self.samples.items():
            if growth.grows(name, values):
                self.state.violation("growth", f"{name}: {values}")
        for kind, (most, least) in growth.growing_kinds(self.kind_samples).items():
            self.state.violation("growth", f"{kind}/ keys: at most {most} at first, and at least {least} in the end")
