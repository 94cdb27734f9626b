# A bucket that notifies a queue directly and through a topic.
terraform {
  required_providers {
    aws = { source = "hashicorp/aws" }
  }
}

provider "aws" {
  s3_use_path_style           = true
  skip_credentials_validation = true
  skip_metadata_api_check     = true
  skip_region_validation      = true
  skip_requesting_account_id  = true
}

resource "aws_s3_bucket" "media" {
  bucket        = "media"
  force_destroy = true
}

resource "aws_sqs_queue" "failed" {
  name = "failed"
}

resource "aws_sqs_queue" "work" {
  name                       = "work"
  max_message_size           = 65536
  message_retention_seconds  = 86400
  receive_wait_time_seconds  = 10
  visibility_timeout_seconds = 600
  sqs_managed_sse_enabled    = true
  tags                       = { team = "video" }
}

# The provider waits 25 seconds for each queue. With a separate resource, it waits for both queues at once.
resource "aws_sqs_queue_redrive_policy" "work" {
  queue_url      = aws_sqs_queue.work.id
  redrive_policy = jsonencode({ deadLetterTargetArn = aws_sqs_queue.failed.arn, maxReceiveCount = 4 })
}

data "aws_iam_policy_document" "work" {
  dynamic "statement" {
    for_each = { "s3.amazonaws.com" = aws_s3_bucket.media.arn, "sns.amazonaws.com" = aws_sns_topic.images.arn }
    content {
      actions   = ["sqs:SendMessage"]
      resources = [aws_sqs_queue.work.arn]
      principals {
        type        = "Service"
        identifiers = [statement.key]
      }
      condition {
        test     = "ArnEquals"
        variable = "aws:SourceArn"
        values   = [statement.value]
      }
    }
  }
}

resource "aws_sqs_queue_policy" "work" {
  queue_url = aws_sqs_queue.work.id
  policy    = data.aws_iam_policy_document.work.json
}

resource "aws_sns_topic" "images" {
  name         = "images"
  display_name = "New images"
  tags         = { team = "video" }
}

resource "aws_sns_topic_policy" "images" {
  arn = aws_sns_topic.images.arn
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Principal = { Service = "s3.amazonaws.com" }
      Action    = "SNS:Publish"
      Resource  = "arn:aws:sns:*:*:images"
      Condition = { ArnLike = { "aws:SourceArn" = aws_s3_bucket.media.arn } }
    }]
  })
}

# As is usual on AWS, the subscription does not wait for the queue's policy.
resource "aws_sns_topic_subscription" "work" {
  topic_arn            = aws_sns_topic.images.arn
  protocol             = "sqs"
  endpoint             = aws_sqs_queue.work.arn
  raw_message_delivery = true
}

resource "aws_s3_bucket_notification" "media" {
  bucket     = aws_s3_bucket.media.id
  depends_on = [aws_sqs_queue_policy.work, aws_sns_topic_policy.images]

  queue {
    id            = "videos"
    queue_arn     = aws_sqs_queue.work.arn
    events        = ["s3:ObjectCreated:*", "s3:ObjectRemoved:Delete"]
    filter_prefix = "videos/"
    filter_suffix = ".mp4"
  }

  topic {
    topic_arn     = aws_sns_topic.images.arn
    events        = ["s3:ObjectCreated:Put"]
    filter_prefix = "images/"
  }
}
