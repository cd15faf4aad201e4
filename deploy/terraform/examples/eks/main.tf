# The EtcFS chart on EKS. The EBS driver turns the chart's ReadWriteMany block claim into a Multi-Attach volume.

resource "kubernetes_storage_class_v1" "ebs" {
  for_each = {
    shared = { type = "io2", iops = "3000" }
    etcd   = { type = "gp3" }
  }

  metadata {
    name = "etcfs-ebs-${each.key}"
  }

  storage_provisioner    = "ebs.csi.aws.com"
  parameters             = merge(each.value, { encrypted = "true" })
  reclaim_policy         = "Retain" # The volumes outlive their claims and the cluster.
  volume_binding_mode    = "WaitForFirstConsumer"
  allow_volume_expansion = true

  depends_on = [aws_eks_addon.ebs]
}

data "aws_ec2_instance_type" "node" {
  instance_type = local.node_type
}

locals {
  node_type = aws_eks_node_group.this.instance_types[0] # A data source that named the group would wait for the apply.
  # What a member needs at the chart's default quota. On a smaller node, that request would leave it Pending.
  etcd_requests = data.aws_ec2_instance_type.node.memory_size >= 16384 ? { memory = "8Gi" } : {}
}

resource "helm_release" "etcfs" {
  name             = "etcfs"
  chart            = "${path.module}/../../../helm/etcfs"
  namespace        = "etcfs"
  create_namespace = true
  timeout          = 900

  values = [yamlencode({
    image        = var.image
    nodeSelector = aws_eks_node_group.this.labels
    device = {
      claim = {
        size             = "${var.volume_size}Gi"
        storageClassName = kubernetes_storage_class_v1.ebs["shared"].metadata[0].name
      }
    }
    etcd = {
      bundled = {
        storageClassName = kubernetes_storage_class_v1.ebs["etcd"].metadata[0].name
        resources        = { requests = local.etcd_requests }
      }
    }
    mkfs = { enabled = true }
    mount = {
      fenceAgent = var.fence_agent
      # A node that shuts down gives critical pods 30 s, in which the mount pod must stop waiting and unmount.
      handoverWaitSeconds = 15
    }
  })]
}

output "storage_class" {
  description = "The StorageClass for ReadWriteMany claims."
  value       = helm_release.etcfs.name
}
