# Buckets with versions, object lock, tags, lifecycle rules, policies, CORS rules, encryption and replication, a key and a user. The endpoint, the region and the keys come from the environment.
terraform {
  required_providers {
    aws = {
      source = "hashicorp/aws"
    }
  }
}

provider "aws" {
  s3_use_path_style           = true
  skip_credentials_validation = true
  skip_metadata_api_check     = true
  skip_region_validation      = true
  skip_requesting_account_id  = true
}

resource "aws_s3_bucket" "locked" {
  bucket              = "terraform-locked"
  object_lock_enabled = true

  tags = {
    team = "storage"
    cost = "a b/ü"
  }
}

resource "aws_s3_bucket_object_lock_configuration" "locked" {
  bucket = aws_s3_bucket.locked.id

  rule {
    default_retention {
      mode = "GOVERNANCE"
      days = 5
    }
  }
}

resource "aws_s3_bucket" "versioned" {
  bucket        = "terraform-versioned"
  force_destroy = true
}

resource "aws_s3_bucket_request_payment_configuration" "versioned" {
  bucket = aws_s3_bucket.versioned.id
  payer  = "BucketOwner"
}

resource "aws_s3_bucket_accelerate_configuration" "versioned" {
  bucket = aws_s3_bucket.versioned.id
  status = "Suspended"
}

resource "aws_kms_key" "objects" {
  description             = "for objects"
  enable_key_rotation     = true
  deletion_window_in_days = 7

  tags = {
    team = "storage"
  }
}

resource "aws_kms_alias" "objects" {
  name          = "alias/terraform-objects"
  target_key_id = aws_kms_key.objects.key_id
}

resource "aws_s3_bucket_server_side_encryption_configuration" "locked" {
  bucket = aws_s3_bucket.locked.id

  rule {
    apply_server_side_encryption_by_default {
      sse_algorithm = "AES256"
    }
  }
}

resource "aws_s3_bucket_server_side_encryption_configuration" "versioned" {
  bucket = aws_s3_bucket.versioned.id

  rule {
    bucket_key_enabled = true

    apply_server_side_encryption_by_default {
      sse_algorithm     = "aws:kms"
      kms_master_key_id = aws_kms_key.objects.arn
    }
  }
}

resource "aws_iam_user" "backup" {
  name = "terraform-backup"

  tags = {
    team = "storage"
  }
}

resource "aws_iam_role" "reader" {
  name = "terraform-reader"

  assume_role_policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Action    = "sts:AssumeRole"
      Principal = { AWS = aws_iam_user.backup.arn }
    }]
  })
}

resource "aws_iam_role_policy" "reader" {
  name = "own"
  role = aws_iam_role.reader.name

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect   = "Allow"
      Action   = "s3:GetObject"
      Resource = "${aws_s3_bucket.versioned.arn}/*"
    }]
  })
}

resource "aws_iam_access_key" "backup" {
  user = aws_iam_user.backup.name
}

resource "aws_iam_user_policy" "backup" {
  name = "own"
  user = aws_iam_user.backup.name

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect   = "Allow"
      Action   = "s3:GetObject"
      Resource = "${aws_s3_bucket.versioned.arn}/*"
    }]
  })
}

resource "aws_s3_bucket_public_access_block" "versioned" {
  bucket = aws_s3_bucket.versioned.id

  block_public_acls       = true
  ignore_public_acls      = true
  block_public_policy     = false
  restrict_public_buckets = false
}

resource "aws_s3_bucket_ownership_controls" "versioned" {
  bucket = aws_s3_bucket.versioned.id
  rule {
    object_ownership = "BucketOwnerEnforced"
  }
}

resource "aws_s3_bucket_acl" "versioned" {
  bucket = aws_s3_bucket_ownership_controls.versioned.bucket
  acl    = "private"
}

resource "aws_s3_bucket_policy" "versioned" {
  bucket = aws_s3_bucket_public_access_block.versioned.bucket

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Principal = "*"
      Action    = "s3:GetObject"
      Resource  = "${aws_s3_bucket.versioned.arn}/public/*"
    }]
  })
}

resource "aws_s3_bucket_cors_configuration" "versioned" {
  bucket = aws_s3_bucket.versioned.id

  cors_rule {
    allowed_methods = ["GET"]
    allowed_origins = ["https://app.example"]
    max_age_seconds = 60
  }
}

resource "aws_s3_bucket_website_configuration" "versioned" {
  bucket = aws_s3_bucket.versioned.id
  index_document {
    suffix = "index.html"
  }
  error_document {
    key = "404.html"
  }
  routing_rule {
    condition {
      key_prefix_equals = "old/"
    }
    redirect {
      replace_key_prefix_with = "new/"
    }
  }
}

resource "aws_s3_bucket_versioning" "versioned" {
  bucket = aws_s3_bucket.versioned.id

  versioning_configuration {
    status = "Enabled"
  }
}

resource "aws_s3_bucket_lifecycle_configuration" "versioned" {
  bucket = aws_s3_bucket_versioning.versioned.bucket

  rule {
    id     = "logs"
    status = "Enabled"

    filter {
      and {
        prefix                   = "logs/"
        object_size_greater_than = 1000

        tags = {
          keep = "no"
        }
      }
    }

    expiration {
      days = 30
    }

    noncurrent_version_expiration {
      noncurrent_days           = 7
      newer_noncurrent_versions = 3
    }
  }

  rule {
    id     = "rest"
    status = "Enabled"

    filter {}

    expiration {
      expired_object_delete_marker = true
    }

    abort_incomplete_multipart_upload {
      days_after_initiation = 2
    }
  }
}

resource "aws_s3_object" "versioned" {
  bucket  = aws_s3_bucket_versioning.versioned.bucket
  key     = "config"
  content = "a value"

  kms_key_id = aws_kms_key.objects.arn

  tags = {
    kind = "test"
  }
}

resource "aws_s3_bucket" "replicated" {
  count  = 3
  bucket = "terraform-replicated-${count.index}"
}

resource "aws_s3_bucket_versioning" "replicated" {
  count  = 3
  bucket = aws_s3_bucket.replicated[count.index].id

  versioning_configuration {
    status = "Enabled"
  }
}

resource "aws_iam_role" "replication" {
  name = "terraform-replication"
  assume_role_policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "sts:AssumeRole", Principal = { Service = "s3.amazonaws.com" } }]
  })
}

resource "aws_s3_bucket_replication_configuration" "with_filter" {
  depends_on = [aws_s3_bucket_versioning.replicated]
  bucket     = aws_s3_bucket.replicated[0].id
  role       = aws_iam_role.replication.arn

  rule {
    id       = "logs"
    priority = 1
    status   = "Enabled"

    filter {
      prefix = "logs/"
    }

    delete_marker_replication {
      status = "Enabled"
    }

    destination {
      bucket        = aws_s3_bucket.replicated[2].arn
      storage_class = "STANDARD"
    }
  }
}

resource "aws_s3_bucket_replication_configuration" "first_version" {
  depends_on = [aws_s3_bucket_versioning.replicated]
  bucket     = aws_s3_bucket.replicated[1].id
  role       = aws_iam_role.replication.arn

  rule {
    id     = "all"
    status = "Enabled"

    destination {
      bucket = aws_s3_bucket.replicated[2].arn
    }
  }
}
