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
    etcd  = { bundled = { storageClassName = kubernetes_storage_class_v1.ebs["etcd"].metadata[0].name } }
    mkfs  = { enabled = true }
    mount = { fenceAgent = var.fence_agent }
  })]
}

output "storage_class" {
  description = "The StorageClass for ReadWriteMany claims."
  value       = helm_release.etcfs.name
}
