"""Starts and stops what the script `machine` sets up. All state is in files, so any process can control a machine."""

import os
import signal
import subprocess
from pathlib import Path

from .support import Failure, run, wait_for

SCRIPT = str(Path(__file__).with_name("machine"))


def start_daemon(command: list[str], log: Path) -> subprocess.Popen[bytes]:
    """Starts a process that runs until the caller's machine stops."""
    with log.open("ab") as output:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True)


class Machine:
    def __init__(self, name: str, root: Path, logs: Path) -> None:
        self.name = name
        self.root = root
        self.logs = logs
        self._pid_file = root.with_suffix(".pid")

    def pid(self) -> int:
        """The process id of the machine's init, or 0 if it is off."""
        return int(self._pid_file.exists() and self._pid_file.read_text() or 0)

    def boot(self, disk: str, binds: list[str], start=start_daemon) -> None:
        self.logs.mkdir(parents=True, exist_ok=True)
        self._pid_file.unlink(missing_ok=True)
        log = self.logs / "boot.log"
        process = start(["env", f"DISK={disk}", SCRIPT, "boot", self.name, str(self.root), *binds,
                         f"{self.logs}:/var/log:rw"], log)
        wait_for(f"{self.name} to boot", lambda: self.pid() or process.poll() is not None)
        if not self.pid():
            raise Failure(f"{self.name} does not boot: {log.read_text()}")

    def kill(self) -> None:
        if pid := self.pid():
            self._pid_file.unlink()
            os.kill(pid, signal.SIGKILL)

    def remove(self) -> None:
        self.kill()
        wait_for(f"the processes of {self.name} to end",
                 lambda: subprocess.call([SCRIPT, "remove", self.name], stderr=subprocess.DEVNULL) == 0)

    def command(self, *command: str) -> list[str]:
        return [SCRIPT, "enter", str(self.pid()), *command]

    def run(self, script: str) -> str:
        return run(*self.command("sh", "-ec", script))

    def start(self, *command: str) -> None:
        start_daemon(self.command(*command), self.logs / f"{command[0]}.log")

    def put(self, path: str, text: str) -> None:
        file = self.root / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def mount_points(self) -> list[str]:
        return [line.split()[4] for line in Path(f"/proc/{self.pid()}/mountinfo").read_text().splitlines()]
