"""The chart's backup CronJob and restore Job."""

import os
import random

from releases import Release
from rig import api, pods
from rig.node import A, B
from rig.pods import Pod
from rig.support import expect, run, wait_for

from . import in_pod
from .workloads import expect_content

DIRECTORY = "/var/lib/backups"
VALUES = ("backup.enabled=true", "backup.existingClaim=backups", "backup.keep=2", "backup.schedule=@yearly")


def provide_claim() -> None:
    pods.create_local_volume("backups", DIRECTORY, [B])
    api.create("PersistentVolumeClaim", "backups", spec={
        "accessModes": ["ReadWriteMany"], "storageClassName": "local", "resources": {"requests": {"storage": "1Gi"}}})


def expect_success(selector: str) -> None:
    def ended() -> list[dict]:
        return [pod for pod in api.find("Pod", selector) if pod["status"]["phase"] in ("Succeeded", "Failed")]

    pod = wait_for(f"a pod with {selector}", ended, 180)[0]
    expect(pod["status"]["phase"], "Succeeded", f"{api.name_of(pod)} ({run('kubectl', 'logs', api.name_of(pod))})")


def loss_of_etcd(release: Release) -> None:
    """the CronJob keeps two backups, and the restore Job recovers from the loss of etcd"""
    B.run(f"rm -rf {DIRECTORY}; mkdir {DIRECTORY}")
    provide_claim()
    release.apply(*VALUES)
    claim = release.claim()
    writer = Pod.create("writer", A, claim)
    for number in range(3):
        data = random.randbytes(1_000_001)
        writer.call(in_pod.write, "/data/file", data)
        run("kubectl", "create", "job", f"backup-{number}", f"--from=cronjob/{release.name}-backup")
        expect_success(f"job-name=backup-{number}")
    files = B.run(f"ls -At {DIRECTORY}").split()
    expect(len(files), 2, "backup files")
    writer.call(os.unlink, "/data/file")
    writer.call(in_pod.write, "/data/later", random.randbytes(1_000_001))

    pods.delete_applications()
    release.uninstall()
    release.prepare()  # replaces all claims, and empties those of etcd
    provide_claim()
    release.apply(*VALUES, "mkfs.enabled=false", f"backup.restore={files[0]}")
    expect_success("app.kubernetes.io/component=restore")
    release.wait_until_ready()
    release.bind([claim["/data"]])
    reader = Pod.create("reader", B, claim)
    expect(reader.call(os.listdir, "/data"), ["file"], "the restored names")
    expect_content(reader, "/data/file", data)

    release.apply()
    for kind in ("PersistentVolumeClaim", "PersistentVolume"):
        api.delete(kind, "backups")
