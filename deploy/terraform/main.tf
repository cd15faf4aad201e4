# An EtcFS cluster on EC2. docs/terraform.md is the manual.

locals {
  roles        = toset(["node", "etcd"])
  etcd_members = ["etcd0", "etcd1", "etcd2"]
  ami_id       = coalesce(var.ami_id, one(data.aws_ami.debian[*].id))
  device_name  = "/dev/sdf" # Only the EC2 API uses it. Instances find a volume by its id.

  snapshot_timeout    = "24h" # A deletion waits for the final snapshot, and a volume's first one can take hours.
  initialization_rate = try(var.restore.initialization_rate, 0) == 0 ? null : var.restore.initialization_rate
  # A restore needs the name. The tag also gives the timeout to volumes of release 0.2: the provider stores a new
  # timeout only together with another change.
  volume_tags = merge(var.tags, { "etcfs:filesystem" = var.filesystem })
}

locals {
  # Up to release 0.4, the module gave its roles no description. Such a cluster keeps the defaults that it began with:
  # its applications may use the role, and a new etcd would arrive with any reboot.
  predates_safe_defaults = coalesce(aws_iam_role.this["node"].description, "none") == "none"
  metadata_firewall      = coalesce(var.metadata_firewall, !local.predates_safe_defaults)
  allow_unsafe_etcd      = coalesce(var.allow_unsafe_etcd, local.predates_safe_defaults)
}

data "aws_region" "current" {}

data "aws_partition" "current" {}

data "aws_ami" "debian" {
  count       = var.ami_id == null ? 1 : 0
  owners      = ["136693071363"] # Debian
  most_recent = true

  filter {
    name   = "name"
    values = ["debian-12-amd64-*"]
  }
}

data "aws_ec2_instance_type" "this" {
  for_each      = { node = var.node_instance_type, etcd = var.etcd_instance_type }
  instance_type = each.value

  lifecycle {
    postcondition {
      condition     = self.hypervisor != "xen" && contains(self.supported_architectures, "x86_64")
      error_message = "${each.key}_instance_type must be an x86-64 type on the Nitro System, which shows volumes as NVMe devices."
    }
  }
}
