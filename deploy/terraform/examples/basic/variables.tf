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
  description = "Local path and checksum of an etcd release. The default is Debian's etcd."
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
