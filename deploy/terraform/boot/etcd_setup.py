"""Installs etcd, mounts the member's data volume and starts the member."""

import argparse
import re
import time
from pathlib import Path

import firewall
import instance
from instance import Settings, SetupError, run, say

CREDENTIALS = Path("/etc/etcd")
MOUNTPOINT = Path("/srv/etcd")
MOUNT_UNIT = "srv-etcd.mount"
DATA = MOUNTPOINT / "data"
JOINED = MOUNTPOINT / "joined"  # Exists if the member was added to a running cluster.
SERVICE = "etcfs-etcd.service"
QUORUM_WAIT_S = 300  # A member replies only after it has loaded or copied its data.
FIRST_SAFE_PATCH = {(3, 4): 42, (3, 5): 28, (3, 6): 9}  # As in docs/runbooks/etcd.md.
UNIT = """[Unit]
Description=etcd for EtcFS
Wants=network-online.target
After=network-online.target
RequiresMountsFor={mountpoint}
StartLimitIntervalSec=0

[Service]
Type=exec
User=etcd
ExecStart={program} {flags}
Restart=always
RestartSec=5
LimitNOFILE=65536
OOMScoreAdjust=-900

[Install]
WantedBy=multi-user.target
"""


def unpack(archive: Path, directory: Path) -> None:
    """Takes only the program of the package etcfs-etcd, whose unit is for `etcfsctl cluster`."""
    if instance.attempt("dpkg-deb", "--info", archive).returncode != 0:
        run("tar", "-xzf", archive, "--strip-components=1", "--no-same-owner", "-C", directory)
        return
    run("dpkg-deb", "--extract", archive, directory)
    run("ln", "-sf", "usr/libexec/etcfs-etcd/etcd", directory / "etcd")


def version_of(program: Path) -> tuple[int, ...]:
    text = run(program, "--version")
    if not (found := re.search(r"etcd Version: (\d+)\.(\d+)\.(\d+)", text)):
        raise SetupError(f"{program} is not etcd; its version is: {text}")
    return tuple(map(int, found.groups()))


def require_safe(version: tuple[int, ...]) -> None:
    if version < (3, 4) or version[2] < FIRST_SAFE_PATCH.get((version[0], version[1]), 0):
        raise SetupError(f"etcd {'.'.join(map(str, version))} can return stale reads or lose commits: set etcd_archive "
                         "to the package etcfs-etcd, or allow_unsafe_etcd for a trial")


def corruption_check(version: tuple[int, ...]) -> dict[str, str]:
    """Comparing the hashes of compactions costs nothing, but early versions of 3.5 lack it or raise false alarms."""
    if version >= (3, 6):
        return {"feature-gates": "CompactHashCheck=true"}
    if version >= (3, 5, FIRST_SAFE_PATCH[3, 5]):
        return {"experimental-compact-hash-check-enabled": "true"}
    return {"experimental-corrupt-check-time": "12h"}


class Member:
    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._volume = instance.Volume(settings)
        self._name = settings["member"]
        self._client_urls = {name: f"https://{address}:2379" for name, address in settings["addresses"].items()}
        self._peer_urls = {name: f"https://{address}:2380" for name, address in settings["addresses"].items()}

    def set_up(self, rejoin: bool) -> None:
        firewall.apply(self._settings["metadata_uids"])
        program = self._install()
        if not self._settings["allow_unsafe_etcd"]:
            require_safe(version_of(program))
        if instance.attempt("id", "etcd").returncode != 0:
            run("useradd", "--system", "--shell", "/usr/sbin/nologin", "etcd")
        instance.install_credentials(CREDENTIALS, "etcd")
        self._mount()
        if rejoin:
            self._rejoin()
        self._start(program)
        self._wait_for_quorum()
        say(f"{self._name} is healthy")

    def _wait_for_quorum(self) -> None:
        deadline = time.monotonic() + QUORUM_WAIT_S
        while True:
            try:
                instance.etcdctl([self._client_urls[self._name]], "get", "health")
                return
            except SetupError as error:
                problem = f"{self._name} has no quorum yet"
                if time.monotonic() > deadline:
                    raise SetupError(f"{problem}; see `journalctl -u {SERVICE}`\n{error}") from None
                say(f"{problem}; waiting")
                time.sleep(5)

    def _install(self) -> Path:
        instance.require_packages("etcd-client", "e2fsprogs")
        software = self._settings["software"]
        if software is None:
            run("systemctl", "mask", "--no-reload", "etcd.service")  # The package would start an etcd without TLS.
            instance.require_packages("etcd-server")
            return Path("/usr/bin/etcd")
        directory = Path("/opt/etcd", software["sha256"][:16])
        if instance.recorded("etcd-archive") != software["sha256"]:
            directory.mkdir(parents=True, exist_ok=True)
            with instance.download(software, "etcd-archive") as archive:
                unpack(archive, directory)
            run(directory / "etcd", "--version")
            instance.record("etcd-archive", software["sha256"])
        return directory / "etcd"

    def _mount(self) -> None:
        self._volume.add_link()
        self._volume.wait()
        if self._volume.is_new():
            say(f"formatting {self._volume.id} for etcd")
            run("mkfs.ext4", "-q", "-L", "etcd", self._volume.path)
        self._volume.mark_used()
        if instance.write(instance.UNITS / MOUNT_UNIT,
                          f"[Mount]\nWhat={self._volume.path}\nWhere={MOUNTPOINT}\nType=ext4\nOptions=noatime\n"):
            run("systemctl", "daemon-reload")
        run("systemctl", "start", MOUNT_UNIT)
        run("resize2fs", self._volume.path)
        run("chown", "-R", "etcd:", MOUNTPOINT)  # The user's id can differ on a new instance.

    def _rejoin(self) -> None:
        """Replaces this member by an empty one, which copies the data from the other two."""
        others = [url for name, url in self._client_urls.items() if name != self._name]
        try:
            found = [instance.etcdctl([url], "get", "--prefix", "--limit=1", "/etcfs/").get("kvs") for url in others]
        except SetupError as error:
            raise SetupError(f"refusing to rejoin: both other members must be healthy\n{error}") from None
        if not all(found):
            raise SetupError("refusing to rejoin: the other members hold no filesystem")
        if (instance.UNITS / SERVICE).exists():
            run("systemctl", "stop", SERVICE)
        for member in instance.etcdctl(others, "member", "list")["members"]:
            if self._peer_urls[self._name] in member["peerURLs"]:
                instance.etcdctl(others, "member", "remove", f"{member['ID']:x}")
        instance.write(JOINED, "")
        if DATA.exists():
            say(f"the previous data is now in {DATA.rename(f'{DATA}.{time.time():.0f}')}")
        instance.etcdctl(others, "member", "add", self._name, f"--peer-urls={self._peer_urls[self._name]}")

    def _flags(self, version: tuple[int, ...]) -> dict[str, object]:
        tls = {"client-cert-auth": "true", "trusted-ca-file": CREDENTIALS / "ca.pem",
               "cert-file": CREDENTIALS / "cert.pem", "key-file": CREDENTIALS / "key.pem"}
        return {
            "name": self._name,
            "data-dir": DATA,
            "listen-client-urls": self._client_urls[self._name],
            "advertise-client-urls": self._client_urls[self._name],
            "listen-peer-urls": self._peer_urls[self._name],
            "initial-advertise-peer-urls": self._peer_urls[self._name],
            "initial-cluster": ",".join(f"{name}={url}" for name, url in self._peer_urls.items()),
            "initial-cluster-token": self._settings["token"],
            "initial-cluster-state": "existing" if JOINED.exists() else "new",
            "quota-backend-bytes": self._settings["quota_bytes"],
            **({"auto-compaction-retention": "5m"} if self._settings["auto_compaction"] else {}),
            "snapshot-count": 10000,  # etcd keeps so many entries of its log, and 5,000 more, in memory.
            **corruption_check(version),
            "pre-vote": "true",
            "enable-grpc-gateway": "false",
            "peer-cert-allowed-cn": "etcd",
            **tls,
            **{f"peer-{flag}": value for flag, value in tls.items()},
        }

    def _start(self, program: Path) -> None:
        flags = " \\\n  ".join(f"--{flag}={value}" for flag, value in self._flags(version_of(program)).items())
        unit = UNIT.format(mountpoint=MOUNTPOINT, program=program, flags=flags)
        instance.write(instance.UNITS / SERVICE, unit)
        inputs = unit + Path("cert.pem").read_text()
        if instance.recorded("etcd-service") != inputs:
            run("systemctl", "enable", SERVICE)
            run("systemctl", "restart", SERVICE)
            instance.record("etcd-service", inputs)
        run("systemctl", "start", SERVICE)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="etcfs-boot etcd", description=__doc__)
    parser.add_argument("--rejoin", action="store_true", help="set this member's data aside and copy the others'")
    arguments = parser.parse_args()
    instance.run_setup(lambda settings: Member(settings).set_up(arguments.rejoin))
