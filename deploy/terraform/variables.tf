variable "name" {
  description = "Prefix of the AWS resources' names. It cannot change later."
  type        = string
  default     = "etcfs"
  nullable    = false

  validation {
    condition     = can(regex("^[a-z][a-z0-9-]{0,27}$", var.name))
    error_message = "name must be 1 to 28 lowercase letters, digits or hyphens, and start with a letter."
  }
}

variable "subnet_id" {
  description = "Subnet of the nodes. It sets the volume's zone, and must reach S3, the EC2 API and a Debian mirror."
  type        = string
  nullable    = false
}

variable "etcd_subnet_ids" {
  description = "One subnet per etcd member, in the nodes' VPC. By default the members share the nodes' subnet."
  type        = list(string)
  default     = []
  nullable    = false

  validation {
    condition     = contains([0, 3], length(var.etcd_subnet_ids))
    error_message = "etcd_subnet_ids must be empty or list three subnets."
  }
}

variable "package" {
  description = "Local path of the EtcFS .deb, and its checksum from SHA256SUMS."
  type        = object({ path = string, sha256 = string })
  nullable    = false

  validation {
    condition     = try(endswith(var.package.path, ".deb") && fileexists(var.package.path), false)
    error_message = "package.path must be an existing .deb file."
  }

  validation {
    condition     = !try(fileexists(var.package.path), false) || try(filesha256(var.package.path) == lower(var.package.sha256), false)
    error_message = "package.sha256 is not the SHA-256 checksum of package.path."
  }
}

variable "etcd_archive" {
  description = "Local path and checksum of the package etcfs-etcd (.deb), or of an etcd release (etcd-VERSION-linux-amd64.tar.gz). It is required unless allow_unsafe_etcd is on."
  type        = object({ path = string, sha256 = string })
  default     = null

  validation {
    condition     = var.etcd_archive == null || try(length(regexall("\\.(deb|tar\\.gz)$", var.etcd_archive.path)) > 0 && fileexists(var.etcd_archive.path), false)
    error_message = "etcd_archive.path must be an existing .deb or .tar.gz file."
  }

  validation {
    condition     = !try(fileexists(var.etcd_archive.path), false) || try(filesha256(var.etcd_archive.path) == lower(var.etcd_archive.sha256), false)
    error_message = "etcd_archive.sha256 is not the SHA-256 checksum of etcd_archive.path."
  }
}

variable "allow_unsafe_etcd" {
  description = "Whether to accept an etcd that can lose commits, and to install Debian's without etcd_archive. The default is false, but true for a cluster that release 0.4 or earlier has created."
  type        = bool
  default     = null
}

variable "node_count" {
  description = "Number of instances that mount the filesystem."
  type        = number
  default     = 2
  nullable    = false

  validation {
    condition     = contains(range(2, 17), var.node_count)
    error_message = "node_count must be a whole number from 2 to 16, the limit of EBS Multi-Attach."
  }
}

variable "volume_size" {
  description = "Size of the shared volume in GiB. It can only grow."
  type        = number
  default     = 100
  nullable    = false

  validation {
    condition     = var.volume_size >= 4 && var.volume_size <= 65536 && floor(var.volume_size) == var.volume_size
    error_message = "volume_size must be a whole number of GiB from 4 to 65536."
  }
}

variable "volume_iops" {
  description = "Provisioned IOPS of the shared volume, for all nodes together."
  type        = number
  default     = 3000
  nullable    = false

  validation {
    condition     = var.volume_iops >= 100 && var.volume_iops <= min(256000, 1000 * var.volume_size) && floor(var.volume_iops) == var.volume_iops
    error_message = "volume_iops must be a whole number from 100 to 256000, and at most 1000 per GiB of volume_size."
  }
}

variable "kms_key_arn" {
  description = "KMS key of all volumes. The default is the account's default key for EBS. It cannot change later."
  type        = string
  default     = null

  validation {
    condition     = var.kms_key_arn == null || can(regex("^arn:[a-z-]+:kms:[a-z0-9-]+:[0-9]{12}:key/[a-z0-9-]+$", var.kms_key_arn))
    error_message = "kms_key_arn must be the ARN of a key. With an alias or a key id, every plan would replace the volumes."
  }
}

variable "filesystem" {
  description = "Name of the filesystem. It cannot change later."
  type        = string
  default     = "data"
  nullable    = false

  validation {
    condition     = can(regex("^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$", var.filesystem))
    error_message = "filesystem must be 1 to 63 letters, digits, '.', '_' or '-', and start with a letter or digit."
  }
}

variable "mountpoint" {
  description = "Where the nodes mount the filesystem: a new or empty directory."
  type        = string
  default     = "/mnt/data"
  nullable    = false

  validation {
    condition     = can(regex("^(/[^/[:cntrl:]]+)+/?$", var.mountpoint)) && !can(regex("/\\.\\.?(/|$)", var.mountpoint))
    error_message = "mountpoint must be an absolute path other than /, without '.' or '..' components or control characters."
  }
}

variable "fencing" {
  description = "How a dead node is cut off: \"detach\" detaches the volume through the EC2 API, \"pr\" uses NVMe reservations."
  type        = string
  default     = "detach"
  nullable    = false

  validation {
    condition     = contains(["detach", "pr"], var.fencing)
    error_message = "fencing must be \"detach\" or \"pr\"."
  }
}

variable "daemon_options" {
  description = "More keys of the daemon's configuration file, such as { metrics = \":9555\" }. ttl defaults to 10s."
  type        = map(string)
  default     = {}
  nullable    = false

  validation {
    condition     = alltrue([for key, value in var.daemon_options : can(regex("^[a-z][a-z-]*$", key)) && can(regex("^[^[:cntrl:]]*$", value))])
    error_message = "Keys of daemon_options must be option names such as dirty-bytes, and values must have no control characters."
  }

  validation {
    condition     = length(setintersection(keys(var.daemon_options), ["etcd", "etcd-quota", "fs", "device", "mountpoint", "node", "ca", "cert", "key", "fence-agent", "foreground", "peer-ports"])) == 0
    error_message = "The module controls etcd, etcd-quota, fs, device, mountpoint, node, ca, cert, key, fence-agent, foreground and peer-ports; remove them from daemon_options."
  }
}

variable "etcd_quota" {
  description = "Limit of etcd's database in GiB. A file takes 300 to 600 bytes."
  type        = number
  default     = 4
  nullable    = false

  validation {
    condition     = contains(range(1, 65), var.etcd_quota)
    error_message = "etcd_quota must be a whole number of GiB from 1 to 64."
  }
}

variable "etcd_volume_size" {
  description = "Size of each etcd member's data volume in GiB. It can only grow."
  type        = number
  default     = 32
  nullable    = false

  validation {
    condition     = var.etcd_volume_size >= 4 * var.etcd_quota && floor(var.etcd_volume_size) == var.etcd_volume_size
    error_message = "etcd_volume_size must be a whole number and at least four times etcd_quota, because etcd copies its database."
  }
}

variable "ami_id" {
  description = "Image of new instances: Debian 12 for x86-64 with cloud-init. The default is Debian's latest."
  type        = string
  default     = null
}

variable "node_instance_type" {
  description = "Type of new nodes: x86-64 on the Nitro System."
  type        = string
  default     = "m6i.large"
  nullable    = false
}

variable "etcd_instance_type" {
  description = "Type of new etcd members: x86-64 on the Nitro System, with 3 GiB of memory per GiB of etcd_quota, and 2 GiB more."
  type        = string
  default     = "r6i.large"
  nullable    = false
}

variable "root_volume_size" {
  description = "Size of new instances' root volumes in GiB."
  type        = number
  default     = 20
  nullable    = false

  validation {
    condition     = var.root_volume_size >= 8 && floor(var.root_volume_size) == var.root_volume_size
    error_message = "root_volume_size must be a whole number of GiB, at least 8."
  }
}

variable "key_name" {
  description = "EC2 key pair for the user admin on new instances."
  type        = string
  default     = null
}

variable "ssh_security_group_ids" {
  description = "Security groups that may reach port 22 of all instances."
  type        = list(string)
  default     = []
  nullable    = false
}

variable "node_security_group_ids" {
  description = "More security groups of the nodes, for your applications."
  type        = list(string)
  default     = []
  nullable    = false
}

variable "egress_cidrs" {
  description = "Where instances may connect on ports 80 and 443. It must cover S3, the EC2 API and a Debian mirror."
  type        = list(string)
  default     = ["0.0.0.0/0"]
  nullable    = false

  validation {
    condition     = length(var.egress_cidrs) > 0 && alltrue([for cidr in var.egress_cidrs : can(cidrnetmask(cidr))])
    error_message = "egress_cidrs must list at least one IPv4 range, such as 10.0.0.0/16."
  }
}

variable "metadata_firewall" {
  description = "Whether only root and metadata_allowed_uids may use the instance metadata service. The default is true, but false for a cluster that release 0.4 or earlier has created."
  type        = bool
  default     = null
}

variable "metadata_allowed_uids" {
  description = "Users of the nodes that may use the instance metadata service besides root. They can get the node's key for etcd."
  type        = list(number)
  default     = []
  nullable    = false

  validation {
    condition     = alltrue([for uid in var.metadata_allowed_uids : try(uid >= 0 && uid < 4294967295 && floor(uid) == uid, false)])
    error_message = "metadata_allowed_uids must list numeric user ids."
  }
}

variable "deletion_protection" {
  description = "Whether to reject plans that delete a data volume or an etcd address. docs/terraform.md#destroy says how to lift it."
  type        = bool
  default     = true
  nullable    = false
}

variable "final_snapshots" {
  description = "Whether to take a snapshot of each data volume before deleting it."
  type        = bool
  default     = true
  nullable    = false
}

variable "restore" {
  description = "Creates the cluster from snapshots of all four data volumes. The etcd members need their former addresses, in their former order."
  type = object({
    snapshot_id = string
    etcd        = list(object({ snapshot_id = string, address = string }))

    initialization_rate = optional(number, 300) # MiB/s at which EBS loads each snapshot. 0 selects EBS's default.
  })
  default = null

  validation {
    condition     = var.restore == null || try(length(var.restore.etcd) == 3 && length(distinct(var.restore.etcd[*].snapshot_id)) == 3 && length(distinct(var.restore.etcd[*].address)) == 3, false)
    error_message = "restore.etcd must list three members, each with its own snapshot and address."
  }

  validation {
    condition     = contains(concat([0], range(100, 301)), try(var.restore.initialization_rate, 0))
    error_message = "restore.initialization_rate must be 0, or a whole number of MiB/s from 100 to 300."
  }
}

variable "tags" {
  description = "Tags of the AWS resources."
  type        = map(string)
  default     = {}
  nullable    = false
}
