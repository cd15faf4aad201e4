"""The parts of one host that a test can make half work: its link to etcd, its path to the device, and its log."""

import contextlib
import os
import signal
import sys

from . import path_server
from .commands import run
from .mounts import mounts_under
from .paths import REPO
from .polling import wait_for
from .processes import kill_recorded


class Switch:
    """A setting that another process reads. It is the target of a symbolic link."""

    def __init__(self, path, normal):
        self.path, self.normal = path, normal
        self.set(normal)

    def set(self, value):
        os.symlink(str(value), f"{self.path}.new")
        os.rename(f"{self.path}.new", self.path)

    @contextlib.contextmanager
    def held_at(self, value):
        self.set(value)
        try:
            yield
        finally:
            self.set(self.normal)


class LinkDelay(Switch):
    """The setting has two numbers: the seconds by which requests and replies are late."""

    def __init__(self, bed, node):
        super().__init__(bed.dir / f"delay-{node}", "0 0")
        self.bed = bed

    def forward(self, name, *arguments):
        """Starts a forwarder.py with this delay."""
        self.bed.spawn(name, [sys.executable, REPO / "tests/e2e/forwarder.py", *arguments],
                       env={**os.environ, "FORWARDER_DELAYS": str(self.path)})


class DevicePath(Switch):
    """`device` leads to the bed's device. The setting is ok, fail, hang, or the seconds that each request takes."""

    def __init__(self, bed, node):
        super().__init__(bed.dir / f"path-{node}.mode", "ok")
        (point := bed.dir / f"path-{node}").touch()
        bed.spawn(f"path-{node}", [sys.executable, "-I", path_server.__file__, point, bed.device, self.path])
        wait_for("the path to the device", lambda: mounts_under(point))
        self.device = run(["losetup", "--find", "--show", point]).stdout.strip()
        # The loop device and the mount end with this process.
        with open(self.device, "rb") as device:
            bed.spawn(f"path-holder-{node}", ["sleep", "infinity"], pass_fds=[device.fileno()])
        run(["losetup", "--detach", self.device])
        run(["umount", "-lc", point])


class PipedLog:
    """A node's log goes through a pipe, as it does to journald."""

    def __init__(self, bed, node):
        self.pipe, self.reader = bed.dir / f"log-{node}.pipe", bed.pid_file(f"log-{node}")
        os.mkfifo(self.pipe)
        bed.spawn(f"log-{node}", ["sh", "-c", 'exec grep -a --line-buffered . <>"$0" >>"$1"', self.pipe,
                                  bed.log(f"node-{node}")])

    def wrap(self, argv):
        return ["sh", "-c", 'exec "$@" >"$0" 2>&1', self.pipe, *argv]

    @contextlib.contextmanager
    def blocked(self):
        kill_recorded(self.reader, signal.SIGSTOP)
        try:
            with open(os.open(self.pipe, os.O_WRONLY | os.O_NONBLOCK), "wb", buffering=0) as pipe:
                while pipe.write(b"\n" * 4096):
                    pass
            yield
        finally:
            kill_recorded(self.reader, signal.SIGCONT)
