"""The faults of a node that half works. They have rounds of their own, in which the other nodes must make progress."""

import contextlib
import time

from cluster import LONGEST_REQUEST_S, TTL_S
from state import FOREVER, NODES, now
from testbed import netbed, poll

WEIGHTS = {"lag": 1, "delay": 2, "mtu": 2, "slow": 1, "outage": 2, "device": 2, "log": 1}
SLACK_S = 6  # until the node first needs what is broken, and for a busy machine
LONGEST_OPERATION_S = 15  # on a healthy node, from the fence or the end of the fault
LONGEST_COMMAND_S = 60  # a snapshot or a clone makes hundreds of requests to etcd, one after another


class SickNode:
    """Each fault is a method with a random generator and a node."""

    def __init__(self, state, workers, may_lose):
        self.state, self.bed, self.workers, self.may_lose = state, state.bed, workers, may_lose

    # -- faults that must fence nobody --

    def lag(self, pick, node):
        with self._endured(node, self._delayed(pick, node, pick.uniform(0.05, 0.3))):
            time.sleep(pick.uniform(1, 3) * TTL_S)

    def slow(self, pick, node):
        with self._endured(node, self.bed.paths[node].held_at(pick.uniform(0.01, 0.1))):
            time.sleep(pick.uniform(0.5, 1.5) * LONGEST_REQUEST_S)

    def outage(self, pick, node):
        with self._endured(node, self._without_path(node, pick.choice(["fail", "hang"]))):
            time.sleep(pick.uniform(0.1, 0.7) * LONGEST_REQUEST_S)

    def log(self, pick, node):
        with self._endured(node, self.bed.piped_logs[node].blocked()):
            with self._without_path(node, "fail"):  # gives it something to log
                time.sleep(TTL_S)
            time.sleep(2 * TTL_S)

    # -- faults for which the node must be fenced --

    def delay(self, pick, node):
        self._until_fenced(node, 3 * TTL_S, self._delayed(pick, node, pick.uniform(0.7, 1.5) * TTL_S))

    def mtu(self, pick, node):
        """Large packets are lost in one direction, on the way to etcd and to the other nodes."""
        @contextlib.contextmanager
        def narrow():
            netbed.cut(self.bed, f"node-{node}", [f"{self.bed.subnet}.0/24"], [pick.choice(["input", "output"])],
                       "meta length > 900")
            try:
                yield
            finally:
                netbed.heal(self.bed, f"node-{node}")

        self._until_fenced(node, 3 * TTL_S, narrow())

    def device(self, pick, node):
        # Without a fence agent, an overwrite in place must not outlast the grace period.
        mode = "fail" if self.bed.overwrite == "in-place" else pick.choice(["fail", "hang"])
        self._until_fenced(node, LONGEST_REQUEST_S + TTL_S, self.bed.paths[node].held_at(mode))

    def _delayed(self, pick, node, seconds):
        return self.bed.delays[node].held_at(pick.choice([f"{seconds} 0", f"0 {seconds}"]))

    @contextlib.contextmanager
    def _without_path(self, node, mode):
        self.state.nodes[node].path_until = FOREVER
        try:
            with self.bed.paths[node].held_at(mode):
                yield
        finally:
            self.state.nodes[node].path_until = now()

    @contextlib.contextmanager
    def _endured(self, node, fault):
        with self._keeping_epochs(NODES):
            with fault:
                yield
            self._require_progress(node, LONGEST_OPERATION_S)

    def _until_fenced(self, node, seconds, fault):
        epoch = self.bed.epoch_record(node)
        with self._keeping_epochs(set(NODES) - {node}), self.may_lose(node), fault:
            if not poll(lambda: self.bed.epoch_record(node) != epoch, seconds + SLACK_S, 0.5):
                self.state.violation("progress", f"{node} is not fenced after {seconds + SLACK_S} s")
            self.state.note("faults", f"{node} is fenced")
            grace_s = LONGEST_REQUEST_S if self.bed.overwrite == "in-place" else 0
            self._require_progress(node, LONGEST_OPERATION_S + grace_s)

    @contextlib.contextmanager
    def _keeping_epochs(self, nodes):
        before = {node: self.bed.epoch_record(node) for node in nodes}
        yield
        for node in nodes:
            if self.bed.epoch_record(node) != before[node]:
                self.state.violation("progress", f"{node} was fenced without a cause")

    def _require_progress(self, sick, seconds):
        began = now()

        def require(limit, commands):
            def waiting():
                return [worker.name for worker in self.workers if worker.progress.in_command == commands
                        and 0 < worker.progress.busy_since < began and not worker.progress.using[NODES.index(sick)]]

            if not poll(lambda: not waiting(), max(0, began + limit - now()), 0.1):
                self.state.violation("progress", f"{waiting()} wait on healthy nodes for more than {limit} s")

        require(seconds, commands=False)
        require(seconds + LONGEST_COMMAND_S - LONGEST_OPERATION_S, commands=True)
