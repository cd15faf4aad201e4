# A member's identity is its address and its data volume. Both outlive its instance.

resource "aws_network_interface" "etcd" {
  count           = length(local.etcd_members)
  subnet_id       = local.etcd_subnet_ids[count.index]
  private_ips     = var.restore == null ? null : [var.restore.etcd[count.index].address]
  security_groups = [aws_security_group.this["etcd"].id]
  tags            = merge(var.tags, { Name = "${var.name}-${local.etcd_members[count.index]}" })

  lifecycle {
    ignore_changes = [private_ips]

    precondition {
      condition     = var.etcd_archive != null || local.allow_unsafe_etcd
      error_message = "Set etcd_archive to the package etcfs-etcd. Debian's etcd can return stale reads or lose commits; allow_unsafe_etcd accepts it for a trial."
    }
  }
}

locals {
  etcd_addresses = aws_network_interface.etcd[*].private_ip
  etcd_endpoints = formatlist("https://%s:2379", local.etcd_addresses)
}

resource "aws_ebs_volume" "etcd" {
  count             = length(local.etcd_members)
  availability_zone = data.aws_subnet.etcd[count.index].availability_zone
  type              = "gp3"
  size              = var.etcd_volume_size
  encrypted         = true
  kms_key_id        = var.kms_key_arn
  snapshot_id       = var.restore == null ? null : var.restore.etcd[count.index].snapshot_id
  final_snapshot    = var.final_snapshots
  tags = merge(local.volume_tags, {
    Name            = "${var.name}-${local.etcd_members[count.index]}"
    "etcfs:address" = local.etcd_addresses[count.index] # A restore needs it. The final snapshot inherits it.
  })

  volume_initialization_rate = local.initialization_rate

  timeouts {
    delete = local.snapshot_timeout
  }

  lifecycle {
    ignore_changes = [availability_zone, snapshot_id, volume_initialization_rate] # See aws_ebs_volume.shared.
  }
}

resource "aws_instance" "etcd" {
  count                = length(local.etcd_members)
  ami                  = local.ami_id
  instance_type        = data.aws_ec2_instance_type.this["etcd"].instance_type
  key_name             = var.key_name
  iam_instance_profile = aws_iam_instance_profile.this["etcd"].name
  user_data            = local.user_data[local.etcd_members[count.index]]
  tags                 = merge(var.tags, { Name = "${var.name}-${local.etcd_members[count.index]}" })

  primary_network_interface {
    network_interface_id = aws_network_interface.etcd[count.index].id
  }

  metadata_options {
    http_endpoint               = "enabled"
    http_tokens                 = "required"
    http_put_response_hop_limit = 1
  }

  root_block_device {
    volume_type = "gp3"
    volume_size = var.root_volume_size
    encrypted   = true
    kms_key_id  = var.kms_key_arn
  }

  lifecycle {
    # These would stop or replace all members at once. They apply when you replace an instance.
    ignore_changes       = [ami, instance_type, key_name, user_data, root_block_device]
    replace_triggered_by = [aws_ebs_volume.etcd[count.index].id]
  }

  depends_on = [
    aws_iam_role_policy.boot,
    aws_vpc_security_group_ingress_rule.etcd,
    aws_vpc_security_group_egress_rule.etcd,
    aws_vpc_security_group_egress_rule.web,
  ]
}

resource "aws_volume_attachment" "etcd" {
  count                          = length(local.etcd_members)
  device_name                    = local.device_name
  volume_id                      = aws_ebs_volume.etcd[count.index].id
  instance_id                    = aws_instance.etcd[count.index].id
  stop_instance_before_detaching = true
}

locals {
  etcd_memory_gib = 3 * var.etcd_quota + 2 # The database as in docs/sizing.md, 1 GiB for the log, and 1 GiB for the system.
  # A member keeps its type until it is replaced. A data source that named the instances would wait for the apply.
  etcd_member_types = aws_instance.etcd[*].instance_type
}

data "aws_ec2_instance_type" "member" {
  count         = length(local.etcd_members)
  instance_type = local.etcd_member_types[count.index]
}

# Only a warning, because a cluster with few files works with less, and must stay changeable.
check "etcd_has_enough_memory" {
  assert {
    condition = alltrue([for type in concat([data.aws_ec2_instance_type.this["etcd"]], data.aws_ec2_instance_type.member) :
      type.memory_size >= 1024 * local.etcd_memory_gib
    ])
    error_message = "With etcd_quota = ${var.etcd_quota}, each etcd member needs ${local.etcd_memory_gib} GiB of memory, or all mounts hang before the quota stops new files. Choose such an etcd_instance_type, and replace smaller members one at a time."
  }
}

check "etcd_is_safe" {
  assert {
    condition     = var.etcd_archive != null || !local.allow_unsafe_etcd
    error_message = "The members run Debian's etcd, which can return stale reads or lose commits. Set etcd_archive to the package etcfs-etcd, and run `etcfs-boot etcd` on one member at a time."
  }
}
