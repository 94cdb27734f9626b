# A user, a group, a role and policies, each with all fields that Bulkhead has. `step` 2 changes the fields that can be changed in place, 3 empties those that
# can be empty, and 4 changes names and paths. The endpoint, the region and the keys come from the environment.
terraform {
  required_providers {
    aws = {
      source = "hashicorp/aws"
    }
  }
}

provider "aws" {
  skip_credentials_validation = true
  skip_metadata_api_check     = true
  skip_region_validation      = true
  skip_requesting_account_id  = true
}

variable "step" {
  type = number
}

locals {
  changed = var.step > 1
  name    = "terraform-${var.step > 3 ? "second" : "first"}"
  path    = var.step > 3 ? "/second/" : "/"
  tags    = [{ team = "storage", cost = "a b" }, { team = "backup" }, {}, {}][var.step - 1]

  reads = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect   = "Allow"
      Action   = local.changed ? ["s3:GetObject", "s3:ListBucket"] : ["s3:GetObject"]
      Resource = "*"
    }]
  })
}

data "aws_caller_identity" "me" {}

resource "aws_iam_user" "one" {
  name          = local.name
  path          = local.path
  force_destroy = true
  tags          = local.tags
}

resource "aws_iam_access_key" "one" {
  user   = aws_iam_user.one.name
  status = local.changed ? "Inactive" : "Active"
}

resource "aws_iam_group" "one" {
  name = local.name
  path = local.path
}

resource "aws_iam_user_group_membership" "one" {
  user   = aws_iam_user.one.name
  groups = [aws_iam_group.one.name]
}

resource "aws_iam_role" "one" {
  name                  = local.name
  path                  = local.path
  description           = ["first", "second", "", ""][var.step - 1]
  max_session_duration  = local.changed ? 7200 : 3600
  force_detach_policies = true
  tags                  = local.tags

  assume_role_policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Action    = local.changed ? ["sts:AssumeRole", "sts:TagSession"] : ["sts:AssumeRole"]
      Principal = { AWS = "arn:aws:iam::${data.aws_caller_identity.me.account_id}:root" }
    }]
  })
}

resource "aws_iam_policy" "one" {
  name        = local.name
  path        = local.path
  description = "made with Terraform"
  policy      = local.reads
  tags        = local.tags
}

resource "aws_iam_user_policy" "one" {
  name   = "own"
  user   = aws_iam_user.one.name
  policy = local.reads
}

resource "aws_iam_group_policy" "one" {
  name   = "own"
  group  = aws_iam_group.one.name
  policy = local.reads
}

resource "aws_iam_role_policy" "one" {
  name   = "own"
  role   = aws_iam_role.one.name
  policy = local.reads
}

resource "aws_iam_user_policy_attachment" "one" {
  user       = aws_iam_user.one.name
  policy_arn = aws_iam_policy.one.arn
}

resource "aws_iam_group_policy_attachment" "one" {
  group      = aws_iam_group.one.name
  policy_arn = "arn:aws:iam::aws:policy/${local.changed ? "AmazonS3FullAccess" : "AmazonS3ReadOnlyAccess"}"
}

resource "aws_iam_role_policy_attachment" "one" {
  role       = aws_iam_role.one.name
  policy_arn = local.changed ? "arn:aws:iam::aws:policy/IAMReadOnlyAccess" : aws_iam_policy.one.arn
}
