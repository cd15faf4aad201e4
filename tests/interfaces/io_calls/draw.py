"""Draws scripts. Each uses only a few of the features and descriptors, so that they meet often.

A script is a series of rounds. In each, a node may first let its kernel cache something, the other node may change
the file, and a refusal may begin. Then comes the call under test, and perhaps checks.
"""

import random

from .script import (CHANGES, CLUSTER, CLUSTERED, NODES, OPEN_FLAGS, PAGE, PLACES, REQUEST, RWF_FLAGS, VERBS, WATCHES,
                     Call, Script, flags_of)

MODIFIERS = ("skew", "zeros", "bad", "limit", "handled", "kill", "watch", "peek", "large", "clusters", "busy")
BASIC = {"plain", "read", "write", "stat", "open", "close", "exit", "refuse", "allow", "copy", "fallocate", "flush",
         "set", "end"}
# What a script can do without.
FEATURES = sorted({*VERBS, *(via for vias in VERBS.values() for via in vias), *OPEN_FLAGS, *RWF_FLAGS, *MODIFIERS}
                  - BASIC)
# The share of the scripts that have a feature, if that is not a half.
SHARES = {"quota": 0.25, "user-quota": 0.04, "full": 0.12, "read-only": 0.06, "snapshot": 0.3, "large": 0.25,
          "clusters": 0.2, "busy": 0.2, "kill": 0.15, "append": 0.7, "direct": 0.7, "dsync": 0.1, "sync": 0.1,
          "rwf-dsync": 0.1, "rwf-sync": 0.1, "rwf-nowait": 0.1, "collapse": 0.05, "insert": 0.05, "unshare": 0.05}
WEIGHTS = {"write": 36, "read": 14, "copy": 8, "truncate": 7, "fallocate": 14, "flush": 5, "stat": 1, "holes": 1,
           "seek": 2, "setfl": 3, "close": 2}


class Drawer:
    def __init__(self, seed, features, use_all):
        self._random = dice = random.Random(seed)
        self._on = BASIC | features & {word for word in FEATURES if dice.random() < SHARES.get(word, 0.5) or use_all}
        self._place = dice.choice(PLACES[1:] if self._on & {"quota", "user-quota", "read-only", "snapshot"} else PLACES)
        self._base = CLUSTERED if self._place == "in-place" and "clusters" in self._on else 0
        self._units = [PAGE, PAGE, *[CLUSTER] * bool(self._base), *[REQUEST] * ("large" in self._on)]
        self._nodes = dice.choice([NODES, NODES, NODES, NODES[:1]])
        self._descriptors = {node: [self._descriptor() for _ in range(dice.randint(1, 2))] for node in NODES}
        self._check_share = dice.choice([0.1, 0.3, 0.6, 1])
        self._refusing = False

    def _chance(self, word, share):
        return word in self._on and self._random.random() < share

    def _some(self, words, share):
        return [word for word in words if self._chance(word, share)]

    def _vias(self, verb):
        return [via for via in VERBS[verb] if via in self._on] if verb in self._on else []

    def _verb(self, verbs):
        verbs = [verb for verb in verbs if self._vias(verb)]
        return self._random.choices(verbs, [WEIGHTS[verb] for verb in verbs])[0]

    def _descriptor(self, modes=("rw", "rw", "rw", "w", "r")):
        return "+".join([self._random.choice(modes), *self._some(OPEN_FLAGS, 0.4)])

    def _fd(self, node, modes, file):
        fitting = [fd for fd in self._descriptors[node] if fd.split("+")[0] in modes]
        if not fitting:
            fitting = [self._descriptor(modes)]
            self._descriptors[node] += fitting
        return f"{file}:{self._random.choice(fitting)}" + "+fresh" * (self._random.random() < 0.1)

    def _amount(self):
        dice = self._random
        if dice.random() < 0.2:
            return dice.choice([1, 100, 512, dice.randrange(1, 3 * PAGE)])
        return dice.choice(self._units) * dice.choice([1, 1, 2, 3]) + dice.choice([0, 0, 0, 0, -1, 1, -512, 512])

    def _offset(self, inside=False):
        offsets = [str(self._base + self._random.choice([0, self._amount()])), f"end-{self._amount()}"]
        return self._random.choice(offsets if inside else [*offsets, *offsets, "end", "end", f"end+{self._amount()}"])

    def _call(self, node, verb, file):
        call = Call(node, verb, self._random.choice(self._vias(verb)))
        stores = call.title() in ("write/map", "copy/into-map", "flush/msync")
        modes = ("rw",) if stores else ("w", "rw") if verb in CHANGES else ("r", "rw")
        call = call.but(fd=self._fd(node, modes, file))
        if verb == "setfl":
            return call.but(flags="+".join(self._some(("append", "direct"), 0.6)))
        if verb in ("close", "stat"):
            return call
        call = call.but(at=self._offset(inside=stores or call.via == "punch"))
        if verb in ("read", "write", "copy", "fallocate", "flush"):
            call = call.but(size=self._amount())
        if verb == "fallocate" and self._random.random() < 0.5:  # Whole blocks and two partial ones.
            call = call.but(at=str(self._base + self._amount() + 100), size=call.size + 2 * PAGE)
        if verb in ("read", "write", "copy") and self._random.random() < 0.2:
            call = call.but(at="pos")
        if verb == "copy":  # Only copy_file_range defines a copy within one file.
            source, target = self._random.choice(["fg", "fg", "gf", *["ff"] * (call.via == "copy-range")])
            call = call.but(fd=target + call.fd[1:], source=self._fd(node, ("r", "rw"), source),
                            source_at=self._offset(inside=True))
        elif verb in ("read", "write"):
            call = self._with_buffer(call)
        return self._disturbed(call) if verb in CHANGES else call

    def _with_buffer(self, call):
        dice = self._random
        if call.via in ("vector", "aio", "uring"):
            flags = self._some(RWF_FLAGS if call.verb == "write" else ["rwf-nowait"], 0.3)
            if {"rwf-append", "rwf-noappend"} <= set(flags) or call.via != "vector":
                flags = [flag for flag in flags if flag != "rwf-hipri"][:1]
            call = call.but(flags="+".join(flags), pieces=dice.choice([0, 0, 2, 3, 257, 1024]))
        if call.via in ("plain", "vector", "aio", "uring"):
            if self._chance("bad", 0.15):
                call = call.but(bad=dice.choice([1, call.size, dice.randint(1, call.size)]))
            elif self._chance("skew", 0.4):
                call = call.but(skew=dice.choice([1, 512, PAGE - 1]))
        if self._chance("handled", 0.15):
            call = call.but(signal="handled")
        return call.but(zeros=int(call.verb == "write" and self._chance("zeros", 0.1)))

    def _disturbed(self, call):
        if "map" not in call.via and self._chance("limit", 0.1):
            call = call.but(limit=self._offset())
        if call.verb == "write" and call.via in ("plain", "vector") and self._chance("kill", 0.3):
            call = call.but(signal="kill")
        if self._chance("watch", 0.4):
            call = call.but(watch=f"{self._random.choice(NODES)}:{self._random.choice(WATCHES)}")
        return call.but(peek=int(self._chance("peek", 0.4)))

    def _cached_read(self, node, file, at):
        dice = self._random
        fd = dice.choice([f"{file}:r", f"{file}:r+fresh", self._fd(node, ("r", "rw"), file)])
        return Call(node, "read", dice.choice(["plain", dice.choice(self._vias("read"))]),
                    f"{file}:r" if "direct" in flags_of(fd) else fd, at, 4 * max(CLUSTER, *self._units))

    def _checks(self, file, share, at):
        """Looks at the file in each way from each node, in any order. The first look can hide a stale cache."""
        dice, checks = self._random, []
        for node in NODES:
            read = self._cached_read(node, file, at)
            checks += [read, read.but(via="plain", fd=f"{file}:r+direct" + dice.choice(["", "+fresh"])),
                       Call(node, "stat", dice.choice(self._vias("stat")), read.fd),
                       *[Call(node, "holes", "plain", read.fd)] * ("holes" in self._on)]
        dice.shuffle(checks)
        return [check for check in checks if dice.random() < share]

    def _near(self, call):
        """An offset before what the call changes."""
        if self._units[-1] != REQUEST and self._random.random() < 0.7:
            return str(self._base)
        if call.at.isdigit() and "append" not in call.fd + call.flags:
            return str(max(0, int(call.at) - self._random.choice([0, PAGE])))
        return f"end-{call.size + self._random.choice([0, PAGE, 3 * PAGE])}"

    def _condition(self):
        """Begins or ends a refusal."""
        dice, refusals = self._random, self._vias("refuse")
        if not refusals or dice.random() > (0.12 if self._refusing else 0.6):
            return [Call("a", "snapshot", "plain")] * self._chance("snapshot", 0.05)
        self._refusing = not self._refusing
        if not self._refusing:
            return [Call("a", "allow", "plain")]
        return [*[Call("a", "snapshot", "plain")] * self._chance("snapshot", 0.7),
                Call("a", "refuse", dice.choice(refusals), size=dice.choice([0, 0, self._amount()]))]

    def _round(self):
        dice = self._random
        call = self._call(dice.choice(self._nodes), self._verb(WEIGHTS), "f")
        file, calls = (call.source or call.fd)[0], []
        if dice.random() < 0.7:
            calls += [Call(call.node, "open", "plain", fd) for fd in (call.fd, call.source) if fd]
        if call.verb in CHANGES and self._chance("setfl", 0.15):
            calls.append(self._call(call.node, "setfl", file).but(fd=call.fd))
        read = self._cached_read(dice.choice([call.node, *self._nodes]), file, self._near(call))
        calls += [read] * (dice.random() < 0.4)
        if len(self._nodes) > 1 and dice.random() < 0.5:
            change = self._call(NODES[call.node == "a"], self._verb(["write", "truncate", "fallocate"]), file)
            calls += [change.but(at=dice.choice([change.at, "end"]), watch=""), *self._condition(), call]
        else:
            calls += [*self._condition(), *([read, call, read] if dice.random() < 0.5 else [call])]
        return calls + (self._checks(call.file, self._check_share, self._near(call)) if call.verb in CHANGES else [])

    def script(self):
        dice = self._random
        first = Call(dice.choice(self._nodes), "write", "plain", "f:w+fresh", str(self._base),
                     dice.choice([self._amount(), 4 * self._units[-1], CLUSTER]))
        hole = first.but(verb="truncate", at=str(self._base + first.size), size=0)
        calls = dice.choice([[first], [first], [hole], *[[]] * (not self._base)])
        for _ in range(dice.randint(3, 12) + 6 * bool(self._vias("refuse"))):  # A refusal is slow to set up.
            calls += self._round()
        files = sorted({call.file for call in calls})
        calls += [check for file in files for check in self._checks(file, self._check_share, str(self._base))]
        calls += [Call(node, "exit", "plain") for node in NODES]
        offsets = [str(self._base), *[f"end-{3 * REQUEST}"] * ("large" in self._on)]
        calls += [Call(node, "read", "plain", f"{file}:r", at, 4 * REQUEST)
                  for node in dice.sample(NODES, 2) for file in files for at in offsets]
        return Script(self._place, "busy" in self._on, tuple(calls))


def draw(seed, number, features, use_all=False):
    """Script `number` of a seed. It has some of `features`, or with `use_all` each of them."""
    return Drawer(f"{seed}/{number}", features, use_all).script()
