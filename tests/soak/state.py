"""What all processes of a run share: which faults are in effect, and the record of violations.

A change is *certain* if it was synced, or if its node has kept its epoch since. Every node must show certain changes.
All times are those of CLOCK_MONOTONIC.
"""

import collections
import ctypes
import datetime
import math
import multiprocessing
import re
import time

from testbed import poll

NODES = ("a", "b", "c")
AREAS = ("plain", "vol")  # an ordinary directory and a volume, with the same work in each
FOREVER = math.inf
STUCK_S = 120  # how long anything may take once the faults have ended
LOG_DELAY_S = 2  # how long it may take to learn of a fence from the logs

now = time.monotonic

Stamp = collections.namedtuple("Stamp", "node time")  # where and when an unsynced change began
SYNCED, UNSURE = "synced", "unsure"  # in place of a Stamp; UNSURE means that the change has not been acknowledged


def holds_soon(test):
    """For a test that depends on fences, which the logs show only after a moment."""
    return poll(test, LOG_DELAY_S, 0.1)


class NodeState(ctypes.Structure):
    _fields_ = [("fault_until", ctypes.c_double),  # the end of the last fault that could cost the node its epoch
                ("fence_until", ctypes.c_double),  # the same for the last fence that a log has shown
                ("killed_until", ctypes.c_double),  # the last SIGKILL of its serving process
                ("path_until", ctypes.c_double),  # the end of the last outage of its path to the device
                ("loss_accepted", ctypes.c_double),  # the last `etcfsctl accept-loss`
                ("unmounted", ctypes.c_bool)]  # or about to be

    @property
    def lossy_until(self):
        return max(self.fault_until, self.fence_until)


class RunState(ctypes.Structure):
    _fields_ = [("full_until", ctypes.c_double),  # the device
                ("quota_until", ctypes.c_double),  # the volume's limit was below its usage
                ("quorum_until", ctypes.c_double),  # etcd had no quorum
                ("review", ctypes.c_int),  # the round whose faults have ended, or 0 during a round
                ("last_round", ctypes.c_bool)]


class State:
    def __init__(self, bed, logs, seed, pause_s):
        self.bed, self.logs, self.seed, self.pause_s = bed, logs, seed, pause_s
        self.nodes = {node: multiprocessing.RawValue(NodeState, 0, 0, 0, 0, now()) for node in NODES}
        self.run = multiprocessing.RawValue(RunState)

    def path(self, node, *names):
        return self.bed.mountpoint(node).joinpath(*names)

    def certain(self, stamp):
        if isinstance(stamp, str):
            return stamp == SYNCED
        node, began = stamp
        return self.nodes[node].lossy_until < began

    def note(self, log, text):
        with open(self.logs / log, "a") as file:
            file.write(f"{datetime.datetime.utcnow().isoformat(timespec='milliseconds')} {text}\n")

    def violation(self, kind, text):
        self.note("violations", f"{kind}: {text}")
        print(f"VIOLATION {kind}: {text}"[:800] + "\n", end="", flush=True)

    def violations(self):
        path = self.logs / "violations"
        return collections.Counter(re.findall(r"^\d\S+ ([\w-]+):", path.read_text() if path.exists() else "", re.M))


class History:
    """The values that one item was given. A reader may see those from the last certain one on."""

    def __init__(self, state, value):
        self._state = state
        self.reset(value)

    def reset(self, value):
        self._entries = [[value, SYNCED]]

    def add(self, value, stamp=UNSURE):
        """Returns the entry [value, stamp], whose stamp the caller sets when the change is acknowledged."""
        self._entries.append([value, stamp])
        return self._entries[-1]

    def settle(self, fits):
        """Another node has read a value that fits, so nothing older may return."""
        next(entry for entry in self._entries if fits(entry[0]))[1] = SYNCED

    def allowed(self):
        first = next(i for i in reversed(range(len(self._entries))) if self._state.certain(self._entries[i][1]))
        if self._entries[first][1] == SYNCED:
            del self._entries[:first]
            first = 0
        return [value for value, _ in self._entries[first:]]
