"""Two EtcFS nodes, a target and an etcd, all new for each scenario."""

import base64
import contextlib
import http.client
import json
import re
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Callable

from rig import storage
from rig.arm64 import Arm64Guest
from rig.debian import ARM64_KERNELS
from rig.guest import NO_SECURITY, Guest
from rig.host import Failure, spawn, wait_for
from rig.network import HOST, Network
from testbed import etcd_command

FS = "data"
MOUNT = "/mnt/data"
ETCD = f"{HOST}:2379"
NUMBERS = {"a": 11, "b": 12, "c": 13, "target": storage.TARGET_NUMBER}
NODE_SETUP = storage.INITIATOR_SETUP + f"""
mkdir -p {MOUNT}
touch /var/log/etcfs-$(hostname).log
cat >/etc/systemd/system/rig-log.service <<UNIT
[Unit]
DefaultDependencies=no
[Service]
ExecStart=tail -n0 -F /var/log/etcfs-%H.log
StandardOutput=file:/dev/hvc0
UNIT
ln -s ../rig-log.service /etc/systemd/system/multi-user.target.wants/
systemctl start rig-log
etcfs --version
etcfsctl --version
"""
ARM64_SETUP = f"""
mkdir -p {MOUNT} /etc/nvme
dpkg -i /rig/*.deb
touch /var/log/etcfs-b.log
tail -n0 -F /var/log/etcfs-b.log >/dev/hvc0 &
"""


@dataclass(frozen=True)
class Settings:
    node_root: Path
    target_root: Path
    ttl: float
    rounds: int
    arm64_root: Path | None = None


@dataclass(frozen=True)
class System:
    """What a node boots: see `Guest`."""
    root: Path
    setup: str = ""
    security: str = NO_SECURITY
    on_all_nodes: bool = False  # Otherwise only node a boots it.


def expect(actual: object, wanted: object, what: str) -> None:
    if actual != wanted:
        raise Failure(f"{what}: got {actual!r:.200}, expected {wanted!r:.200}")


def expect_refusal(node: Guest, script: str, cause: str) -> None:
    status, output = node.attempt(script)
    if status == 0 or not re.search(cause, output):
        raise Failure(f"{node.name}: `{script}` should fail and name /{cause}/; got status {status}: {output}")


def etcd_has(key: str) -> bool:
    with contextlib.closing(http.client.HTTPConnection(ETCD, timeout=30)) as link:
        link.request("POST", "/v3/kv/range", json.dumps({"key": base64.b64encode(key.encode()).decode()}))
        reply = link.getresponse()
        expect(reply.status, 200, "etcd's HTTP status")
        return "kvs" in json.load(reply)


class Cluster:
    def __init__(self, settings: Settings, directory: Path, device: str, kernels: tuple[str, str],
                 setup: str = "", system_of_a: System | None = None) -> None:
        """The nodes run the script `setup` before their state is saved, so its effects outlast a power-off."""
        self.settings = settings
        self.takeovers: list[float] = []
        self.directory = directory
        self.connection = f"--etcd {ETCD}"  # For etcfsctl.
        self._with_loss: set[Guest] = set()
        self._expected_logs: list[str] = []
        self._network = network = Network()
        self.target = storage.make_target(network, directory, settings.target_root)
        self.disk = storage.DISKS[device](self.target, directory)
        system = system_of_a or System(settings.node_root)
        self._root_of_others = system.root if system.on_all_nodes else settings.node_root
        self._added: list[Guest] = []
        self.a = Guest(network, directory, "a", NUMBERS["a"], kernels[0], system.root,
                       system.setup + NODE_SETUP + setup, security=system.security)
        if kernels[1] in ARM64_KERNELS:
            assert settings.arm64_root
            self.b: Guest = Arm64Guest(network, directory, "b", NUMBERS["b"], kernels[1], settings.arm64_root,
                                       ARM64_SETUP)
        else:
            self.b = Guest(network, directory, "b", NUMBERS["b"], kernels[1], self._root_of_others, NODE_SETUP + setup)
        self.nodes = (self.a, self.b)
        self._etcd = spawn(etcd_command("etcd", f"http://{ETCD}", "http://127.0.0.1:2380"), directory / "etcd.log")

    def start(self) -> None:
        for guest in (self.target, *self.nodes):
            guest.restore()
        self.on_both(self.disk.attach)

    def add_node(self) -> Guest:
        """Starts the guest c, which is not one of `nodes`."""
        node = Guest(self._network, self.directory, "c", NUMBERS["c"], self.a.kernel, self._root_of_others, NODE_SETUP)
        self._added.append(node)
        self.power_on(node)
        return node

    def close(self) -> None:
        for guest in (*self.nodes, *self._added, self.target):
            guest.power_off()
        self.disk.close()
        self._etcd.kill()
        self._etcd.wait()

    def on_both(self, action: Callable[[Guest], object]) -> None:
        with ThreadPoolExecutor() as pool:
            list(pool.map(action, self.nodes))

    def other(self, node: Guest) -> Guest:
        return self.b if node is self.a else self.a

    def drop_sessions(self, node: Guest) -> None:
        """Closes the target's connections to a node that is off."""
        for relay in self.disk.relays:
            relay.cut(node.address)
            relay.repair(node.address)

    def power_on(self, node: Guest) -> None:
        self.drop_sessions(node)
        self._with_loss.discard(node)
        node.restore()
        self.disk.attach(node)

    def ctl(self, arguments: str, fs: str = FS) -> str:
        insecure = " --insecure-etcd" if arguments.startswith("mkfs ") else ""  # the rig's network is private
        return f"etcfsctl {arguments}{insecure} {self.connection} --fs {fs}"

    def mkfs(self, options: str = "") -> str:
        return self.a.run(self.ctl(f"mkfs --device {self.disk.path} {options}"))

    def mount_options(self, agent: str = "pr", device: str = "") -> str:
        return f"device={device or self.disk.path},ttl={self.settings.ttl:g},power-saving,fence-agent={agent},_netdev"

    def mount_command(self, agent: str = "pr", device: str = "", fs: str = FS) -> str:
        return f"mount -t etcfs -o {self.mount_options(agent, device)} {ETCD}/{fs} /mnt/{fs}"

    def mount(self, node: Guest, agent: str = "pr") -> None:
        node.run(self.mount_command(agent))

    def expect_loss(self, node: Guest) -> None:
        """The node has lost unsynced data, which its unmount must report."""
        self.allow_log(r"was fenced.*lost|lost.*was fenced|advisory lock")
        self._with_loss.add(node)

    def unmount(self, node: Guest) -> None:
        status, output = node.attempt(f"umount {MOUNT}")
        expect(status, 2 if node in self._with_loss else 0, f"status of umount on {node.name} ({output})")
        self._with_loss.discard(node)

    def mkfs_and_mount(self, options: str = "", agent: str = "pr") -> None:
        self.mkfs(options)
        self.on_both(lambda node: self.mount(node, agent))

    def configure_service(self, node: Guest) -> None:
        config = {"etcd": ETCD, "fs": FS, "device": self.disk.path, "mountpoint": MOUNT,
                  "ttl": f"{self.settings.ttl:g}s", "fence-agent": "pr", "power-saving": True}
        node.put(f"/etc/etcfs/{FS}.toml", "".join(f"{k} = {json.dumps(v)}\n" for k, v in config.items()).encode())

    def report(self, node: Guest) -> Any:
        """What `etcfsctl nodes` on the other node says about this one."""
        nodes = json.loads(self.other(node).run(self.ctl("nodes --json")))["nodes"]
        return next(entry for entry in nodes if entry["name"] == node.name)

    def wait_until_fence_is_done(self, node: Guest) -> None:
        """Call this after a takeover: the intent is written with the new epoch, and deleted when the agent is done."""
        expect(etcd_has(f"/etcfs/{FS}/epoch/{node.name}"), True, "the node's epoch is in etcd")
        wait_for(f"the fence of {node.name}", lambda: not etcd_has(f"/etcfs/{FS}/fence/{node.name}"), interval=0.02)

    def serving_pid(self, node: Guest) -> int | None:
        """The supervisor's child, unless it is being replaced."""
        children = node.run("p=$(pgrep -o etcfs); pgrep -P $p etcfs || true").split()
        return int(children[0]) if len(children) == 1 else None

    def log(self, node: Guest) -> str:
        return (self.directory / f"{node.name}.log").read_text(errors="replace")

    def allow_log(self, pattern: str) -> None:
        self._expected_logs.append(pattern)

    def verify(self) -> None:
        """Ends each scenario: the nodes unmount, the metadata is consistent, and no log has an unexpected error."""
        running = [node for node in self.nodes if node.running()]
        for node in running:
            if MOUNT.encode() in node.get("/proc/mounts").split():
                self.unmount(node)
        running[0].run(self.ctl("check"))
        for node in self.nodes:
            for line in re.findall(r"^.*(?:T[\d:.]+ E |assertion failed|process has died).*", self.log(node), re.M):
                if not any(re.search(pattern, line) for pattern in self._expected_logs):
                    raise Failure(f"{node.name} has logged: {line}")
            console = (self.directory / f"{node.name}.console").read_text(errors="replace")
            expect(re.findall(r"\] ((?:BUG:|Oops|WARNING: CPU).*)", console), [], f"kernel faults on {node.name}")
