"""Follows the nodes' logs. It tells the workers of fences, and reports each error that no fault explains."""

import collections
import re
import threading
import time

from state import NODES, now

FENCE = re.compile(r"(?:fenced a silent node|this node was fenced|joined again).* node=node-(\w+)")
BROKEN = re.compile(r"has died.*signal=(?!9\b)|damaged(?!=0 cause=no space)")  # a full device has one manifest
AFTER_FENCE = re.compile(r"was fenced|lost (its )?advisory lock|advisory lock was lost")
REFUSED_STORE = re.compile(r"mapped pages failed.*reason=k(NoSpace|Quota)")
COUNTED = {"fences": " fenced a silent node", "lost files": " lost changes ino=",
           "killed lock holders": " killed a process", "refused names": " refused to rename or link"}
FENCE_MARGIN_S = 4


class LogWatcher:
    def __init__(self, state):
        self.state = state
        self.counts = collections.Counter()
        self._lock = threading.Lock()

    def start(self):
        threading.Thread(target=self._follow, daemon=True).start()

    def _follow(self):
        while True:
            self.read()
            time.sleep(0.2)

    def read(self):
        with self._lock:
            for line in self.state.bed.logs.new_lines():
                self.counts.update(name for name, text in COUNTED.items() if text in line.text)
                if (fence := FENCE.search(line.text)) and fence[1] in NODES:
                    self._note_fence(fence[1])
                expected = AFTER_FENCE.search(line.text) or REFUSED_STORE.search(line.text)
                if line.is_crash() or BROKEN.search(line.text) or line.is_error() and not expected:
                    self.state.violation("log", str(line))

    def _note_fence(self, name):
        """On a busy machine, a node can miss its heartbeats without a fault. That is counted, and is no violation."""
        node = self.state.nodes[name]
        if node.lossy_until < now() - FENCE_MARGIN_S:
            self.counts["unplanned fences"] += 1
            self.state.note("faults", f"unplanned fence of {name}")
        node.fence_until = now() + FENCE_MARGIN_S
