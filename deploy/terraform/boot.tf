# User data holds only a loader and the URL of a bundle. The bundle is a JSON object in a private bucket, with the boot
# scripts, their settings and the instance's key. Changing it restarts nothing, and no setting passes through a shell.

resource "aws_s3_bucket" "boot" {
  bucket_prefix = "${var.name}-boot-"
  tags          = var.tags
}

resource "aws_s3_bucket_public_access_block" "boot" {
  bucket                  = aws_s3_bucket.boot.id
  block_public_acls       = true
  block_public_policy     = true
  ignore_public_acls      = true
  restrict_public_buckets = true
}

resource "aws_s3_object" "software" {
  for_each               = { for role, file in { node = var.package, etcd = var.etcd_archive } : role => file if file != null }
  bucket                 = aws_s3_bucket.boot.id
  key                    = "${each.key}/software"
  source                 = each.value.path
  source_hash            = lower(each.value.sha256)
  server_side_encryption = "AES256"

  override_provider {
    default_tags {
      tags = {} # An object can have only ten.
    }
  }
}

locals {
  software = { for role, object in aws_s3_object.software : role => { url = "s3://${object.bucket}/${object.key}", sha256 = object.source_hash } }

  node_settings = {
    role        = "node"
    volume_id   = aws_ebs_volume.shared.id
    device_name = local.device_name
    fencing     = var.fencing

    metadata_uids = local.metadata_firewall ? var.metadata_allowed_uids : null

    options = merge({ ttl = "10s" }, var.daemon_options, {
      etcd       = join(",", local.etcd_endpoints)
      etcd-quota = "${var.etcd_quota}G"
      fs         = var.filesystem
      mountpoint = var.mountpoint
    })
  }

  etcd_settings = { for index, member in local.etcd_members : member => {
    role        = "etcd"
    volume_id   = aws_ebs_volume.etcd[index].id
    member      = member
    addresses   = zipmap(local.etcd_members, local.etcd_addresses)
    quota_bytes = var.etcd_quota * pow(2, 30)
    # The nodes hold compaction back while a snapshot or backup reads an old revision. etcd would not.
    auto_compaction = !can(regex("^ *(false|f|no|n|off|disable|-|0) *$", lower(lookup(var.daemon_options, "external-compaction", "false"))))
    # A member on a new volume derives another cluster id, so it cannot vote in place of the member that it replaces.
    token = join("-", aws_ebs_volume.etcd[*].id)

    allow_unsafe_etcd = local.allow_unsafe_etcd
    metadata_uids     = local.metadata_firewall ? [] : null
  } }

  settings = merge({ node = local.node_settings }, local.etcd_settings)
}

resource "aws_s3_object" "bundle" {
  for_each               = local.settings
  bucket                 = aws_s3_bucket.boot.id
  key                    = "${each.value.role}/${each.key}.json"
  content_type           = "application/json"
  server_side_encryption = "AES256"

  content = jsonencode({
    "firewall.py" = file("${path.module}/boot/firewall.py")
    "instance.py" = file("${path.module}/boot/instance.py")
    "main.py"     = file("${path.module}/boot/${each.value.role}_setup.py")
    "ca.pem"      = tls_self_signed_cert.ca.cert_pem
    "cert.pem"    = tls_locally_signed_cert.this[each.key].cert_pem
    "key.pem"     = tls_private_key.this[each.key].private_key_pem
    "settings.json" = jsonencode(merge(each.value, {
      region   = data.aws_region.current.region
      software = lookup(local.software, each.value.role, null)
      restored = var.restore != null
    }))
  })

  override_provider {
    default_tags {
      tags = {}
    }
  }
}

locals {
  user_data = { for name, settings in local.settings : name => templatefile("${path.module}/boot/user-data.tftpl", {
    role   = settings.role
    region = data.aws_region.current.region
    url    = "s3://${aws_s3_object.bundle[name].bucket}/${aws_s3_object.bundle[name].key}"
    loader = file("${path.module}/boot/etcfs-boot")
    unit   = file("${path.module}/boot/etcfs-boot@.service")
  }) }
}
