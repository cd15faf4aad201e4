"""Installs EtcFS, creates the filesystem if the volume is new, and mounts it."""

import argparse
import base64
import json
from pathlib import Path

import firewall
import instance
from instance import Settings, SetupError, run, say

CREDENTIALS = Path("/etc/etcfs")
PROGRAM = "/usr/sbin/etcfs"
FENCE_AGENTS = {"detach": "command:/usr/share/etcfs/fence/ebs-force-detach", "pr": "pr"}


class Node:
    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._volume = instance.Volume(settings)
        # A replacement gets a new name, so it never waits for the fence of its predecessor.
        self._name = Path("/var/lib/cloud/data/instance-id").read_text().strip()
        self._fs = settings["options"]["fs"]
        self._endpoints = settings["options"]["etcd"].split(",")
        self._mountpoint = Path(settings["options"]["mountpoint"])
        self._config = Path(f"/etc/etcfs/{self._fs}.toml")
        self._service = f"etcfs@{self._fs}.service"

    def set_up(self) -> None:
        firewall.apply(self._settings["metadata_uids"])
        self._install()
        self._make_mountpoint()
        self._configure()
        self._volume.add_link()
        self._attach_after_fence()
        self._volume.wait()
        self._format_once()
        self._volume.mark_used()
        self._start()
        self._reload()
        say(f"filesystem '{self._fs}' is mounted")

    def _get(self, key: str) -> bytes | None:
        found = instance.etcdctl(self._endpoints, "get", key).get("kvs")
        return base64.b64decode(found[0].get("value", "")) if found else None

    def _install(self) -> None:
        instance.require_packages("etcd-client", "e2fsprogs")
        software = self._settings["software"]
        if instance.recorded("package") != software["sha256"]:
            with instance.download(software, "etcfs.deb") as package:
                instance.apt_install("--reinstall", "--allow-downgrades", package)
            instance.record("package", software["sha256"])

    def _make_mountpoint(self) -> None:
        if instance.recorded("mountpoint") == str(self._mountpoint):
            return
        self._mountpoint.mkdir(parents=True, exist_ok=True)
        if any(self._mountpoint.iterdir()):
            raise SetupError(f"the mount point {self._mountpoint} is not empty")
        run("chattr", "+i", self._mountpoint)  # Writes before the mount must fail, not go to the root volume.
        instance.record("mountpoint", str(self._mountpoint))

    def _configure(self) -> None:
        instance.install_credentials(CREDENTIALS, "root")
        options = {**self._settings["options"], "node": self._name, "device": str(self._volume.path),
                   "fence-agent": FENCE_AGENTS[self._settings["fencing"]],
                   **{name: f"{CREDENTIALS}/{name}.pem" for name in ("ca", "cert", "key")}}
        instance.write(self._config, "".join(f"{key} = {json.dumps(value, ensure_ascii=False)}\n"
                                             for key, value in options.items()))
        instance.write(instance.UNITS / f"{self._service}.d/aws.conf",
                       f"[Service]\nEnvironment=AWS_DEFAULT_REGION={self._settings['region']} "
                       f"EBS_VOLUME_ID={self._volume.id}\n")

    def _attach_after_fence(self) -> None:
        """Terraform makes the first attachment, and a fence removes it."""
        if self._settings["fencing"] != "detach" or not self._volume.used_before() or self._volume.path.exists():
            return
        if self._get(f"/etcfs/{self._fs}/fence/{self._name}") is not None:
            raise SetupError(f"the fence of {self._name} is not complete; see `etcfsctl nodes`")
        say(f"attaching {self._volume.id} again")
        try:
            run("aws", "ec2", "attach-volume", "--volume-id", self._volume.id, "--instance-id", self._name,
                "--device", self._settings["device_name"])
            self._volume.wait()
        except SetupError as error:
            # Another device name would hide the attachment from Terraform.
            raise SetupError(f"cannot attach {self._volume.id} again. If this persists, reboot: after a forced detach, "
                             f"EC2 can keep the name {self._settings['device_name']} in use\n{error}") from None

    def _format_once(self) -> None:
        """Concurrent runs of mkfs could overwrite each other's identity block, so one node claims the job.

        The claim never expires: a lease would let a second node format while the first is only paused.
        """
        if self._get(f"/etcfs/{self._fs}/super") is not None:
            return
        claim = f"/etcfs-boot/{self._fs}/formatter"
        is_new = self._volume.is_new()
        if is_new:
            instance.etcdctl(self._endpoints, "txn", stdin=f'create("{claim}") = "0"\n\nput {claim} {self._name}\n\n\n')
        owner = (self._get(claim) or b"").decode()
        if owner and owner != self._name:
            raise SetupError(f"waiting for {owner} to create the filesystem")
        if not (is_new and owner):
            raise SetupError(f"refusing to format {self._volume.id}: it has been used, but etcd has no filesystem "
                             f"'{self._fs}'. Restore etcd's volumes.")
        say(run("etcfsctl", "mkfs", "--config", self._config, "--device", self._volume.path, "--timeout", "60s"))

    def _start(self) -> None:
        if run("systemctl", "show", "--value", "-p", "ActiveState", self._service) in ("inactive", "failed"):
            instance.record("config", self._config.read_text())  # A new daemon reads it, and needs no reload.
        if instance.attempt("systemctl", "enable", "--now", self._service).returncode != 0:
            log = run("journalctl", "--unit", self._service, "--lines=10", "--output=cat")
            raise SetupError(f"{self._service} did not start:\n{log}")
        if not self._mountpoint.is_mount():
            raise SetupError(f"the mount point has changed; run `systemctl restart {self._service}`")

    def _reload(self) -> None:
        """`systemctl reload` has no result. running-mounts has one, but acts only if the program's file is new."""
        if instance.recorded("config") not in ("", self._config.read_text()):
            run("cp", "--preserve", PROGRAM, f"{PROGRAM}.new")
            run("sync", f"{PROGRAM}.new")
            run("mv", f"{PROGRAM}.new", PROGRAM)
        instance.record("config", self._config.read_text())
        run("/usr/libexec/etcfs/running-mounts", "reload")


if __name__ == "__main__":
    argparse.ArgumentParser(prog="etcfs-boot node", description=__doc__).parse_args()
    instance.run_setup(lambda settings: Node(settings).set_up())
