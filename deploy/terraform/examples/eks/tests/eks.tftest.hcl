mock_provider "aws" {
  mock_data "aws_partition" {
    defaults = { partition = "aws" }
  }
  mock_resource "aws_iam_role" {
    defaults = { arn = "arn:aws:iam::123456789012:role/test" }
  }
  mock_resource "aws_eks_cluster" {
    defaults = { certificate_authority = [{ data = "Y2E=" }] }
  }
}

mock_provider "helm" {}

mock_provider "kubernetes" {}

variables {
  region     = "eu-west-1"
  subnet_ids = ["subnet-a", "subnet-b"]
  api_cidrs  = ["192.0.2.0/24"]
  image      = { repository = "registry.example/etcfs", tag = "1.0" }
}

run "volumes_are_kept_and_in_one_zone" {
  command = plan

  assert {
    condition     = aws_eks_node_group.this.subnet_ids == toset(["subnet-a"])
    error_message = "The nodes must share a zone."
  }
  assert {
    condition     = alltrue([for class in kubernetes_storage_class_v1.ebs : class.reclaim_policy == "Retain" && class.parameters.encrypted == "true"])
    error_message = "Volumes must be encrypted and outlive their claims."
  }
}
