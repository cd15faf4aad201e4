"""Starts and inspects etcd."""

import base64
import json
import os
import re
import shutil
import signal
import subprocess

from .commands import BedError, run, tail
from .network import free_port, http_get
from .polling import poll
from .processes import recorded_pid
from .sandbox import Sandbox


def etcd_command(data_dir, client_url, peer_url, *options, peer_urls=None):
    """The command line of a member. `peer_urls` lists all members, if there are several; they are named m0, m1, ..."""
    peer_urls = peer_urls or [peer_url]
    return ["etcd", "--name", f"m{peer_urls.index(peer_url)}", "--data-dir", str(data_dir),
            "--listen-client-urls", client_url, "--advertise-client-urls", client_url,
            "--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url,
            "--initial-cluster", ",".join(f"m{i}={url}" for i, url in enumerate(peer_urls)),
            "--logger", "zap", "--log-level", "warn", *map(str, options)]


def restore_program():
    """The program for `snapshot restore`: 3.4 has no etcdutl, and from 3.6 on, etcdctl lacks the command."""
    return shutil.which("etcdutl", path=os.path.dirname(shutil.which("etcd"))) or "etcdctl"


class EtcdBed(Sandbox):
    """A sandbox with one etcd cluster. Member i is the process `etcd-i` on the host `etcdi`."""

    etcd_args: tuple[object, ...] = ()
    etcd_environment: dict[str, str] = {}

    def __init__(self, directory, deadline_s=None):
        super().__init__(directory, deadline_s)
        self.ports = []  # the client and peer port of each member

    @property
    def members(self):
        """The address of each member."""
        return [self.address_of(f"etcd{i}") for i in range(len(self.ports))]

    @property
    def endpoints(self):
        return ",".join(f"{address}:{client}" for address, (client, _) in zip(self.members, self.ports))

    def start_etcd(self, members=1):
        self.ports = [(free_port(), free_port()) for _ in range(members)]
        (self.dir / "etcd.json").write_text(json.dumps(self.ports))
        for i in range(members):
            self.start_member(i)
        for i in range(members):
            self.wait_member(i)

    def start_member(self, i):
        peers = [f"http://{address}:{peer}" for address, (_, peer) in zip(self.members, self.ports)]
        argv = etcd_command(self.dir / f"etcd-{i}", f"http://{self.members[i]}:{self.ports[i][0]}", peers[i],
                            "--initial-cluster-token", self.dir.name, *self.etcd_args, peer_urls=peers)
        return self.spawn(f"etcd-{i}", self.on_host(f"etcd{i}", argv), env={**os.environ, **self.etcd_environment})

    def member_pid(self, i):
        return recorded_pid(self.pid_file(f"etcd-{i}"))

    def wait_member(self, i, seconds=30):
        def is_healthy():
            try:
                return "true" in self._get(i, "/health")
            except OSError:
                return False

        def has_ended():
            return self.member_pid(i) is None

        if not poll(lambda: is_healthy() or has_ended(), seconds, 0.05) or has_ended():
            raise BedError(f"etcd member {i} does not start\n{tail(self.log(f'etcd-{i}'))}")

    def stop_member(self, i, sig=signal.SIGKILL, seconds=30):
        self.stop(f"etcd-{i}", sig, seconds)

    def _get(self, i, path):
        return http_get(self.ports[i][0], path, self.members[i])

    def etcdctl(self, *args, **options):
        return run(["etcdctl", "--endpoints", self.endpoints, *args], **options)

    def enable_auth(self, *grants):
        """Adds root:secret, and the user app with rights on this filesystem and `grants`. Returns its password file."""
        rights = (f"role grant-permission app --prefix=true {it}" for it in (f"readwrite /etcfs/{self.fs}/", *grants))
        for command in ("user add root:secret", "role add root", "user grant-role root root", "user add app:word",
                        "role add app", *rights, "user grant-role app app", "auth enable"):
            self.etcdctl(*command.split())
        (self.dir / "password").write_text("word")
        return self.dir / "password"

    def disable_auth(self):
        self.etcdctl("--user", "root:secret", "auth", "disable")

    def restore_snapshot(self, snapshot, data_dir, *options):
        """Creates the data directory of a cluster whose only member is member 0."""
        peer = f"http://{self.members[0]}:{self.ports[0][1]}"
        run([restore_program(), "snapshot", "restore", snapshot, "--data-dir", data_dir, "--name", "m0",
             "--initial-cluster", f"m0={peer}", "--initial-advertise-peer-urls", peer, *options])

    def etcd_counter(self, pattern):
        """Sum over all members of the metrics whose line matches."""
        total = 0.0
        for i in range(len(self.ports)):
            for line in self._get(i, "/metrics").splitlines():
                if re.match(pattern, line):
                    total += float(line.rpartition(" ")[2])
        return total

    def etcd_events(self, since):
        """What has been put or deleted after revision `since`: (is a deletion, key) in order."""
        self.etcdctl("put", "e2e-marker", "")
        with subprocess.Popen(["etcdctl", "--endpoints", self.endpoints, "watch", "--prefix", "",
                               "--rev", str(since + 1), "-w", "json"], stdout=subprocess.PIPE) as watch:
            try:
                events = []
                for line in watch.stdout:
                    for event in json.loads(line).get("Events", ()):
                        key = base64.b64decode(event["kv"]["key"]).decode(errors="replace")
                        if key == "e2e-marker":
                            return events
                        events.append((event.get("type") == 1, key))
                raise BedError("the watch has ended")
            finally:
                watch.kill()

    def etcd_revision(self):
        return json.loads(self.etcdctl("get", "nothing", "-w", "json").stdout)["header"]["revision"]

    def etcd_leader(self):
        """The index of the member that says it leads, or None."""
        for line in self.etcdctl("endpoint", "status", "-w", "json", check=False).stdout.splitlines():
            for member in json.loads(line) if line.startswith("[") else ():
                if member["Status"].get("leader") == member["Status"]["header"]["member_id"]:
                    return self.endpoints.split(",").index(member["Endpoint"])
        return None
