# The provider gets its endpoint, its key and its region from the environment. It skips none of its checks.
terraform {
  required_providers {
    aws = { source = "registry.terraform.io/hashicorp/aws" }
  }
}

variable "lease" { type = number }

data "aws_caller_identity" "current" {}
data "aws_region" "current" {}

locals {
  jobs_arn = "arn:aws:sqs:${data.aws_region.current.region}:${data.aws_caller_identity.current.account_id}:jobs.fifo"
}

resource "aws_sqs_queue" "dead" {
  name                      = "dead.fifo"
  fifo_queue                = true
  message_retention_seconds = 1209600
}

resource "aws_sqs_queue_redrive_allow_policy" "dead" {
  queue_url            = aws_sqs_queue.dead.url
  redrive_allow_policy = jsonencode({ redrivePermission = "byQueue", sourceQueueArns = [local.jobs_arn] })
}

resource "aws_sqs_queue" "jobs" {
  name                        = "jobs.fifo"
  fifo_queue                  = true
  content_based_deduplication = true
  visibility_timeout_seconds  = var.lease
  redrive_policy              = jsonencode({ deadLetterTargetArn = aws_sqs_queue.dead.arn, maxReceiveCount = var.lease / 10 })
  tags                        = { lease = var.lease }
}

resource "aws_sqs_queue" "plain" {
  name                       = "plain"
  visibility_timeout_seconds = var.lease
}

output "plain_is_encrypted" { value = aws_sqs_queue.plain.sqs_managed_sse_enabled }
