"""Two mounts and a directory on ext4, with the volumes and the conditions under which calls are refused."""

import itertools

from testbed import BedError

from .script import CLUSTER, PAGE

ERRORS = {"quota": "EDQUOT", "user-quota": "EDQUOT", "full": "ENOSPC", "read-only": "EROFS"}


class Site:
    """`agents` and `roots` have the keys a, b and ext4. `etcfsctl` is the program's path on node a."""

    def __init__(self, agents, roots, etcfsctl):
        self.agents, self._roots, self._etcfsctl = agents, roots, etcfsctl
        self.conditions = set()
        self.current_call = None  # For the report of a hang.
        self._numbers = itertools.count()
        self._script, self._snapshots = None, []
        self._ctl("volume", "create", f"{roots['a']}/redirect", "--overwrite", "redirect")
        self._ctl("volume", "create", f"{roots['a']}/in-place", "--overwrite", "in-place", "--cluster-size", CLUSTER)

    def _ctl(self, *arguments):
        status, output = self.agents["a"].command(self._etcfsctl, *map(str, arguments))
        if status != 0:
            raise BedError(f"etcfsctl {' '.join(map(str, arguments))}: status {status}\n{output}")

    @property
    def _volume(self):
        return f"{self._roots['a']}/{self._script.place}"

    def missing_features(self):
        return set().union(*(agent.missing_features() for agent in self.agents.values()))

    def errors(self):
        """Those with which a change may be refused now."""
        return {ERRORS[condition] for condition in self.conditions}

    def begin(self, script):
        self._script, number = script, next(self._numbers)
        for name, agent in self.agents.items():
            agent.begin(f"{self._roots[name]}/{script.place}/{number}{'.' if script.busy else '/'}")

    def end(self):
        self.allow()
        while self._snapshots:
            self._ctl("snapshot", "remove", self._volume, self._snapshots.pop())
        for name in ("a", "ext4"):
            self.agents[name].end(not self._script.busy)

    def snapshot(self):
        """Afterwards, an overwrite needs new blocks. A full device would have no room for the snapshot."""
        if self._script.place != "directory" and "full" not in self.conditions:
            name = f"s{next(self._numbers)}"
            self._ctl("snapshot", "create", self._volume, name)
            self._snapshots.append(name)

    def has_snapshots(self):
        return bool(self._snapshots)

    def refuse(self, condition, room):
        if condition == "full":
            self.agents["a"].fill(f"{self._roots['a']}/filler", room)
        elif self._script.place == "directory":
            return
        else:
            self._set(condition, max(PAGE, self.agents["ext4"].used_bytes() + room))
        self.conditions.add(condition)

    def allow(self):
        while self.conditions:
            if (condition := self.conditions.pop()) == "full":
                self.agents["a"].remove(f"{self._roots['a']}/filler")
            else:
                self._set(condition, "none")

    def _set(self, condition, size):
        if condition == "quota":
            self._ctl("volume", "resize", self._volume, "--size", size)
        elif condition == "user-quota":
            self._ctl("quota", "set", self._volume, "--user", 0, "--size", size)
        else:
            self._ctl("volume", "set", self._volume, "--read-write" if size == "none" else "--read-only")
