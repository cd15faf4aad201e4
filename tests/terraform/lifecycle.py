"""Applies the module with the real AWS provider against moto."""

import base64
import hashlib
import json

import boto3

import mock_aws
from workspace import REGION, Workspace, expect

PROTECTION = "module.etcfs.terraform_data.deletion_protection"
ODD_TEXT = """a "b" 'c' $(d) `e` \\ #f %i é"""


def software(path):
    return {"path": str(path), "sha256": hashlib.sha256(path.read_bytes()).hexdigest()}


class Deployment:
    """A root module that calls ours with `inputs`."""

    def __init__(self, home, **inputs):
        mock_aws.start()
        self.ec2, self.s3 = boto3.client("ec2"), boto3.client("s3")
        vpc = self.ec2.create_vpc(CidrBlock="10.0.0.0/16")["Vpc"]["VpcId"]
        self.subnets = [self.ec2.create_subnet(VpcId=vpc, CidrBlock=f"10.0.{number}.0/24",
                                               AvailabilityZone=REGION + zone)["Subnet"]["SubnetId"]
                        for number, zone in enumerate("aab")]
        self.images = [image["ImageId"] for image in self.ec2.describe_images()["Images"]]
        self.inputs = {"subnet_id": self.subnets[0], "ami_id": self.images[0], **inputs}
        self.warnings = []  # of the last apply
        self._file = home / "root/main.tf.json"
        self._file.parent.mkdir()
        self._write(self.inputs)
        self.workspace = Workspace(self._file.parent)

    def _write(self, inputs):
        self._file.write_text(json.dumps({
            "provider": {"aws": {"s3_use_path_style": True, "skip_metadata_api_check": True, "max_retries": 2}},
            "resource": {"terraform_data": {"dependency": {}}},
            "module": {"etcfs": {"source": "../deploy/terraform", **inputs}},
            "output": {"cluster": {"value": "${module.etcfs}"}}}))

    def configure(self, **changes):
        self.inputs.update(changes)
        self._write(self.inputs)

    def apply(self, *arguments, **changes):
        """Returns the action on each resource that has changed."""
        self.configure(**changes)
        events = self.workspace.events("apply", "-auto-approve", "-parallelism=30", *arguments)
        self.warnings = [event["diagnostic"]["detail"] for event in events if event["type"] == "diagnostic"]
        return {event["change"]["resource"]["resource"]: event["change"]["action"] for event in events
                if event["type"] == "planned_change"}

    def expect_rejected(self, what, cause, *arguments, **changes):
        self._write({**self.inputs, **changes})
        done = self.workspace.attempt("plan", "-refresh=false", *arguments)
        expect((done.returncode, cause in done.stderr or done.stderr), (1, True), f"a plan with {what} is rejected")

    def outputs(self):
        return json.loads(self._file.with_name("terraform.tfstate").read_text())["outputs"]["cluster"]["value"]

    def setting(self, name):
        """Its value in each bundle that has it, by role."""
        state = json.loads(self._file.with_name("terraform.tfstate").read_text())
        bundles, = (resource["instances"] for resource in state["resources"] if resource["name"] == "bundle")
        settings = [json.loads(json.loads(bundle["attributes"]["content"])["settings.json"]) for bundle in bundles]
        return {one["role"]: one[name] for one in settings if name in one}

    def instance(self, entry):
        return self.ec2.describe_instances(InstanceIds=[entry["instance_id"]])["Reservations"][0]["Instances"][0]


def create(deployment):
    deployment.apply()
    expect(deployment.apply(), {}, "a second apply changes nothing")
    expect(deployment.warnings, [], "the defaults cause no warning")
    expect([deployment.setting(name) for name in ("metadata_uids", "allow_unsafe_etcd")],
           [{"node": [], "etcd": []}, {"etcd": False}], "a new cluster has the firewall, and needs a safe etcd")
    roles = {group: role for role, group in deployment.outputs()["security_group_ids"].items()}
    rules = {(roles[group["GroupId"]], rule["FromPort"], rule["ToPort"], roles.get(source.get("GroupId")))
             for group in deployment.ec2.describe_security_groups(GroupIds=list(roles))["SecurityGroups"]
             for rule in group["IpPermissions"] for source in rule["UserIdGroupPairs"] + rule["IpRanges"]}
    expect(rules, {("etcd", 2379, 2379, "node"), ("etcd", 2379, 2379, "etcd"), ("etcd", 2380, 2380, "etcd"),
                   ("node", 24400, 24463, "node")},
           "only the ports of etcd and the peer channel are open, and only within the cluster")


def reject_losses(deployment):
    for what, arguments, changes in (
            ("destroy", ["-destroy"], {}),
            ("a replaced etcd volume", ["-replace=module.etcfs.aws_ebs_volume.etcd[1]"], {}),
            ("new etcd addresses", [], {"etcd_subnet_ids": deployment.subnets[1:2] * 3}),
            ("another key", [], {"kms_key_arn": f"arn:aws:kms:{REGION}:123456789012:key/1234"}),
            ("another filesystem name", [], {"filesystem": "other"})):
        deployment.expect_rejected(what, "prevent_destroy", *arguments, **changes)
    deployment.expect_rejected("another zone", "subnet_id must stay", subnet_id=deployment.subnets[2],
                               etcd_subnet_ids=deployment.subnets[:1] * 3)
    deployment.expect_rejected("Debian's etcd", "Set etcd_archive", etcd_archive=None)
    deployment.expect_rejected("a Xen instance", "node_instance_type must be", node_instance_type="m4.large")


def change(deployment, home):
    changes = deployment.apply("-replace=terraform_data.dependency", depends_on=["terraform_data.dependency"])
    expect([name for name, action in changes.items() if action not in ("read", "update")],
           ["terraform_data.dependency"], "deferred data sources replace nothing")
    with open(home / "deploy/terraform/boot/etcfs-boot", "a") as loader:
        loader.write("# A new version.\n")
    (home / "new.deb").write_text("new")
    changes = deployment.apply(ami_id=deployment.images[1], node_instance_type="m6i.xlarge", root_volume_size=30,
                               etcd_instance_type="m6i.xlarge", package=software(home / "new.deb"), volume_size=200,
                               etcd_volume_size=40, node_count=3)
    expect(changes, {"aws_ebs_volume.shared": "update", **{f"aws_ebs_volume.etcd[{i}]": "update" for i in range(3)},
                     'aws_s3_object.software["node"]': "update", 'aws_s3_object.bundle["node"]': "update",
                     "aws_instance.node[2]": "create", "aws_volume_attachment.node[2]": "create"},
           "a new image, type, user data, package, size and node count touch no running instance")
    changes = deployment.apply("-replace=module.etcfs.aws_instance.etcd[1]", node_count=2)
    expect(changes, {"aws_instance.etcd[1]": "replace", "aws_volume_attachment.etcd[1]": "replace",
                     "aws_instance.node[2]": "delete", "aws_volume_attachment.node[2]": "delete"},
           "a replaced member keeps its address and volume, and a lower count removes the last node")
    member = deployment.instance(deployment.outputs()["etcd_members"][1])
    expect((member["ImageId"], member["InstanceType"]), (deployment.images[1], "m6i.xlarge"),
           "the replacement has the new image and type")


def destroy_and_restore(deployment):
    before = deployment.outputs()
    mock_aws.detachments.clear()
    deployment.workspace.run("state", "rm", PROTECTION)
    deployment.apply("-destroy")
    expect([(name[:-1], state) for name, state in mock_aws.detachments],
           [("etcfs-node", "stopped")] * 2 + [("etcfs-etcd", "stopped")] * 3, "a destroy shuts nodes down before etcd")
    snapshots = {snapshot["VolumeId"]: snapshot for snapshot in deployment.ec2.describe_snapshots()["Snapshots"]}
    members = [snapshots[member["volume_id"]] for member in before["etcd_members"]]
    deployment.apply(restore={
        "snapshot_id": snapshots[before["volume_id"]]["SnapshotId"],
        "etcd": [{"snapshot_id": snapshot["SnapshotId"], "address": tag["Value"]}
                 for snapshot in members for tag in snapshot["Tags"] if tag["Key"] == "etcfs:address"]})
    after = deployment.outputs()
    for old, new in zip([before, *before["etcd_members"]], [after, *after["etcd_members"]]):
        source = deployment.ec2.describe_volumes(VolumeIds=[new["volume_id"]])["Volumes"][0]["SnapshotId"]
        expect((source, new.get("address")), (snapshots[old["volume_id"]]["SnapshotId"], old.get("address")),
               f"{old['volume_id']} is restored from its final snapshot")
    expect({name.partition("[")[0] for name in deployment.apply(restore=None)}, {"aws_s3_object.bundle"},
           "removing restore changes no volume")


def test(home):
    placeholder = software(home / "deploy/terraform/tests/placeholder.deb")
    deployment = Deployment(home, package=placeholder, etcd_archive=placeholder)
    create(deployment)
    reject_losses(deployment)
    change(deployment, home)
    destroy_and_restore(deployment)


def export(home, directory):
    """Deploys etcfs.deb and etcd.tar.gz from `directory`, and saves there what AWS would give the instances."""
    deployment = Deployment(home, package=software(directory / "etcfs.deb"), mountpoint=f"/mnt/{ODD_TEXT}",
                            etcd_archive=software(directory / "etcd.tar.gz"), allow_unsafe_etcd=True,
                            metadata_firewall=False,  # The guests' mirror has no nftables.
                            daemon_options={"power-saving": True, "ttl": "30s"})  # etcd is slow under emulation.
    deployment.apply()
    cluster = {**deployment.outputs(), "mountpoint": deployment.inputs["mountpoint"]}
    for entry in cluster["nodes"] + cluster["etcd_members"]:
        reply = deployment.ec2.describe_instance_attribute(InstanceId=entry["instance_id"], Attribute="userData")
        entry["user_data"] = base64.b64decode(reply["UserData"]["Value"]).decode()
    cluster["bucket"] = deployment.s3.list_buckets()["Buckets"][0]["Name"]
    for item in deployment.s3.list_objects_v2(Bucket=cluster["bucket"])["Contents"]:
        path = directory / "s3" / item["Key"]
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(deployment.s3.get_object(Bucket=cluster["bucket"], Key=item["Key"])["Body"].read())
    (directory / "cluster.json").write_text(json.dumps(cluster, indent=2))
