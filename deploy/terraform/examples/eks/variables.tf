variable "region" {
  description = "AWS region, such as eu-west-1."
  type        = string
}

variable "name" {
  description = "Name of the EKS cluster."
  type        = string
  default     = "etcfs"
}

variable "subnet_ids" {
  description = "Private subnets with a NAT gateway, in at least two zones. All nodes and volumes go into the first."
  type        = list(string)

  validation {
    condition     = length(var.subnet_ids) >= 2
    error_message = "EKS needs subnets in at least two zones."
  }
}

variable "api_cidrs" {
  description = "Public addresses that may reach the Kubernetes API. Include the machine that runs Terraform."
  type        = list(string)

  validation {
    condition     = length(var.api_cidrs) > 0
    error_message = "api_cidrs must not be empty: EKS would open the API to every address."
  }
}

variable "image" {
  description = "The image of `./dev image`, in a registry that the nodes can read."
  type        = object({ repository = string, tag = string })
}

variable "node_count" {
  description = "Number of Kubernetes nodes."
  type        = number
  default     = 3

  validation {
    condition     = contains(range(3, 15), var.node_count)
    error_message = "node_count must be from 3 to 14: etcd needs three nodes, a volume attaches to 16, and an update adds two."
  }
}

variable "volume_size" {
  description = "Size of the shared volume in GiB."
  type        = number
  default     = 100
}

variable "fence_agent" {
  description = "\"none\", or \"pr\" for NVMe reservations. The EBS driver owns the attachments, so EtcFS must not detach the volume."
  type        = string
  default     = "pr"

  validation {
    condition     = contains(["none", "pr"], var.fence_agent)
    error_message = "fence_agent must be \"none\" or \"pr\"."
  }
}
