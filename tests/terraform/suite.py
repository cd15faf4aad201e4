"""Tests deploy/terraform against mocks of AWS, in a network namespace without a route out. Needs root."""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import yaml

import lifecycle
import mock_aws
import upgrade
from workspace import REGION, Failure, Workspace, expect, isolate


def validate_and_test(directory):
    workspace = Workspace(directory)
    workspace.run("fmt", "-check", "-diff", "-recursive")
    expect(workspace.run("validate").strip(), "Success! The configuration is valid.", "valid, without warnings")
    if (directory / "tests").exists():
        print(workspace.run("test"), flush=True)
    return workspace


def module(home):
    validate_and_test(home / "deploy/terraform")


def basic(home):
    """Plans with the real provider, for which the ids of the new network are still unknown."""
    workspace = validate_and_test(home / "deploy/terraform/examples/basic")
    mock_aws.start()
    image = mock_aws.add_debian_image("debian-12-amd64-20260101-1")
    mock_aws.add_debian_image("debian-12-backports-amd64-20260102-1")
    (home / "key.pub").write_text("ssh-ed25519 AAAA")
    (workspace.directory / "terraform.tfvars.json").write_text(json.dumps({
        "region": REGION, "availability_zone": f"{REGION}a", "ssh_public_key_file": "~/key.pub",
        "restore": {"snapshot_id": "snap-3",
                    "etcd": [{"snapshot_id": f"snap-{i}", "address": f"10.0.1.1{i}"} for i in range(3)]},
        **dict.fromkeys(("package", "etcd_archive"),
                        lifecycle.software(home / "deploy/terraform/tests/placeholder.deb"))}))
    workspace.run("plan", "-out=plan")
    changes = json.loads(workspace.run("show", "-json", "plan"))["resource_changes"]
    expect([item["change"]["after"]["ami"] for item in changes if item["type"] == "aws_instance"], [image] * 5,
           "the plan has five instances with Debian 12")
    volumes = [item["change"]["after"] for item in changes if item["type"] == "aws_ebs_volume"]
    expect({volume["snapshot_id"]: volume["size"] for volume in volumes},
           {"snap-0": 32, "snap-1": 32, "snap-2": 32, "snap-3": 100}, "the module gets restore and keeps its defaults")
    expect([volume["volume_initialization_rate"] for volume in volumes], [300] * 4, "EBS loads the snapshots at once")


def eks(home):
    """Also renders the chart with the values that the example passes to it."""
    workspace = validate_and_test(home / "deploy/terraform/examples/eks")
    plan = next(event["test_plan"] for event in workspace.events("test", "-verbose") if "test_plan" in event)
    release = next(item["change"]["after"] for item in plan["resource_changes"] if item["type"] == "helm_release")
    rendered = subprocess.check_output(
        ["helm", "template", release["name"], release["chart"], "--namespace", release["namespace"], "--values", "-"],
        input=release["values"][0], cwd=workspace.directory, text=True)
    objects = {item["kind"]: item for item in yaml.safe_load_all(rendered) if item}
    claim = objects["PersistentVolumeClaim"]["spec"]
    expect((claim["storageClassName"], claim["volumeMode"], claim["accessModes"]),
           ("etcfs-ebs-shared", "Block", ["ReadWriteMany"]), "the chart claims a Multi-Attach volume")
    expect(objects["StatefulSet"]["spec"]["volumeClaimTemplates"][0]["spec"]["storageClassName"], "etcfs-ebs-etcd",
           "etcd has its own volumes")
    etcd, = objects["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    expect((etcd["resources"]["requests"]["memory"], f"--quota-backend-bytes={2 << 30}" in etcd["command"]),
           ("8Gi", True), "etcd requests the memory for its quota")
    expect(set(re.findall(r"--handover-wait=\S+", rendered)), {"--handover-wait=15s"},
           "a mount pod unmounts within the 30 s of a node's shutdown")
    expect(objects["StorageClass"]["metadata"]["name"], plan["output_changes"]["storage_class"]["after"],
           "the output names the chart's StorageClass")


PARTS = {"module": module, "basic": basic, "eks": eks, "lifecycle": lifecycle.test, "upgrade": upgrade.test}


def main():
    parser = argparse.ArgumentParser(prog="./dev suite terraform", description=__doc__)
    parser.add_argument("parts", nargs="*", choices=PARTS, help="default: all")
    parser.add_argument("--export", type=Path, metavar="DIRECTORY", help="only prepare the inputs of the vm scenario")
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("creating the network namespace needs root")
    with tempfile.TemporaryDirectory(prefix="etcfs-terraform-") as home:
        isolate(Path(home))
        if arguments.export:
            lifecycle.export(Path(home), arguments.export.resolve())
            return
        for name in dict.fromkeys(arguments.parts or PARTS):
            print(f"terraform: {name}", flush=True)
            PARTS[name](Path(home))
    print("terraform: passed")


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(f"terraform: FAILED: {failure}")
