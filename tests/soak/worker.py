"""The base of all client processes. It picks a node for each operation, and judges the errors."""

import collections
import ctypes
import errno
import multiprocessing
import os
import pickle
import random
import signal
import time
import traceback

from state import FOREVER, NODES, Stamp, holds_soon, now

SLOW_S = 10
MOST_REPORTS = 5  # how often one operation may return EIO for the same loss


class Killed(OSError):
    """A process that took a lock was ended by a signal."""


class Progress(ctypes.Structure):
    _fields_ = [("using", ctypes.c_bool * len(NODES)),
                ("busy_since", ctypes.c_double),
                ("in_command", ctypes.c_bool),  # of etcfsctl
                ("reviewed", ctypes.c_int),
                ("operations", ctypes.c_int)]


def in_child(call):
    """Returns call() from a new process, because the daemon kills the holder of a lock that a fence has taken."""
    read_end, write_end = os.pipe()
    if (pid := os.fork()) == 0:
        try:
            os.write(write_end, pickle.dumps(call()))
        except Exception as error:
            os.write(write_end, pickle.dumps(error))
        finally:
            os._exit(0)
    os.close(write_end)
    with open(read_end, "rb") as pipe:
        reply = pipe.read()
    if os.waitpid(pid, 0)[1] == signal.SIGKILL:
        raise Killed("the lock holder was killed")
    if isinstance(result := pickle.loads(reply), Exception):
        raise result
    return result


class Worker:
    """A subclass has step(), which works during a round, and review(), which verifies its files after the faults."""

    def __init__(self, state, name):
        self.state, self.name = state, name
        self.random = random.Random(f"{state.seed}/{name}")
        self.progress = multiprocessing.RawValue(Progress)
        self.node = self.random.choice(NODES)
        self.version = 0  # counts the operations, so that each one writes other bytes
        self.stamp = None  # of the current operation
        self._reports = collections.Counter()

    def main(self):
        while True:
            if not (review := self.state.run.review):
                self.step()
            elif self.progress.reviewed != review:
                self.review()
                self.progress.reviewed = review
            else:
                time.sleep(0.2)

    def log(self, text):
        self.state.note(f"{self.name}.log", f"{self.node} {text}")

    def wrong(self, kind, text):
        self.log(f"VIOLATION {kind}")
        self.state.violation(kind, f"{self.name} on {self.node}: {text}")

    def undisturbed(self):
        """Whether the node has kept its epoch during the current operation."""
        return self.state.certain(self.stamp)

    def require(self, kind, test, describe):
        """Reports a violation unless the test holds, or a fault has disturbed the operation that read the value."""
        if holds_soon(lambda: test() or not self.undisturbed()):
            return True
        self.wrong(kind, describe())
        return False

    def enter(self, node):
        """Keeps the node from being unmounted cleanly. Returns false if it is too late for that."""
        index = NODES.index(node)
        self.progress.using[index] = True
        if self.state.nodes[node].unmounted:
            self.progress.using[index] = False
        return self.progress.using[index]

    def leave(self, node):
        self.progress.using[NODES.index(node)] = False

    def _enter_any(self):
        """Mostly stays on one node, and mostly avoids one that is in trouble."""
        if self.random.random() < 0.1:
            self.node = self.random.choice(NODES)
        while (self.state.nodes[self.node].lossy_until == FOREVER and self.random.random() > 0.02
               or not self.enter(self.node)):
            self.node = self.random.choice(NODES)
            time.sleep(0.02)

    def attempt(self, operation, *args, node=None, expected=(), reports_loss=True):
        """Runs the operation on this node or any, and returns whether it succeeded.

        `expected` lists the errors that need no explanation. With `reports_loss`, the operation uses files whose
        changes an earlier fault may have discarded, and may return EIO for that.
        """
        if node:
            self.node = node
            while not self.enter(node):
                time.sleep(0.1)
        else:
            self._enter_any()
        self.version += 1
        self.stamp = Stamp(self.node, now())
        self.progress.busy_since = self.stamp.time
        what = f"{operation.__name__}{args}"
        try:
            operation(*args)
            return True
        except OSError as error:
            self.log(f"{what} failed: {error}")
            if error.errno not in expected and not self.explained(error, self.stamp, reports_loss and what):
                self.wrong("error", f"{what}: {error} in {traceback.extract_tb(error.__traceback__)[-1].line}")
            return False
        finally:
            if (seconds := now() - self.stamp.time) > SLOW_S:
                self.state.note("slow", f"{seconds:.0f} s: {self.name} on {self.node}: {what}")
            self.leave(self.node)
            self.progress.busy_since = 0
            self.progress.operations += 1

    def advanced(self):
        """For an operation of many calls: the bounds on progress apply to each call, not to their sum."""
        self.progress.busy_since = now()

    def insist(self, operation, *args, **options):
        """For a review: without faults, an operation must succeed once the losses have been reported."""
        if not any(self.attempt(operation, *args, **options) for _ in range(len(NODES) * MOST_REPORTS)):
            self.wrong("error", f"{operation.__name__}{args} keeps failing")

    def most_reports(self, reporter):
        return MOST_REPORTS

    def explained(self, error, stamp, reporter):
        node, run = self.state.nodes[stamp.node], self.state.run
        if error.errno == errno.ENOSPC and run.full_until > stamp.time:
            return True
        if error.errno == errno.EDQUOT and run.quota_until > stamp.time and self.area == "vol":
            return True
        if error.errno in (errno.EIO, errno.EFAULT) and node.killed_until > stamp.time:
            return True  # the limit for large writes and page faults in docs/architecture/successor.md
        if error.errno == errno.ENXIO and node.path_until > stamp.time:
            return True  # etcfsctl reads the device itself, and does not repeat a failed request
        if error.errno == errno.ENETUNREACH and run.quorum_until > stamp.time:
            return True  # etcfsctl also connects to etcd itself, and gives up after its --timeout
        if not self.state.certain(stamp):
            return True
        if error.errno == errno.EIO and reporter:
            # A full device or volume can discard a store through a mapping.
            if last_loss := max(node.lossy_until, run.full_until, run.quota_until):
                self._reports[reporter, stamp.node, last_loss] += 1
                return self._reports[reporter, stamp.node, last_loss] <= self.most_reports(reporter)
        return holds_soon(lambda: not self.state.certain(stamp))
