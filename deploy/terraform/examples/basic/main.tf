# A complete cluster in a new VPC. docs/terraform.md walks through it.

terraform {
  required_providers {
    aws = {
      source  = "hashicorp/aws"
      version = "~> 6.46"
    }
  }
}

provider "aws" {
  region = var.region
}

resource "aws_key_pair" "admin" {
  key_name_prefix = "etcfs-"
  public_key      = file(pathexpand(var.ssh_public_key_file))
}

module "etcfs" {
  source = "../.."

  subnet_id              = aws_route_table_association.private.subnet_id # Waits for the route to the NAT gateway.
  package                = var.package
  etcd_archive           = var.etcd_archive
  allow_unsafe_etcd      = var.allow_unsafe_etcd
  node_count             = var.node_count
  volume_size            = var.volume_size
  fencing                = var.fencing
  daemon_options         = var.daemon_options
  metadata_firewall      = var.metadata_firewall
  metadata_allowed_uids  = var.metadata_allowed_uids
  deletion_protection    = var.deletion_protection
  restore                = var.restore
  key_name               = aws_key_pair.admin.key_name
  ssh_security_group_ids = [aws_security_group.ssh.id]
}

output "cluster" {
  description = "All outputs of the module."
  value       = module.etcfs
}

output "ssh" {
  description = "A command that logs in to each node and etcd member."
  value = { for role in ["nodes", "etcd_members"] : role => [for host in module.etcfs[role] :
    "ssh -o ProxyCommand='aws ec2-instance-connect open-tunnel --region ${var.region} --instance-id %h' admin@${host.instance_id}"
  ] }
}
