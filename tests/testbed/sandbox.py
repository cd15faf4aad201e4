"""A directory that owns processes, mounts and loop devices."""

import os
import pathlib
import signal
import subprocess
import tempfile

from .cleanup import PREFIX, start_janitor, sweep, teardown
from .commands import BedError
from .mounts import UMOUNT_WAIT_S
from .paths import beds_root
from .polling import poll
from .processes import KILL_WAIT_S, children, has_threads, kill_recorded, record_pid, wait_gone


class Sandbox:
    """Each process has a name, a pid file in pids/ and its output in log/. See cleanup.py for how they end."""

    umount_wait_s = UMOUNT_WAIT_S
    kill_wait_s = KILL_WAIT_S

    def __init__(self, directory, deadline_s=None):
        self.dir = pathlib.Path(directory).resolve()
        for sub in ("pids", "log"):
            (self.dir / sub).mkdir(parents=True, exist_ok=True)
        record_pid(self.dir / "owner", os.getpid())
        self.janitor = start_janitor(self.dir, deadline_s) if deadline_s else None

    @classmethod
    def temporary(cls, deadline_s, **options):
        if os.geteuid() != 0:
            raise BedError("tests on real mounts need root")
        sweep()
        directory = tempfile.mkdtemp(prefix=PREFIX, dir=beds_root())
        os.chmod(directory, 0o755)  # tests of permissions enter it as other users
        return cls(directory, deadline_s=deadline_s, **options)

    def close(self):
        """Removes everything. Returns whether nothing needed force."""
        clean = teardown(self.dir, umount_wait_s=self.umount_wait_s, kill_wait_s=self.kill_wait_s)
        if self.janitor is not None:
            os.close(self.janitor)
            self.janitor = None
        return clean

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def log(self, name):
        return self.dir / "log" / name

    def pid_file(self, name):
        return self.dir / "pids" / name

    def spawn(self, name, argv, **kw):
        """Starts a process that the bed ends; its output goes to log/NAME."""
        with open(self.log(name), "ab") as out:
            p = subprocess.Popen([str(a) for a in argv], stdin=subprocess.DEVNULL, stdout=out,
                                 stderr=subprocess.STDOUT, start_new_session=True, **kw)
        children.append(p)
        record_pid(self.pid_file(name), p.pid)
        return p

    def stop(self, name, sig=signal.SIGKILL, seconds=30):
        """Signals a process that spawn() has started, and waits for its end."""
        pid = kill_recorded(self.pid_file(name), sig)
        # The other threads keep the sockets open after the first has become a zombie.
        if not wait_gone(self.pid_file(name), seconds) or not poll(lambda: not has_threads(pid), seconds):
            raise BedError(f"{name} still runs {seconds} s after {sig.name}")

    def address_of(self, host):
        """The address on which a named host listens. All hosts are this machine, except in a NetBed."""
        return "127.0.0.1"

    def on_host(self, host, argv):
        """The command that runs `argv` on a named host."""
        return argv
