"""What an EC2 instance sees of AWS: EBS volumes as PCI NVMe devices, a bucket, the CLI and a Debian mirror."""

import json
import re
import shutil
import socketserver
import sys
import threading
from pathlib import Path
from typing import Any, Sequence

from .guest import Guest
from .host import GUEST_FILES, cached, digest, run, spawn
from .network import HOST

MIRROR_PORT = 8000
CLI_PORT = 8001  # Also in guest/aws.
VOLUME_SIZE = 512 << 20


def make_mirror(packages: Sequence[str]) -> Path:
    """Returns an apt repository with Debian's `packages`, and guest/aws as the package awscli."""
    def build(entry: Path) -> None:
        run("apt-get", "download", *packages, cwd=entry)
        for deb in list(entry.glob("*.deb")):
            run("dpkg-deb", "--raw-extract", deb, entry / deb.name.split("_")[0])
            deb.unlink()
        run("install", "-D", GUEST_FILES / "aws", entry / "awscli/usr/bin/aws")
        (entry / "awscli/DEBIAN").mkdir()
        (entry / "awscli/DEBIAN/control").write_text(
            "Package: awscli\nVersion: 2\nArchitecture: all\nMaintainer: EtcFS\nDescription: mock\n")
        with open(entry / "Packages", "w") as index:
            for name in (*packages, "awscli"):
                deb = entry / f"{name}.deb"
                run("dpkg-deb", "-Znone", "--build", entry / name, deb)  # xz is slow under emulation.
                index.write(f"{run('dpkg-deb', '-f', deb)}Filename: {deb.name}\nSize: {deb.stat().st_size}\n"
                            f"SHA256: {digest(deb)}\n\n")

    return cached("mirror", (packages, digest(GUEST_FILES / "aws")), build)


class ApiError(Exception):
    """Its text is the error code of AWS."""


class Cloud:
    def __init__(self, directory: Path, mirror: Path, bucket: str, objects: Path) -> None:
        self.objects = Path(shutil.copytree(objects, directory / "s3"))
        self._directory, self._bucket = directory, bucket
        self._instances: dict[str, Guest] = {}
        self._attachments: set[tuple[str, Guest]] = set()
        self._lock = threading.RLock()
        self._mirror = spawn([sys.executable, "-m", "http.server", "-b", HOST, "-d", str(mirror), str(MIRROR_PORT)],
                             directory / "mirror.log")
        call = self._call

        class Handler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                try:
                    reply = b"0\n" + call(self.rfile.readline().decode().split()[1:])
                except ApiError as error:
                    reply = f"254\nAn error occurred ({error}) when calling the operation\n".encode()
                self.wfile.write(reply)

        self._server = socketserver.ThreadingTCPServer((HOST, CLI_PORT), Handler)
        self._server.daemon_threads = True
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()
        self._mirror.kill()
        self._mirror.wait()

    def launch(self, guest: Guest, instance_id: str, address: str) -> None:
        """Turns a new guest into an instance without volumes."""
        self._instances[instance_id] = guest
        self._attachments = {pair for pair in self._attachments if pair[1] is not guest}
        guest.run(f"""
            mkdir -p /var/lib/cloud/data /etc/systemd/system/rig-network.service.d
            echo {instance_id} >/var/lib/cloud/data/instance-id
            echo 'deb [trusted=yes] http://{HOST}:{MIRROR_PORT} ./' >/etc/apt/sources.list
            echo nvme >/etc/modules-load.d/nvme.conf
            add='ip address add {address}/24 dev eth0'
            printf '[Service]\\nExecStart=%s\\n' "$add" >/etc/systemd/system/rig-network.service.d/vpc.conf
            $add""")

    def run_user_data(self, guest: Guest, script: str) -> None:
        guest.put("/var/lib/cloud/user-data", script.encode())
        guest.run("chmod 700 /var/lib/cloud/user-data; /var/lib/cloud/user-data")

    def boot(self, guest: Guest) -> None:
        arguments = []
        with self._lock:
            for volume in sorted(volume for volume, owner in self._attachments if owner is guest):
                drive, device = self._devices(volume)
                arguments += ["-blockdev", json.dumps(drive), "-device", json.dumps(device)]
            guest.boot(*arguments)
        guest.wait_until_up()

    def volume_file(self, volume: str) -> Path:
        path = self._directory / f"{volume}.img"
        if not path.exists():
            with path.open("wb") as file:
                file.write(b"A new encrypted volume does not read as zeros. " * 30000)
                file.truncate(VOLUME_SIZE)
        return path

    def attach(self, volume: str, guest: Guest) -> None:
        with self._lock:
            if self.is_attached(volume, guest):
                raise ApiError("VolumeInUse")
            drive, device = self._devices(volume)
            guest.monitor("blockdev-add", **drive)
            guest.monitor("device_add", **device)
            self._attachments.add((volume, guest))

    def is_attached(self, volume: str, guest: Guest) -> bool:
        return (volume, guest) in self._attachments

    def _devices(self, volume: str) -> tuple[dict[str, Any], dict[str, Any]]:
        return ({"driver": "file", "node-name": volume, "filename": str(self.volume_file(volume)), "locking": "off",
                 "cache": {"no-flush": True}},
                {"driver": "nvme", "drive": volume, "serial": volume.replace("-", "")})

    def _detach(self, volume: str, guest: Guest) -> None:
        with self._lock:
            if not self.is_attached(volume, guest):
                raise ApiError("InvalidAttachment.NotFound")
            if guest.running():
                raise ApiError("UnsupportedOperation")  # QEMU cannot unplug a device without the guest's help.
            self._attachments.remove((volume, guest))

    def _call(self, words: list[str]) -> bytes:
        option = dict(zip(words, words[1:]))
        match words[:2]:
            case ["--version"]:
                return b"aws-cli/2\n"
            case ["s3", "cp"]:
                path = self.objects / words[-2].removeprefix(f"s3://{self._bucket}/")
                if not path.is_file():
                    raise ApiError("403")
                return path.read_bytes()
            case ["ec2", "attach-volume"]:
                self.attach(option["--volume-id"], self._instances[option["--instance-id"]])
                return b"attaching\n"
            case ["ec2", "detach-volume"]:
                self._detach(option["--volume-id"], self._instances[option["--instance-id"]])
                return b"detaching\n"
            case ["ec2", "describe-volumes"]:
                guest = self._instances[re.findall(r"'(i-\w+)'", option["--query"])[0]]
                return b"attached\n" if self.is_attached(option["--volume-ids"], guest) else b""
        raise ApiError("UnauthorizedOperation")
