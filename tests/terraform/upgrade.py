"""Applies the module of an earlier release, and then this one in its place."""

import base64
import json
import shutil
import subprocess

import mock_aws
from lifecycle import Deployment, software
from workspace import TOP, expect

RELEASE = "a5c325a"
VOLUMES = ["aws_ebs_volume.shared", *(f"aws_ebs_volume.etcd[{i}]" for i in range(3))]


def volumes_in_state(deployment):
    resources = json.loads(deployment.workspace.run("state", "pull"))["resources"]
    return [volume for resource in resources if resource["type"] == "aws_ebs_volume"
            for volume in resource["instances"]]


def deletion_hours(volume):
    """A destroy takes the timeout from the provider's private state, not from the configuration."""
    timeouts, = (entry for entry in json.loads(base64.b64decode(volume["private"])).values() if "delete" in entry)
    return timeouts["delete"] / 3600e9


def upgrade(deployment):
    mock_aws.modifications.clear()
    changes = deployment.apply()
    expect({name: action for name, action in changes.items()
            if action not in ("create", "read") and not name.startswith("aws_s3_object.bundle")},
           dict.fromkeys(VOLUMES, "update"), "the upgrade replaces nothing and touches no instance")
    expect(mock_aws.modifications, [], "it modifies no volume in EC2")
    expect([deletion_hours(volume) for volume in volumes_in_state(deployment)], [24] * 4,
           "existing volumes get the time for their final snapshots")
    expect({warning.partition(",")[0] for warning in deployment.warnings},
           {"With etcd_quota = 4", "The members run Debian's etcd"},
           "the members keep their smaller type and their etcd, which causes warnings")


def adopt_safe_defaults(deployment):
    def settings():
        return [deployment.setting(name) for name in ("metadata_uids", "allow_unsafe_etcd")]

    expect(deployment.apply(), {}, "a second apply changes nothing")
    expect(settings(), [{"node": None, "etcd": None}, {"etcd": True}], "an existing cluster gets no firewall")
    changes = deployment.apply(metadata_firewall=True, metadata_allowed_uids=[1000], allow_unsafe_etcd=False,
                               etcd_archive=deployment.inputs["package"])
    expect({name.partition(".")[0] for name in changes}, {"aws_s3_object"}, "opting in touches no instance")
    expect(settings(), [{"node": [1000], "etcd": []}, {"etcd": False}], "only the nodes get the allow-list")


def turn_final_snapshots_off(deployment):
    deployment.configure(final_snapshots=False)
    done = deployment.workspace.attempt("apply", "-auto-approve")
    expect((done.returncode, "Must specify at least one" in " ".join(done.stderr.split())), (1, True),
           "the provider sends an empty modification, as the manual says")
    deployment.apply()
    expect([volume["attributes"]["final_snapshot"] for volume in volumes_in_state(deployment)], [False] * 4,
           "a second apply succeeds")


def test(home):
    home = home / "upgrade"
    home.mkdir()
    archive = subprocess.check_output(["git", "-c", "safe.directory=*", "-C", TOP, "archive", RELEASE, "deploy"])
    subprocess.run(["tar", "-x", "-C", home], input=archive, check=True)
    module = home / "deploy/terraform"
    deployment = Deployment(home, name="upgraded", package=software(module / "tests/placeholder.deb"))
    deployment.apply()
    shutil.rmtree(module)
    shutil.copytree(home.parent / "deploy/terraform", module, ignore=shutil.ignore_patterns(".terraform*"))
    upgrade(deployment)
    adopt_safe_defaults(deployment)
    turn_final_snapshots_off(deployment)
