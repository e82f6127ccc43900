# Tests of alerts.yml that take a quarter of an hour or more. They have their own file, so that they can evaluate the rules less often.
rule_files:
  - alerts.yml
evaluation_interval: 1m
tests:
  # Three services share one Prometheus. All processes of two of them are down, and the third one is healthy.
  - interval: 1m
    input_series:
      - {series: 'leader_election_master_status{table="t", name="billing", instance="a"}', values: '1+0x9 stale'}
      - {series: 'leader_election_master_status{table="t", name="billing", instance="b"}', values: '0+0x9 stale'}
      - {series: 'leader_election_master_status{table="t", name="reports", instance="c"}', values: '1+0x9 stale'}
      - {series: 'leader_election_master_status{table="t", name="search", instance="d"}', values: '1x20'}
    alert_rule_test:
      - {eval_time: 10m, alertname: LeaderElectionNotReported}
      - eval_time: 16m
        alertname: LeaderElectionNotReported
        exp_alerts:
          - exp_labels: {severity: critical, table: t, name: billing}
            exp_annotations:
              summary: "No process reports billing."
              runbook_url: docs/runbook.md#leaderelectionnotreported
          - exp_labels: {severity: critical, table: t, name: reports}
            exp_annotations:
              summary: "No process reports reports."
              runbook_url: docs/runbook.md#leaderelectionnotreported
  # Two processes lead alternately, each with a new term every two minutes. Terms last longer than a minute.
  - interval: 15s
    input_series:
      - {series: 'leader_election_transitions_total{table="t", name="e", instance="a", to="leader"}', values: '0+0x7 1+0x7 2+0x7 3+0x7 4+0x7 5+0x7 6+0x7 7+0x7 8+0x7 9+0x7 10+0x7 11+0x7 12+0x7 13+0x7 14+0x7 15+0x7 16+0x7 17+0x7 18+0x7 19+0x7'}
      - {series: 'leader_election_transitions_total{table="t", name="e", instance="b", to="leader"}', values: '0+0x7 1+0x7 2+0x7 3+0x7 4+0x7 5+0x7 6+0x7 7+0x7 8+0x7 9+0x7 10+0x7 11+0x7 12+0x7 13+0x7 14+0x7 15+0x7 16+0x7 17+0x7 18+0x7 19+0x7'}
      - {series: 'leader_election_term_duration_seconds_bucket{table="t", name="e", instance="a", le="60"}', values: '0+0x160'}
      - {series: 'leader_election_term_duration_seconds_bucket{table="t", name="e", instance="a", le="300"}', values: '0+0x7 1+0x7 2+0x7 3+0x7 4+0x7 5+0x7 6+0x7 7+0x7 8+0x7 9+0x7 10+0x7 11+0x7 12+0x7 13+0x7 14+0x7 15+0x7 16+0x7 17+0x7 18+0x7 19+0x7'}
      - {series: 'leader_election_term_duration_seconds_bucket{table="t", name="e", instance="a", le="+Inf"}', values: '0+0x7 1+0x7 2+0x7 3+0x7 4+0x7 5+0x7 6+0x7 7+0x7 8+0x7 9+0x7 10+0x7 11+0x7 12+0x7 13+0x7 14+0x7 15+0x7 16+0x7 17+0x7 18+0x7 19+0x7'}
      - {series: 'leader_election_term_duration_seconds_count{table="t", name="e", instance="a"}', values: '0+0x7 1+0x7 2+0x7 3+0x7 4+0x7 5+0x7 6+0x7 7+0x7 8+0x7 9+0x7 10+0x7 11+0x7 12+0x7 13+0x7 14+0x7 15+0x7 16+0x7 17+0x7 18+0x7 19+0x7'}
    alert_rule_test:
      - eval_time: 30m
        alertname: LeaderElectionFlapping
        exp_alerts:
          - exp_labels: {severity: warning, table: t, name: e}
            exp_annotations:
              summary: "e has changed leaders 16 times in 15 minutes."
              runbook_url: docs/runbook.md#leaderelectionflapping
      - {eval_time: 30m, alertname: LeaderElectionShortTerms}
      - {eval_time: 30m, alertname: LeaderElectionWorkFailing}
  # Four terms in half an hour, each shorter than half a minute.
  - interval: 15s
    input_series:
      - {series: 'leader_election_term_duration_seconds_bucket{table="t", name="e", instance="a", le="30"}', values: '0+0x30 1+0x25 2+0x25 3+0x20 4+0x60'}
      - {series: 'leader_election_term_duration_seconds_bucket{table="t", name="e", instance="a", le="60"}', values: '0+0x30 1+0x25 2+0x25 3+0x20 4+0x60'}
      - {series: 'leader_election_term_duration_seconds_bucket{table="t", name="e", instance="a", le="+Inf"}', values: '0+0x30 1+0x25 2+0x25 3+0x20 4+0x60'}
      - {series: 'leader_election_term_duration_seconds_count{table="t", name="e", instance="a"}', values: '0+0x30 1+0x25 2+0x25 3+0x20 4+0x60'}
      - {series: 'leader_election_transitions_total{table="t", name="e", instance="a", to="leader"}', values: '0+0x30 1+0x25 2+0x25 3+0x20 4+0x60'}
    alert_rule_test:
      - eval_time: 30m
        alertname: LeaderElectionShortTerms
        exp_alerts:
          - exp_labels: {severity: warning, table: t, name: e}
            exp_annotations:
              summary: "Half of the terms of e are shorter than 15s."
              runbook_url: docs/runbook.md#leaderelectionshortterms
      - {eval_time: 30m, alertname: LeaderElectionFlapping}
  # The work fails every three minutes.
  - interval: 15s
    input_series:
      - {series: 'leader_election_terms_ended_total{table="t", name="e", instance="a", reason="work_failed"}', values: '0+0x11 1+0x11 2+0x11 3+0x11 4+0x11 5+0x11 6+0x11 7+0x11 8+0x11 9+0x11'}
    alert_rule_test:
      - eval_time: 20m
        alertname: LeaderElectionWorkFailing
        exp_alerts:
          - exp_labels: {severity: warning, table: t, name: e}
            exp_annotations:
              summary: "The work of e fails repeatedly."
              runbook_url: docs/runbook.md#leaderelectionworkfailing
  # A process was paused and forgotten.
  - interval: 15s
    input_series:
      - {series: 'leader_election_paused{table="t", name="e", instance="a"}', values: '0+0x10 1+0x300'}
      - {series: 'leader_election_paused{table="t", name="e", instance="b"}', values: '0+0x310'}
    alert_rule_test:
      - {eval_time: 60m, alertname: LeaderElectionPausedForLong}
      - eval_time: 65m
        alertname: LeaderElectionPausedForLong
        exp_alerts:
          - exp_labels: {severity: warning, table: t, name: e, instance: a}
            exp_annotations:
              summary: "a has been paused for an hour in election e."
              runbook_url: docs/runbook.md#leaderelectionpausedforlong
  # The leader does not start `stuck`. The process that led `crashed` is gone, and the other one does not lead.
  # An operator has paused `paused` since a handoff, and the leader has a version without `removed`.
  - interval: 15s
    input_series:
      - {series: 'leader_election_master_status{table="t", name="one", instance="a"}', values: '1+0x200'}
      - {series: 'scheduled_job_next_run_timestamp_seconds{table="t", name="one", job_name="stuck", instance="a"}', values: '600+0x200'}
      - {series: 'scheduled_job_next_run_timestamp_seconds{table="t", name="one", job_name="punctual", instance="a"}', values: '3600+0x200'}
      - {series: 'leader_election_master_status{table="t", name="two", instance="a"}', values: '1+0x20 stale'}
      - {series: 'leader_election_master_status{table="t", name="two", instance="b"}', values: '0+0x200'}
      - {series: 'scheduled_job_next_run_timestamp_seconds{table="t", name="two", job_name="crashed", instance="a"}', values: '600+0x20 stale'}
      - {series: 'scheduled_job_next_run_timestamp_seconds{table="t", name="two", job_name="crashed", instance="b"}', values: '0+0x200'}
      - {series: 'leader_election_master_status{table="t", name="three", instance="a"}', values: '1+0x20 0+0x180'}
      - {series: 'leader_election_master_status{table="t", name="three", instance="b"}', values: '0+0x20 1+0x180'}
      - {series: 'scheduled_job_next_run_timestamp_seconds{table="t", name="three", job_name="paused", instance="a"}', values: '600+0x200'}
      - {series: 'scheduled_job_next_run_timestamp_seconds{table="t", name="three", job_name="paused", instance="b"}', values: '0+0x200'}
      - {series: 'scheduled_job_next_run_timestamp_seconds{table="t", name="three", job_name="removed", instance="a"}', values: '600+0x200'}
    alert_rule_test:
      - {eval_time: 15m, alertname: ScheduledJobLate}
      - eval_time: 17m
        alertname: ScheduledJobLate
        exp_alerts:
          - exp_labels: {severity: critical, table: t, name: one, job_name: stuck}
            exp_annotations:
              summary: "stuck of one was due 7m 0s ago, and no process has started it."
              runbook_url: docs/runbook.md#scheduledjoblate
          - exp_labels: {severity: critical, table: t, name: two, job_name: crashed}
            exp_annotations:
              summary: "crashed of two was due 7m 0s ago, and no process has started it. No process leads."
              runbook_url: docs/runbook.md#scheduledjoblate
  # A leader drains for more than an hour, and holds a job back. Another job is behind, and a paused one has failed.
  - interval: 1m
    input_series:
      - {series: 'leader_election_master_status{table="t", name="e", instance="a"}', values: '1 0+0x70'}
      - {series: 'leader_election_draining{table="t", name="e", instance="a"}', values: '0 1+0x70'}
      - {series: 'scheduled_job_next_run_timestamp_seconds{table="t", name="e", job_name="daily", instance="a"}', values: '120+0x70'}
      - {series: 'scheduled_job_behind{table="t", name="e", job_name="slow", instance="a"}', values: '0+0x9 1+0x60'}
      - {series: 'scheduled_job_consecutive_failures{table="t", name="e", job_name="off", instance="a"}', values: '1+0x70'}
      - {series: 'scheduled_job_paused{table="t", name="e", job_name="off", instance="a"}', values: '1+0x70'}
    alert_rule_test:
      - {eval_time: 14m, alertname: ScheduledJobBehind}
      - eval_time: 16m
        alertname: ScheduledJobBehind
        exp_alerts:
          - exp_labels: {severity: warning, table: t, name: e, job_name: slow}
            exp_annotations:
              summary: "slow of e has missed an occurrence, and has not succeeded since."
              runbook_url: docs/runbook.md#scheduledjobbehind
      - {eval_time: 59m, alertname: LeaderElectionNoLeader}
      - {eval_time: 59m, alertname: ScheduledJobLate}
      - {eval_time: 59m, alertname: ScheduledJobFailing}
      - {eval_time: 59m, alertname: LeaderElectionDrainingForLong}
      - eval_time: 62m
        alertname: LeaderElectionDrainingForLong
        exp_alerts:
          - exp_labels: {severity: warning, table: t, name: e, instance: a}
            exp_annotations:
              summary: "a has been draining for an hour, and no other process can lead e."
              runbook_url: docs/runbook.md#leaderelectiondrainingforlong
  # `nightly` does not run once. `secondly` misses ten occurrences at a handoff. A run of `minutely` takes ten minutes.
  - interval: 15s
    input_series:
      - {series: 'scheduled_job_missed_total{table="t", name="e", job_name="nightly", instance="a", reason="late"}', values: '0+0x40 1+0x280'}
      - {series: 'scheduled_job_runs_total{table="t", name="e", job_name="nightly", instance="a", outcome="succeeded"}', values: '0+0x320'}
      - {series: 'scheduled_job_missed_total{table="t", name="e", job_name="secondly", instance="a", reason="late"}', values: '0+0x40 10+0x280'}
      - {series: 'scheduled_job_runs_total{table="t", name="e", job_name="secondly", instance="a", outcome="succeeded"}', values: '0+15x320'}
      - {series: 'scheduled_job_missed_total{table="t", name="e", job_name="minutely", instance="a", reason="overlap"}', values: '0+0x40 9+0x280'}
      - {series: 'scheduled_job_missed_total{table="t", name="e", job_name="minutely", instance="a", reason="paused"}', values: '0+0x40 600+0x280'}
      - {series: 'scheduled_job_runs_total{table="t", name="e", job_name="minutely", instance="a", outcome="succeeded"}', values: '0+0x40 1+0x280'}
    alert_rule_test:
      - {eval_time: 9m, alertname: ScheduledJobMissed}
      - eval_time: 12m
        alertname: ScheduledJobMissed
        exp_alerts:
          - exp_labels: {severity: warning, table: t, name: e, job_name: nightly, reason: late}
            exp_annotations:
              summary: "100% of the occurrences of nightly of e were missed: late."
              runbook_url: docs/runbook.md#scheduledjobmissed
          - exp_labels: {severity: warning, table: t, name: e, job_name: minutely, reason: overlap}
            exp_annotations:
              summary: "90% of the occurrences of minutely of e were missed: overlap."
              runbook_url: docs/runbook.md#scheduledjobmissed
      - {eval_time: 75m, alertname: ScheduledJobMissed}
  # Two shards of `e` never stop. `calm` has a deploy of ten minutes.
  - interval: 15s
    input_series:
      - {series: 'leader_election_shards_imbalance{table="t", name="e", instance="a"}', values: '2+0x80'}
      - {series: 'leader_election_shards_imbalance{table="t", name="calm", instance="a"}', values: '5+0x40 0+0x40'}
    alert_rule_test:
      - {eval_time: 14m, alertname: ShardsUnbalanced}
      - eval_time: 16m
        alertname: ShardsUnbalanced
        exp_alerts:
          - exp_labels: {severity: warning, table: t, name: e}
            exp_annotations:
              summary: "2 shards of e should have moved."
              runbook_url: docs/runbook.md#shardsunbalanced
  # `e` has many names, and `calm` the largest map of numbered shards.
  - interval: 15s
    input_series:
      - {series: 'leader_election_shard_map_bytes{table="t", name="e", instance="a"}', values: '50000+0x80'}
      - {series: 'leader_election_shard_map_bytes{table="t", name="calm", instance="a"}', values: '28000+0x80'}
    alert_rule_test:
      - {eval_time: 14m, alertname: ShardMapLarge}
      - eval_time: 16m
        alertname: ShardMapLarge
        exp_alerts:
          - exp_labels: {severity: warning, table: t, name: e}
            exp_annotations:
              summary: "The map of e has 50000 bytes, and is nearly full."
              runbook_url: docs/runbook.md#shardmaplarge

  - name: clients of a sidecar keep dying
    interval: 1m
    input_series:
      - series: sidecar_client_failures_total{instance="a", kind="expired"}
        values: 0 1x20 2+1x10
    alert_rule_test:
      - {eval_time: 10m, alertname: SidecarClientsFailing}
      - eval_time: 28m
        alertname: SidecarClientsFailing
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, kind: expired}
            exp_annotations:
              summary: "Clients of a can't do their work: expired."
              runbook_url: docs/runbook.md#sidecarclientsfailing
  - name: only shards or locks are deployed
    interval: 1m
    input_series:
      - {series: 'leader_election_events_dropped_total{table="t", instance="a"}', values: '0x60'}
    alert_rule_test:
      - {eval_time: 30m, alertname: LeaderElectionNotReported}
  - name: an election is gone, and other clients go on
    interval: 1m
    input_series:
      - {series: 'leader_election_events_dropped_total{table="t", instance="a"}', values: '0x60'}
      - {series: 'leader_election_master_status{table="t", name="e", instance="b"}', values: '1x10 stale'}
    alert_rule_test:
      - eval_time: 30m
        alertname: LeaderElectionNotReported
        exp_alerts:
          - exp_labels: {severity: critical, table: t, name: e}
            exp_annotations:
              summary: "No process reports e."
              runbook_url: docs/runbook.md#leaderelectionnotreported
  - name: each term ends at its max_term of 30 s
    interval: 1m
    input_series:
      - {series: 'leader_election_transitions_total{table="t", name="e", to="leader"}', values: '1+2x60'}
      - {series: 'leader_election_terms_ended_total{table="t", name="e", reason="max_term"}', values: '0+2x60'}
      - {series: 'leader_election_term_duration_seconds_count{table="t", name="e"}', values: '0+2x60'}
      - {series: 'leader_election_term_duration_seconds_bucket{table="t", name="e", le="60"}', values: '0+2x60'}
      - {series: 'leader_election_term_duration_seconds_bucket{table="t", name="e", le="+Inf"}', values: '0+2x60'}
    alert_rule_test:
      - {eval_time: 40m, alertname: LeaderElectionFlapping}
      - {eval_time: 40m, alertname: LeaderElectionShortTerms}
  - name: a reload is refused and soon corrected, and a later one is not
    interval: 1m
    input_series:
      - {series: 'crontab_reload_failed{name="e", instance="a"}', values: '0 1x3 0x10 1x20'}
    alert_rule_test:
      - {eval_time: 4m, alertname: CrontabReloadFailed}
      - eval_time: 25m
        alertname: CrontabReloadFailed
        exp_alerts:
          - exp_labels: {severity: warning, name: e, instance: a}
            exp_annotations:
              summary: "a has refused the new crontab of e, and keeps the old one."
              runbook_url: docs/runbook.md#crontabreloadfailed
  - name: a standby leaves, one of three leaves, one fails its check, and a single replica is deployed twice
    interval: 1m
    input_series:
      - {series: 'leader_election_master_status{table="t", name="two", instance="a"}', values: '1x60'}
      - {series: 'leader_election_master_status{table="t", name="two", instance="b"}', values: '0x20 stale'}
      - {series: 'leader_election_master_status{table="t", name="three", instance="a"}', values: '1x60'}
      - {series: 'leader_election_master_status{table="t", name="three", instance="b"}', values: '0x60'}
      - {series: 'leader_election_master_status{table="t", name="three", instance="c"}', values: '0x20 stale'}
      - {series: 'leader_election_master_status{table="t", name="sick", instance="a"}', values: '1x60'}
      - {series: 'leader_election_master_status{table="t", name="sick", instance="b"}', values: '0x60'}
      - {series: 'leader_election_paused{table="t", name="sick", instance="b"}', values: '0x20 1x39'}
      - {series: 'leader_election_master_status{table="t", name="one", instance="a"}', values: '1x11 stale'}
      - {series: 'leader_election_master_status{table="t", name="one", instance="b"}', values: '_x4 0x7 1x9 stale'}
      - {series: 'leader_election_master_status{table="t", name="one", instance="c"}', values: '_x14 0x7 1x38'}
    alert_rule_test:
      - {eval_time: 30m, alertname: LeaderElectionNoStandby}
      - eval_time: 50m
        alertname: LeaderElectionNoStandby
        exp_alerts:
          - exp_labels: {severity: warning, table: t, name: two}
            exp_annotations:
              summary: "two has only one working replica left, and no other could take over."
              runbook_url: docs/runbook.md#leaderelectionnostandby
          - exp_labels: {severity: warning, table: t, name: sick}
            exp_annotations:
              summary: "sick has only one working replica left, and no other could take over."
              runbook_url: docs/runbook.md#leaderelectionnostandby
  - name: a Kubernetes controller has two leaders, then none, and is uninstalled
    interval: 1m
    input_series:
      - {series: 'leader_election_events_dropped_total{table="t", instance="ours"}', values: '0x16'}
      - {series: 'leader_election_master_status{name="controller", instance="a"}', values: '1x2 0x5 stale'}
      - {series: 'leader_election_master_status{name="controller", instance="b"}', values: '1x2 0x5 stale'}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS[1h])', eval_time: 16m}
  # The process `former` led before the pause, and still reports the due time of then.
  - name: a job that failed is paused, and the pause goes unconfirmed for two minutes, and later for good
    interval: 1m
    input_series:
      - {series: 'leader_election_master_status{table="t", name="outage", instance="a"}', values: '1x10 0 0 1x7 0x9'}
      - {series: 'scheduled_job_paused{table="t", name="outage", job_name="j", instance="a"}', values: '1x10 0 0 1x7 0x9'}
      - {series: 'scheduled_job_next_run_timestamp_seconds{table="t", name="outage", job_name="j", instance="a"}', values: '0x10 60 60 0x7 60x9'}
      - {series: 'scheduled_job_next_run_timestamp_seconds{table="t", name="outage", job_name="j", instance="former"}', values: '1x30'}
      - {series: 'leader_election_master_status{table="t", name="deploy", instance="a"}', values: '1x10 stale _ 1x7 stale'}
      - {series: 'scheduled_job_paused{table="t", name="deploy", job_name="j", instance="a"}', values: '1x10 stale _ 1x7 stale'}
      - {series: 'scheduled_job_next_run_timestamp_seconds{table="t", name="deploy", job_name="j", instance="former"}', values: '1 stale'}
      - {series: 'leader_election_master_status{table="t", name="reads fail", instance="a"}', values: '1x30'}
      - {series: 'scheduled_job_paused{table="t", name="reads fail", job_name="j", instance="a"}', values: '1x10 0 0 1x7 0x9'}
      - {series: 'scheduled_job_consecutive_failures{table="t", name="reads fail", job_name="j", instance="a"}', values: '3x30'}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 20m}
      - expr: count by (alertname, name) (ALERTS{alertstate="firing", severity="critical", job_name="j"})
        eval_time: 28m
        exp_samples:
          - {labels: '{alertname="ScheduledJobLate", name="outage"}', value: 1}
          - {labels: '{alertname="ScheduledJobLate", name="deploy"}', value: 1}
          - {labels: '{alertname="ScheduledJobKeepsFailing", name="reads fail"}', value: 1}
  - name: a lasting leader hands off to another
    interval: 30s
    input_series:
      - {series: 'leader_election_master_status{table="t", name="e", instance="a"}', values: '1x2 0x5'}
      - {series: 'leader_election_master_status{table="t", name="e", instance="b"}', values: '0x2 1x5'}
      - {series: 'leader_election_terms_ended_total{table="t", name="e", instance="a", reason="handed_off"}', values: '0x2 1x5'}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS[1h])', eval_time: 4m}
