# The lock table, a policy for each file of `iam/`, a role for `run`, `cron`, `serve` and shards, their log group and alarms.
#
# If the table exists already, run `terraform import aws_dynamodb_table.locks TABLE` before the first apply.

terraform {
  required_version = ">= 1.3"
  required_providers {
    aws = {
      source  = "hashicorp/aws"
      version = ">= 5.0"
    }
  }
}

variable "table" {
  description = "The name of the lock table."
  type        = string
  default     = "locks"
}

variable "election" {
  description = "The name of the election or group of shards that the policies allow."
  type        = string
  default     = "nightly-billing"
}

variable "lock_keys" {
  description = "The name of the lock that the policy lock-user allows, or a pattern."
  type        = string
  default     = "reports/*"
}

variable "trust_policy" {
  description = "Who may use the role, as JSON. By default, tasks of ECS. EKS needs a statement for its OIDC provider."
  type        = string
  default     = null
}

variable "alarm_topics" {
  description = "The ARNs of SNS topics. With one, the module has alarms on the metrics of the ECS templates."
  type        = list(string)
  default     = []
}

resource "aws_dynamodb_table" "locks" {
  name                        = var.table
  billing_mode                = "PAY_PER_REQUEST"
  hash_key                    = "key"
  deletion_protection_enabled = true

  attribute {
    name = "key"
    type = "S"
  }

  point_in_time_recovery {
    enabled = true
  }
}

resource "aws_cloudwatch_log_group" "tasks" {
  name              = "/dynamo-elector/${var.table}"
  retention_in_days = 30
}

# Each minute, a leader logs the first metric, an owner of shards the second, and a paused service the third.
resource "aws_cloudwatch_log_metric_filter" "working" {
  count          = local.alarms
  name           = "${var.election}-working"
  log_group_name = aws_cloudwatch_log_group.tasks.name
  pattern        = "{ $.name = \"${var.election}\" && ($.leader_election_master_status > 0 || $.leader_election_shards_owned > 0 || $.leader_election_operator_paused_ratio >= 1) }"

  metric_transformation {
    namespace = "dynamo-elector"
    name      = "${var.table}-${var.election}-working"
    value     = "1"

    # Without zeros, CloudWatch would judge the alarm by older data points, and fire late.
    default_value = "0"
  }
}

resource "aws_cloudwatch_metric_alarm" "no_leader" {
  count               = local.alarms
  alarm_name          = "${var.table}-${var.election}-no-leader"
  alarm_description   = "For three minutes, no process has led, or owned a shard, and no operator has paused the work."
  namespace           = "dynamo-elector"
  metric_name         = "${var.table}-${var.election}-working"
  statistic           = "Sum"
  period              = 60
  comparison_operator = "LessThanThreshold"
  threshold           = 1
  evaluation_periods  = 3
  treat_missing_data  = "breaching"
  alarm_actions       = var.alarm_topics
}

# A crash loop whose processes stay alive has a leader most of the time.
resource "aws_cloudwatch_log_metric_filter" "failed_work" {
  count          = local.alarms
  name           = "${var.election}-failed-work"
  log_group_name = aws_cloudwatch_log_group.tasks.name
  pattern        = "{ $.name = \"${var.election}\" && (($.reason = \"work_failed\" && $.leader_election_terms_ended_total > 0) || $.leader_election_shards_failing > 0) }"

  metric_transformation {
    namespace     = "dynamo-elector"
    name          = "${var.table}-${var.election}-failed-work"
    value         = "1"
    default_value = "0"
  }
}

resource "aws_cloudwatch_metric_alarm" "work_failing" {
  count               = local.alarms
  alarm_name          = "${var.table}-${var.election}-work-failing"
  alarm_description   = "In each of four minutes, the work of a leader or of a shard has failed."
  namespace           = "dynamo-elector"
  metric_name         = "${var.table}-${var.election}-failed-work"
  statistic           = "Sum"
  period              = 60
  comparison_operator = "GreaterThanThreshold"
  threshold           = 0
  evaluation_periods  = 4
  treat_missing_data  = "notBreaching"
  alarm_actions       = var.alarm_topics
}

# A pause keeps `no-leader` quiet, so it needs an alarm for when it is forgotten.
resource "aws_cloudwatch_log_metric_filter" "pauses" {
  count          = local.alarms
  name           = "${var.election}-pauses"
  log_group_name = aws_cloudwatch_log_group.tasks.name
  pattern        = "{ $.name = \"${var.election}\" && $.leader_election_operator_paused_ratio > 0 }"

  metric_transformation {
    namespace     = "dynamo-elector"
    name          = "${var.table}-${var.election}-pauses"
    value         = "1"
    default_value = "0"
  }
}

resource "aws_cloudwatch_metric_alarm" "paused" {
  count               = local.alarms
  alarm_name          = "${var.table}-${var.election}-paused"
  alarm_description   = "An operator paused work about an hour ago, and has not resumed it."
  namespace           = "dynamo-elector"
  metric_name         = "${var.table}-${var.election}-pauses"
  statistic           = "Sum"
  period              = 300
  comparison_operator = "GreaterThanThreshold"
  threshold           = 0
  evaluation_periods  = 12
  treat_missing_data  = "notBreaching"
  alarm_actions       = var.alarm_topics
}

# The JSON log of `cron` has one line with `job_failure` for each failure that --on-failure would get. With the text log,
# only the metric of failed runs is left.
resource "aws_cloudwatch_log_metric_filter" "failed_runs" {
  count          = local.alarms
  name           = "${var.election}-failed-runs"
  log_group_name = aws_cloudwatch_log_group.tasks.name
  pattern        = "{ $.name = \"${var.election}\" && ($.job_failure = \"*\" || ($.outcome = \"failed\" && $.scheduled_job_runs_total > 0)) }"

  metric_transformation {
    namespace = "dynamo-elector"
    name      = "${var.table}-${var.election}-failed-runs"
    value     = "1"
  }
}

resource "aws_cloudwatch_metric_alarm" "job_failing" {
  count               = local.alarms
  alarm_name          = "${var.table}-${var.election}-job-failing"
  alarm_description   = "A run of a job has failed, timed out, was interrupted or was missed. `dynamo-elector jobs NAME list` shows which."
  namespace           = "dynamo-elector"
  metric_name         = "${var.table}-${var.election}-failed-runs"
  statistic           = "Sum"
  period              = 300
  comparison_operator = "GreaterThanThreshold"
  threshold           = 0
  evaluation_periods  = 1
  treat_missing_data  = "notBreaching"
  alarm_actions       = var.alarm_topics
}

locals {
  alarms = min(length(var.alarm_topics), 1)

  iam   = "${path.module}/../../iam"
  roles = toset([for name in fileset(local.iam, "*.json") : trimsuffix(name, ".json")])
  table = "arn:aws:dynamodb:REGION:ACCOUNT:table/locks"
  ecs = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Action    = "sts:AssumeRole"
      Principal = { Service = "ecs-tasks.amazonaws.com" }
    }]
  })
}

resource "aws_iam_policy" "policies" {
  for_each = local.roles
  name     = "${var.table}-${each.key}"
  # No text is searched after it was inserted: a name may contain one of the examples.
  policy = join(aws_dynamodb_table.locks.arn, [
    for part in split(local.table, file("${local.iam}/${each.key}.json")) :
    each.key == "lock-user" ? replace(part, "reports/*", var.lock_keys) : replace(part, "nightly-billing", var.election)
  ])
}

resource "aws_iam_role" "candidate" {
  name               = "${var.table}-candidate"
  assume_role_policy = coalesce(var.trust_policy, local.ecs)
}

resource "aws_iam_role_policy_attachment" "candidate" {
  role       = aws_iam_role.candidate.name
  policy_arn = aws_iam_policy.policies["candidate"].arn
}

resource "aws_iam_role_policy_attachment" "further" {
  for_each   = toset(["scheduler", "shard-member"])
  role       = aws_iam_role.candidate.name
  policy_arn = aws_iam_policy.policies[each.key].arn
}

output "policies" {
  description = "The ARN of each policy, by the name of its file in `iam/`."
  value       = { for name, policy in aws_iam_policy.policies : name => policy.arn }
}
