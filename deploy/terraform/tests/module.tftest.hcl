mock_provider "aws" {
  mock_data "aws_region" {
    defaults = { region = "eu-west-1" }
  }
  mock_data "aws_partition" {
    defaults = { partition = "aws" }
  }
  mock_data "aws_subnet" {
    defaults = { vpc_id = "vpc-1", availability_zone = "eu-west-1a" }
  }
  mock_data "aws_ec2_instance_type" {
    defaults = { hypervisor = "nitro", supported_architectures = ["x86_64"], memory_size = 16384 }
  }
  mock_resource "aws_network_interface" {
    defaults = { private_ip = "10.0.0.4" }
  }
}

variables {
  subnet_id           = "subnet-1"
  package             = { path = "tests/placeholder.deb", sha256 = "30c363a567445fb6c37bc0559cb7948c5f2268530b2eceb22f683c0c04dca693" }
  etcd_archive        = { path = "tests/placeholder.deb", sha256 = "30c363a567445fb6c37bc0559cb7948c5f2268530b2eceb22f683c0c04dca693" }
  deletion_protection = false
}

run "bad_values" {
  command = plan

  variables {
    name             = "a b"
    etcd_subnet_ids  = ["subnet-1", "subnet-2"]
    package          = { path = "tests/placeholder.deb", sha256 = "0" }
    etcd_archive     = { path = "missing.tar.gz", sha256 = "0" }
    node_count       = 17
    volume_iops      = 100001
    kms_key_arn      = "alias/data"
    filesystem       = "a/b"
    mountpoint       = "/mnt/.."
    fencing          = "none"
    daemon_options   = { device = "/dev/nvme0n1" }
    etcd_volume_size = 15
    root_volume_size = 7
    egress_cidrs     = ["10.0.0.1"]
    restore          = { snapshot_id = "snap-1", etcd = [] }
  }

  expect_failures = [
    var.name, var.etcd_subnet_ids, var.package, var.etcd_archive, var.node_count, var.volume_iops, var.kms_key_arn,
    var.filesystem, var.mountpoint, var.fencing, var.daemon_options, var.etcd_volume_size, var.root_volume_size,
    var.egress_cidrs, var.restore,
  ]
}

run "more_bad_values" {
  command = plan

  variables {
    node_count     = 1
    volume_size    = 4.5
    etcd_quota     = 0
    mountpoint     = "/mnt/data\n"
    daemon_options = { "ttl = 1\nfs" = "other" }

    metadata_allowed_uids = [1000, -1]
  }

  expect_failures = [
    var.node_count, var.volume_size, var.etcd_quota, var.mountpoint, var.daemon_options, var.metadata_allowed_uids,
  ]
}

run "no_etcd_archive" {
  command = plan

  variables {
    etcd_archive = null
  }

  expect_failures = [aws_network_interface.etcd]
}

run "trial_with_the_etcd_of_debian" {
  command = plan

  variables {
    etcd_archive      = null
    allow_unsafe_etcd = true
  }

  expect_failures = [check.etcd_is_safe]
}

run "ports_that_the_security_groups_would_block" {
  command = plan

  variables {
    daemon_options = { peer-ports = "7000" }
  }

  expect_failures = [var.daemon_options]
}

run "bad_initialization_rate" {
  command = plan

  variables {
    restore = {
      snapshot_id         = "snap-3"
      etcd                = [for i in range(3) : { snapshot_id = "snap-${i}", address = "10.0.0.1${i}" }]
      initialization_rate = 99
    }
  }

  expect_failures = [var.restore]
}

run "restore_without_an_initialization_rate" {
  command = plan

  variables {
    restore = {
      snapshot_id         = "snap-3"
      etcd                = [for i in range(3) : { snapshot_id = "snap-${i}", address = "10.0.0.1${i}" }]
      initialization_rate = 0
    }
  }

  expect_failures = [check.restore_is_temporary]

  assert {
    condition     = alltrue([for volume in concat([aws_ebs_volume.shared], aws_ebs_volume.etcd) : volume.volume_initialization_rate == null])
    error_message = "A rate of 0 must not reach EC2."
  }
}

run "largest_cluster_with_reservations" {
  command = plan

  variables {
    node_count             = 16
    fencing                = "pr"
    kms_key_arn            = "arn:aws:kms:eu-west-1:123456789012:key/1234"
    etcd_subnet_ids        = ["subnet-a", "subnet-b", "subnet-c"]
    ssh_security_group_ids = ["sg-1"]
  }

  assert {
    condition     = length(aws_volume_attachment.node) == 16 && length(aws_iam_role_policy.fencing) == 0
    error_message = "All nodes need the volume, and reservations need no EC2 rights."
  }
  assert {
    condition     = join(",", aws_network_interface.etcd[*].subnet_id) == "subnet-a,subnet-b,subnet-c"
    error_message = "Each member must be in its subnet."
  }
  assert {
    condition     = alltrue([for volume in concat([aws_ebs_volume.shared], aws_ebs_volume.etcd) : volume.kms_key_id == var.kms_key_arn])
    error_message = "All data volumes must use the key."
  }
  assert {
    condition     = [for rule in aws_vpc_security_group_ingress_rule.ssh : rule.referenced_security_group_id] == ["sg-1", "sg-1"]
    error_message = "SSH must be open to the given group on both roles."
  }
}

run "defaults" {
  assert {
    condition = alltrue([for rule in [aws_vpc_security_group_ingress_rule.peer_channel, aws_vpc_security_group_egress_rule.peer_channel] :
      rule.from_port == 24400 && rule.to_port == 24463 &&
      alltrue([for group in [rule.security_group_id, rule.referenced_security_group_id] : group == aws_security_group.this["node"].id])
    ])
    error_message = "The peer channel must be open in both directions, and only between nodes."
  }
  assert {
    condition     = aws_ebs_volume.shared.type == "io2" && aws_ebs_volume.shared.multi_attach_enabled
    error_message = "The shared volume must be io2 with Multi-Attach."
  }
  assert {
    condition     = alltrue([for volume in concat([aws_ebs_volume.shared], aws_ebs_volume.etcd) : volume.encrypted && volume.final_snapshot])
    error_message = "Data volumes must be encrypted and leave a snapshot."
  }
  assert {
    condition     = alltrue([for volume in concat([aws_ebs_volume.shared], aws_ebs_volume.etcd) : volume.timeouts.delete == "24h"])
    error_message = "A deletion must have time for a first snapshot."
  }
  assert {
    condition     = alltrue([for settings in local.etcd_settings : !settings.auto_compaction])
    error_message = "Only the nodes may compact."
  }
  assert {
    condition = alltrue([for instance in concat(aws_instance.node, aws_instance.etcd) :
      instance.metadata_options[0].http_tokens == "required" && instance.root_block_device[0].encrypted
    ])
    error_message = "Instances need IMDSv2 and an encrypted root volume."
  }
  assert {
    condition = alltrue([for instance in concat(aws_instance.node, aws_instance.etcd) :
      startswith(instance.user_data, "#!/bin/sh\n") && length(instance.user_data) < 4096 && !strcontains(instance.user_data, "PRIVATE KEY")
    ])
    error_message = "User data must be a script without keys, and well below EC2's limit of 16 KB."
  }
  assert {
    condition = [for statement in jsondecode(aws_iam_role_policy.fencing[0].policy).Statement :
      try(statement.Condition.StringEquals["aws:ResourceTag/etcfs:volume"], statement.Resource)
      if contains(statement.Action, "ec2:DetachVolume")
    ] == [aws_ebs_volume.shared.arn, aws_instance.node[0].tags["etcfs:volume"]]
    error_message = "Nodes may detach only the shared volume, and only from nodes."
  }
  assert {
    condition     = jsondecode(aws_iam_role_policy.boot["node"].policy).Statement[*].Resource == ["${aws_s3_bucket.boot.arn}/node/*"]
    error_message = "Nodes must not read the members' keys."
  }
  assert {
    condition = alltrue([for name, bundle in aws_s3_object.bundle :
      length(regexall("BEGIN EC PRIVATE KEY", bundle.content)) == 1 && jsondecode(bundle.content)["key.pem"] == tls_private_key.this[name].private_key_pem
    ])
    error_message = "A bundle must hold its own key and no other."
  }
}

run "external_compaction" {
  command = plan

  variables {
    daemon_options = { external-compaction = true }
  }

  assert {
    condition     = alltrue([for settings in local.etcd_settings : settings.auto_compaction])
    error_message = "etcd must compact if the nodes do not."
  }
}

run "too_little_memory" {
  command = plan

  variables {
    etcd_quota = 5
  }

  expect_failures = [check.etcd_has_enough_memory]
}
