variable "region" {
  description = "AWS region, such as eu-west-1."
  type        = string
}

variable "availability_zone" {
  description = "Zone of the cluster, such as eu-west-1a."
  type        = string
}

variable "package" {
  description = "Local path of the EtcFS .deb, and its checksum from SHA256SUMS."
  type        = object({ path = string, sha256 = string })
}

variable "etcd_archive" {
  description = "Local path and checksum of the package etcfs-etcd, or of an etcd release."
  type        = object({ path = string, sha256 = string })
  default     = null
}

variable "node_count" {
  description = "Number of instances that mount the filesystem."
  type        = number
  default     = 2
}

variable "ssh_public_key_file" {
  description = "Public key for the user admin."
  type        = string
  default     = "~/.ssh/id_ed25519.pub"
}

# The module checks these variables, and null selects its default.

variable "volume_size" {
  description = "Size of the shared volume in GiB."
  type        = number
  default     = null
}

variable "fencing" {
  description = "Either detach or pr."
  type        = string
  default     = null
}

variable "daemon_options" {
  description = "More keys of the daemon's configuration file."
  type        = map(string)
  default     = null
}

variable "allow_unsafe_etcd" {
  description = "Whether to accept an etcd that can lose commits."
  type        = bool
  default     = null
}

variable "metadata_firewall" {
  description = "Whether to limit the instance metadata service to root and metadata_allowed_uids."
  type        = bool
  default     = null
}

variable "metadata_allowed_uids" {
  description = "More users of the nodes that may use the instance metadata service."
  type        = list(number)
  default     = null
}

variable "deletion_protection" {
  description = "Whether to reject plans that delete a data volume."
  type        = bool
  default     = null
}

variable "restore" {
  description = "Snapshots to create the cluster from."
  type        = any
  default     = null
}
