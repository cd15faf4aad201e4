"""The chart's replication CronJob."""

import contextlib
import os
import random
import re
import shutil
import tempfile
from pathlib import Path
from typing import Iterator

from releases import Release
from rig import api
from rig.control_plane import LOGS
from rig.machines import start_daemon
from rig.node import A, B
from rig.pods import Pod
from rig.support import expect, run

from . import in_pod
from .backups import expect_success
from .workloads import expect_content

PORT = 2222
SECRET = "standby-key"


@contextlib.contextmanager
def ssh_server(command: str) -> Iterator[None]:
    """Runs on the control plane, and starts `command` for the holder of the Secret."""
    with tempfile.TemporaryDirectory() as scratch:
        client_key, host_key = Path(scratch, "client"), f"{scratch}/host"
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", client_key)
        public = re.findall(r"^ssh-ed25519 \S+", run("dropbearkey", "-t", "ed25519", "-f", host_key), re.M)[0]
        run("install", "-D", f"{client_key}.pub", "/root/.ssh/authorized_keys")
        api.create("Secret", SECRET, stringData={"ssh-privatekey": client_key.read_text(),
                                                 "known_hosts": f"[{api.ADDRESS}]:{PORT} {public}\n"})
        server = start_daemon(["dropbear", "-F", "-E", "-s", "-r", host_key, "-p", f"{api.ADDRESS}:{PORT}",
                               "-c", command], LOGS / "dropbear.log")
        try:
            yield
        finally:
            server.kill()
            server.wait()
            api.delete("Secret", SECRET)


def cron_job(release: Release) -> None:
    """the CronJob replicates a volume through ssh and kubectl exec, and a pod reads each version of the copy"""
    volume, copy = f"{release.mount_point}/home", f"{release.mount_point}/copy"
    release.apply("replication.volumes[0].name=home", "replication.volumes[0].path=home",
                  f"replication.volumes[0].destination={copy}", "replication.schedule=@yearly",
                  f"replication.ssh.host=root@{api.ADDRESS}", f"replication.ssh.port={PORT}",
                  f"replication.ssh.existingSecret={SECRET}")
    release.wait_until_ready()
    ctl = (str(shutil.which("kubectl")), "exec", "-i", api.name_of(release.pod("mount", B)), "--", "etcfsctl")
    run(*ctl, "volume", "create", volume)
    writer, reader = Pod.create("writer", A, {"/data": release.bind(["home"])[0]}), None
    with ssh_server(" ".join([*ctl, "volume", "receive"])):
        for number in range(3):
            data = random.randbytes(3_000_001)
            writer.call(in_pod.write, "/data/file", data)
            run("kubectl", "create", "job", f"replicate-{number}", f"--from=cronjob/{release.name}-replicate-home")
            expect_success(f"job-name=replicate-{number}")
            reader = reader or Pod.create("reader", B, {"/data": release.bind(["copy"])[0]}, read_only=True)
            expect(reader.call(os.listdir, "/data"), ["file"], "the names in the copy")
            expect_content(reader, "/data/file", data)
    for path in (volume, copy):
        run(*ctl, "volume", "unreplicate", path)
    release.apply()
