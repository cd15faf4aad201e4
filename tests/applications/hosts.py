"""Two hosts with systemd and the EtcFS package, which share this machine's kernel, one loop device and an etcd."""

import contextlib
import dataclasses
import os
import re
import signal
import subprocess
from datetime import datetime, timezone
from pathlib import Path
from typing import Iterator

import testbed
from rig import debian
from rig.host import Failure, run, wait_for
from testbed import netbed, workers

FS = "data"
MOUNT = "/mnt/data"
# One root serves all scenarios. No service starts until a scenario starts it.
PACKAGES = ("dbus", "libvirt-daemon-system", "libvirt-clients", "qemu-system-x86", "qemu-utils",
            "samba", "samba-vfs-modules", "smbclient", "ctdb", "ethtool",
            "postgresql-15", "activemq", "default-jdk-headless", "dovecot-imapd", "openssh-server")
ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin", "HOME": "/root", "LANG": "C.UTF-8", "DEBIAN_FRONTEND": "noninteractive"}
# Shows where a host hangs. Only the last command needs an answer from systemd, and none needs one from EtcFS.
SHOW_STATE = """set +e
ps -eLo pid,tid,stat,time,wchan:32,comm
timeout 5 systemctl list-jobs --after"""


@dataclasses.dataclass(frozen=True)
class Settings:
    """What a scenario gets. It returns its measurements as a dictionary."""
    deb: Path
    rounds: int  # migrations or failovers
    directory: Path  # empty, for its logs


def base_root(deb: Path) -> Path:
    """Downloads, so call it before entering a network namespace."""
    depends = re.findall(r"(?:^|, )([\w.+-]+)", run("dpkg-deb", "-f", deb, "Depends"))
    return debian.root_tree([*PACKAGES, *depends])


class Host:
    def __init__(self, bed: netbed.NetBed, name: str, base: Path, logs: Path) -> None:
        self.name = name
        self.address = bed.address_of(name)
        self._bed, self._base, self._logs = bed, base, logs
        self._directory = bed.dir / f"host-{name}"
        self._pid = 0

    def __truediv__(self, path: str) -> Path:
        """A file of the running host, as this process can open it."""
        return Path(f"/proc/{self._pid}/root") / path.lstrip("/")

    def running(self) -> bool:
        return self._pid != 0

    def power_on(self) -> None:
        """Boots the host with its own files as it left them. The caller mounts EtcFS."""
        pid_file = self._directory / "pid"
        pid_file.unlink(missing_ok=True)
        script = Path(__file__).with_name("boot-host")
        self._bed.spawn(f"host-{self.name}", self._bed.on_host(self.name, [
            "unshare", "--mount", script, self.name, self._base, self._directory, self._bed.device]))
        self._pid = int(wait_for(f"{self.name} to boot", lambda: pid_file.exists() and pid_file.read_text(), 60, 0.02))
        wait_for(f"systemd on {self.name}", (self / "run/systemd/private").exists, 60, 0.02)
        self.attempt("systemctl is-system-running --wait")

    def power_off(self) -> None:
        """Ends all its processes at once. What they have written to its own files stays."""
        self.note("power off")
        os.kill(self._pid, signal.SIGKILL)
        self._pid = 0
        if not testbed.wait_gone(self._bed.pid_file(f"host-{self.name}"), 60):
            raise Failure(f"the processes of {self.name} do not end")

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
            raise Failure(f"{self.name}: `{script}` ended with status {status}: {output}")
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
            state = testbed.run(self.argv(SHOW_STATE), check=False, env=ENVIRONMENT).stdout
            (self._logs / f"{self.name}.state").write_text(f"{workers.where(self._pid)}\n{state}")
            (self._logs / f"{self.name}.journal").write_text(
                run(*self.argv("journalctl --merge --no-pager -o short-precise")))
        testbed.run(["rsync", "-a", "--exclude=journal", f"{self._directory}/upper/var/log/", self._logs / self.name],
                    check=False)


class Site:
    """The hosts `a` and `b`. This process is a third host, the client, with the address `client_address`."""

    def __init__(self, bed: netbed.NetBed, base: Path, logs: Path, options: str) -> None:
        self.bed = bed
        self.client_address = f"{bed.subnet}.1"
        self.service_address = f"{bed.subnet}.100"  # unused, like the addresses after it
        self.a, self.b = self.hosts = Host(bed, "a", base, logs), Host(bed, "b", base, logs)
        self._options = options
        self._expected_logs: list[str] = []

    def other(self, host: Host) -> Host:
        return self.b if host is self.a else self.a

    def set_up(self, deb: Path) -> None:
        for host in self.hosts:
            host.power_on()
            (host / "tmp/etcfs.deb").write_bytes(deb.read_bytes())
            (host / "etc/hosts").write_text(f"127.0.0.1 localhost\n{self.a.address} a\n{self.b.address} b\n")
            options = ",".join(filter(None, ["device=/dev/shared", self._options, "_netdev,noauto"]))
            (host / "etc/fstab").write_text(f"{self.bed.endpoints}/{FS} {MOUNT} etcfs {options} 0 0\n")
            host.run(f"dpkg -i /tmp/etcfs.deb; mkdir -p {MOUNT}; systemctl daemon-reload")
        self.a.run(f"etcfsctl mkfs --etcd {self.bed.endpoints} --fs {FS} --device /dev/shared")
        for host in self.hosts:
            host.run(f"mount {MOUNT}")

    def reboot(self, host: Host) -> None:
        """Also for a host that is off. Returns with EtcFS mounted."""
        if host.running():
            host.power_off()
        host.power_on()
        host.run(f"mount {MOUNT}")

    def partition(self, host: Host, from_client: bool = False) -> None:
        """Cuts the host off from etcd and the other host. It still reaches the disk."""
        host.note("partition")
        others = [*self.bed.members, self.other(host).address, *[self.client_address] * from_client]
        netbed.cut(self.bed, host.name, others)

    def heal(self, host: Host) -> None:
        host.note("heal")
        if netbed.heal(self.bed, host.name) == 0:
            raise Failure(f"the partition of {host.name} has dropped no packet")

    def allow_log(self, pattern: str) -> None:
        """EtcFS may log errors that match."""
        self._expected_logs.append(pattern)

    def verify(self) -> None:
        """The services have stopped. The hosts unmount, the metadata is consistent, and no log has another error."""
        for host in self.hosts:
            status, output = host.attempt(f"umount {MOUNT}")
            if status not in (0, 2):  # 2 reports the losses of earlier fences
                raise Failure(f"umount on {host.name}: {output}")
        self.a.run(f"etcfsctl check --etcd {self.bed.endpoints} --fs {FS}")
        for host in self.hosts:
            for line in re.findall(r"^.*(?:T[\d:.]+ E |assertion failed|process has died).*", host.etcfs_log(), re.M):
                if not any(re.search(pattern, line) for pattern in self._expected_logs):
                    raise Failure(f"{host.name} has logged: {line}")


@contextlib.contextmanager
def site(settings: Settings, options: str = "", device_size: str = "4G") -> Iterator[Site]:
    """Moves this process to a network without a route out. Both hosts mount with these further options."""
    base = base_root(settings.deb)
    testbed.isolate_mounts()
    testbed.isolate_network()
    with netbed.NetBed.temporary(deadline_s=1800) as bed:
        bed.start_etcd()
        bed.make_device(device_size)
        made = Site(bed, base, settings.directory, options)
        try:
            made.set_up(settings.deb)
            yield made
            made.verify()
        finally:
            for host in made.hosts:
                try:
                    host.save_logs()
                finally:
                    if host.running():
                        host.power_off()
