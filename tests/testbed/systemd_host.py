"""A host with systemd, in namespaces of its own on an overlay of a Debian root. It shares this machine's kernel."""

import os
import signal
import subprocess
from datetime import datetime, timezone
from pathlib import Path

from . import BedError, run, wait_for, wait_gone, workers
from .netbed import NetBed

ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin", "HOME": "/root", "LANG": "C.UTF-8", "DEBIAN_FRONTEND": "noninteractive"}
# Shows where a host hangs. Only the last command needs an answer from systemd, and none needs one from EtcFS.
SHOW_STATE = """set +e
ps -eLo pid,tid,stat,time,wchan:32,comm
timeout 5 systemctl list-jobs --after"""


class Host:
    def __init__(self, bed: NetBed, name: str, base: Path, logs: Path, disk: str | None = None) -> None:
        """`disk` is its /dev/shared, by default the bed's device."""
        self.name = name
        self.address = bed.address_of(name)
        self._bed, self._base, self._logs = bed, base, logs
        self._directory = bed.dir / f"host-{name}"
        self.link = bed.dir / f"root-{name}"  # to its root directory, for other processes
        self._disk = disk or bed.device
        self._pid = 0

    def __truediv__(self, path: str) -> Path:
        """A file of the running host, as this process can open it."""
        return Path(f"/proc/{self._pid}/root") / path.lstrip("/")

    def running(self) -> bool:
        return self._pid != 0

    def power_on(self, wait: bool = True) -> None:
        """Boots the host with its own files as it left them. `wait` is for the start of all its units."""
        pid_file = self._directory / "pid"
        pid_file.unlink(missing_ok=True)
        script = Path(__file__).with_name("boot-host")
        self._bed.spawn(f"host-{self.name}", self._bed.on_host(self.name, [
            "unshare", "--mount", script, self.name, self._base, self._directory, self._disk]))
        self._pid = int(wait_for(f"{self.name} to boot", lambda: pid_file.exists() and pid_file.read_text(), 60, 0.02))
        wait_for(f"systemd on {self.name}", (self / "run/systemd/private").exists, 60, 0.02)
        self.link.unlink(missing_ok=True)
        self.link.symlink_to(self / "")
        if wait:
            self.attempt("systemctl is-system-running --wait")

    def power_off(self) -> None:
        """Ends all its processes at once. What they have written to its own files stays."""
        self.note("power off")
        os.kill(self._pid, signal.SIGKILL)
        self.await_power_off()

    def await_power_off(self) -> None:
        self._pid = 0
        if not wait_gone(self._bed.pid_file(f"host-{self.name}"), 60):
            raise BedError(f"the processes of {self.name} do not end")

    def argv(self, script: str) -> list[str]:
        """The command that runs `script` on the host, for subprocess.Popen with ENVIRONMENT."""
        return ["nsenter", "--mount", "--net", "--pid", "--uts", "--ipc", "--cgroup", "--target", str(self._pid),
                "bash", "-euo", "pipefail", "-c", script]

    def attempt(self, script: str, timeout: float = 120) -> tuple[int, str]:
        self.note(f"$ {script}")
        with open(os.memfd_create("output"), "w+", errors="replace") as output:  # A daemon would keep a pipe open.
            status = subprocess.call(self.argv(script), env=ENVIRONMENT, timeout=timeout, stdin=subprocess.DEVNULL,
                                     stdout=output, stderr=output)
            output.seek(0)
            text = output.read().strip()
        self.note(f"status {status}\n{text}".rstrip())
        return status, text

    def run(self, script: str, timeout: float = 120) -> str:
        status, output = self.attempt(script, timeout)
        if status != 0:
            raise BedError(f"{self.name}: `{script}` ended with status {status}: {output}")
        return output

    def note(self, text: str) -> None:
        with open(self._logs / "commands.log", "a") as log:
            print(f"{datetime.now(timezone.utc):%T.%f} {self.name}: {text}", file=log)

    def etcfs_log(self) -> str:
        files = (self._directory / "upper/var/log").glob("etcfs-*.log")
        return "".join(file.read_text(errors="replace") for file in files)

    def save_logs(self) -> None:
        (self._logs / f"{self.name}.log").write_text(self.etcfs_log())
        if self.running():
            state = run(self.argv(SHOW_STATE), check=False, env=ENVIRONMENT).stdout
            (self._logs / f"{self.name}.state").write_text(f"{workers.where(self._pid)}\n{state}")
            (self._logs / f"{self.name}.journal").write_text(
                run(self.argv("journalctl --merge --no-pager -o short-precise")).stdout)
        run(["rsync", "-a", "--exclude=journal", f"{self._directory}/upper/var/log/", self._logs / self.name],
            check=False)
