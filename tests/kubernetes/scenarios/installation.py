"""What the chart promises about credentials, mkfs, upgrades and uninstalling."""

import base64
import re
from typing import Any

from releases import EXTERNAL, RELEASED_CHART, Release
from rig import api
from rig.control_plane import make_certificates
from rig.node import B
from rig.pods import Pod
from rig.support import Failure, expect, run, wait_for

from . import in_pod
from .workloads import OpenFile, pod_on_each_node


def expect_match(text: str, pattern: str) -> None:
    if not re.search(pattern, text):
        raise Failure(f"expected /{pattern}/ in: {text}")


def credentials(release: Release) -> None:
    """etcd refuses a pod without the client certificate"""
    pod, foreign = Pod.create("client", B, {}), make_certificates("foreign")
    for name, value in api.get("Secret", f"{release.name}-etcd-client")["data"].items():
        pod.call(in_pod.write, f"/{name}", base64.b64decode(value))
        pod.call(in_pod.write, f"/foreign-{name}", (foreign / name).read_bytes())
    for member in range(3):
        host = f"{release.name}-etcd-{member}.{release.name}-etcd.{api.NAMESPACE}.svc.cluster.local"
        key = f"/etcfs/{release.name}/super"
        expect(pod.run(f"etcdctl --endpoints https://{host}:2379 --cacert /ca.crt --cert /tls.crt --key /tls.key "
                       f"--dial-timeout 30s --command-timeout 30s get --keys-only {key}").strip(), key, "the key")
        for port in (2379, 2380):
            for identity in ("", "--cert /foreign-tls.crt --key /foreign-tls.key"):
                # With TLS 1.2 the refusal is part of the handshake, so curl always reports its cause.
                expect_match(pod.run(f"! curl -sS --tls-max 1.2 --cacert /ca.crt {identity} https://{host}:{port}"),
                             "alert (bad certificate|handshake failure|unknown ca)")


def mkfs_output(release: Release, phase: str) -> str:
    def ended() -> list[Any]:
        return [pod for pod in release.pods("mkfs") if pod["status"]["phase"] in ("Succeeded", "Failed")
                and pod["metadata"]["annotations"]["batch.kubernetes.io/job-completion-index"] == "0"]

    pod = wait_for("the mkfs Job", ended, 180)[0]
    output = run("kubectl", "logs", api.name_of(pod))
    expect(pod["status"]["phase"], phase, f"the mkfs pod ({output})")
    return output


def reinstall(release: Release) -> None:
    """the data survives uninstalling, another release's mkfs Job, and a second run of its own"""
    claim, identity = release.claim(), release.status()["uuid"]
    pods = pod_on_each_node(claim)
    files = [OpenFile(pod, f"/data/{pod.name}") for pod in pods]
    for file, pod in zip(files, pods):
        file.write()
        pod.delete()
    for pod in pods:
        pod.wait_until_gone()
    release.uninstall()

    EXTERNAL.prepare()
    EXTERNAL.apply()
    expect_match(mkfs_output(EXTERNAL, "Failed"), "--force")
    EXTERNAL.uninstall()

    release.apply()
    expect_match(mkfs_output(release, "Succeeded"), "nothing was changed")
    release.wait_until_ready()
    expect(release.status()["uuid"], identity, "the filesystem's UUID")
    for file, pod in zip(files, reversed(pod_on_each_node(claim))):
        file.check(pod)


def may_use_scc(account: str) -> bool:
    review = {"user": f"system:serviceaccount:{api.NAMESPACE}:{account}", "resourceAttributes": {
        "namespace": api.NAMESPACE, "verb": "use", "group": "security.openshift.io",
        "resource": "securitycontextconstraints", "name": "privileged"}}
    reply = api.request("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", {"spec": review})
    return reply["status"]["allowed"]


def upgrade(release: Release) -> None:
    """an upgrade from the released chart keeps open files, claims and certificates, and admits the pods"""
    def kept() -> dict[str, Any]:
        return {api.name_of(item): (item["metadata"]["uid"], item.get("data"))
                for kind in ("PersistentVolumeClaim", "Secret", "StatefulSet", "DaemonSet")
                for item in api.find(kind, f"app.kubernetes.io/instance={release.name}")}

    tag = release.pods("mount")[0]["spec"]["containers"][0]["image"].rpartition(":")[2]
    release.uninstall()
    release.apply_chart(RELEASED_CHART, f"image.tag={tag}")
    wait_for("the refusal of a pod", lambda: "insufficient quota to match these scopes" in str(api.find("Event")))
    api.create("ResourceQuota", "manual", spec={"scopeSelector": {
        "matchExpressions": [{"scopeName": "PriorityClass", "operator": "Exists"}]}})
    release.wait_until_ready()
    writer, reader = pod_on_each_node(release.claim())
    file, before = OpenFile(writer, "/data/file"), kept()
    file.write()
    api.delete("ResourceQuota", "manual")

    def accounts() -> list[str]:
        return [pod["spec"]["serviceAccountName"] for component in ("mount", "csi", "controller", "etcd", "mkfs")
                for pod in release.pods(component)]

    release.apply()
    wait_for("the new pods", lambda: "default" not in accounts(), 300, 0.5)
    release.wait_until_ready()
    file.write()
    file.check(reader)
    expect(kept(), before, "the claims, certificates and workloads")
    expect([name for name in {"default", *accounts()} if not may_use_scc(name)], ["default"], "who lacks the SCC")
