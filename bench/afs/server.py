"""An OpenAFS server machine with its own root directory, processes and network, and no route out."""

import contextlib
import json
import os
import pathlib
import select
import signal
import subprocess
from collections.abc import Iterator
from typing import IO

import testbed

CELL, PROGRAMS = "test.cell", "/usr/lib/openafs"
ADDRESSES = {"afs1": "10.9.9.1", "afs2": "10.9.9.2", "afs3": "10.9.9.3"}
DATABASE_SERVER = "afs1"
KEY = "d0a4e9b3c2f10e64"
INPUT = "/input"  # where a server sees the test bed's directory of the same name
START_WAIT_S, COMMAND_WAIT_S = 120, 3600

Word = str | pathlib.Path


def input_directory(bed: testbed.Testbed) -> pathlib.Path:
    path: pathlib.Path = bed.dir / "input"
    path.mkdir(exist_ok=True)
    return path


class Server:
    """Its configuration, databases and logs are in `state`, and outlast a restart."""

    def __init__(self, bed: testbed.Testbed, name: str, state: pathlib.Path) -> None:
        self.bed, self.name, self.state = bed, name, state
        self.address = ADDRESSES[name]
        self.pid = 0  # of its first process, while it is up
        self.local, self.logs = state / "lib/local", state / "log"
        for path in (state / "etc/openafs/server", state / "lib/db", self.local, self.logs):
            path.mkdir(mode=0o755 if path.name in ("server", "log") else 0o700, parents=True, exist_ok=True)
        hosts = "".join(f"{address} {host}.{CELL} {host}\n" for host, address in ADDRESSES.items())
        (state / "etc/hosts").write_text("127.0.0.1 localhost\n" + hosts)
        (state / "etc/nsswitch.conf").write_text("hosts: files\n")
        for path in (state / "etc/openafs", state / "etc/openafs/server"):
            (path / "ThisCell").write_text(CELL + "\n")
            (path / "CellServDB").write_text(f">{CELL} #t\n{ADDRESSES[DATABASE_SERVER]} #{DATABASE_SERVER}.{CELL}\n")

    def boot(self, partition: pathlib.Path | None) -> None:
        """Creates the namespaces, with `partition` as /vicepa. They have no address or server yet."""
        binds = {"/etc": self.state / "etc", "/var/lib/openafs": self.state / "lib", "/var/log/openafs": self.logs,
                 INPUT: input_directory(self.bed), "/vicepa": partition}
        argv: list[Word] = ["bwrap", "--unshare-net", "--unshare-pid", "--unshare-uts", "--unshare-ipc",
                            "--die-with-parent", "--hostname", self.name, "--proc", "/proc", "--dev", "/dev",
                            "--dir", "/tmp"]
        for path in ("/usr", "/bin", "/sbin", "/lib", "/lib64"):
            argv += ["--ro-bind-try", path, path]
        for path, source in binds.items():
            argv += ["--bind", source, path] if source else []
        info, ready = os.pipe(), os.pipe()
        argv += ["--info-fd", str(info[1]), "bash", "-c", f"echo >&{ready[1]}; exec sleep infinity"]
        self.bed.spawn(self.name, argv, pass_fds=(info[1], ready[1]))
        os.close(info[1])
        os.close(ready[1])
        with open(info[0]) as description, open(ready[0]) as signal_of_start:
            if not signal_of_start.readline():
                raise testbed.BedError(f"{self.name} does not start\n{testbed.tail(self.bed.log(self.name))}")
            self.pid = json.load(description)["child-pid"]

    def power_off(self) -> None:
        """Kills all its processes at once, and waits until they are gone."""
        if self.pid:
            with contextlib.suppress(ProcessLookupError), open(os.pidfd_open(self.pid)) as process:
                signal.pidfd_send_signal(process.fileno(), signal.SIGKILL)
                if not select.select([process], [], [], START_WAIT_S)[0]:
                    raise testbed.BedError(f"the processes of {self.name} do not end")
            testbed.wait_gone(self.bed.pid_file(self.name), START_WAIT_S)
            self.pid = 0

    def argv(self, *words: Word) -> list[str]:
        return ["nsenter", f"--target={self.pid}", "--mount", "--net", "--uts", "--pid", "--ipc", "--root", "--wd",
                *map(str, words)]

    def run(self, *words: Word) -> str:
        return str(testbed.run(self.argv(*words), timeout=COMMAND_WAIT_S).stdout)

    def admin(self, *words: Word) -> str:
        """Runs vos, bos or pts with the cell's key."""
        return self.run(*words, "-localauth")

    def wait_for(self, *words: Word) -> None:
        """Repeats such a command until it succeeds."""
        argv = self.argv("timeout", "2", *words, "-localauth")
        testbed.wait_for(f"{self.name} to answer {' '.join(map(str, words))}",
                         lambda: testbed.run(argv, check=False).returncode == 0, START_WAIT_S, 0.2,
                         lambda: testbed.run(argv, check=False).stdout)

    def start_bosserver(self, *wrapper: str) -> None:
        """It restarts the servers that were created before."""
        self.run("asetkey", "add", "1", KEY)
        self.bed.spawn(f"{self.name}-bosserver", self.argv(*wrapper, "bosserver", "-nofork"))
        self.wait_for("bos", "status", self.name)

    def create_database_servers(self) -> None:
        for program in ("ptserver", "vlserver"):
            self.admin("bos", "create", self.name, program, "simple", f"{PROGRAMS}/{program}")
        self.wait_for("vos", "listvldb")
        self.wait_for("pts", "listmax")

    def create_file_server(self) -> None:
        self.admin("bos", "create", self.name, "dafs", "dafs", "-cmd", f"{PROGRAMS}/dafileserver -L",
                   f"{PROGRAMS}/davolserver", f"{PROGRAMS}/salvageserver", f"{PROGRAMS}/dasalvager")
        self.wait_for_file_server()

    def wait_for_file_server(self) -> None:
        self.wait_for("vos", "partinfo", self.name, "a")

    def shut_down(self) -> None:
        self.admin("bos", "shutdown", self.name, "-wait")
        self.power_off()

    @contextlib.contextmanager
    def dump(self, volume: str) -> Iterator[IO[bytes]]:
        with subprocess.Popen(self.argv("vos", "dump", volume, "-localauth"), stdout=subprocess.PIPE,
                              stderr=subprocess.DEVNULL) as vos:
            assert vos.stdout
            yield vos.stdout
        if vos.returncode:
            raise testbed.BedError(f"vos dump {volume}: exit {vos.returncode}")

    def log_tails(self) -> str:
        return "\n".join(f"--- end of {self.name}'s {log.name}\n{testbed.tail(log, 15)}"
                         for log in sorted(self.logs.glob("*Log")))
