# Rejects every plan that deletes or replaces something that the filesystem cannot do without. prevent_destroy is here
# and not on the volumes, so that you can lift it without editing the module:
#
#   tofu state rm module.NAME.terraform_data.deletion_protection
#
# The next apply restores it.
resource "terraform_data" "deletion_protection" {
  count = var.deletion_protection ? 1 : 0

  triggers_replace = {
    name            = var.name
    filesystem      = var.filesystem
    shared_volume   = aws_ebs_volume.shared.id
    etcd_volumes    = aws_ebs_volume.etcd[*].id
    etcd_interfaces = aws_network_interface.etcd[*].id
    ca              = tls_private_key.ca.id
  }

  lifecycle {
    prevent_destroy = true
  }
}

check "restore_is_temporary" {
  assert {
    condition     = var.restore == null
    error_message = "Remove restore once the nodes have mounted. Otherwise a replaced volume would start from its old snapshot."
  }
}
