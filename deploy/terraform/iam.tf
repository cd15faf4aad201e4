resource "aws_iam_role" "this" {
  for_each    = local.roles
  name_prefix = "${var.name}-${each.key}-"
  description = "EtcFS ${each.key} instances"
  tags        = var.tags

  assume_role_policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "sts:AssumeRole", Principal = { Service = "ec2.amazonaws.com" } }]
  })

  lifecycle {
    ignore_changes = [description] # See local.predates_safe_defaults.
  }
}

resource "aws_iam_instance_profile" "this" {
  for_each    = local.roles
  name_prefix = "${var.name}-${each.key}-"
  role        = aws_iam_role.this[each.key].name
  tags        = var.tags
}

resource "aws_iam_role_policy" "boot" {
  for_each = local.roles
  name     = "boot"
  role     = aws_iam_role.this[each.key].name

  policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "s3:GetObject", Resource = "${aws_s3_bucket.boot.arn}/${each.key}/*" }]
  })
}

# Keeps the nodes out of the bucket even if you give their role wide access to S3 for an application.
resource "aws_iam_role_policy" "bucket_limit" {
  name = "bucket-limit"
  role = aws_iam_role.this["node"].name

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      { Effect = "Deny", Action = "s3:*", Resource = [aws_s3_bucket.boot.arn, "${aws_s3_bucket.boot.arn}/etcd/*"] },
      { Effect = "Deny", NotAction = "s3:GetObject", Resource = "${aws_s3_bucket.boot.arn}/node/*" },
    ]
  })
}

# A node detaches the volume from dead nodes, and attaches it to itself when it boots after being fenced.
# Both calls need permission for the volume and for the instance. The tag, unlike a list of instance ids, still covers
# an instance that is being replaced.
resource "aws_iam_role_policy" "fencing" {
  count = var.fencing == "detach" ? 1 : 0
  name  = "fencing"
  role  = aws_iam_role.this["node"].name

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      {
        Effect   = "Allow"
        Action   = ["ec2:AttachVolume", "ec2:DetachVolume"]
        Resource = aws_ebs_volume.shared.arn
      },
      {
        Effect    = "Allow"
        Action    = ["ec2:AttachVolume", "ec2:DetachVolume"]
        Resource  = "arn:${data.aws_partition.current.partition}:ec2:${data.aws_region.current.region}:*:instance/*"
        Condition = { StringEquals = { "aws:ResourceTag/etcfs:volume" = aws_ebs_volume.shared.id } }
      },
      {
        Effect    = "Allow"
        Action    = ["ec2:DescribeVolumes"]
        Resource  = "*" # EC2 cannot limit this action to a resource.
        Condition = { StringEquals = { "aws:RequestedRegion" = data.aws_region.current.region } }
      },
      {
        Effect    = "Allow"
        Action    = ["kms:CreateGrant"] # EC2 calls it on the node's behalf to attach an encrypted volume.
        Resource  = aws_ebs_volume.shared.kms_key_id
        Condition = { Bool = { "kms:GrantIsForAWSResource" = "true" } }
      },
    ]
  })
}
