"""Processes that open, lock and fork when told: the actors of the tests of advisory locks."""

import ctypes
import errno
import fcntl
import multiprocessing
import os
import pathlib
import signal
import struct
import traceback

from testbed import libc, wait_for
from testbed.workers import PR_SET_PDEATHSIG, where

FLOCK = struct.Struct("hhqqi4x")
KINDS = ("flock", "posix", "ofd")
S, X = "shared", "exclusive"
TYPES = {S: fcntl.F_RDLCK, X: fcntl.F_WRLCK, None: fcntl.F_UNLCK}
NAMES = {number: name for name, number in TYPES.items()}
FLOCKS = {S: fcntl.LOCK_SH, X: fcntl.LOCK_EX, None: fcntl.LOCK_UN}
ANSWER_S = 60
REFUSED = (errno.EAGAIN, errno.EACCES)
BLOCKING_CALLS = {"72", "73"}  # fcntl, flock on x86-64
INTERRUPTED = "interrupted"


def lock(fd, kind, mode, start=0, length=0, wait=False):
    """True if granted, false if another holds it; mode None unlocks; INTERRUPTED by a signal.

    Not by Python's fcntl, which goes on after a signal and could not say whether it came first.
    """
    if kind == "flock":
        failed = libc.flock(fd, FLOCKS[mode] | (0 if wait else fcntl.LOCK_NB))
    else:
        command = {"posix": (fcntl.F_SETLK, fcntl.F_SETLKW),
                   "ofd": (fcntl.F_OFD_SETLK, fcntl.F_OFD_SETLKW)}[kind][wait]
        failed = libc.fcntl(fd, command, FLOCK.pack(TYPES[mode], os.SEEK_SET, start, length, 0))
    e = ctypes.get_errno()
    if not failed:
        return True
    if e == errno.EINTR and wait:
        return INTERRUPTED
    if e in REFUSED and not wait:
        return False
    raise OSError(e, os.strerror(e), f"{kind} {mode} {start} {length}")


def who_holds(fd, kind, mode, start=0, length=0):
    """What F_GETLK says: None if the lock could be had, else (mode, start, length, pid) of a holder."""
    command = {"posix": fcntl.F_GETLK, "ofd": fcntl.F_OFD_GETLK}[kind]
    answer = fcntl.fcntl(fd, command, FLOCK.pack(TYPES[mode], os.SEEK_SET, start, length, 0))
    kind_of, whence, start, length, pid = FLOCK.unpack(answer)
    if kind_of == fcntl.F_UNLCK:
        return None
    assert whence == os.SEEK_SET
    return NAMES[kind_of], start, length, pid


def serve(pipe, spares):
    """Does what it is told until it is told to exit, or its end of the pipe closes."""
    while True:
        try:
            what, args = pipe.recv()
        except EOFError:
            os._exit(0)
        if what == "exit":
            os._exit(0)
        try:
            if what == "fork":
                answer = os.fork()
                if answer == 0:
                    libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
                    pipe = spares[args[0]]
                    continue
            elif what == "reap":
                answer = os.waitpid(args[0], 0)[1]
            else:
                answer = {"open": os.open, "close": os.close, "dup": os.dup, "lock": lock,
                          "who_holds": who_holds}[what](*args)
            pipe.send((True, answer))
        except BaseException as e:
            pipe.send((False, f"{what}{args}: {errno.errorcode.get(getattr(e, 'errno', 0), '')}\n"
                              + traceback.format_exc()))


class Agent:
    """A process that serves; `agent.lock(fd, …)` has it done there. `start` and `answer` are the halves."""

    def __init__(self, parent=None):
        self.parent, self.gone = parent, False
        if parent is not None:
            self.pipe = parent.spares.pop()
            self.spares = []
            self.pid = parent.fork(len(parent.spares))
            return
        self.pipe, theirs = multiprocessing.Pipe()
        pairs = [multiprocessing.Pipe() for _ in range(2)]  # for children to come
        self.spares = [ours for ours, _ in pairs]
        self.pid = os.fork()
        if self.pid == 0:
            try:
                libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
                signal.signal(signal.SIGINT, lambda *_: None)
                serve(theirs, [theirs_too for _, theirs_too in pairs])
            finally:
                os._exit(1)
        theirs.close()
        for _, theirs_too in pairs:
            theirs_too.close()

    def start(self, what, *args):
        self.pipe.send((what, args))

    def answer(self, seconds=ANSWER_S):
        if not self.pipe.poll(seconds):
            raise AssertionError(f"no answer of pid {self.pid} in {seconds} s:\n{where(self.pid)}")
        good, answer = self.pipe.recv()
        if not good:
            raise AssertionError(answer)
        return answer

    def __getattr__(self, what):
        if what not in ("fork", "open", "close", "dup", "lock", "who_holds", "reap"):
            raise AttributeError(what)

        def call(*args, **kw):
            self.start(what, *args)
            return self.answer(**kw)
        return call

    def child(self):
        """A process forked from this one, with its descriptors."""
        return Agent(self)

    def await_blocked(self):
        """Returns when the process waits within flock or fcntl."""
        syscall = pathlib.Path(f"/proc/{self.pid}/syscall")

        def is_blocked():
            if syscall.read_text().split()[0] in BLOCKING_CALLS:
                return True
            assert not self.pipe.poll(0), f"does not wait: {self.pipe.recv()}"
        wait_for("the call to block", is_blocked, ANSWER_S, 0.002, syscall.read_text)

    def end(self, sig=None):
        """Ends the process; returns when it is gone (and with it what it held on this node)."""
        if self.gone:
            return
        self.gone = True
        if sig is None:
            self.start("exit")
        else:
            os.kill(self.pid, sig)
        if self.parent is None:
            os.waitpid(self.pid, 0)
        elif not self.parent.gone:
            self.parent.reap(self.pid)
        for pipe in (self.pipe, *self.spares):
            pipe.close()
