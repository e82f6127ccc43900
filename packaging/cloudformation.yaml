# The lock table, the policies of `iam/`, a role for `run`, `cron`, `serve` and shards, their log group and alarms.
#
#     aws cloudformation deploy --stack-name locks --template-file packaging/cloudformation.yaml \
#       --capabilities CAPABILITY_NAMED_IAM
#
# If the table exists already, add `--parameter-overrides CreateTable=false`.
AWSTemplateFormatVersion: "2010-09-09"
Description: The lock table of dynamo-elector, and who may do what.

Parameters:
  TableName:
    Type: String
    Default: locks
  CreateTable:
    Description: Choose false if the table exists already, because AWS refuses to create it again.
    Type: String
    AllowedValues: ["true", "false"]
    Default: "true"
  Election:
    Description: The name of the election or group of shards that the policies allow.
    Type: String
    Default: nightly-billing
  LockKeys:
    Description: The name of the lock that the policy lock-user allows, or a pattern.
    Type: String
    Default: reports/*
  AlarmTopic:
    Description: The ARN of an SNS topic. With it, the stack has alarms on the metrics of the ECS templates.
    Type: String
    Default: ""

Conditions:
  CreatesTable: !Equals [!Ref CreateTable, "true"]
  HasAlarms: !Not [!Equals [!Ref AlarmTopic, ""]]

Resources:
  LockTable:
    Type: AWS::DynamoDB::Table
    Condition: CreatesTable
    # A rollback keeps the table, which would then block the next attempt. So what is likelier to fail comes first.
    DependsOn: [CandidateRole, LogGroup]
    DeletionPolicy: Retain
    UpdateReplacePolicy: Retain
    Properties:
      TableName: !Ref TableName
      BillingMode: PAY_PER_REQUEST
      AttributeDefinitions: [{ AttributeName: key, AttributeType: S }]
      KeySchema: [{ AttributeName: key, KeyType: HASH }]
      DeletionProtectionEnabled: true
      PointInTimeRecoverySpecification: { PointInTimeRecoveryEnabled: true }

  LogGroup:
    Type: AWS::Logs::LogGroup
    Properties:
      LogGroupName: !Sub "/dynamo-elector/${TableName}"
      RetentionInDays: 30

  # Each minute, a leader logs the first metric, an owner of shards the second, and a paused service the third.
  Working:
    Type: AWS::Logs::MetricFilter
    Condition: HasAlarms
    Properties:
      LogGroupName: !Ref LogGroup
      FilterPattern:
        !Sub '{ $.name = "${Election}" && ($.leader_election_master_status > 0 || $.leader_election_shards_owned > 0 || $.leader_election_operator_paused_ratio >= 1) }'
      MetricTransformations:
        - MetricNamespace: dynamo-elector
          MetricName: !Sub "${TableName}-${Election}-working"
          MetricValue: "1"
          DefaultValue: 0 # Without zeros, CloudWatch would judge the alarm by older data points, and fire late.

  NoLeaderAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasAlarms
    Properties:
      AlarmName: !Sub "${TableName}-${Election}-no-leader"
      AlarmDescription: For three minutes, no process has led, or owned a shard, and no operator has paused the work.
      Namespace: dynamo-elector
      MetricName: !Sub "${TableName}-${Election}-working"
      Statistic: Sum
      Period: 60
      ComparisonOperator: LessThanThreshold
      Threshold: 1
      EvaluationPeriods: 3
      TreatMissingData: breaching
      AlarmActions: [!Ref AlarmTopic]

  # A crash loop whose processes stay alive has a leader most of the time.
  FailedWork:
    Type: AWS::Logs::MetricFilter
    Condition: HasAlarms
    Properties:
      LogGroupName: !Ref LogGroup
      FilterPattern:
        !Sub '{ $.name = "${Election}" && (($.reason = "work_failed" && $.leader_election_terms_ended_total > 0) || $.leader_election_shards_failing > 0) }'
      MetricTransformations:
        - MetricNamespace: dynamo-elector
          MetricName: !Sub "${TableName}-${Election}-failed-work"
          MetricValue: "1"
          DefaultValue: 0

  WorkFailingAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasAlarms
    Properties:
      AlarmName: !Sub "${TableName}-${Election}-work-failing"
      AlarmDescription: In each of four minutes, the work of a leader or of a shard has failed.
      Namespace: dynamo-elector
      MetricName: !Sub "${TableName}-${Election}-failed-work"
      Statistic: Sum
      Period: 60
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      EvaluationPeriods: 4
      TreatMissingData: notBreaching
      AlarmActions: [!Ref AlarmTopic]

  # A pause keeps `no-leader` quiet, so it needs an alarm for when it is forgotten.
  Pauses:
    Type: AWS::Logs::MetricFilter
    Condition: HasAlarms
    Properties:
      LogGroupName: !Ref LogGroup
      FilterPattern:
        !Sub '{ $.name = "${Election}" && $.leader_election_operator_paused_ratio > 0 }'
      MetricTransformations:
        - MetricNamespace: dynamo-elector
          MetricName: !Sub "${TableName}-${Election}-pauses"
          MetricValue: "1"
          DefaultValue: 0

  PausedAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasAlarms
    Properties:
      AlarmName: !Sub "${TableName}-${Election}-paused"
      AlarmDescription: An operator paused work about an hour ago, and has not resumed it.
      Namespace: dynamo-elector
      MetricName: !Sub "${TableName}-${Election}-pauses"
      Statistic: Sum
      Period: 300
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      EvaluationPeriods: 12
      TreatMissingData: notBreaching
      AlarmActions: [!Ref AlarmTopic]

  # The JSON log of `cron` has one line with `job_failure` for each failure that --on-failure would get. With the text log,
  # only the metric of failed runs is left.
  FailedRuns:
    Type: AWS::Logs::MetricFilter
    Condition: HasAlarms
    Properties:
      LogGroupName: !Ref LogGroup
      FilterPattern:
        !Sub '{ $.name = "${Election}" && ($.job_failure = "*" || ($.outcome = "failed" && $.scheduled_job_runs_total > 0)) }'
      MetricTransformations:
        - MetricNamespace: dynamo-elector
          MetricName: !Sub "${TableName}-${Election}-failed-runs"
          MetricValue: "1"

  JobFailingAlarm:
    Type: AWS::CloudWatch::Alarm
    Condition: HasAlarms
    Properties:
      AlarmName: !Sub "${TableName}-${Election}-job-failing"
      AlarmDescription: A run of a job has failed, timed out, was interrupted or was missed. `dynamo-elector jobs NAME list` shows which.
      Namespace: dynamo-elector
      MetricName: !Sub "${TableName}-${Election}-failed-runs"
      Statistic: Sum
      Period: 300
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      EvaluationPeriods: 1
      TreatMissingData: notBreaching
      AlarmActions: [!Ref AlarmTopic]

  CandidateRole:
    Type: AWS::IAM::Role
    Properties:
      RoleName: !Sub "${TableName}-candidate"
      ManagedPolicyArns: [!Ref CandidatePolicy, !Ref SchedulerPolicy, !Ref ShardMemberPolicy]
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Action: "sts:AssumeRole"
            Principal: { Service: ecs-tasks.amazonaws.com }

  AdminPolicy:
    Type: AWS::IAM::ManagedPolicy
    Properties:
      ManagedPolicyName: !Sub "${TableName}-admin"
      PolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Sid: TableSetUp
            Effect: Allow
            Action: ["dynamodb:CreateTable", "dynamodb:TagResource"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"
          - Sid: Listing
            Effect: Allow
            Action: ["dynamodb:Scan", "dynamodb:Query"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"
          - Sid: Repairs
            Effect: Allow
            Action: ["dynamodb:GetItem", "dynamodb:UpdateItem"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"
          - Sid: StartUpCheck
            Effect: Allow
            Action: ["dynamodb:DescribeTable", "dynamodb:DescribeTimeToLive"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"

  CandidatePolicy:
    Type: AWS::IAM::ManagedPolicy
    Properties:
      ManagedPolicyName: !Sub "${TableName}-candidate"
      PolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Sid: Election
            Effect: Allow
            Action: ["dynamodb:GetItem", "dynamodb:UpdateItem"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"
            Condition:
              "ForAllValues:StringEquals":
                "dynamodb:LeadingKeys":
                  - !Ref Election
                  - !Sub "${Election}#fence"
                  - !Sub "${Election}#terms"
                  - !Sub "${Election}#self-test"
                  - !Sub "${Election}#self-test#fence"
              "Null": { "dynamodb:LeadingKeys": "false" }
          - Sid: StartUpCheck
            Effect: Allow
            Action: ["dynamodb:DescribeTable", "dynamodb:DescribeTimeToLive"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"

  FencedWriterPolicy:
    Type: AWS::IAM::ManagedPolicy
    Properties:
      ManagedPolicyName: !Sub "${TableName}-fenced-writer"
      PolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Sid: FencedTransactions
            Effect: Allow
            Action: ["dynamodb:ConditionCheckItem"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"
            Condition:
              "ForAllValues:StringEquals": { "dynamodb:LeadingKeys": [!Sub "${Election}#fence"] }
              "Null": { "dynamodb:LeadingKeys": "false" }

  LockUserPolicy:
    Type: AWS::IAM::ManagedPolicy
    Properties:
      ManagedPolicyName: !Sub "${TableName}-lock-user"
      PolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Sid: Locks
            Effect: Allow
            Action: ["dynamodb:GetItem", "dynamodb:UpdateItem"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"
            Condition:
              "ForAllValues:StringLike":
                "dynamodb:LeadingKeys":
                  - !Ref LockKeys
                  - !Sub "${LockKeys}/?"
                  - !Sub "${LockKeys}/??"
                  - !Sub "${LockKeys}#fence"
                  - !Sub "${LockKeys}/?#fence"
                  - !Sub "${LockKeys}/??#fence"
                  - !Sub "${LockKeys}#once"
                  - !Sub "${LockKeys}#self-test"
                  - !Sub "${LockKeys}#self-test#fence"
              "Null": { "dynamodb:LeadingKeys": "false" }
          - Sid: DeleteOnRelease
            Effect: Allow
            Action: ["dynamodb:DeleteItem"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"
            Condition:
              "ForAllValues:StringLike":
                "dynamodb:LeadingKeys":
                  - !Ref LockKeys
                  - !Sub "${LockKeys}/?"
                  - !Sub "${LockKeys}/??"
              "Null": { "dynamodb:LeadingKeys": "false" }
          - Sid: FencedTransactions
            Effect: Allow
            Action: ["dynamodb:ConditionCheckItem"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"
            Condition:
              "ForAllValues:StringLike":
                "dynamodb:LeadingKeys":
                  - !Sub "${LockKeys}#fence"
                  - !Sub "${LockKeys}/?#fence"
                  - !Sub "${LockKeys}/??#fence"
              "Null": { "dynamodb:LeadingKeys": "false" }
          - Sid: StartUpCheck
            Effect: Allow
            Action: ["dynamodb:DescribeTable", "dynamodb:DescribeTimeToLive"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"

  ObserverPolicy:
    Type: AWS::IAM::ManagedPolicy
    Properties:
      ManagedPolicyName: !Sub "${TableName}-observer"
      PolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Sid: Read
            Effect: Allow
            Action: ["dynamodb:GetItem"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"
            Condition:
              "ForAllValues:StringEquals": { "dynamodb:LeadingKeys": [!Ref Election, !Sub "${Election}#terms"] }
              "Null": { "dynamodb:LeadingKeys": "false" }
          - Sid: StartUpCheck
            Effect: Allow
            Action: ["dynamodb:DescribeTable", "dynamodb:DescribeTimeToLive"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"

  ScheduleOperatorPolicy:
    Type: AWS::IAM::ManagedPolicy
    Properties:
      ManagedPolicyName: !Sub "${TableName}-schedule-operator"
      PolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Sid: Requests
            Effect: Allow
            Action: ["dynamodb:GetItem", "dynamodb:UpdateItem"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"
            Condition:
              "ForAllValues:StringEquals": { "dynamodb:LeadingKeys": [!Sub "${Election}#schedule"] }
              "Null": { "dynamodb:LeadingKeys": "false" }
          - Sid: LeaderAndJobs
            Effect: Allow
            Action: ["dynamodb:GetItem"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"
            Condition:
              "ForAllValues:StringLike": { "dynamodb:LeadingKeys": [!Ref Election, !Sub "${Election}#job#*"] }
              "Null": { "dynamodb:LeadingKeys": "false" }
          - Sid: StartUpCheck
            Effect: Allow
            Action: ["dynamodb:DescribeTable", "dynamodb:DescribeTimeToLive"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"

  SchedulerPolicy:
    Type: AWS::IAM::ManagedPolicy
    Properties:
      ManagedPolicyName: !Sub "${TableName}-scheduler"
      PolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Sid: Schedule
            Effect: Allow
            Action: ["dynamodb:GetItem", "dynamodb:UpdateItem"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"
            Condition:
              "ForAllValues:StringLike": { "dynamodb:LeadingKeys": [!Sub "${Election}#schedule", !Sub "${Election}#job#*"] }
              "Null": { "dynamodb:LeadingKeys": "false" }

  ShardMemberPolicy:
    Type: AWS::IAM::ManagedPolicy
    Properties:
      ManagedPolicyName: !Sub "${TableName}-shard-member"
      PolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Sid: Group
            Effect: Allow
            Action: ["dynamodb:GetItem", "dynamodb:UpdateItem"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"
            Condition:
              "ForAllValues:StringLike":
                "dynamodb:LeadingKeys": [!Sub "${Election}#shards", !Sub "${Election}#member#*", !Sub "${Election}#shard#*"]
              "Null": { "dynamodb:LeadingKeys": "false" }
          - Sid: FencedTransactions
            Effect: Allow
            Action: ["dynamodb:ConditionCheckItem"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"
            Condition:
              "ForAllValues:StringLike":
                "dynamodb:LeadingKeys":
                  - !Sub "${Election}#shard#*"
              "Null": { "dynamodb:LeadingKeys": "false" }
          - Sid: StartUpCheck
            Effect: Allow
            Action: ["dynamodb:DescribeTable", "dynamodb:DescribeTimeToLive"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"

  ShardOperatorPolicy:
    Type: AWS::IAM::ManagedPolicy
    Properties:
      ManagedPolicyName: !Sub "${TableName}-shard-operator"
      PolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Sid: MapAndCheckpoints
            Effect: Allow
            Action: ["dynamodb:GetItem", "dynamodb:UpdateItem"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"
            Condition:
              "ForAllValues:StringLike":
                "dynamodb:LeadingKeys": [!Sub "${Election}#shards", !Sub "${Election}#shard#*"]
              "Null": { "dynamodb:LeadingKeys": "false" }
          - Sid: Members
            Effect: Allow
            Action: ["dynamodb:GetItem"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"
            Condition:
              "ForAllValues:StringLike":
                "dynamodb:LeadingKeys": [!Sub "${Election}#member#*"]
              "Null": { "dynamodb:LeadingKeys": "false" }
          - Sid: StartUpCheck
            Effect: Allow
            Action: ["dynamodb:DescribeTable", "dynamodb:DescribeTimeToLive"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"

  ViewerPolicy:
    Type: AWS::IAM::ManagedPolicy
    Properties:
      ManagedPolicyName: !Sub "${TableName}-viewer"
      PolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Sid: ListAndRead
            Effect: Allow
            Action: ["dynamodb:GetItem", "dynamodb:Scan"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"
          - Sid: StartUpCheck
            Effect: Allow
            Action: ["dynamodb:DescribeTable", "dynamodb:DescribeTimeToLive"]
            Resource: !Sub "arn:${AWS::Partition}:dynamodb:${AWS::Region}:${AWS::AccountId}:table/${TableName}"
