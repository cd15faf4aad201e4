data "aws_subnet" "node" {
  id = var.subnet_id
}

data "aws_subnet" "etcd" {
  count = length(local.etcd_members)
  id    = local.etcd_subnet_ids[count.index]

  lifecycle {
    postcondition {
      condition     = self.vpc_id == data.aws_subnet.node.vpc_id
      error_message = "etcd_subnet_ids must be in the same VPC as subnet_id."
    }
  }
}

locals {
  etcd_subnet_ids = coalescelist(var.etcd_subnet_ids, [for member in local.etcd_members : var.subnet_id])
  etcd_connections = {
    client = { from = "node", port = 2379 }
    admin  = { from = "etcd", port = 2379 }
    peer   = { from = "etcd", port = 2380 }
  }
  peer_channel_ports = { first = 24400, last = 24463 } # The daemon's default.
}

resource "aws_security_group" "this" {
  for_each    = local.roles
  name_prefix = "${var.name}-${each.key}-"
  description = "EtcFS ${each.key} instances"
  vpc_id      = data.aws_subnet.node.vpc_id
  tags        = var.tags

  lifecycle {
    ignore_changes = [vpc_id] # See aws_ebs_volume.shared.
  }
}

resource "aws_vpc_security_group_ingress_rule" "etcd" {
  for_each                     = local.etcd_connections
  description                  = "etcd ${each.key}"
  security_group_id            = aws_security_group.this["etcd"].id
  referenced_security_group_id = aws_security_group.this[each.value.from].id
  ip_protocol                  = "tcp"
  from_port                    = each.value.port
  to_port                      = each.value.port
}

resource "aws_vpc_security_group_egress_rule" "etcd" {
  for_each                     = local.etcd_connections
  description                  = "etcd ${each.key}"
  security_group_id            = aws_security_group.this[each.value.from].id
  referenced_security_group_id = aws_security_group.this["etcd"].id
  ip_protocol                  = "tcp"
  from_port                    = each.value.port
  to_port                      = each.value.port
}

resource "aws_vpc_security_group_ingress_rule" "peer_channel" {
  description                  = "EtcFS peer channel"
  security_group_id            = aws_security_group.this["node"].id
  referenced_security_group_id = aws_security_group.this["node"].id
  ip_protocol                  = "tcp"
  from_port                    = local.peer_channel_ports.first
  to_port                      = local.peer_channel_ports.last
}

resource "aws_vpc_security_group_egress_rule" "peer_channel" {
  description                  = "EtcFS peer channel"
  security_group_id            = aws_security_group.this["node"].id
  referenced_security_group_id = aws_security_group.this["node"].id
  ip_protocol                  = "tcp"
  from_port                    = local.peer_channel_ports.first
  to_port                      = local.peer_channel_ports.last
}

# The rules below are keyed by position, because the values may be unknown during the plan.
resource "aws_vpc_security_group_ingress_rule" "ssh" {
  for_each = {
    for rule in setproduct(local.roles, range(length(var.ssh_security_group_ids))) :
    join("-", rule) => { role = rule[0], source = var.ssh_security_group_ids[rule[1]] }
  }
  description                  = "SSH"
  security_group_id            = aws_security_group.this[each.value.role].id
  referenced_security_group_id = each.value.source
  ip_protocol                  = "tcp"
  from_port                    = 22
  to_port                      = 22
}

resource "aws_vpc_security_group_egress_rule" "web" {
  for_each = {
    for rule in setproduct(local.roles, [80, 443], range(length(var.egress_cidrs))) :
    join("-", rule) => { role = rule[0], port = rule[1], cidr = var.egress_cidrs[rule[2]] }
  }
  description       = "AWS APIs and Debian packages"
  security_group_id = aws_security_group.this[each.value.role].id
  cidr_ipv4         = each.value.cidr
  ip_protocol       = "tcp"
  from_port         = each.value.port
  to_port           = each.value.port
}
