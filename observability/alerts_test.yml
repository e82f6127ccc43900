# Tests of alerts.yml: promtool test rules alerts_test.yml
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
      - {series: 'leader_election_master_status{name="e", instance="a"}', values: '1+0x80 0+0x240'}
      - {series: 'leader_election_master_status{name="e", instance="b"}', values: '0+0x79 1+0x80 0+0x2 1+0x157'}
      - {series: 'leader_election_renewal_margin_seconds_bucket{name="e", instance="a", le="1"}', values: '0+0x321'}
      - {series: 'leader_election_renewal_margin_seconds_bucket{name="e", instance="a", le="6"}', values: '0+4x321'}
      - {series: 'leader_election_renewal_margin_seconds_bucket{name="e", instance="a", le="+Inf"}', values: '0+4x321'}
      - {series: 'leader_election_renew_duration_seconds_count{name="e", instance="a"}', values: '0+6x321'}
      - {series: 'leader_election_renew_failures_total{name="e", instance="a", kind="unavailable"}', values: '0+0x100 1+0x221'}
      - {series: 'leader_election_transitions_total{name="e", instance="a", to="leader"}', values: '1+0x321'}
      - {series: 'leader_election_transitions_total{name="e", instance="b", to="leader"}', values: '0+0x79 1+0x84 2+0x156'}
      - {series: 'leader_election_term_duration_seconds_bucket{name="e", instance="a", le="60"}', values: '0+0x80 1+0x240'}
      - {series: 'leader_election_term_duration_seconds_bucket{name="e", instance="a", le="3600"}', values: '0+0x80 2+0x240'}
      - {series: 'leader_election_term_duration_seconds_bucket{name="e", instance="a", le="+Inf"}', values: '0+0x80 2+0x240'}
      - {series: 'leader_election_term_duration_seconds_count{name="e", instance="a"}', values: '0+0x80 2+0x240'}
      - {series: 'leader_election_terms_ended_total{name="e", instance="a", reason="work_failed"}', values: '0+0x90 1+0x60 2+0x169'}
      - {series: 'leader_election_terms_ended_total{name="e", instance="a", reason="shut_down"}', values: '0+0x80 1+0x240'}
      - {series: 'leader_election_callback_failures_total{name="e", instance="a", callback="on_demoted"}', values: '0+0x321'}
      - {series: 'leader_election_watchdog_age_seconds{name="e", instance="a"}', values: '1+0x60 40+0x2 1+0x257'}
      - {series: 'leader_election_release_total{name="e", instance="a", outcome="released"}', values: '0+0x80 1+0x240'}
      - {series: 'leader_election_release_total{name="e", instance="a", outcome="unknown"}', values: '0+0x321'}
      - {series: 'leader_election_release_total{name="e", instance="a", outcome="expired"}', values: '0+0x321'}
      - {series: 'leader_election_token_regressions_total{name="e", instance="a"}', values: '0+0x321'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="throttled"}', values: '0+0x100 2+0x221'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="unavailable"}', values: '0+0x100 2+0x221'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="access_denied"}', values: '0+0x321'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="credentials"}', values: '0+0x321'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="table_missing"}', values: '0+0x321'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="table_not_ready"}', values: '0+0x321'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="table_incompatible"}', values: '0+0x321'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="invalid_input"}', values: '0+0x321'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="malformed_record"}', values: '0+0x321'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="newer_format"}', values: '0+0x321'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="fencing_unavailable"}', values: '0+0x321'}
      - {series: 'leader_election_paused{name="e", instance="b"}', values: '0+0x20 1+0x200 0+0x100'}
      - {series: 'leader_election_events_dropped_total{instance="a"}', values: '0+0x321'}
      - {series: 'dynamodb_locks_ended_total{instance="a", reason="resigned"}', values: '0+3x321'}
      - {series: 'dynamodb_locks_ended_total{instance="a", reason="deadline"}', values: '0+0x321'}
      - {series: 'scheduled_job_next_run_timestamp_seconds{name="e", job_name="j", instance="a"}', values: '300+0x19 600+0x19 900+0x19 1200+0x19 1500+0x240'}
      - {series: 'scheduled_job_next_run_timestamp_seconds{name="e", job_name="j", instance="b"}', values: '0+0x79 1500+0x19 1800+0x19 2100+0x19 2400+0x19 2700+0x19 3000+0x19 3300+0x19 3600+0x19 3900+0x19 4200+0x19 4500+0x19 4800+0x19'}
      - {series: 'scheduled_job_consecutive_failures{name="e", job_name="j", instance="a"}', values: '0+0x69 1+0x9 2+0x240'}
      - {series: 'scheduled_job_consecutive_failures{name="e", job_name="j", instance="b"}', values: '0+0x79 2+0x5 0+0x234'}
      - {series: 'scheduled_job_runs_total{name="e", job_name="j", instance="a", outcome="succeeded"}', values: '0+0x19 1+0x19 2+0x281'}
      - {series: 'scheduled_job_runs_total{name="e", job_name="j", instance="a", outcome="failed"}', values: '0+0x59 1+0x19 2+0x240'}
      - {series: 'scheduled_job_runs_total{name="e", job_name="j", instance="b", outcome="succeeded"}', values: '0+0x19 1+0x19 2+0x19 3+0x19 4+0x19 5+0x19 6+0x19 7+0x19 8+0x19 9+0x19 10+0x19 11+0x19 12+0x19 13+0x19 14+0x19 15+0x19'}
      - {series: 'scheduled_job_missed_total{name="e", job_name="j", instance="b", reason="late"}', values: '0+0x235 1+0x85'}
      - {series: 'scheduled_job_missed_total{name="e", job_name="j", instance="b", reason="overlap"}', values: '0+0x321'}
      - {series: 'scheduled_job_missed_total{name="e", job_name="j", instance="b", reason="paused"}', values: '0+0x100 50+0x220'}
      - {series: 'scheduled_job_store_failures_total{name="e", job_name="j", instance="a", kind="access_denied"}', values: '0+0x30 1+0x290'}
      - {series: 'scheduled_job_store_failures_total{name="e", job_name="j", instance="a", kind="malformed_record"}', values: '0+0x321'}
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
      - {series: 'leader_election_master_status{name="e", instance="a"}', values: '1+0x4 0+0x40'}
      - {series: 'leader_election_master_status{name="e", instance="b"}', values: '0+0x44'}
    alert_rule_test:
      - {eval_time: 2m, alertname: LeaderElectionNoLeader}
      - eval_time: 2m30s
        alertname: LeaderElectionNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, name: e}
            exp_annotations:
              summary: "e has no lasting leader."
              runbook_url: docs/runbook.md#leaderelectionnoleader
      - {eval_time: 2m30s, alertname: LeaderElectionTwoLeaders}
      - {eval_time: 2m30s, alertname: LeaderElectionNotReported}
  # All processes are down.
  - interval: 15s
    input_series:
      - {series: 'leader_election_master_status{name="e", instance="a"}', values: '1+0x4 stale'}
    alert_rule_test:
      - {eval_time: 5m, alertname: LeaderElectionNotReported}
      - eval_time: 7m
        alertname: LeaderElectionNotReported
        exp_alerts:
          - exp_labels: {severity: critical, name: e}
            exp_annotations:
              summary: "No process reports e."
              runbook_url: docs/runbook.md#leaderelectionnotreported
      - {eval_time: 7m, alertname: LeaderElectionNoLeader}
  # Three services share one Prometheus. All processes of two of them are down, and the third one is healthy.
  - interval: 1m
    input_series:
      - {series: 'leader_election_master_status{name="billing", instance="a"}', values: '1+0x9 stale'}
      - {series: 'leader_election_master_status{name="billing", instance="b"}', values: '0+0x9 stale'}
      - {series: 'leader_election_master_status{name="reports", instance="c"}', values: '1+0x9 stale'}
      - {series: 'leader_election_master_status{name="search", instance="d"}', values: '1x20'}
    alert_rule_test:
      - {eval_time: 10m, alertname: LeaderElectionNotReported}
      - eval_time: 16m
        alertname: LeaderElectionNotReported
        exp_alerts:
          - exp_labels: {severity: critical, name: billing}
            exp_annotations:
              summary: "No process reports billing."
              runbook_url: docs/runbook.md#leaderelectionnotreported
          - exp_labels: {severity: critical, name: reports}
            exp_annotations:
              summary: "No process reports reports."
              runbook_url: docs/runbook.md#leaderelectionnotreported
      - {eval_time: 16m, alertname: LeaderElectionNoLeader}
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
      - {series: 'leader_election_master_status{name="e", instance="a"}', values: '1+0x40'}
      - {series: 'leader_election_master_status{name="e", instance="b"}', values: '0+0x3 1+0x37'}
      - {series: 'leader_election_master_status{name="other", instance="b"}', values: '1+0x40'}
    alert_rule_test:
      - {eval_time: 1m45s, alertname: LeaderElectionTwoLeaders}
      - eval_time: 3m
        alertname: LeaderElectionTwoLeaders
        exp_alerts:
          - exp_labels: {severity: critical, name: e}
            exp_annotations:
              summary: "2 processes report that they lead e."
              runbook_url: docs/runbook.md#leaderelectiontwoleaders
      - {eval_time: 3m, alertname: LeaderElectionNoLeader}
  # Every heartbeat succeeds with less than half a second of validity left.
  - interval: 15s
    input_series:
      - {series: 'leader_election_renewal_margin_seconds_bucket{name="e", instance="a", le="0.5"}', values: '0+6x60'}
      - {series: 'leader_election_renewal_margin_seconds_bucket{name="e", instance="a", le="1"}', values: '0+6x60'}
      - {series: 'leader_election_renewal_margin_seconds_bucket{name="e", instance="a", le="+Inf"}', values: '0+6x60'}
    alert_rule_test:
      - {eval_time: 4m, alertname: LeaderElectionMarginLow}
      - eval_time: 8m
        alertname: LeaderElectionMarginLow
        exp_alerts:
          - exp_labels: {severity: warning, name: e}
            exp_annotations:
              summary: "e is renewed with only 50ms of validity left."
              runbook_url: docs/runbook.md#leaderelectionmarginlow
  # One heartbeat in four fails.
  - interval: 15s
    input_series:
      - {series: 'leader_election_renew_failures_total{name="e", instance="a", kind="unavailable"}', values: '0+1x60'}
      - {series: 'leader_election_renew_duration_seconds_count{name="e", instance="a"}', values: '0+3x60'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="unavailable"}', values: '0+1x60'}
    alert_rule_test:
      - {eval_time: 4m, alertname: LeaderElectionRenewFailing}
      - eval_time: 8m
        alertname: LeaderElectionRenewFailing
        exp_alerts:
          - exp_labels: {severity: warning, name: e}
            exp_annotations:
              summary: "25% of the heartbeats of e fail."
              runbook_url: docs/runbook.md#leaderelectionrenewfailing
      - {eval_time: 8m, alertname: LeaderElectionStoreErrors}
  # Two processes lead alternately, each with a new term every two minutes. Terms last longer than a minute.
  - interval: 15s
    input_series:
      - {series: 'leader_election_transitions_total{name="e", instance="a", to="leader"}', values: '0+0x7 1+0x7 2+0x7 3+0x7 4+0x7 5+0x7 6+0x7 7+0x7 8+0x7 9+0x7 10+0x7 11+0x7 12+0x7 13+0x7 14+0x7 15+0x7 16+0x7 17+0x7 18+0x7 19+0x7'}
      - {series: 'leader_election_transitions_total{name="e", instance="b", to="leader"}', values: '0+0x7 1+0x7 2+0x7 3+0x7 4+0x7 5+0x7 6+0x7 7+0x7 8+0x7 9+0x7 10+0x7 11+0x7 12+0x7 13+0x7 14+0x7 15+0x7 16+0x7 17+0x7 18+0x7 19+0x7'}
      - {series: 'leader_election_term_duration_seconds_bucket{name="e", instance="a", le="60"}', values: '0+0x160'}
      - {series: 'leader_election_term_duration_seconds_bucket{name="e", instance="a", le="300"}', values: '0+0x7 1+0x7 2+0x7 3+0x7 4+0x7 5+0x7 6+0x7 7+0x7 8+0x7 9+0x7 10+0x7 11+0x7 12+0x7 13+0x7 14+0x7 15+0x7 16+0x7 17+0x7 18+0x7 19+0x7'}
      - {series: 'leader_election_term_duration_seconds_bucket{name="e", instance="a", le="+Inf"}', values: '0+0x7 1+0x7 2+0x7 3+0x7 4+0x7 5+0x7 6+0x7 7+0x7 8+0x7 9+0x7 10+0x7 11+0x7 12+0x7 13+0x7 14+0x7 15+0x7 16+0x7 17+0x7 18+0x7 19+0x7'}
      - {series: 'leader_election_term_duration_seconds_count{name="e", instance="a"}', values: '0+0x7 1+0x7 2+0x7 3+0x7 4+0x7 5+0x7 6+0x7 7+0x7 8+0x7 9+0x7 10+0x7 11+0x7 12+0x7 13+0x7 14+0x7 15+0x7 16+0x7 17+0x7 18+0x7 19+0x7'}
    alert_rule_test:
      - eval_time: 30m
        alertname: LeaderElectionFlapping
        exp_alerts:
          - exp_labels: {severity: warning, name: e}
            exp_annotations:
              summary: "e has changed leaders 16 times in 15 minutes."
              runbook_url: docs/runbook.md#leaderelectionflapping
      - {eval_time: 30m, alertname: LeaderElectionShortTerms}
      - {eval_time: 30m, alertname: LeaderElectionWorkFailing}
  # Four terms in half an hour, each shorter than half a minute.
  - interval: 15s
    input_series:
      - {series: 'leader_election_term_duration_seconds_bucket{name="e", instance="a", le="30"}', values: '0+0x30 1+0x25 2+0x25 3+0x20 4+0x60'}
      - {series: 'leader_election_term_duration_seconds_bucket{name="e", instance="a", le="60"}', values: '0+0x30 1+0x25 2+0x25 3+0x20 4+0x60'}
      - {series: 'leader_election_term_duration_seconds_bucket{name="e", instance="a", le="+Inf"}', values: '0+0x30 1+0x25 2+0x25 3+0x20 4+0x60'}
      - {series: 'leader_election_term_duration_seconds_count{name="e", instance="a"}', values: '0+0x30 1+0x25 2+0x25 3+0x20 4+0x60'}
      - {series: 'leader_election_transitions_total{name="e", instance="a", to="leader"}', values: '0+0x30 1+0x25 2+0x25 3+0x20 4+0x60'}
    alert_rule_test:
      - eval_time: 30m
        alertname: LeaderElectionShortTerms
        exp_alerts:
          - exp_labels: {severity: warning, name: e}
            exp_annotations:
              summary: "Half of the terms of e are shorter than 15s."
              runbook_url: docs/runbook.md#leaderelectionshortterms
      - {eval_time: 30m, alertname: LeaderElectionFlapping}
  # The work fails every three minutes.
  - interval: 15s
    input_series:
      - {series: 'leader_election_terms_ended_total{name="e", instance="a", reason="work_failed"}', values: '0+0x11 1+0x11 2+0x11 3+0x11 4+0x11 5+0x11 6+0x11 7+0x11 8+0x11 9+0x11'}
    alert_rule_test:
      - eval_time: 20m
        alertname: LeaderElectionWorkFailing
        exp_alerts:
          - exp_labels: {severity: warning, name: e}
            exp_annotations:
              summary: "The work of e fails repeatedly."
              runbook_url: docs/runbook.md#leaderelectionworkfailing
  # A callback fails once.
  - interval: 15s
    input_series:
      - {series: 'leader_election_callback_failures_total{name="e", instance="a", callback="on_demoted"}', values: '0+0x20 1+0x60'}
      - {series: 'leader_election_callback_failures_total{name="e", instance="a", callback="on_elected"}', values: '0+0x80'}
    alert_rule_test:
      - {eval_time: 5m, alertname: LeaderElectionCallbackFailing}
      - eval_time: 8m
        alertname: LeaderElectionCallbackFailing
        exp_alerts:
          - exp_labels: {severity: warning, name: e, callback: on_demoted}
            exp_annotations:
              summary: "on_demoted of e failed."
              runbook_url: docs/runbook.md#leaderelectioncallbackfailing
  # The runtime of one of two processes hangs.
  - interval: 15s
    input_series:
      - {series: 'leader_election_watchdog_age_seconds{name="e", instance="a"}', values: '1+0x10 1+15x40'}
      - {series: 'leader_election_watchdog_age_seconds{name="e", instance="b"}', values: '1+0x50'}
    alert_rule_test:
      - {eval_time: 3m, alertname: LeaderElectionUnresponsive}
      - eval_time: 6m
        alertname: LeaderElectionUnresponsive
        exp_alerts:
          - exp_labels: {severity: critical, name: e, instance: a}
            exp_annotations:
              summary: "The runtime of a, a candidate of e, makes no progress."
              runbook_url: docs/runbook.md#leaderelectionunresponsive
  # One of two releases is not confirmed.
  - interval: 15s
    input_series:
      - {series: 'leader_election_release_total{name="e", instance="a", outcome="unknown"}', values: '0+0x20 1+0x60'}
      - {series: 'leader_election_release_total{name="e", instance="a", outcome="expired"}', values: '0+0x80'}
      - {series: 'leader_election_release_total{name="e", instance="a", outcome="released"}', values: '0+0x10 1+0x70'}
    alert_rule_test:
      - {eval_time: 5m, alertname: LeaderElectionReleaseNotConfirmed}
      - eval_time: 8m
        alertname: LeaderElectionReleaseNotConfirmed
        exp_alerts:
          - exp_labels: {severity: warning, name: e, outcome: unknown}
            exp_annotations:
              summary: "A leader of e ended without a confirmed release (unknown)."
              runbook_url: docs/runbook.md#leaderelectionreleasenotconfirmed
  # The table was restored from a backup.
  - interval: 15s
    input_series:
      - {series: 'leader_election_token_regressions_total{name="e", instance="a"}', values: '0+0x20 1+0x60'}
      - {series: 'leader_election_token_regressions_total{name="e", instance="b"}', values: '0+0x20 1+0x60'}
    alert_rule_test:
      - {eval_time: 5m, alertname: LeaderElectionTokenRegressed}
      - eval_time: 8m
        alertname: LeaderElectionTokenRegressed
        exp_alerts:
          - exp_labels: {severity: critical, name: e}
            exp_annotations:
              summary: "The fencing token of e has decreased."
              runbook_url: docs/runbook.md#leaderelectiontokenregressed
  # The table is throttled.
  - interval: 15s
    input_series:
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="throttled"}', values: '0+3x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="unavailable"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="access_denied"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="credentials"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="table_missing"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="table_not_ready"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="table_incompatible"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="invalid_input"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="malformed_record"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="newer_format"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="fencing_unavailable"}', values: '0+0x80'}
    alert_rule_test:
      - {eval_time: 4m, alertname: LeaderElectionStoreErrors}
      - eval_time: 8m
        alertname: LeaderElectionStoreErrors
        exp_alerts:
          - exp_labels: {severity: warning, name: e, kind: throttled}
            exp_annotations:
              summary: "Requests of e fail: throttled."
              runbook_url: docs/runbook.md#leaderelectionstoreerrors
      - {eval_time: 8m, alertname: LeaderElectionRefused}
      - {eval_time: 8m, alertname: LeaderElectionRecordUnusable}
  # A policy was changed.
  - interval: 15s
    input_series:
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="throttled"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="unavailable"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="access_denied"}', values: '0+0x20 1+1x60'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="credentials"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="table_missing"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="table_not_ready"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="table_incompatible"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="invalid_input"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="malformed_record"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="newer_format"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="fencing_unavailable"}', values: '0+0x80'}
    alert_rule_test:
      - {eval_time: 6m, alertname: LeaderElectionRefused}
      - eval_time: 9m
        alertname: LeaderElectionRefused
        exp_alerts:
          - exp_labels: {severity: warning, name: e, kind: access_denied}
            exp_annotations:
              summary: "DynamoDB refuses the requests of e: access_denied."
              runbook_url: docs/runbook.md#leaderelectionrefused
      - {eval_time: 9m, alertname: LeaderElectionCredentials}
      - {eval_time: 9m, alertname: LeaderElectionStoreErrors}
      - {eval_time: 9m, alertname: LeaderElectionRecordUnusable}
  # The credentials provider fails.
  - interval: 15s
    input_series:
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="throttled"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="unavailable"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="access_denied"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="credentials"}', values: '0+0x20 1+1x60'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="table_missing"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="table_not_ready"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="table_incompatible"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="invalid_input"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="malformed_record"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="newer_format"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="fencing_unavailable"}', values: '0+0x80'}
    alert_rule_test:
      - {eval_time: 6m, alertname: LeaderElectionCredentials}
      - eval_time: 9m
        alertname: LeaderElectionCredentials
        exp_alerts:
          - exp_labels: {severity: warning, name: e}
            exp_annotations:
              summary: "A process has no valid credentials for the requests of e."
              runbook_url: docs/runbook.md#leaderelectioncredentials
      - {eval_time: 9m, alertname: LeaderElectionRefused}
      - {eval_time: 9m, alertname: LeaderElectionStoreErrors}
      - {eval_time: 9m, alertname: LeaderElectionRecordUnusable}
  # The record is damaged.
  - interval: 15s
    input_series:
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="throttled"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="unavailable"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="access_denied"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="credentials"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="table_missing"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="table_not_ready"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="table_incompatible"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="invalid_input"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="malformed_record"}', values: '0+0x20 1+1x60'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="newer_format"}', values: '0+0x80'}
      - {series: 'leader_election_store_failures_total{name="e", instance="a", kind="fencing_unavailable"}', values: '0+0x80'}
    alert_rule_test:
      - {eval_time: 6m, alertname: LeaderElectionRecordUnusable}
      - eval_time: 9m
        alertname: LeaderElectionRecordUnusable
        exp_alerts:
          - exp_labels: {severity: critical, name: e, kind: malformed_record}
            exp_annotations:
              summary: "The record of e cannot be used: malformed_record."
              runbook_url: docs/runbook.md#leaderelectionrecordunusable
      - {eval_time: 9m, alertname: LeaderElectionStoreErrors}
      - {eval_time: 9m, alertname: LeaderElectionRefused}
  # A process was paused and forgotten.
  - interval: 15s
    input_series:
      - {series: 'leader_election_paused{name="e", instance="a"}', values: '0+0x10 1+0x300'}
      - {series: 'leader_election_paused{name="e", instance="b"}', values: '0+0x310'}
    alert_rule_test:
      - {eval_time: 60m, alertname: LeaderElectionPausedForLong}
      - eval_time: 65m
        alertname: LeaderElectionPausedForLong
        exp_alerts:
          - exp_labels: {severity: warning, name: e, instance: a}
            exp_annotations:
              summary: "a has been paused for an hour in election e."
              runbook_url: docs/runbook.md#leaderelectionpausedforlong
  # A subscriber is too slow.
  - interval: 15s
    input_series:
      - {series: 'leader_election_events_dropped_total{instance="a"}', values: '0+0x20 90+0x60'}
      - {series: 'leader_election_events_dropped_total{instance="b"}', values: '0+0x80'}
    alert_rule_test:
      - {eval_time: 5m, alertname: LeaderElectionEventsDropped}
      - eval_time: 8m
        alertname: LeaderElectionEventsDropped
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "Metrics and log of a are incomplete: its recorder or subscriber is too slow."
              runbook_url: docs/runbook.md#leaderelectioneventsdropped
  # One lock expires, the others are released.
  - interval: 15s
    input_series:
      - {series: 'dynamodb_locks_ended_total{instance="a", reason="deadline"}', values: '0+0x20 1+0x60'}
      - {series: 'dynamodb_locks_ended_total{instance="a", reason="resigned"}', values: '0+1x80'}
    alert_rule_test:
      - {eval_time: 5m, alertname: LocksLost}
      - eval_time: 8m
        alertname: LocksLost
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, reason: deadline}
            exp_annotations:
              summary: "a lost locks: deadline."
              runbook_url: docs/runbook.md#lockslost
  # The leader does not start `stuck`. The process that led `crashed` is gone, and the other one does not lead.
  # An operator has paused `paused` since a handoff, and the leader has a version without `removed`.
  - interval: 15s
    input_series:
      - {series: 'leader_election_master_status{name="one", instance="a"}', values: '1+0x200'}
      - {series: 'scheduled_job_next_run_timestamp_seconds{name="one", job_name="stuck", instance="a"}', values: '600+0x200'}
      - {series: 'scheduled_job_next_run_timestamp_seconds{name="one", job_name="punctual", instance="a"}', values: '3600+0x200'}
      - {series: 'leader_election_master_status{name="two", instance="a"}', values: '1+0x20 stale'}
      - {series: 'leader_election_master_status{name="two", instance="b"}', values: '0+0x200'}
      - {series: 'scheduled_job_next_run_timestamp_seconds{name="two", job_name="crashed", instance="a"}', values: '600+0x20 stale'}
      - {series: 'scheduled_job_next_run_timestamp_seconds{name="two", job_name="crashed", instance="b"}', values: '0+0x200'}
      - {series: 'leader_election_master_status{name="three", instance="a"}', values: '1+0x20 0+0x180'}
      - {series: 'leader_election_master_status{name="three", instance="b"}', values: '0+0x20 1+0x180'}
      - {series: 'scheduled_job_next_run_timestamp_seconds{name="three", job_name="paused", instance="a"}', values: '600+0x200'}
      - {series: 'scheduled_job_next_run_timestamp_seconds{name="three", job_name="paused", instance="b"}', values: '0+0x200'}
      - {series: 'scheduled_job_next_run_timestamp_seconds{name="three", job_name="removed", instance="a"}', values: '600+0x200'}
    alert_rule_test:
      - {eval_time: 15m, alertname: ScheduledJobLate}
      - eval_time: 17m
        alertname: ScheduledJobLate
        exp_alerts:
          - exp_labels: {severity: critical, name: one, job_name: stuck}
            exp_annotations:
              summary: "stuck of one was due 7m 0s ago, and no process has started it."
              runbook_url: docs/runbook.md#scheduledjoblate
          - exp_labels: {severity: critical, name: two, job_name: crashed}
            exp_annotations:
              summary: "crashed of two was due 7m 0s ago, and no process has started it. No process leads."
              runbook_url: docs/runbook.md#scheduledjoblate
  # One run fails. Another job works again since the last handoff.
  - interval: 15s
    input_series:
      - {series: 'leader_election_master_status{name="e", instance="a"}', values: '0+0x80'}
      - {series: 'leader_election_master_status{name="e", instance="b"}', values: '1+0x80'}
      - {series: 'scheduled_job_consecutive_failures{name="e", job_name="broken", instance="b"}', values: '0+0x20 1+0x60'}
      - {series: 'scheduled_job_consecutive_failures{name="e", job_name="repaired", instance="a"}', values: '9+0x80'}
      - {series: 'scheduled_job_consecutive_failures{name="e", job_name="repaired", instance="b"}', values: '0+0x80'}
    alert_rule_test:
      - {eval_time: 10m, alertname: ScheduledJobFailing}
      - eval_time: 11m
        alertname: ScheduledJobFailing
        exp_alerts:
          - exp_labels: {severity: warning, name: e, job_name: broken}
            exp_annotations:
              summary: "The last 1 runs of broken of e have not succeeded."
              runbook_url: docs/runbook.md#scheduledjobfailing
  # A leader drains for more than an hour, and holds a job back. Another job is behind, and a paused one has failed.
  - interval: 1m
    input_series:
      - {series: 'leader_election_master_status{name="e", instance="a"}', values: '1 0+0x70'}
      - {series: 'leader_election_draining{name="e", instance="a"}', values: '0 1+0x70'}
      - {series: 'scheduled_job_next_run_timestamp_seconds{name="e", job_name="daily", instance="a"}', values: '120+0x70'}
      - {series: 'scheduled_job_behind{name="e", job_name="slow", instance="a"}', values: '0+0x9 1+0x60'}
      - {series: 'scheduled_job_consecutive_failures{name="e", job_name="off", instance="a"}', values: '1+0x70'}
      - {series: 'scheduled_job_paused{name="e", job_name="off", instance="a"}', values: '1+0x70'}
    alert_rule_test:
      - {eval_time: 14m, alertname: ScheduledJobBehind}
      - eval_time: 16m
        alertname: ScheduledJobBehind
        exp_alerts:
          - exp_labels: {severity: warning, name: e, job_name: slow}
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
          - exp_labels: {severity: warning, name: e, instance: a}
            exp_annotations:
              summary: "a has been draining for an hour, and no other process can lead e."
              runbook_url: docs/runbook.md#leaderelectiondrainingforlong
  # `nightly` does not run once. `secondly` misses ten occurrences at a handoff. A run of `minutely` takes ten minutes.
  - interval: 15s
    input_series:
      - {series: 'scheduled_job_missed_total{name="e", job_name="nightly", instance="a", reason="late"}', values: '0+0x40 1+0x280'}
      - {series: 'scheduled_job_runs_total{name="e", job_name="nightly", instance="a", outcome="succeeded"}', values: '0+0x320'}
      - {series: 'scheduled_job_missed_total{name="e", job_name="secondly", instance="a", reason="late"}', values: '0+0x40 10+0x280'}
      - {series: 'scheduled_job_runs_total{name="e", job_name="secondly", instance="a", outcome="succeeded"}', values: '0+15x320'}
      - {series: 'scheduled_job_missed_total{name="e", job_name="minutely", instance="a", reason="overlap"}', values: '0+0x40 9+0x280'}
      - {series: 'scheduled_job_missed_total{name="e", job_name="minutely", instance="a", reason="paused"}', values: '0+0x40 600+0x280'}
      - {series: 'scheduled_job_runs_total{name="e", job_name="minutely", instance="a", outcome="succeeded"}', values: '0+0x40 1+0x280'}
    alert_rule_test:
      - {eval_time: 9m, alertname: ScheduledJobMissed}
      - eval_time: 12m
        alertname: ScheduledJobMissed
        exp_alerts:
          - exp_labels: {severity: warning, name: e, job_name: nightly, reason: late}
            exp_annotations:
              summary: "100% of the occurrences of nightly of e were left out: late."
              runbook_url: docs/runbook.md#scheduledjobmissed
          - exp_labels: {severity: warning, name: e, job_name: minutely, reason: overlap}
            exp_annotations:
              summary: "90% of the occurrences of minutely of e were left out: overlap."
              runbook_url: docs/runbook.md#scheduledjobmissed
      - {eval_time: 75m, alertname: ScheduledJobMissed}
  # The record of `damaged` is read again and again. Requests for the other one fail once, or are throttled.
  - interval: 15s
    input_series:
      - {series: 'scheduled_job_store_failures_total{name="e", job_name="damaged", instance="a", kind="malformed_record"}', values: '0+0x20 15+15x60'}
      - {series: 'scheduled_job_store_failures_total{name="e", job_name="intact", instance="a", kind="access_denied"}', values: '0+0x20 1+0x60'}
      - {series: 'scheduled_job_store_failures_total{name="e", job_name="intact", instance="a", kind="throttled"}', values: '0+1x80'}
    alert_rule_test:
      - {eval_time: 10m, alertname: ScheduledJobRecordUnusable}
      - eval_time: 11m
        alertname: ScheduledJobRecordUnusable
        exp_alerts:
          - exp_labels: {severity: critical, name: e, job_name: damaged, kind: malformed_record}
            exp_annotations:
              summary: "damaged of e cannot run, because its record cannot be used: malformed_record."
              runbook_url: docs/runbook.md#scheduledjobrecordunusable
  # All members of `e` are full. Those of `calm` need half a minute after a start.
  - interval: 15s
    input_series:
      - {series: 'leader_election_shards_unowned{name="e", instance="a"}', values: '0+0x19 3+0x60'}
      - {series: 'leader_election_shards_unowned{name="calm", instance="a"}', values: '16 16 0+0x80'}
    alert_rule_test:
      - {eval_time: 6m, alertname: ShardsUnowned}
      - eval_time: 8m
        alertname: ShardsUnowned
        exp_alerts:
          - exp_labels: {severity: critical, name: e}
            exp_annotations:
              summary: "3 shards of e have no owner."
              runbook_url: docs/runbook.md#shardsunowned
  # The last member of `e` dies, and another process can't join.
  - interval: 15s
    input_series:
      - {series: 'leader_election_shard_members{name="e", instance="a"}', values: '1+0x19 stale'}
      - {series: 'leader_election_shard_members{name="e", instance="b"}', values: '0+0x80'}
      - {series: 'leader_election_shard_members{name="calm", instance="a"}', values: '16+0x80'}
    alert_rule_test:
      - {eval_time: 6m, alertname: ShardsWithoutMembers}
      - eval_time: 8m
        alertname: ShardsWithoutMembers
        exp_alerts:
          - exp_labels: {severity: critical, name: e}
            exp_annotations:
              summary: "No process reports that it is a member of e."
              runbook_url: docs/runbook.md#shardswithoutmembers
  # Two shards of `e` never stop. `calm` has a deploy of ten minutes.
  - interval: 15s
    input_series:
      - {series: 'leader_election_shards_imbalance{name="e", instance="a"}', values: '2+0x80'}
      - {series: 'leader_election_shards_imbalance{name="calm", instance="a"}', values: '5+0x40 0+0x40'}
    alert_rule_test:
      - {eval_time: 14m, alertname: ShardsUnbalanced}
      - eval_time: 16m
        alertname: ShardsUnbalanced
        exp_alerts:
          - exp_labels: {severity: warning, name: e}
            exp_annotations:
              summary: "2 shards of e should have moved."
              runbook_url: docs/runbook.md#shardsunbalanced
  # A shard of `e` fails again and again, one of `calm` once.
  - interval: 15s
    input_series:
      - {series: 'leader_election_shard_failures_total{name="e", instance="a"}', values: '0+1x80'}
      - {series: 'leader_election_shard_failures_total{name="calm", instance="a"}', values: '0 1+0x80'}
    alert_rule_test:
      - {eval_time: 9m, alertname: ShardsFailing}
      - eval_time: 12m
        alertname: ShardsFailing
        exp_alerts:
          - exp_labels: {severity: warning, name: e}
            exp_annotations:
              summary: "The work of shards of e keeps failing."
              runbook_url: docs/runbook.md#shardsfailing
  # The trouble of `e` lasts, and that of `calm` is over after two minutes.
  - interval: 15s
    input_series:
      - {series: 'leader_election_shards_stalled{name="e", instance="a"}', values: '1+0x80'}
      - {series: 'leader_election_shards_stalled{name="calm", instance="a"}', values: '1+0x8 0+0x72'}
    alert_rule_test:
      - {eval_time: 3m45s, alertname: ShardsStalled}
      - eval_time: 7m
        alertname: ShardsStalled
        exp_alerts:
          - exp_labels: {severity: critical, name: e}
            exp_annotations:
              summary: "Shards of e get no work done."
              runbook_url: docs/runbook.md#shardsstalled
  # The trouble of `e` lasts, and that of `calm` is over after two minutes.
  - interval: 15s
    input_series:
      - {series: 'leader_election_shard_crash_loop{name="e", instance="a"}', values: '1+0x80'}
      - {series: 'leader_election_shard_crash_loop{name="calm", instance="a"}', values: '1+0x8 0+0x72'}
    alert_rule_test:
      - {eval_time: 4m, alertname: ShardMembersCrash}
      - eval_time: 7m
        alertname: ShardMembersCrash
        exp_alerts:
          - exp_labels: {severity: warning, name: e}
            exp_annotations:
              summary: "Members of e keep crashing."
              runbook_url: docs/runbook.md#shardmemberscrash
  # The trouble of `e` lasts, and that of `calm` is over after two minutes.
  - interval: 15s
    input_series:
      - {series: 'leader_election_shard_member_limited{name="e", instance="a"}', values: '1+0x80'}
      - {series: 'leader_election_shard_member_limited{name="calm", instance="a"}', values: '1+0x8 0+0x72'}
    alert_rule_test:
      - {eval_time: 9m, alertname: ShardMemberLimited}
      - eval_time: 12m
        alertname: ShardMemberLimited
        exp_alerts:
          - exp_labels: {severity: warning, name: e}
            exp_annotations:
              summary: "Work keeps failing on a member of e."
              runbook_url: docs/runbook.md#shardmemberlimited
  # The processes of `e` die before they get a shard, and every fourth scrape finds one. `calm` has a member that stands
  # by, and `empty` has no shards yet.
  - interval: 15s
    input_series:
      - {series: 'leader_election_shards{name="e", instance="a"}', values: '4 stale _ _ 4 stale _ _ 4 stale _ _ 4 stale'}
      - {series: 'leader_election_shards_owned{name="e", instance="a"}', values: '0 stale _ _ 0 stale _ _ 0 stale _ _ 0 stale'}
      - {series: 'leader_election_shards{name="calm", instance="a"}', values: '4+0x20'}
      - {series: 'leader_election_shards_owned{name="calm", instance="a"}', values: '0 0 4+0x18'}
      - {series: 'leader_election_shards_failing{name="calm", instance="a"}', values: '0+0x20'}
      - {series: 'leader_election_shards_owned{name="calm", instance="b"}', values: '0+0x20'}
      - {series: 'leader_election_shards{name="empty", instance="a"}', values: '0+0x20'}
      - {series: 'leader_election_shards_owned{name="empty", instance="a"}', values: '0+0x20'}
    alert_rule_test:
      - {eval_time: 1m, alertname: ShardsNotRunning}
      - eval_time: 4m
        alertname: ShardsNotRunning
        exp_alerts:
          - exp_labels: {severity: critical, name: e}
            exp_annotations:
              summary: "No process keeps a shard of e running."
              runbook_url: docs/runbook.md#shardsnotrunning
  # The map of `e` is damaged. One request of `calm` fails.
  - interval: 15s
    input_series:
      - {series: 'leader_election_shard_map_errors_total{name="e", instance="a"}', values: '0+5x80'}
      - {series: 'leader_election_shard_map_errors_total{name="calm", instance="a"}', values: '0 1+0x80'}
    alert_rule_test:
      - {eval_time: 4m, alertname: ShardMapUnusable}
      - eval_time: 7m
        alertname: ShardMapUnusable
        exp_alerts:
          - exp_labels: {severity: warning, name: e}
            exp_annotations:
              summary: "Members of e cannot read or write their map."
              runbook_url: docs/runbook.md#shardmapunusable
  # `e` has many names, and `calm` the largest map of numbered shards.
  - interval: 15s
    input_series:
      - {series: 'leader_election_shard_map_bytes{name="e", instance="a"}', values: '50000+0x80'}
      - {series: 'leader_election_shard_map_bytes{name="calm", instance="a"}', values: '28000+0x80'}
    alert_rule_test:
      - {eval_time: 14m, alertname: ShardMapLarge}
      - eval_time: 16m
        alertname: ShardMapLarge
        exp_alerts:
          - exp_labels: {severity: warning, name: e}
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
      - {series: 'leader_election_events_dropped_total{instance="a"}', values: '0x60'}
    alert_rule_test:
      - {eval_time: 30m, alertname: LeaderElectionNotReported}
  - name: an election is gone, and other clients go on
    interval: 1m
    input_series:
      - {series: 'leader_election_events_dropped_total{instance="a"}', values: '0x60'}
      - {series: 'leader_election_master_status{name="e", instance="b"}', values: '1x10 stale'}
    alert_rule_test:
      - eval_time: 30m
        alertname: LeaderElectionNotReported
        exp_alerts:
          - exp_labels: {severity: critical, name: e}
            exp_annotations:
              summary: "No process reports e."
              runbook_url: docs/runbook.md#leaderelectionnotreported
  - name: throttled writes cost the lead, and the first page says so
    interval: 15s
    input_series:
      - {series: 'leader_election_master_status{name="e\"", instance="a"}', values: '1x8 0x20'}
      - {series: 'leader_election_store_failures_total{name="e\"", instance="a", kind="throttled"}', values: '0x8 1+1x20'}
      - {series: 'leader_election_store_failures_total{name="e\"", instance="a", kind="unavailable"}', values: '0x29'}
    alert_rule_test:
      - eval_time: 3m15s
        alertname: LeaderElectionNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, name: 'e"'}
            exp_annotations:
              summary: 'e" has no lasting leader. Requests fail: throttled.'
              runbook_url: docs/runbook.md#leaderelectionnoleader
      - eval_time: 3m15s
        alertname: LeaderElectionStoreErrors
        exp_alerts:
          - exp_labels: {severity: warning, name: 'e"', kind: throttled}
            exp_annotations:
              summary: 'Requests of e" fail: throttled.'
              runbook_url: docs/runbook.md#leaderelectionstoreerrors
  - name: each term ends at its max_term of 30 s
    interval: 1m
    input_series:
      - {series: 'leader_election_transitions_total{name="e", to="leader"}', values: '1+2x60'}
      - {series: 'leader_election_terms_ended_total{name="e", reason="max_term"}', values: '0+2x60'}
      - {series: 'leader_election_term_duration_seconds_count{name="e"}', values: '0+2x60'}
      - {series: 'leader_election_term_duration_seconds_bucket{name="e", le="60"}', values: '0+2x60'}
      - {series: 'leader_election_term_duration_seconds_bucket{name="e", le="+Inf"}', values: '0+2x60'}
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
      - {series: 'leader_election_master_status{name="two", instance="a"}', values: '1x60'}
      - {series: 'leader_election_master_status{name="two", instance="b"}', values: '0x20 stale'}
      - {series: 'leader_election_master_status{name="three", instance="a"}', values: '1x60'}
      - {series: 'leader_election_master_status{name="three", instance="b"}', values: '0x60'}
      - {series: 'leader_election_master_status{name="three", instance="c"}', values: '0x20 stale'}
      - {series: 'leader_election_master_status{name="sick", instance="a"}', values: '1x60'}
      - {series: 'leader_election_master_status{name="sick", instance="b"}', values: '0x60'}
      - {series: 'leader_election_paused{name="sick", instance="b"}', values: '0x20 1x39'}
      - {series: 'leader_election_master_status{name="one", instance="a"}', values: '1x11 stale'}
      - {series: 'leader_election_master_status{name="one", instance="b"}', values: '_x4 0x7 1x9 stale'}
      - {series: 'leader_election_master_status{name="one", instance="c"}', values: '_x14 0x7 1x38'}
    alert_rule_test:
      - {eval_time: 30m, alertname: LeaderElectionNoStandby}
      - eval_time: 50m
        alertname: LeaderElectionNoStandby
        exp_alerts:
          - exp_labels: {severity: warning, name: two}
            exp_annotations:
              summary: "two has only one working replica left, and no other could take over."
              runbook_url: docs/runbook.md#leaderelectionnostandby
          - exp_labels: {severity: warning, name: sick}
            exp_annotations:
              summary: "sick has only one working replica left, and no other could take over."
              runbook_url: docs/runbook.md#leaderelectionnostandby
  - name: a job fails each minute, a frequent one for two minutes, and a nightly one twice
    interval: 1m
    input_series:
      - {series: 'leader_election_master_status{name="e", instance="a"}', values: '1x20'}
      - {series: 'scheduled_job_consecutive_failures{name="e", job_name="broken", instance="a"}', values: '0+1x20'}
      - {series: 'scheduled_job_consecutive_failures{name="e", job_name="frequent", instance="a"}', values: '0 0 60 120 0x16'}
      - {series: 'scheduled_job_consecutive_failures{name="e", job_name="nightly", instance="a"}', values: '2x20'}
    alert_rule_test:
      - {eval_time: 3m45s, alertname: ScheduledJobKeepsFailing}
      - eval_time: 4m
        alertname: ScheduledJobKeepsFailing
        exp_alerts:
          - exp_labels: {severity: critical, name: e, job_name: broken}
            exp_annotations:
              summary: "broken of e fails in one run after another."
              runbook_url: docs/runbook.md#scheduledjobkeepsfailing
  - name: the runtimes of a leader and of its standby hang
    interval: 1m
    input_series:
      - {series: 'leader_election_master_status{name="e", instance="a"}', values: '1x5'}
      - {series: 'leader_election_master_status{name="e", instance="b"}', values: '0x5'}
      - {series: 'leader_election_draining{name="e", instance="a"}', values: '0x5'}
      - {series: 'leader_election_draining{name="e", instance="b"}', values: '0x5'}
      - {series: 'leader_election_watchdog_age_seconds{name="e", instance="a"}', values: '0+60x5'}
      - {series: 'leader_election_watchdog_age_seconds{name="e", instance="b"}', values: '0+60x5'}
    alert_rule_test:
      - eval_time: 4m
        alertname: LeaderElectionUnresponsive
        exp_alerts:
          - exp_labels: {severity: critical, name: e, instance: a}
            exp_annotations:
              summary: "The runtime of a, a candidate of e, makes no progress."
              runbook_url: docs/runbook.md#leaderelectionunresponsive
          - exp_labels: {severity: warning, name: e, instance: b}
            exp_annotations:
              summary: "The runtime of b, a standby of e, makes no progress."
              runbook_url: docs/runbook.md#leaderelectionunresponsive
  - name: a member dies while the map is unusable; in another group only a paused shard does not run
    interval: 1m
    input_series:
      - {series: 'leader_election_shards{name="e", instance="a"}', values: '3x10'}
      - {series: 'leader_election_shard_members{name="e", instance="a"}', values: '2x10'}
      - {series: 'leader_election_shards_owned{name="e", instance="a"}', values: '1x10'}
      - {series: 'leader_election_shards_owned{name="e", instance="b"}', values: '2x4 stale'}
      - {series: 'leader_election_operator_paused_ratio{name="e", instance="a"}', values: '0x10'}
      - {series: 'leader_election_shard_map_errors_total{name="e", instance="a"}', values: '0+9x10'}
      - {series: 'leader_election_shards{name="calm", instance="a"}', values: '3x10'}
      - {series: 'leader_election_shard_members{name="calm", instance="a"}', values: '1x10'}
      - {series: 'leader_election_shards_owned{name="calm", instance="a"}', values: '2x10'}
      - {series: 'leader_election_operator_paused_ratio{name="calm", instance="a"}', values: '0.3333333333x10'}
      - {series: 'leader_election_shard_map_errors_total{name="calm", instance="a"}', values: '0+9x10'}
    alert_rule_test:
      - {eval_time: 6m, alertname: ShardsUnowned}
      - eval_time: 8m
        alertname: ShardsUnowned
        exp_alerts:
          - exp_labels: {severity: critical, name: e}
            exp_annotations:
              summary: "2 shards of e have no owner. Requests fail."
              runbook_url: docs/runbook.md#shardsunowned
  - name: a paused election does not excuse a group of the same name, nor a paused group an election
    interval: 1m
    input_series:
      - {series: 'leader_election_master_status{name="e", instance="election"}', values: '0x10'}
      - {series: 'leader_election_operator_paused_ratio{name="e", instance="election"}', values: '1x10'}
      - {series: 'leader_election_shards{name="e", instance="group"}', values: '4x10'}
      - {series: 'leader_election_master_status{name="g", instance="election"}', values: '0x10'}
      - {series: 'leader_election_operator_paused_ratio{name="g", instance="group"}', values: '1x10'}
      - {series: 'leader_election_shards{name="g", instance="group"}', values: '4x10'}
    promql_expr_test:
      - expr: count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="ShardsNotRunning", name="e"}', value: 1}
          - {labels: '{alertname="LeaderElectionNoLeader", name="g"}', value: 1}
  - name: a leader misses its scrapes for three and a half minutes, and a page for another one ends after a sound term
    interval: 15s
    input_series:
      - {series: 'leader_election_master_status{name="unseen", instance="a"}', values: '1x20 stale _x13 1x40'}
      - {series: 'leader_election_fencing_token{name="unseen", instance="a"}', values: '7x20 stale _x13 7x40'}
      - {series: 'leader_election_master_status{name="back", instance="a"}', values: '1x20 0x9 1x44'}
      - {series: 'leader_election_fencing_token{name="back", instance="a"}', values: '7x30 8x44'}
    promql_expr_test:
      - expr: count by (name) (count_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 15m
        exp_samples: [{labels: '{name="back"}', value: 1}]
      - expr: count by (name) (ALERTS{alertstate="firing"})
        eval_time: 8m30s
        exp_samples: [{labels: '{name="back"}', value: 1}]
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 8m45s}
