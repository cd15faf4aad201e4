output "nodes" {
  description = "Instance id and private address of each node. The instance id is also its name in etcfsctl."
  value       = [for node in aws_instance.node : { instance_id = node.id, address = node.private_ip }]
}

output "etcd_members" {
  description = "Instance id, private address and data volume of each etcd member."
  value = [for index, member in aws_instance.etcd : {
    instance_id = member.id
    address     = local.etcd_addresses[index]
    volume_id   = aws_ebs_volume.etcd[index].id
  }]
}

output "volume_id" {
  description = "The shared volume."
  value       = aws_ebs_volume.shared.id
}

output "security_group_ids" {
  description = "The security groups, under the keys node and etcd."
  value       = { for role, group in aws_security_group.this : role => group.id }
}

output "iam_role_names" {
  description = "The instances' roles, under the keys node and etcd."
  value       = { for key, role in aws_iam_role.this : key => role.name }
}

output "certificate_expiry" {
  description = "When the first certificate expires."
  value       = sort([for certificate in tls_locally_signed_cert.this : certificate.validity_end_time])[0]
}
