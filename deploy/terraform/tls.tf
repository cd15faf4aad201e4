# The cluster has its own CA, whose key is only in the Terraform state.

locals {
  hours_per_year = 8760
  certificates = merge(
    { node = { common_name = "etcfs", addresses = [], uses = ["client_auth"] } },
    { for index, member in local.etcd_members :
      member => { common_name = "etcd", addresses = [local.etcd_addresses[index]], uses = ["client_auth", "server_auth"] }
    },
  )
}

resource "tls_private_key" "ca" {
  algorithm   = "ECDSA"
  ecdsa_curve = "P256"
}

resource "tls_self_signed_cert" "ca" {
  private_key_pem       = tls_private_key.ca.private_key_pem
  is_ca_certificate     = true
  allowed_uses          = ["cert_signing"]
  validity_period_hours = 30 * local.hours_per_year

  subject {
    common_name = "etcfs-ca"
  }
}

resource "tls_private_key" "this" {
  for_each    = local.certificates
  algorithm   = "ECDSA"
  ecdsa_curve = "P256"
}

resource "tls_cert_request" "this" {
  for_each        = local.certificates
  private_key_pem = tls_private_key.this[each.key].private_key_pem
  ip_addresses    = each.value.addresses

  subject {
    common_name = each.value.common_name
  }
}

resource "tls_locally_signed_cert" "this" {
  for_each              = local.certificates
  cert_request_pem      = tls_cert_request.this[each.key].cert_request_pem
  ca_cert_pem           = tls_self_signed_cert.ca.cert_pem
  ca_private_key_pem    = tls_private_key.ca.private_key_pem
  allowed_uses          = concat(["digital_signature"], each.value.uses)
  validity_period_hours = 5 * local.hours_per_year
  early_renewal_hours   = 2 * local.hours_per_year
}
