# Tests of alerts.yml: promtool test rules alerts*_test.yml
# Each test is about one rule. cli/tests/drills/incidents.rs judges the rules together, by whole incidents.
# The first test is a healthy hour with some near-faults: no alert fires. Each later test has one fault: its alert fires,
# not too early, and related alerts do not fire.
rule_files:
  - alerts.yml
evaluation_interval: 15s
tests:
  # A healthy hour: two deployments (one scrape with two leaders, less than a minute without one), a short store failure,
  # work that fails twice, a pause of 50 minutes, a short stall of a runtime.
  - interval: 15s
    input_series:
      - {series: 'leader_election_master_status{table="t", name="e", instance="a"}', values: '1+0x80 0+0x240'}
      - {series: 'leader_election_master_status{table="t", name="e", instance="b"}', values: '0+0x79 1+0x80 0+0x2 1+0x157'}
      - {series: 'leader_election_renewal_margin_seconds_bucket{table="t", name="e", instance="a", le="1"}', values: '0+0x321'}
      - {series: 'leader_election_renewal_margin_seconds_bucket{table="t", name="e", instance="a", le="6"}', values: '0+4x321'}
      - {series: 'leader_election_renewal_margin_seconds_bucket{table="t", name="e", instance="a", le="+Inf"}', values: '0+4x321'}
      - {series: 'leader_election_renew_duration_seconds_count{table="t", name="e", instance="a"}', values: '0+6x321'}
      - {series: 'leader_election_renew_failures_total{table="t", name="e", instance="a", kind="unavailable"}', values: '0+0x100 1+0x221'}
      - {series: 'leader_election_transitions_total{table="t", name="e", instance="a", to="leader"}', values: '1+0x321'}
      - {series: 'leader_election_transitions_total{table="t", name="e", instance="b", to="leader"}', values: '0+0x79 1+0x84 2+0x156'}
      - {series: 'leader_election_term_duration_seconds_bucket{table="t", name="e", instance="a", le="60"}', values: '0+0x80 1+0x240'}
      - {series: 'leader_election_term_duration_seconds_bucket{table="t", name="e", instance="a", le="3600"}', values: '0+0x80 2+0x240'}
      - {series: 'leader_election_term_duration_seconds_bucket{table="t", name="e", instance="a", le="+Inf"}', values: '0+0x80 2+0x240'}
      - {series: 'leader_election_term_duration_seconds_count{table="t", name="e", instance="a"}', values: '0+0x80 2+0x240'}
      - {series: 'leader_election_terms_ended_total{table="t", name="e", instance="a", reason="work_failed"}', values: '0+0x90 1+0x60 2+0x169'}
      - {series: 'leader_election_terms_ended_total{table="t", name="e", instance="a", reason="shut_down"}', values: '0+0x80 1+0x240'}
      - {series: 'leader_election_callback_failures_total{table="t", name="e", instance="a", callback="on_demoted"}', values: '0+0x321'}
      - {series: 'leader_election_watchdog_age_seconds{table="t", name="e", instance="a"}', values: '1+0x60 40+0x2 1+0x257'}
      - {series: 'leader_election_release_total{table="t", name="e", instance="a", outcome="released"}', values: '0+0x80 1+0x240'}
      - {series: 'leader_election_release_total{table="t", name="e", instance="a", outcome="unknown"}', values: '0+0x321'}
      - {series: 'leader_election_release_total{table="t", name="e", instance="a", outcome="expired"}', values: '0+0x321'}
      - {series: 'leader_election_token_regressions_total{table="t", name="e", instance="a"}', values: '0+0x321'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="throttled"}', values: '0+0x100 2+0x221'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="unavailable"}', values: '0+0x100 2+0x221'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="access_denied"}', values: '0+0x321'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="credentials"}', values: '0+0x321'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="table_missing"}', values: '0+0x321'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="table_not_ready"}', values: '0+0x321'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="table_incompatible"}', values: '0+0x321'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="invalid_input"}', values: '0+0x321'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="malformed_record"}', values: '0+0x321'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="newer_format"}', values: '0+0x321'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="fencing_unavailable"}', values: '0+0x321'}
      - {series: 'leader_election_paused{table="t", name="e", instance="b"}', values: '0+0x20 1+0x200 0+0x100'}
      - {series: 'leader_election_events_dropped_total{table="t", instance="a"}', values: '0+0x321'}
      - {series: 'dynamodb_locks_ended_total{table="t", instance="a", reason="resigned"}', values: '0+3x321'}
      - {series: 'dynamodb_locks_ended_total{table="t", instance="a", reason="deadline"}', values: '0+0x321'}
      - {series: 'scheduled_job_next_run_timestamp_seconds{table="t", name="e", job_name="j", instance="a"}', values: '300+0x19 600+0x19 900+0x19 1200+0x19 1500+0x240'}
      - {series: 'scheduled_job_next_run_timestamp_seconds{table="t", name="e", job_name="j", instance="b"}', values: '0+0x79 1500+0x19 1800+0x19 2100+0x19 2400+0x19 2700+0x19 3000+0x19 3300+0x19 3600+0x19 3900+0x19 4200+0x19 4500+0x19 4800+0x19'}
      - {series: 'scheduled_job_consecutive_failures{table="t", name="e", job_name="j", instance="a"}', values: '0+0x69 1+0x9 2+0x240'}
      - {series: 'scheduled_job_consecutive_failures{table="t", name="e", job_name="j", instance="b"}', values: '0+0x79 2+0x5 0+0x234'}
      - {series: 'scheduled_job_runs_total{table="t", name="e", job_name="j", instance="a", outcome="succeeded"}', values: '0+0x19 1+0x19 2+0x281'}
      - {series: 'scheduled_job_runs_total{table="t", name="e", job_name="j", instance="a", outcome="failed"}', values: '0+0x59 1+0x19 2+0x240'}
      - {series: 'scheduled_job_runs_total{table="t", name="e", job_name="j", instance="b", outcome="succeeded"}', values: '0+0x19 1+0x19 2+0x19 3+0x19 4+0x19 5+0x19 6+0x19 7+0x19 8+0x19 9+0x19 10+0x19 11+0x19 12+0x19 13+0x19 14+0x19 15+0x19'}
      - {series: 'scheduled_job_missed_total{table="t", name="e", job_name="j", instance="b", reason="late"}', values: '0+0x235 1+0x85'}
      - {series: 'scheduled_job_missed_total{table="t", name="e", job_name="j", instance="b", reason="overlap"}', values: '0+0x321'}
      - {series: 'scheduled_job_missed_total{table="t", name="e", job_name="j", instance="b", reason="paused"}', values: '0+0x100 50+0x220'}
      - {series: 'scheduled_job_store_failures_total{table="t", name="e", job_name="j", instance="a", kind="access_denied"}', values: '0+0x30 1+0x290'}
      - {series: 'scheduled_job_store_failures_total{table="t", name="e", job_name="j", instance="a", kind="malformed_record"}', values: '0+0x321'}
    alert_rule_test:
      - {eval_time: 10m, alertname: LeaderElectionNoLeader}
      - {eval_time: 10m, alertname: LeaderElectionNotReported}
      - {eval_time: 10m, alertname: LeaderElectionTwoLeaders}
      - {eval_time: 10m, alertname: LeaderElectionMarginLow}
      - {eval_time: 10m, alertname: LeaderElectionRenewFailing}
      - {eval_time: 10m, alertname: LeaderElectionFlapping}
      - {eval_time: 10m, alertname: LeaderElectionShortTerms}
      - {eval_time: 10m, alertname: LeaderElectionWorkFailing}
      - {eval_time: 10m, alertname: LeaderElectionCallbackFailing}
      - {eval_time: 10m, alertname: LeaderElectionUnresponsive}
      - {eval_time: 10m, alertname: LeaderElectionReleaseNotConfirmed}
      - {eval_time: 10m, alertname: LeaderElectionTokenRegressed}
      - {eval_time: 10m, alertname: LeaderElectionStoreErrors}
      - {eval_time: 10m, alertname: LeaderElectionRefused}
      - {eval_time: 10m, alertname: LeaderElectionCredentials}
      - {eval_time: 10m, alertname: LeaderElectionRecordUnusable}
      - {eval_time: 10m, alertname: LeaderElectionPausedForLong}
      - {eval_time: 10m, alertname: LeaderElectionEventsDropped}
      - {eval_time: 10m, alertname: LocksLost}
      - {eval_time: 10m, alertname: ScheduledJobLate}
      - {eval_time: 10m, alertname: ScheduledJobFailing}
      - {eval_time: 10m, alertname: ScheduledJobMissed}
      - {eval_time: 10m, alertname: ScheduledJobRecordUnusable}
      - {eval_time: 15m30s, alertname: LeaderElectionNoLeader}
      - {eval_time: 15m30s, alertname: LeaderElectionNotReported}
      - {eval_time: 15m30s, alertname: LeaderElectionTwoLeaders}
      - {eval_time: 15m30s, alertname: LeaderElectionMarginLow}
      - {eval_time: 15m30s, alertname: LeaderElectionRenewFailing}
      - {eval_time: 15m30s, alertname: LeaderElectionFlapping}
      - {eval_time: 15m30s, alertname: LeaderElectionShortTerms}
      - {eval_time: 15m30s, alertname: LeaderElectionWorkFailing}
      - {eval_time: 15m30s, alertname: LeaderElectionCallbackFailing}
      - {eval_time: 15m30s, alertname: LeaderElectionUnresponsive}
      - {eval_time: 15m30s, alertname: LeaderElectionReleaseNotConfirmed}
      - {eval_time: 15m30s, alertname: LeaderElectionTokenRegressed}
      - {eval_time: 15m30s, alertname: LeaderElectionStoreErrors}
      - {eval_time: 15m30s, alertname: LeaderElectionRefused}
      - {eval_time: 15m30s, alertname: LeaderElectionRecordUnusable}
      - {eval_time: 15m30s, alertname: LeaderElectionPausedForLong}
      - {eval_time: 15m30s, alertname: LeaderElectionEventsDropped}
      - {eval_time: 15m30s, alertname: LocksLost}
      - {eval_time: 15m30s, alertname: ScheduledJobLate}
      - {eval_time: 15m30s, alertname: ScheduledJobFailing}
      - {eval_time: 15m30s, alertname: ScheduledJobMissed}
      - {eval_time: 15m30s, alertname: ScheduledJobRecordUnusable}
      - {eval_time: 20m15s, alertname: LeaderElectionNoLeader}
      - {eval_time: 20m15s, alertname: LeaderElectionNotReported}
      - {eval_time: 20m15s, alertname: LeaderElectionTwoLeaders}
      - {eval_time: 20m15s, alertname: LeaderElectionMarginLow}
      - {eval_time: 20m15s, alertname: LeaderElectionRenewFailing}
      - {eval_time: 20m15s, alertname: LeaderElectionFlapping}
      - {eval_time: 20m15s, alertname: LeaderElectionShortTerms}
      - {eval_time: 20m15s, alertname: LeaderElectionWorkFailing}
      - {eval_time: 20m15s, alertname: LeaderElectionCallbackFailing}
      - {eval_time: 20m15s, alertname: LeaderElectionUnresponsive}
      - {eval_time: 20m15s, alertname: LeaderElectionReleaseNotConfirmed}
      - {eval_time: 20m15s, alertname: LeaderElectionTokenRegressed}
      - {eval_time: 20m15s, alertname: LeaderElectionStoreErrors}
      - {eval_time: 20m15s, alertname: LeaderElectionRefused}
      - {eval_time: 20m15s, alertname: LeaderElectionRecordUnusable}
      - {eval_time: 20m15s, alertname: LeaderElectionPausedForLong}
      - {eval_time: 20m15s, alertname: LeaderElectionEventsDropped}
      - {eval_time: 20m15s, alertname: LocksLost}
      - {eval_time: 20m15s, alertname: ScheduledJobLate}
      - {eval_time: 20m15s, alertname: ScheduledJobFailing}
      - {eval_time: 20m15s, alertname: ScheduledJobMissed}
      - {eval_time: 20m15s, alertname: ScheduledJobRecordUnusable}
      - {eval_time: 25m15s, alertname: LeaderElectionNoLeader}
      - {eval_time: 25m15s, alertname: LeaderElectionNotReported}
      - {eval_time: 25m15s, alertname: LeaderElectionTwoLeaders}
      - {eval_time: 25m15s, alertname: LeaderElectionMarginLow}
      - {eval_time: 25m15s, alertname: LeaderElectionRenewFailing}
      - {eval_time: 25m15s, alertname: LeaderElectionFlapping}
      - {eval_time: 25m15s, alertname: LeaderElectionShortTerms}
      - {eval_time: 25m15s, alertname: LeaderElectionWorkFailing}
      - {eval_time: 25m15s, alertname: LeaderElectionCallbackFailing}
      - {eval_time: 25m15s, alertname: LeaderElectionUnresponsive}
      - {eval_time: 25m15s, alertname: LeaderElectionReleaseNotConfirmed}
      - {eval_time: 25m15s, alertname: LeaderElectionTokenRegressed}
      - {eval_time: 25m15s, alertname: LeaderElectionStoreErrors}
      - {eval_time: 25m15s, alertname: LeaderElectionRefused}
      - {eval_time: 25m15s, alertname: LeaderElectionRecordUnusable}
      - {eval_time: 25m15s, alertname: LeaderElectionPausedForLong}
      - {eval_time: 25m15s, alertname: LeaderElectionEventsDropped}
      - {eval_time: 25m15s, alertname: LocksLost}
      - {eval_time: 25m15s, alertname: ScheduledJobLate}
      - {eval_time: 25m15s, alertname: ScheduledJobFailing}
      - {eval_time: 25m15s, alertname: ScheduledJobMissed}
      - {eval_time: 25m15s, alertname: ScheduledJobRecordUnusable}
      - {eval_time: 41m, alertname: LeaderElectionNoLeader}
      - {eval_time: 41m, alertname: LeaderElectionNotReported}
      - {eval_time: 41m, alertname: LeaderElectionTwoLeaders}
      - {eval_time: 41m, alertname: LeaderElectionMarginLow}
      - {eval_time: 41m, alertname: LeaderElectionRenewFailing}
      - {eval_time: 41m, alertname: LeaderElectionFlapping}
      - {eval_time: 41m, alertname: LeaderElectionShortTerms}
      - {eval_time: 41m, alertname: LeaderElectionWorkFailing}
      - {eval_time: 41m, alertname: LeaderElectionCallbackFailing}
      - {eval_time: 41m, alertname: LeaderElectionUnresponsive}
      - {eval_time: 41m, alertname: LeaderElectionReleaseNotConfirmed}
      - {eval_time: 41m, alertname: LeaderElectionTokenRegressed}
      - {eval_time: 41m, alertname: LeaderElectionStoreErrors}
      - {eval_time: 41m, alertname: LeaderElectionRefused}
      - {eval_time: 41m, alertname: LeaderElectionRecordUnusable}
      - {eval_time: 41m, alertname: LeaderElectionPausedForLong}
      - {eval_time: 41m, alertname: LeaderElectionEventsDropped}
      - {eval_time: 41m, alertname: LocksLost}
      - {eval_time: 41m, alertname: ScheduledJobLate}
      - {eval_time: 41m, alertname: ScheduledJobFailing}
      - {eval_time: 41m, alertname: ScheduledJobMissed}
      - {eval_time: 41m, alertname: ScheduledJobRecordUnusable}
      - {eval_time: 70m, alertname: LeaderElectionNoLeader}
      - {eval_time: 70m, alertname: LeaderElectionNotReported}
      - {eval_time: 70m, alertname: LeaderElectionTwoLeaders}
      - {eval_time: 70m, alertname: LeaderElectionMarginLow}
      - {eval_time: 70m, alertname: LeaderElectionRenewFailing}
      - {eval_time: 70m, alertname: LeaderElectionFlapping}
      - {eval_time: 70m, alertname: LeaderElectionShortTerms}
      - {eval_time: 70m, alertname: LeaderElectionWorkFailing}
      - {eval_time: 70m, alertname: LeaderElectionCallbackFailing}
      - {eval_time: 70m, alertname: LeaderElectionUnresponsive}
      - {eval_time: 70m, alertname: LeaderElectionReleaseNotConfirmed}
      - {eval_time: 70m, alertname: LeaderElectionTokenRegressed}
      - {eval_time: 70m, alertname: LeaderElectionStoreErrors}
      - {eval_time: 70m, alertname: LeaderElectionRefused}
      - {eval_time: 70m, alertname: LeaderElectionRecordUnusable}
      - {eval_time: 70m, alertname: LeaderElectionPausedForLong}
      - {eval_time: 70m, alertname: LeaderElectionEventsDropped}
      - {eval_time: 70m, alertname: LocksLost}
      - {eval_time: 70m, alertname: ScheduledJobLate}
      - {eval_time: 70m, alertname: ScheduledJobFailing}
      - {eval_time: 70m, alertname: ScheduledJobMissed}
      - {eval_time: 70m, alertname: ScheduledJobRecordUnusable}
  # Two candidates, and neither leads.
  - interval: 15s
    input_series:
      - {series: 'leader_election_master_status{table="t", name="e", instance="a"}', values: '1+0x4 0+0x40'}
      - {series: 'leader_election_master_status{table="t", name="e", instance="b"}', values: '0+0x44'}
    alert_rule_test:
      - {eval_time: 4m45s, alertname: LeaderElectionNoLeader}
      - eval_time: 5m15s
        alertname: LeaderElectionNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, table: t, name: e}
            exp_annotations:
              summary: "e has no lasting leader."
              runbook_url: docs/runbook.md#leaderelectionnoleader
      - {eval_time: 5m15s, alertname: LeaderElectionTwoLeaders}
      - {eval_time: 5m15s, alertname: LeaderElectionNotReported}
  # All processes are down.
  - interval: 15s
    input_series:
      - {series: 'leader_election_master_status{table="t", name="e", instance="a"}', values: '1+0x4 stale'}
    alert_rule_test:
      - {eval_time: 5m, alertname: LeaderElectionNotReported}
      - eval_time: 7m
        alertname: LeaderElectionNotReported
        exp_alerts:
          - exp_labels: {severity: critical, table: t, name: e}
            exp_annotations:
              summary: "No process reports e."
              runbook_url: docs/runbook.md#leaderelectionnotreported
  # Prometheus scrapes no process that has an election.
  - interval: 15s
    input_series:
      - {series: 'up{job="billing"}', values: '0+0x40'}
    alert_rule_test:
      - eval_time: 7m
        alertname: LeaderElectionNotReported
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "No process reports any election."
              runbook_url: docs/runbook.md#leaderelectionnotreported
  # Two processes lead for longer than a handoff takes. Another election has one leader.
  - interval: 15s
    input_series:
      - {series: 'leader_election_master_status{table="t", name="e", instance="a"}', values: '1+0x40'}
      - {series: 'leader_election_master_status{table="t", name="e", instance="b"}', values: '0+0x3 1+0x37'}
      - {series: 'leader_election_master_status{table="t", name="other", instance="b"}', values: '1+0x40'}
    alert_rule_test:
      - {eval_time: 1m45s, alertname: LeaderElectionTwoLeaders}
      - eval_time: 3m
        alertname: LeaderElectionTwoLeaders
        exp_alerts:
          - exp_labels: {severity: critical, table: t, name: e}
            exp_annotations:
              summary: "2 processes report that they lead e."
              runbook_url: docs/runbook.md#leaderelectiontwoleaders
      - {eval_time: 3m, alertname: LeaderElectionNoLeader}
  # Every heartbeat succeeds with less than half a second of validity left.
  - interval: 15s
    input_series:
      - {series: 'leader_election_renewal_margin_seconds_bucket{table="t", name="e", instance="a", le="0.5"}', values: '0+6x60'}
      - {series: 'leader_election_renewal_margin_seconds_bucket{table="t", name="e", instance="a", le="1"}', values: '0+6x60'}
      - {series: 'leader_election_renewal_margin_seconds_bucket{table="t", name="e", instance="a", le="+Inf"}', values: '0+6x60'}
    alert_rule_test:
      - {eval_time: 4m, alertname: LeaderElectionMarginLow}
      - eval_time: 8m
        alertname: LeaderElectionMarginLow
        exp_alerts:
          - exp_labels: {severity: warning, table: t, name: e}
            exp_annotations:
              summary: "e is renewed with only 50ms of validity left."
              runbook_url: docs/runbook.md#leaderelectionmarginlow
  # One heartbeat in four fails.
  - interval: 15s
    input_series:
      - {series: 'leader_election_renew_failures_total{table="t", name="e", instance="a", kind="unavailable"}', values: '0+1x60'}
      - {series: 'leader_election_renew_duration_seconds_count{table="t", name="e", instance="a"}', values: '0+3x60'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="unavailable"}', values: '0+1x60'}
    alert_rule_test:
      - {eval_time: 4m, alertname: LeaderElectionRenewFailing}
      - eval_time: 8m
        alertname: LeaderElectionRenewFailing
        exp_alerts:
          - exp_labels: {severity: warning, table: t, name: e}
            exp_annotations:
              summary: "25% of the heartbeats of e fail."
              runbook_url: docs/runbook.md#leaderelectionrenewfailing
      - {eval_time: 8m, alertname: LeaderElectionStoreErrors}
  # A callback fails once.
  - interval: 15s
    input_series:
      - {series: 'leader_election_callback_failures_total{table="t", name="e", instance="a", callback="on_demoted"}', values: '0+0x20 1+0x60'}
      - {series: 'leader_election_callback_failures_total{table="t", name="e", instance="a", callback="on_elected"}', values: '0+0x80'}
    alert_rule_test:
      - {eval_time: 5m, alertname: LeaderElectionCallbackFailing}
      - eval_time: 8m
        alertname: LeaderElectionCallbackFailing
        exp_alerts:
          - exp_labels: {severity: warning, table: t, name: e, callback: on_demoted}
            exp_annotations:
              summary: "on_demoted of e failed."
              runbook_url: docs/runbook.md#leaderelectioncallbackfailing
  # The runtime of one of two processes hangs.
  - interval: 15s
    input_series:
      - {series: 'leader_election_watchdog_age_seconds{table="t", name="e", instance="a"}', values: '1+0x10 1+15x40'}
      - {series: 'leader_election_watchdog_age_seconds{table="t", name="e", instance="b"}', values: '1+0x50'}
    alert_rule_test:
      - {eval_time: 3m, alertname: LeaderElectionUnresponsive}
      - eval_time: 6m
        alertname: LeaderElectionUnresponsive
        exp_alerts:
          - exp_labels: {severity: critical, table: t, name: e, instance: a}
            exp_annotations:
              summary: "The runtime of a, a candidate of e, makes no progress."
              runbook_url: docs/runbook.md#leaderelectionunresponsive
  # One of two releases is not confirmed.
  - interval: 15s
    input_series:
      - {series: 'leader_election_release_total{table="t", name="e", instance="a", outcome="unknown"}', values: '0+0x20 1+0x60'}
      - {series: 'leader_election_release_total{table="t", name="e", instance="a", outcome="expired"}', values: '0+0x80'}
      - {series: 'leader_election_release_total{table="t", name="e", instance="a", outcome="released"}', values: '0+0x10 1+0x70'}
    alert_rule_test:
      - {eval_time: 5m, alertname: LeaderElectionReleaseNotConfirmed}
      - eval_time: 8m
        alertname: LeaderElectionReleaseNotConfirmed
        exp_alerts:
          - exp_labels: {severity: warning, table: t, name: e, outcome: unknown}
            exp_annotations:
              summary: "A leader of e ended without a confirmed release (unknown)."
              runbook_url: docs/runbook.md#leaderelectionreleasenotconfirmed
  # The table was restored from a backup.
  - interval: 15s
    input_series:
      - {series: 'leader_election_token_regressions_total{table="t", name="e", instance="a"}', values: '0+0x20 1+0x60'}
      - {series: 'leader_election_token_regressions_total{table="t", name="e", instance="b"}', values: '0+0x20 1+0x60'}
    alert_rule_test:
      - {eval_time: 5m, alertname: LeaderElectionTokenRegressed}
      - eval_time: 8m
        alertname: LeaderElectionTokenRegressed
        exp_alerts:
          - exp_labels: {severity: critical, table: t, name: e}
            exp_annotations:
              summary: "The fencing token of e has decreased."
              runbook_url: docs/runbook.md#leaderelectiontokenregressed
  # The table is throttled.
  - interval: 15s
    input_series:
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="throttled"}', values: '0+3x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="unavailable"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="access_denied"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="credentials"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="table_missing"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="table_not_ready"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="table_incompatible"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="invalid_input"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="malformed_record"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="newer_format"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="fencing_unavailable"}', values: '0+0x80'}
    alert_rule_test:
      - {eval_time: 4m, alertname: LeaderElectionStoreErrors}
      - eval_time: 8m
        alertname: LeaderElectionStoreErrors
        exp_alerts:
          - exp_labels: {severity: warning, table: t, name: e, kind: throttled}
            exp_annotations:
              summary: "Requests of e fail: throttled."
              runbook_url: docs/runbook.md#leaderelectionstoreerrors
      - {eval_time: 8m, alertname: LeaderElectionRefused}
      - {eval_time: 8m, alertname: LeaderElectionRecordUnusable}
  # A policy was changed.
  - interval: 15s
    input_series:
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="throttled"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="unavailable"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="access_denied"}', values: '0+0x20 1+1x60'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="credentials"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="table_missing"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="table_not_ready"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="table_incompatible"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="invalid_input"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="malformed_record"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="newer_format"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="fencing_unavailable"}', values: '0+0x80'}
    alert_rule_test:
      - {eval_time: 6m, alertname: LeaderElectionRefused}
      - eval_time: 9m
        alertname: LeaderElectionRefused
        exp_alerts:
          - exp_labels: {severity: warning, table: t, name: e, kind: access_denied}
            exp_annotations:
              summary: "DynamoDB refuses the requests of e: access_denied."
              runbook_url: docs/runbook.md#leaderelectionrefused
      - {eval_time: 9m, alertname: LeaderElectionCredentials}
      - {eval_time: 9m, alertname: LeaderElectionStoreErrors}
      - {eval_time: 9m, alertname: LeaderElectionRecordUnusable}
  # The credentials provider fails.
  - interval: 15s
    input_series:
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="throttled"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="unavailable"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="access_denied"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="credentials"}', values: '0+0x20 1+1x60'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="table_missing"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="table_not_ready"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="table_incompatible"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="invalid_input"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="malformed_record"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="newer_format"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="fencing_unavailable"}', values: '0+0x80'}
    alert_rule_test:
      - {eval_time: 6m, alertname: LeaderElectionCredentials}
      - eval_time: 9m
        alertname: LeaderElectionCredentials
        exp_alerts:
          - exp_labels: {severity: warning, table: t, name: e}
            exp_annotations:
              summary: "A process has no valid credentials for the requests of e."
              runbook_url: docs/runbook.md#leaderelectioncredentials
      - {eval_time: 9m, alertname: LeaderElectionRefused}
      - {eval_time: 9m, alertname: LeaderElectionStoreErrors}
      - {eval_time: 9m, alertname: LeaderElectionRecordUnusable}
  # The record is damaged.
  - interval: 15s
    input_series:
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="throttled"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="unavailable"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="access_denied"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="credentials"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="table_missing"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="table_not_ready"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="table_incompatible"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="invalid_input"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="malformed_record"}', values: '0+0x20 1+1x60'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="newer_format"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{table="t", name="e", instance="a", kind="fencing_unavailable"}', values: '0+0x80'}
    alert_rule_test:
      - {eval_time: 6m, alertname: LeaderElectionRecordUnusable}
      - eval_time: 9m
        alertname: LeaderElectionRecordUnusable
        exp_alerts:
          - exp_labels: {severity: critical, table: t, name: e, kind: malformed_record}
            exp_annotations:
              summary: "The record of e cannot be used: malformed_record."
              runbook_url: docs/runbook.md#leaderelectionrecordunusable
      - {eval_time: 9m, alertname: LeaderElectionStoreErrors}
      - {eval_time: 9m, alertname: LeaderElectionRefused}
  # A subscriber is too slow.
  - interval: 15s
    input_series:
      - {series: 'leader_election_events_dropped_total{table="t", instance="a"}', values: '0+0x20 90+0x60'}
      - {series: 'leader_election_events_dropped_total{table="t", instance="b"}', values: '0+0x80'}
    alert_rule_test:
      - {eval_time: 5m, alertname: LeaderElectionEventsDropped}
      - eval_time: 8m
        alertname: LeaderElectionEventsDropped
        exp_alerts:
          - exp_labels: {severity: warning, table: t, instance: a}
            exp_annotations:
              summary: "Metrics and log of a are incomplete: its recorder or subscriber is too slow."
              runbook_url: docs/runbook.md#leaderelectioneventsdropped
  # One lock expires, the others are released.
  - interval: 15s
    input_series:
      - {series: 'dynamodb_locks_ended_total{table="t", instance="a", reason="deadline"}', values: '0+0x20 1+0x60'}
      - {series: 'dynamodb_locks_ended_total{table="t", instance="a", reason="resigned"}', values: '0+1x80'}
    alert_rule_test:
      - {eval_time: 5m, alertname: LocksLost}
      - eval_time: 8m
        alertname: LocksLost
        exp_alerts:
          - exp_labels: {severity: warning, table: t, instance: a, reason: deadline}
            exp_annotations:
              summary: "a lost locks: deadline."
              runbook_url: docs/runbook.md#lockslost
  # One run fails. Another job works again since the last handoff.
  - interval: 15s
    input_series:
      - {series: 'leader_election_master_status{table="t", name="e", instance="a"}', values: '0+0x80'}
      - {series: 'leader_election_master_status{table="t", name="e", instance="b"}', values: '1+0x80'}
      - {series: 'scheduled_job_consecutive_failures{table="t", name="e", job_name="broken", instance="b"}', values: '0+0x20 1+0x60'}
      - {series: 'scheduled_job_consecutive_failures{table="t", name="e", job_name="repaired", instance="a"}', values: '9+0x80'}
      - {series: 'scheduled_job_consecutive_failures{table="t", name="e", job_name="repaired", instance="b"}', values: '0+0x80'}
    alert_rule_test:
      - {eval_time: 10m, alertname: ScheduledJobFailing}
      - eval_time: 11m
        alertname: ScheduledJobFailing
        exp_alerts:
          - exp_labels: {severity: warning, table: t, name: e, job_name: broken}
            exp_annotations:
              summary: "The last 1 runs of broken of e have not succeeded."
              runbook_url: docs/runbook.md#scheduledjobfailing
  # The record of `damaged` is read again and again. Requests for the other one fail once, or are throttled.
  - interval: 15s
    input_series:
      - {series: 'scheduled_job_store_failures_total{table="t", name="e", job_name="damaged", instance="a", kind="malformed_record"}', values: '0+0x20 15+15x60'}
      - {series: 'scheduled_job_store_failures_total{table="t", name="e", job_name="intact", instance="a", kind="access_denied"}', values: '0+0x20 1+0x60'}
      - {series: 'scheduled_job_store_failures_total{table="t", name="e", job_name="intact", instance="a", kind="throttled"}', values: '0+1x80'}
    alert_rule_test:
      - {eval_time: 10m, alertname: ScheduledJobRecordUnusable}
      - eval_time: 11m
        alertname: ScheduledJobRecordUnusable
        exp_alerts:
          - exp_labels: {severity: critical, table: t, name: e, job_name: damaged, kind: malformed_record}
            exp_annotations:
              summary: "damaged of e cannot run, because its record cannot be used: malformed_record."
              runbook_url: docs/runbook.md#scheduledjobrecordunusable
  # All members of `e` are full. Those of `calm` need half a minute after a start.
  - interval: 15s
    input_series:
      - {series: 'leader_election_shards_unowned{table="t", name="e", instance="a"}', values: '0+0x19 3+0x60'}
      - {series: 'leader_election_shards_unowned{table="t", name="calm", instance="a"}', values: '16 16 0+0x80'}
    alert_rule_test:
      - {eval_time: 6m, alertname: ShardsUnowned}
      - eval_time: 8m
        alertname: ShardsUnowned
        exp_alerts:
          - exp_labels: {severity: critical, table: t, name: e}
            exp_annotations:
              summary: "3 shards of e have no owner."
              runbook_url: docs/runbook.md#shardsunowned
  # The last member of `e` dies, and another process can't join.
  - interval: 15s
    input_series:
      - {series: 'leader_election_shard_members{table="t", name="e", instance="a"}', values: '1+0x19 stale'}
      - {series: 'leader_election_shard_members{table="t", name="e", instance="b"}', values: '0+0x80'}
      - {series: 'leader_election_shard_members{table="t", name="calm", instance="a"}', values: '16+0x80'}
    alert_rule_test:
      - {eval_time: 8m45s, alertname: ShardsWithoutMembers}
      - eval_time: 9m30s
        alertname: ShardsWithoutMembers
        exp_alerts:
          - exp_labels: {severity: critical, table: t, name: e}
            exp_annotations:
              summary: "No process reports that it is a member of e."
              runbook_url: docs/runbook.md#shardswithoutmembers
  # A shard of `e` fails again and again, one of `calm` once.
  - interval: 15s
    input_series:
      - {series: 'leader_election_shard_failures_total{table="t", name="e", instance="a"}', values: '0+1x80'}
      - {series: 'leader_election_shard_failures_total{table="t", name="calm", instance="a"}', values: '0 1+0x80'}
    alert_rule_test:
      - {eval_time: 9m, alertname: ShardsFailing}
      - eval_time: 12m
        alertname: ShardsFailing
        exp_alerts:
          - exp_labels: {severity: warning, table: t, name: e}
            exp_annotations:
              summary: "The work of shards of e keeps failing."
              runbook_url: docs/runbook.md#shardsfailing
  # The trouble of `e` lasts, and that of `calm` is over after two minutes.
  - interval: 15s
    input_series:
      - {series: 'leader_election_shards_stalled{table="t", name="e", instance="a"}', values: '1+0x80'}
      - {series: 'leader_election_shards_stalled{table="t", name="calm", instance="a"}', values: '1+0x8 0+0x72'}
    alert_rule_test:
      - {eval_time: 3m45s, alertname: ShardsStalled}
      - eval_time: 7m
        alertname: ShardsStalled
        exp_alerts:
          - exp_labels: {severity: critical, table: t, name: e}
            exp_annotations:
              summary: "Shards of e get no work done."
              runbook_url: docs/runbook.md#shardsstalled
  # The trouble of `e` lasts, and that of `calm` is over after two minutes.
  - interval: 15s
    input_series:
      - {series: 'leader_election_shard_crash_loop{table="t", name="e", instance="a"}', values: '1+0x80'}
      - {series: 'leader_election_shard_crash_loop{table="t", name="calm", instance="a"}', values: '1+0x8 0+0x72'}
    alert_rule_test:
      - {eval_time: 4m, alertname: ShardMembersCrash}
      - eval_time: 7m
        alertname: ShardMembersCrash
        exp_alerts:
          - exp_labels: {severity: warning, table: t, name: e}
            exp_annotations:
              summary: "Members of e keep crashing."
              runbook_url: docs/runbook.md#shardmemberscrash
  # The trouble of `e` lasts, and that of `calm` is over after two minutes.
  - interval: 15s
    input_series:
      - {series: 'leader_election_shard_member_limited{table="t", name="e", instance="a"}', values: '1+0x80'}
      - {series: 'leader_election_shard_member_limited{table="t", name="calm", instance="a"}', values: '1+0x8 0+0x72'}
    alert_rule_test:
      - {eval_time: 9m, alertname: ShardMemberLimited}
      - eval_time: 12m
        alertname: ShardMemberLimited
        exp_alerts:
          - exp_labels: {severity: warning, table: t, name: e}
            exp_annotations:
              summary: "Work keeps failing on a member of e."
              runbook_url: docs/runbook.md#shardmemberlimited
  # The processes of `e` die before they get a shard, and every fourth scrape finds one. `calm` has a member that stands
  # by, and `empty` has no shards yet.
  - interval: 15s
    input_series:
      - {series: 'leader_election_shards{table="t", name="e", instance="a"}', values: '4 stale _ _ 4 stale _ _ 4 stale _ _ 4 stale'}
      - {series: 'leader_election_shards_owned{table="t", name="e", instance="a"}', values: '0 stale _ _ 0 stale _ _ 0 stale _ _ 0 stale'}
      - {series: 'leader_election_shards{table="t", name="calm", instance="a"}', values: '4+0x20'}
      - {series: 'leader_election_shards_owned{table="t", name="calm", instance="a"}', values: '0 0 4+0x18'}
      - {series: 'leader_election_shards_failing{table="t", name="calm", instance="a"}', values: '0+0x20'}
      - {series: 'leader_election_shards_owned{table="t", name="calm", instance="b"}', values: '0+0x20'}
      - {series: 'leader_election_shards{table="t", name="empty", instance="a"}', values: '0+0x20'}
      - {series: 'leader_election_shards_owned{table="t", name="empty", instance="a"}', values: '0+0x20'}
    alert_rule_test:
      - {eval_time: 1m, alertname: ShardsNotRunning}
      - eval_time: 4m
        alertname: ShardsNotRunning
        exp_alerts:
          - exp_labels: {severity: critical, table: t, name: e}
            exp_annotations:
              summary: "No process keeps a shard of e running."
              runbook_url: docs/runbook.md#shardsnotrunning
  # The map of `e` is damaged. One request of `calm` fails.
  - interval: 15s
    input_series:
      - {series: 'leader_election_shard_map_errors_total{table="t", name="e", instance="a"}', values: '0+5x80'}
      - {series: 'leader_election_shard_map_errors_total{table="t", name="calm", instance="a"}', values: '0 1+0x80'}
    alert_rule_test:
      - {eval_time: 4m, alertname: ShardMapUnusable}
      - eval_time: 7m
        alertname: ShardMapUnusable
        exp_alerts:
          - exp_labels: {severity: warning, table: t, name: e}
            exp_annotations:
              summary: "Members of e cannot read or write their map."
              runbook_url: docs/runbook.md#shardmapunusable
  - name: throttled writes cost the lead, and the first page says so
    interval: 15s
    input_series:
      - {series: 'leader_election_master_status{table="t", name="e\"", instance="a"}', values: '1x8 0x20'}
      - {series: 'leader_election_store_failures_total{table="t", name="e\"", instance="a", kind="throttled"}', values: '0x8 1+1x20'}
      - {series: 'leader_election_store_failures_total{table="t", name="e\"", instance="a", kind="unavailable"}', values: '0x29'}
    alert_rule_test:
      - eval_time: 6m15s
        alertname: LeaderElectionNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, table: t, name: 'e"'}
            exp_annotations:
              summary: 'e" has no lasting leader. Requests fail: throttled.'
              runbook_url: docs/runbook.md#leaderelectionnoleader
      - eval_time: 3m15s
        alertname: LeaderElectionStoreErrors
        exp_alerts:
          - exp_labels: {severity: warning, table: t, name: 'e"', kind: throttled}
            exp_annotations:
              summary: 'Requests of e" fail: throttled.'
              runbook_url: docs/runbook.md#leaderelectionstoreerrors
  - name: a job fails each minute, a frequent one for two minutes, and a nightly one twice
    interval: 1m
    input_series:
      - {series: 'leader_election_master_status{table="t", name="e", instance="a"}', values: '1x20'}
      - {series: 'scheduled_job_consecutive_failures{table="t", name="e", job_name="broken", instance="a"}', values: '0+1x20'}
      - {series: 'scheduled_job_consecutive_failures{table="t", name="e", job_name="frequent", instance="a"}', values: '0 0 60 120 0x16'}
      - {series: 'scheduled_job_consecutive_failures{table="t", name="e", job_name="nightly", instance="a"}', values: '2x20'}
    alert_rule_test:
      - {eval_time: 3m45s, alertname: ScheduledJobKeepsFailing}
      - eval_time: 4m
        alertname: ScheduledJobKeepsFailing
        exp_alerts:
          - exp_labels: {severity: critical, table: t, name: e, job_name: broken}
            exp_annotations:
              summary: "broken of e fails in one run after another."
              runbook_url: docs/runbook.md#scheduledjobkeepsfailing
  - name: the runtimes of a leader and of its standby hang
    interval: 1m
    input_series:
      - {series: 'leader_election_master_status{table="t", name="e", instance="a"}', values: '1x5'}
      - {series: 'leader_election_master_status{table="t", name="e", instance="b"}', values: '0x5'}
      - {series: 'leader_election_draining{table="t", name="e", instance="a"}', values: '0x5'}
      - {series: 'leader_election_draining{table="t", name="e", instance="b"}', values: '0x5'}
      - {series: 'leader_election_watchdog_age_seconds{table="t", name="e", instance="a"}', values: '0+60x5'}
      - {series: 'leader_election_watchdog_age_seconds{table="t", name="e", instance="b"}', values: '0+60x5'}
    alert_rule_test:
      - eval_time: 4m
        alertname: LeaderElectionUnresponsive
        exp_alerts:
          - exp_labels: {severity: critical, table: t, name: e, instance: a}
            exp_annotations:
              summary: "The runtime of a, a candidate of e, makes no progress."
              runbook_url: docs/runbook.md#leaderelectionunresponsive
          - exp_labels: {severity: warning, table: t, name: e, instance: b}
            exp_annotations:
              summary: "The runtime of b, a standby of e, makes no progress."
              runbook_url: docs/runbook.md#leaderelectionunresponsive
  - name: a member dies while the map is unusable; in another group only a paused shard does not run
    interval: 1m
    input_series:
      - {series: 'leader_election_shards{table="t", name="e", instance="a"}', values: '3x10'}
      - {series: 'leader_election_shard_members{table="t", name="e", instance="a"}', values: '2x10'}
      - {series: 'leader_election_shards_owned{table="t", name="e", instance="a"}', values: '1x10'}
      - {series: 'leader_election_shards_owned{table="t", name="e", instance="b"}', values: '2x4 stale'}
      - {series: 'leader_election_operator_paused_ratio{table="t", name="e", instance="a"}', values: '0x10'}
      - {series: 'leader_election_shard_map_errors_total{table="t", name="e", instance="a"}', values: '0+9x10'}
      - {series: 'leader_election_shards{table="t", name="calm", instance="a"}', values: '3x10'}
      - {series: 'leader_election_shard_members{table="t", name="calm", instance="a"}', values: '1x10'}
      - {series: 'leader_election_shards_owned{table="t", name="calm", instance="a"}', values: '2x10'}
      - {series: 'leader_election_operator_paused_ratio{table="t", name="calm", instance="a"}', values: '0.3333333333x10'}
      - {series: 'leader_election_shard_map_errors_total{table="t", name="calm", instance="a"}', values: '0+9x10'}
    alert_rule_test:
      - {eval_time: 6m, alertname: ShardsUnowned}
      - eval_time: 8m
        alertname: ShardsUnowned
        exp_alerts:
          - exp_labels: {severity: critical, table: t, name: e}
            exp_annotations:
              summary: "2 shards of e have no owner. Requests fail."
              runbook_url: docs/runbook.md#shardsunowned
  - name: one member can't read the map, and so reports no pause, while the other member confirms the pause
    interval: 1m
    input_series:
      - {series: 'leader_election_shards{table="t", name="e", instance="blind"}', values: '4x10'}
      - {series: 'leader_election_shard_members{table="t", name="e", instance="blind"}', values: '2x10'}
      - {series: 'leader_election_shards_owned{table="t", name="e", instance="blind"}', values: '1x10'}
      - {series: 'leader_election_operator_paused_ratio{table="t", name="e", instance="blind"}', values: '0x10'}
      - {series: 'leader_election_shard_map_errors_total{table="t", name="e", instance="blind"}', values: '0+9x10'}
      - {series: 'leader_election_shards{table="t", name="e", instance="reads"}', values: '4x10'}
      - {series: 'leader_election_shard_members{table="t", name="e", instance="reads"}', values: '2x10'}
      - {series: 'leader_election_shards_owned{table="t", name="e", instance="reads"}', values: '1x10'}
      - {series: 'leader_election_operator_paused_ratio{table="t", name="e", instance="reads"}', values: '0.5x10'}
    alert_rule_test:
      - {eval_time: 8m, alertname: ShardsUnowned}
  - name: a paused election does not excuse a group of the same name, nor a paused group an election
    interval: 1m
    input_series:
      - {series: 'leader_election_master_status{table="t", name="e", instance="election"}', values: '0x10'}
      - {series: 'leader_election_operator_paused_ratio{table="t", name="e", instance="election"}', values: '1x10'}
      - {series: 'leader_election_shards{table="t", name="e", instance="group"}', values: '4x10'}
      - {series: 'leader_election_master_status{table="t", name="g", instance="election"}', values: '0x10'}
      - {series: 'leader_election_operator_paused_ratio{table="t", name="g", instance="group"}', values: '1x10'}
      - {series: 'leader_election_shards{table="t", name="g", instance="group"}', values: '4x10'}
    promql_expr_test:
      - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="ShardsNotRunning", name="e"}', value: 1}
          - {labels: '{alertname="LeaderElectionNoLeader", name="g"}', value: 1}
  - name: a leader misses its scrapes for three and a half minutes, and a page for another one ends after a sound term
    interval: 15s
    input_series:
      - {series: 'leader_election_master_status{table="t", name="unseen", instance="a"}', values: '1x20 stale _x13 1x40'}
      - {series: 'leader_election_fencing_token{table="t", name="unseen", instance="a"}', values: '7x20 stale _x13 7x40'}
      - {series: 'leader_election_master_status{table="t", name="back", instance="a"}', values: '1x20 0x19 1x34'}
      - {series: 'leader_election_fencing_token{table="t", name="back", instance="a"}', values: '7x40 8x34'}
    promql_expr_test:
      - expr: count by (name) (count_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 15m
        exp_samples: [{labels: '{name="back"}', value: 1}]
      - expr: count by (name) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples: [{labels: '{name="back"}', value: 1}]
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 11m15s}
  - name: the only replica's work returns after half a second, and scrapes see none of its terms
    interval: 30s
    input_series:
      - {series: 'leader_election_master_status{table="t", name="e", instance="a"}', values: '0x24'}
      - {series: 'leader_election_fencing_token{table="t", name="e", instance="a"}', values: '1+6x24'}
      - {series: 'leader_election_terms_ended_total{table="t", name="e", instance="a", reason="work_ended"}', values: '1+6x24'}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 12m}
  - name: the replicas of a paused crontab are down for 105 s, while its job is overdue
    interval: 15s
    input_series:
      - {series: 'leader_election_master_status{table="t", name="e", instance="a"}', values: '1 0x30 stale _x6 0x10'}
      - {series: 'leader_election_operator_paused_ratio{table="t", name="e", instance="a"}', values: '0 1x30 stale _x6 1x10'}
      - {series: 'scheduled_job_next_run_timestamp_seconds{table="t", name="e", job_name="j", instance="a"}', values: '60x31 stale'}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 12m}
  - name: a leader hands off, and nobody takes over
    interval: 30s
    input_series:
      - {series: 'leader_election_master_status{table="t", name="e", instance="a"}', values: '1x4 0x12'}
      - {series: 'leader_election_fencing_token{table="t", name="e", instance="a"}', values: '7x17'}
      - {series: 'leader_election_terms_ended_total{table="t", name="e", instance="a", reason="handed_off"}', values: '0x4 1x12'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples: [{labels: '{alertname="LeaderElectionNoLeader"}', value: 1}]
  # The series of `old` end without a staleness marker.
  - name: a leader and a new member are replaced while Prometheus is down for 20 s
    interval: 10s
    input_series:
      - {series: 'leader_election_master_status{table="t", name="e", instance="old"}', values: '1x12'}
      - {series: 'leader_election_master_status{table="t", name="e", instance="new"}', values: '_x14 1x36'}
      - {series: 'leader_election_shards_unowned{table="t", name="group", instance="old"}', values: '0x11 4'}
      - {series: 'leader_election_shards_unowned{table="t", name="group", instance="new"}', values: '_x14 0x36'}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 8m}
  - name: two leaders page without a gap, even if they are scraped only once a minute
    interval: 1m
    input_series:
      - {series: 'leader_election_master_status{table="t", name="e", instance="a"}', values: '1x4'}
      - {series: 'leader_election_master_status{table="t", name="e", instance="b"}', values: '1x4'}
    promql_expr_test:
      - expr: sum by (alertname) (count_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 4m
        exp_samples: [{labels: '{alertname="LeaderElectionTwoLeaders"}', value: 13}]
  - name: clients with election_labels(false) lead in one table, and not in another
    interval: 1m
    input_series:
      - {series: 'leader_election_master_status{table="led", instance="a"}', values: '1x6'}
      - {series: 'leader_election_master_status{table="idle", instance="a"}', values: '0x6'}
    promql_expr_test:
      - expr: count by (alertname, table) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{alertname="LeaderElectionNoLeader", table="idle"}', value: 1}]
  - name: an election without a leader pages with its own cause, beside others of its name that lead, are paused or fail
    interval: 1m
    input_series:
      - {series: 'leader_election_master_status{namespace="production", table="t", name="e", instance="a"}', values: '0x5'}
      - {series: 'leader_election_paused{namespace="production", table="t", name="e", instance="a"}', values: '1x5'}
      - {series: 'leader_election_master_status{table="t", name="e", instance="a"}', values: '0x5'}
      - {series: 'leader_election_master_status{namespace="staging", table="t", name="e", instance="a"}', values: '1x5'}
      - {series: 'leader_election_terms_ended_total{namespace="staging", table="t", name="e", instance="a", reason="work_failed"}', values: '0 1x4'}
      - {series: 'leader_election_master_status{namespace="production", table="led", name="e", instance="a"}', values: '1x5'}
      - {series: 'leader_election_store_failures_total{namespace="production", table="led", name="e", instance="a", kind="throttled"}', values: '0+1x5'}
      - {series: 'leader_election_master_status{namespace="production", table="paused", name="e", instance="a"}', values: '0x5'}
      - {series: 'leader_election_operator_paused_ratio{namespace="production", table="paused", name="e", instance="a"}', values: '1x5'}
    alert_rule_test:
      - {eval_time: 5m, alertname: LeaderElectionTwoLeaders}
      - eval_time: 5m
        alertname: LeaderElectionNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, namespace: production, table: t, name: e}
            exp_annotations:
              summary: "e has no lasting leader. A candidate is paused, or its --check fails."
              runbook_url: docs/runbook.md#leaderelectionnoleader
          - exp_labels: {severity: critical, table: t, name: e}
            exp_annotations:
              summary: "e has no lasting leader."
              runbook_url: docs/runbook.md#leaderelectionnoleader
