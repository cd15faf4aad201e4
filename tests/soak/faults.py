"""The faults. Those of one group follow each other, and the groups overlap."""

import collections
import contextlib
import random
import re
import signal
import threading
import time
import traceback

import sick_node
import testbed
from cluster import MEMBERS, QUOTA, TTL_S, command, etcfsctl
from state import AREAS, FOREVER, NODES, STUCK_S, now
from testbed import netbed, poll

# For each group: the longest pause in seconds, and the weight of each fault.
GROUPS = (
    (3, {"server": 4, "reload": 1, "remount": 1, "hiccup": 2, "link": 1, "partition": 5, "stop": 2, "node": 2,
         "power": 1}),
    (12, {"member": 1, "leader": 2, "quorum": 1, "compact": 2}),
    (12, {"full": 1, "quota": 1, "move": 1}),
    (8, {"peers": 1}),
)
SICK_GROUP = (3, sick_node.WEIGHTS)
NAMES = [name for _, weights in (*GROUPS, SICK_GROUP) for name in weights]

# What a firewall between nodes may do: the directions, the packets, and their treatment.
DIRECTIONS = (("input", "output"), ("input",), ("output",))
PACKETS = ("meta l4proto tcp", "meta l4proto tcp", "tcp flags & (syn | ack) == syn")  # all, or only new connections
VERDICTS = ("drop", "drop", "reject with tcp reset", "reject with icmpx type admin-prohibited")


class Faults:
    """Each fault is a method with a random generator and a node. It returns when the fault has ended."""

    def __init__(self, state, workers, names):
        self.state, self.bed, self.workers, self.names = state, state.bed, workers, names
        self.counts = collections.Counter()
        self.cut_packets = 0  # between nodes
        self.failed = False
        self.sick_node = sick_node.SickNode(state, workers, self._may_lose)

    def run_round(self, number, end):
        sick = [name in sick_node.WEIGHTS for name in self.names]
        groups = [SICK_GROUP] if all(sick) or any(sick) and number % 2 == 0 else GROUPS
        threads = [threading.Thread(target=self._run_group, daemon=True, args=(
            random.Random(f"{self.state.seed}/{number}/{i}"), *group, end)) for i, group in enumerate(groups)]
        for thread in threads:
            thread.start()
        time.sleep(max(0, end - now()))
        for thread in threads:
            thread.join()
        self.state.note("faults", f"round {number} has ended")

    def _run_group(self, pick, pause_s, weights, end):
        names = [name for name, weight in weights.items() for _ in range(weight) if name in self.names]
        pause_s *= pick.choice([1, 1, 3])
        while names and now() + (pause := pick.uniform(0.5, pause_s)) < end:
            time.sleep(pause)
            name, node = pick.choice(names), pick.choice(NODES)
            self.counts[name] += 1
            self.state.note("faults", f"{name} {node}")
            try:
                getattr(self.sick_node if name in sick_node.WEIGHTS else self, name)(pick, node)
            except Exception:
                self.state.violation("stuck", f"in the fault {name} {node}: {traceback.format_exc(-1)}")
                self.failed = True
                return
            self.state.note("faults", f"{name} {node} has ended")

    # -- faults of a node that must lose nothing --

    def server(self, pick, node):
        """SIGKILL of the serving process."""
        for _ in range(pick.choice([1, 1, 2])):
            self.state.nodes[node].killed_until = FOREVER
            self.bed.signal_serving(node, signal.SIGKILL)
            self.state.nodes[node].killed_until = now() + 0.1
            time.sleep(pick.uniform(0, 0.4))

    def reload(self, pick, node):
        self.bed.signal(node, signal.SIGUSR2)
        time.sleep(2)

    def remount(self, pick, node):
        self.state.nodes[node].unmounted = True
        if (poll(lambda: not any(worker.progress.using[NODES.index(node)] for worker in self.workers), 30, 0.1)
                and poll(lambda: self.bed.try_unmount(node), 5, 0.1)):
            time.sleep(pick.uniform(0, 2))
            self.bed.remount(node)
        else:
            self.counts["remount"] -= 1
        self.state.nodes[node].unmounted = False

    def hiccup(self, pick, node):
        """A partition that is shorter than the TTL."""
        with self.bed.partitioned(node, MEMBERS, deliver_late=pick.random() < 0.7):
            time.sleep(pick.uniform(0.1, 0.6) * TTL_S)

    def link(self, pick, node):
        """A partition from one member only."""
        with self.bed.partitioned(node, [pick.choice(MEMBERS)], deliver_late=pick.random() < 0.5):
            time.sleep(pick.uniform(0.5, 2) * TTL_S)

    @contextlib.contextmanager
    def _cut_from_peers(self, pick, node):
        others = pick.sample([other for other in NODES if other != node], pick.choice([1, 2]))
        how = [pick.choice(choices) for choices in (DIRECTIONS, PACKETS, VERDICTS)]
        self.state.note("faults", f"{node} is cut off from {others}: {how}")
        netbed.cut(self.bed, f"node-{node}", [self.bed.address_of(f"node-{other}") for other in others], *how)
        try:
            yield
        finally:
            self.cut_packets += netbed.heal(self.bed, f"node-{node}")

    def peers(self, pick, node):
        """A partition from one or both other nodes, while all of them reach etcd. It may return at once."""
        for _ in range(pick.choice([1, 1, 3])):
            with self._cut_from_peers(pick, node):
                time.sleep(pick.choice([0.1, 0.5, 3]) * pick.random() * TTL_S)
            time.sleep(pick.uniform(0, 0.5))

    def during_review(self, number):
        """Every other review has a partition between nodes. No client may fail or hang because of it."""
        pick = random.Random(f"{self.state.seed}/{number}/review")
        if "peers" not in self.names or number % 2 == 0:
            return contextlib.nullcontext()
        self.counts["peers"] += 1
        return self._cut_from_peers(pick, pick.choice(NODES))

    # -- faults that cost a node its epoch --

    @contextlib.contextmanager
    def _may_lose(self, *nodes):
        for node in nodes:
            self.state.nodes[node].fault_until = FOREVER
        yield
        for node in nodes:
            self.bed.wait_serving(node)
            self.state.nodes[node].fault_until = now() + 1

    def partition(self, pick, node):
        """A partition of about one to three TTLs. Sometimes the serving process dies in it, or it returns at once."""
        with self._may_lose(node):
            for _ in range(pick.choice([1, 1, 1, 2])):
                with self.bed.partitioned(node, MEMBERS, deliver_late=pick.random() < 0.5):
                    time.sleep(pick.uniform(0, 1.5) * TTL_S)
                    if pick.random() < 0.2 and "server" in self.names:
                        self.server(pick, node)
                    time.sleep(pick.uniform(0.8, 1.5) * TTL_S)
                time.sleep(pick.uniform(0, 0.5))

    def stop(self, pick, node):
        with self._may_lose(node):
            self.bed.signal_serving(node, signal.SIGSTOP)
            time.sleep(pick.uniform(0.7, 2.5) * TTL_S)
            self.bed.signal_serving(node, signal.SIGCONT)

    def node(self, pick, *nodes):
        """SIGKILL of all of a node's processes."""
        with self._may_lose(*nodes):
            serving = []
            for node in nodes:
                serving += testbed.children_of(self.bed.pid(node))
                self.bed.signal(node, signal.SIGKILL)
                self.state.nodes[node].unmounted = True
            time.sleep(pick.uniform(0.2, 5))
            for node in nodes:
                self.bed.clear_dead_mount(node)
            poll(lambda: not any(map(testbed.start_time, serving)), STUCK_S, 0.1)
            for node in nodes:
                self.bed.remount(node)
                self.state.nodes[node].unmounted = False

    def power(self, pick, node):
        self.node(pick, *NODES)

    # -- faults of etcd --

    def _restart_members(self, pick, members):
        for member in members:
            self.bed.stop_member(member, seconds=STUCK_S)
        time.sleep(pick.uniform(0.1, 6))
        for member in members:
            self.bed.start_member(member)
        for member in members:
            self.bed.wait_member(member, STUCK_S)

    def member(self, pick, node):
        self._restart_members(pick, [pick.choice(MEMBERS)])

    def leader(self, pick, node):
        self._restart_members(pick, [member for member in MEMBERS if re.search(
            ", true, false,", self.bed.etcdctl("endpoint", "status", member=member).stdout)])

    def quorum(self, pick, node):
        self.state.run.quorum_until = FOREVER
        self._restart_members(pick, pick.sample(MEMBERS, pick.choice([2, 3])))
        self.state.run.quorum_until = now()

    def compact(self, pick, node):
        self.bed.etcdctl("compact", self.bed.revision())
        self.bed.etcdctl("defrag", member=pick.choice(MEMBERS))

    # -- faults of space. Their commands may fail, because the other groups go on. --

    def full(self, pick, node):
        self.state.run.full_until = FOREVER
        for size in ("256M", "64M", "16M", "4M", "1M"):
            while command("fallocate", "-l", size,
                          self.state.path(node, f"ballast/{pick.getrandbits(40)}")).returncode == 0:
                pass
        time.sleep(pick.uniform(4, 10))
        self._undo(lambda node: command("find", self.state.path(node, "ballast"), "-type", "f", "-delete"), pick)
        self.state.run.full_until = now() + TTL_S

    def quota(self, pick, node):
        """The volume's limit drops to about its usage."""
        self.state.run.quota_until = FOREVER
        etcfsctl("volume", "resize", self.state.path(node, "vol"), "--size", f"{pick.randrange(6, 16)}M")
        time.sleep(pick.uniform(3, 8))
        self._undo(lambda node: etcfsctl("volume", "resize", self.state.path(node, "vol"), "--size", QUOTA), pick)
        self.state.run.quota_until = now() + TTL_S

    def _undo(self, change, pick):
        def lasts():
            node, began = pick.choice(NODES), now()
            return (change(node).returncode == 0 and etcfsctl("sync", self.state.path(node)).returncode == 0
                    and self.state.certain((node, began)))

        if not poll(lasts, 2 * STUCK_S, 0.1):
            raise testbed.BedError("the fault cannot be undone")

    def move(self, pick, node):
        etcfsctl(*pick.choice([("defrag", self.state.path(node, pick.choice(AREAS))),
                               ("evacuate", self.state.path(node), "--used", "60")]))
