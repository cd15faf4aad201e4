"""One emulated machine."""

import contextlib
import json
import os
import shlex
import shutil
import socket
import subprocess
import time
import uuid
from datetime import datetime, timezone
from pathlib import Path
from typing import Any, Sequence

from . import images, in_guest
from .host import Failure, cached, run, spawn, wait_for
from .network import Network
from .process import Process

KERNEL_LINE = ("quiet panic=-1 mitigations=off cryptomgr.notests no_timer_check tsc=reliable nokaslr "
               "norandmaps nowatchdog net.ifnames=0 {security} init_on_alloc=0")
NO_SECURITY = "selinux=0 apparmor=0 audit=0"
MONITOR_PORTS = 4000
BOOT_TIMEOUT = 600


class Guest:
    """`number` sets the address and the DMI UUID. `setup` is a shell script whose effects the saved state includes.

    Logs go to `directory`: NAME.console (kernel), NAME.log (journal and /dev/hvc0) and commands.log.
    `disks` are raw files in `directory`; they appear as /dev/vdc and so on.
    """

    MACHINE: tuple[str, ...] = ("qemu-system-x86_64", "-accel", "tcg", "-cpu", "Nehalem")
    CONSOLE = "ttyS0"

    def __init__(self, network: Network, directory: Path, name: str, number: int, kernel: str, root: Path,
                 setup: str = "", disks: Sequence[str] = (), memory_mib: int = 640,
                 security: str = NO_SECURITY) -> None:
        self.name, self.kernel = name, kernel
        self.uuid = f"e7cf5000-0000-4000-8000-{number:012x}"
        self.address, network_arguments = network.plug(number)
        self._directory, self._root, self._setup = directory, root, setup
        self._overlay = directory / f"{name}.qcow2"
        self._monitor_port = MONITOR_PORTS + number
        self._qemu: subprocess.Popen[bytes] | None = None
        boot = images.boot_files(kernel)
        self._command = [
            *self.MACHINE, "-m", str(memory_mib), "-nodefaults", "-display", "none",
            "-no-reboot", "-uuid", self.uuid, "-kernel", f"{boot}/vmlinuz", "-initrd", f"{boot}/initrd",
            "-append", f"console={self.CONSOLE} {KERNEL_LINE.format(security=security)} "
                       f"systemd.hostname={name} ADDRESS={self.address}",
            "-qmp", f"tcp:127.0.0.1:{self._monitor_port},server=on,wait=off,nodelay=on",
            "-chardev", f"file,id=console,path={name}.console,append=on", "-serial", "chardev:console",
            "-chardev", f"file,id=log,path={name}.log,append=on", "-device", "virtio-serial-pci,max_ports=2",
            "-device", "virtconsole,chardev=log", "-device", "virtio-rng-pci", *network_arguments,
            "-drive", f"if=virtio,cache=unsafe,format=qcow2,file={self._overlay.name}",
            "-drive", f"if=virtio,readonly=on,format=raw,file={boot}/modules.img"]
        for disk in disks:
            self._command += ["-drive", f"if=virtio,cache=unsafe,format=raw,file={disk},id={disk}"]

    def boot(self, *qemu_arguments: str) -> None:
        """Boots from the root disk as the last run left it. Follow with `wait_until_up`."""
        self._start(*qemu_arguments)

    def restore(self) -> None:
        """Resumes a state that was saved after the first boot and `setup`, with a new boot id.

        This stands in for a boot wherever the test needs nothing that was written to the root disk since then.
        """
        inputs = (self._command, self._root, self._root.stat().st_mtime, self._setup,
                  run(self.MACHINE[0], "--version"))
        state = cached(f"state-{self.name}-{self.kernel}", inputs, self._save_state)
        shutil.copy(state / "root.qcow2", self._overlay)
        self._start("-incoming", f"exec:cat {shlex.quote(str(state))}/memory")
        wait_for(f"the saved state of {self.name}", self._has_loaded_state, BOOT_TIMEOUT)
        self.resume()
        self.wait_until_up()
        with self.process() as process:
            process(in_guest.renew_clock_and_entropy, time.time(), os.urandom(64))
        self.run(f"echo {uuid.uuid4()} >/run/boot_id; "
                 "busybox mount -o bind /run/boot_id /proc/sys/kernel/random/boot_id")

    def wait_until_up(self) -> None:
        def connect() -> Process | None:
            self._expect_running()
            try:
                return Process(self.address, connect_timeout=0.2)
            except OSError:
                return None

        wait_for(f"the agent of {self.name}", connect, BOOT_TIMEOUT, 0.1).close()

    def running(self) -> bool:
        return self._qemu is not None and self._qemu.poll() is None

    def power_off(self) -> None:
        if self._qemu:
            self.note("power off")
            self._qemu.kill()
            self._qemu.wait()
            self._qemu = None

    def wait_until_off(self) -> None:
        wait_for(f"the shutdown of {self.name}", lambda: not self.running(), 180)

    def pause(self) -> None:
        """Stops the CPU and the guest's clock."""
        self.monitor("stop")

    def resume(self) -> None:
        self.monitor("cont")

    def monitor(self, command: str, **arguments: Any) -> Any:
        self.note(f"monitor: {command}")
        with socket.create_connection(("127.0.0.1", self._monitor_port), 60) as link, link.makefile() as lines:
            for request in ({"execute": "qmp_capabilities"}, {"execute": command, "arguments": arguments}):
                link.sendall(json.dumps(request).encode())
                reply = next(reply for reply in map(json.loads, lines) if "return" in reply or "error" in reply)
                if "error" in reply:
                    raise Failure(f"QEMU refuses {command}: {reply['error']}")
        return reply["return"]

    def process(self) -> Process:
        return Process(self.address)

    def attempt(self, script: str, timeout: float = 120) -> tuple[int, str]:
        """Runs `script` with `sh -e`. Returns its status and its output, standard error included."""
        self.note(f"$ {script}")
        with contextlib.closing(self.process()) as process:  # The script may shut the guest down.
            status, output = process("shell", script, timeout=timeout)
        self.note(f"status {status}\n{output}".rstrip())
        return status, output.strip()

    def run(self, script: str, timeout: float = 120) -> str:
        status, output = self.attempt(script, timeout)
        if status != 0:
            raise Failure(f"{self.name}: `{script}` ended with status {status}: {output}")
        return output

    def put(self, path: str, data: bytes) -> None:
        with self.process() as process:
            process(in_guest.write_file, path, data)

    def get(self, path: str) -> bytes:
        with self.process() as process:
            return bytes(process(in_guest.read_file, path))

    def note(self, text: str) -> None:
        with open(self._directory / "commands.log", "a") as log:
            print(f"{datetime.now(timezone.utc):%T.%f} {self.name}: {text}", file=log)

    def _start(self, *arguments: str) -> None:
        assert not self.running()
        self.note("power on")
        if not self._overlay.exists():
            run("qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", self._root, self._overlay)
        self._qemu = spawn([*self._command, *arguments], self._directory / f"{self.name}.console")

    def _expect_running(self) -> None:
        if not self.running():
            raise Failure(f"QEMU has ended; see {self._directory / self.name}.console")

    def _has_loaded_state(self) -> bool:
        self._expect_running()
        try:
            return bool(self.monitor("query-status")["status"] != "inmigrate")
        except ConnectionRefusedError:  # QEMU is still starting
            return False

    def _save_state(self, entry: Path) -> None:
        self._overlay.unlink(missing_ok=True)
        self.boot()
        self.wait_until_up()
        self.run(f"{self._setup}\nudevadm settle; dmesg -n 7; sync", BOOT_TIMEOUT)
        self.pause()  # QEMU 7.2 can miss a running TCG guest's stores, and then saves a damaged state.
        self.monitor("migrate-set-parameters", **{"max-bandwidth": 1 << 34})
        memory = shlex.quote(str(entry / "memory"))
        self.monitor("migrate", uri=f"exec:cat >{memory}.part && mv {memory}.part {memory}")
        wait_for("the saved state", lambda: self.monitor("query-migrate")["status"] == "completed", BOOT_TIMEOUT)
        wait_for("the file of the saved state", (entry / "memory").exists)
        self.power_off()
        shutil.copy(self._overlay, entry / "root.qcow2")
