# Tests of alerts.yml that take a day. They have their own file, so that they can evaluate the rules less often.
rule_files:
  - alerts.yml
evaluation_interval: 5m
tests:
  - name: the alerts for a removed election, a removed group and a removed standby last for a day, and then end
    interval: 5m
    input_series:
      - {series: 'leader_election_master_status{table="t", name="removed", instance="a"}', values: '1x4 0 stale'}
      - {series: 'leader_election_fencing_token{table="t", name="removed", instance="a"}', values: '7x5 stale'}
      - {series: 'leader_election_shards{table="t", name="group", instance="b"}', values: '4x5 stale'}
      - {series: 'leader_election_master_status{table="t", name="smaller", instance="c"}', values: '1x300'}
      - {series: 'leader_election_master_status{table="t", name="smaller", instance="d"}', values: '0x5 stale'}
    promql_expr_test:
      - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
        eval_time: 24h
        exp_samples:
          - {labels: '{alertname="LeaderElectionNoLeader", name="removed"}', value: 1}
          - {labels: '{alertname="LeaderElectionNotReported", name="removed"}', value: 1}
          - {labels: '{alertname="ShardsNotRunning", name="group"}', value: 1}
          - {labels: '{alertname="LeaderElectionNoStandby", name="smaller"}', value: 1}
      - {expr: ALERTS, eval_time: 24h45m}
