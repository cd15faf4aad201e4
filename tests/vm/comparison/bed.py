"""Nodes a and b, server c (etcd and NFS), and a target whose one LUN has a partition for each filesystem."""

import socketserver
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Callable, Iterable

from rig import storage
from rig.guest import Guest
from rig.host import Failure
from rig.network import HOST, Network

from .systems import EXT4, FENCE_PORT, NUMBERS, PART, SHARED, Steps, System

PARTITION_GIB = 2
SETUP = storage.INITIATOR_SETUP + "modprobe -a fuse gfs2 ocfs2 nfsv4\n"
# The image masks systemd's generators, but NFS needs this one.
NFS_GENERATOR = "rm /etc/systemd/system-generators/rpc-pipefs-generator; systemctl daemon-reload"
# corosync has real-time priority and can starve the fence agent on one emulated CPU.
LIMIT_REAL_TIME = "sysctl -q kernel.sched_rt_runtime_us=50000 kernel.sched_rt_period_us=100000"


def run_steps(guest: Guest, steps: Steps) -> None:
    for script in steps.values():
        guest.run(script, timeout=600)


class PowerSwitch(socketserver.TCPServer):
    """Serves GFS2's fence agent. It powers a guest off and confirms that its QEMU has exited."""

    def __init__(self, guests: dict[int, Guest]) -> None:
        self.requests: list[tuple[str, float]] = []
        requests = self.requests

        class Handler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                guest = guests[int(self.rfile.readline())]
                guest.note("fence request")
                guest.power_off()
                requests.append((guest.name, time.monotonic()))
                self.wfile.write(b"off\n")

        super().__init__((HOST, FENCE_PORT), Handler)
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Bed:
    def __init__(self, directory: Path, kernel: str, root: Path) -> None:
        network = Network()
        self.target = storage.make_target(network, directory, root, (5 * PARTITION_GIB + 1) << 30)
        self.guests = {name: Guest(network, directory, name, number, kernel, root, SETUP, memory_mib=1024)
                       for name, number in NUMBERS.items()}
        self.a, self.b, self.server = self.guests.values()
        self.switch = PowerSwitch({NUMBERS[name]: self.guests[name] for name in "ab"})
        self.pool = ThreadPoolExecutor(16)  # A guest ends with the thread that started it.

    def each(self, action: Callable[[Any], Any], items: Iterable[Any]) -> list[Any]:
        return list(self.pool.map(action, items))

    def start(self) -> None:
        self.each(Guest.restore, [self.target, *self.guests.values()])
        self.attach(self.a)
        table = "label: gpt\\n" + f",{PARTITION_GIB}G\\n" * 5
        self.a.run(f"printf '{table}' | flock {storage.ScsiDisk.path} sfdisk -q {storage.ScsiDisk.path}; "
                   + storage.wait_for_path(f"{PART}5"))
        self.each(self.attach, [self.b, self.server])

    def close(self) -> None:
        for guest in (*self.guests.values(), self.target):
            guest.power_off()
        self.switch.shutdown()
        self.pool.shutdown(wait=False)

    def attach(self, guest: Guest) -> None:
        """Logs in to the target itself. The suite's relay would slow the disk down."""
        guest.run(f"{LIMIT_REAL_TIME}; systemctl start iscsid; iscsiadm -m node -T {storage.IQN}:target "
                  f"-p {self.target.address}:3260,3260 -o new; iscsiadm -m node --login; "
                  + storage.wait_for_path(storage.ScsiDisk.path), timeout=300)

    def set_up(self) -> None:
        def start_servers() -> None:
            self.server.run(NFS_GENERATOR)
            for system in SHARED:
                run_steps(self.server, system.server)

        servers = self.pool.submit(start_servers)
        for system in SHARED:
            # Both nodes take each step together, because dlm_controld fences a node that starts 30 s late.
            for script in (system.configure | system.start).values():
                self.each(lambda node: node.run(script, timeout=600), (self.a, self.b))
        servers.result()
        for system in (EXT4, *SHARED):
            run_steps(self.a, system.create)
            for node in [self.a] if system is EXT4 else [self.a, self.b]:
                node.run(system.mount, timeout=300)

    def describe(self, system: System) -> dict[str, Any]:
        """Lists the steps, the daemons that are running, and the settings in effect."""
        for name, daemons in system.daemons.items():
            self.guests[name].run(f"for daemon in {daemons}; do pgrep $daemon; done")
        name, script = system.timeouts
        return {"steps_once": [*system.server, *system.create],
                "steps_per_node": [*system.configure, *system.start, "mount"],
                "daemons_per_node": system.daemons.get("a", "").split(),
                "daemons_on_server": system.daemons.get("c", "").split(),
                "timeouts": [" ".join(line.split()) for line in self.guests[name].run(script).splitlines()],
                "mount": self.a.run(f"grep ' {system.path} ' /proc/mounts")}

    def join(self, system: System) -> None:
        run_steps(self.b, system.start)
        self.b.run(system.mount, timeout=300)

    def leave(self, system: System) -> None:
        self.b.run(f"umount {system.path}\n{system.stop}", timeout=300)

    def bring_back_b(self) -> None:
        self.b.restore()
        self.attach(self.b)
        for system in SHARED:
            run_steps(self.b, system.configure)
            self.join(system)

    def check_running(self) -> None:
        for name, guest in self.guests.items():
            if not guest.running():
                raise Failure(f"guest {name} was fenced or has crashed; the host may be too busy")
