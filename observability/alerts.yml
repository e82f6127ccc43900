# Prometheus alerts for elections, locks and scheduled jobs. The runbook is docs/runbook.md: set runbook_url to where you publish it.
# Thresholds and `for:` fit the default timing: 10 s lease, 8 s validity, failover after a crash in about 12.5 s at worst.
# With a scrape every 30 s or less, a critical alert fires within five minutes when work stands still and nobody meant it.
groups:
  - name: leader-election
    rules:
      # A leader that crashes soon after its election does not count. A term is sound once it has lasted a minute, which
      # its fencing token shows, or if it has ended without a failure.
      - alert: LeaderElectionNoLeader
        expr: |-
          (
            # No candidate leads.
            sum by (name) (leader_election_master_status) < 1 unless on (name) leader_election_draining > 0

            # For three minutes, no term was sound and the election was not paused. No process has to report now,
            # because in a crash loop none does for most of the time.
            or count by (name) (last_over_time(leader_election_fencing_token[10m] offset 3m))
            unless on (name) count_over_time(count by (name) (
              (leader_election_master_status > 0 or leader_election_draining > 0)
              and leader_election_fencing_token == last_over_time(leader_election_fencing_token[15m] offset 1m)
              or increase(leader_election_terms_ended_total{reason=~"work_ended|resigned|handed_off|max_term"}[1m]) > 0
              or leader_election_operator_paused_ratio >= 1 and leader_election_master_status
            )[3m:15s])

            # The alert keeps firing until a term is sound, so that a crash loop is one page.
            or count by (name) (ALERTS{alertname="LeaderElectionNoLeader", alertstate="firing"})
            and on (name) last_over_time(leader_election_fencing_token[1d])
            unless on (name) (
              (leader_election_master_status > 0 or leader_election_draining > 0)
              and leader_election_fencing_token == last_over_time(leader_election_fencing_token[15m] offset 1m)
              or increase(leader_election_terms_ended_total{reason=~"work_ended|resigned|handed_off|max_term"}[1m]) > 0
            )
          )
          unless on (name) (leader_election_operator_paused_ratio >= 1 and leader_election_master_status)
        for: 1m
        labels:
          severity: critical
        annotations:
          # The first page has the cause, if the metrics know it.
          summary: >-
            {{ $labels.name }} has no lasting leader.
            {{- range printf "sum by (kind) (increase(leader_election_store_failures_total{name=%q}[2m])) > 0" $labels.name | query }}
            Requests fail: {{ .Labels.kind }}.{{ end }}
            {{- if printf "leader_election_paused{name=%q} > 0" $labels.name | query }}
            A candidate is paused, or its --check fails.{{ end }}
            {{- $failed := printf `leader_election_terms_ended_total{name=%q, reason="work_failed"}` $labels.name }}
            {{- if printf "max_over_time(%[1]s[6m]) > 0 unless %[1]s == %[1]s offset 6m" $failed | query }}
            Its work fails.{{ end }}
            {{- $reported := printf "leader_election_master_status{name=%q}" $labels.name }}
            {{- if printf "count_over_time(absent(%[1]s)[5m:15s]) and on () last_over_time(%[1]s[1d] offset 5m)" $reported | query }}
            Its processes restart, or are gone.{{ end }}
          runbook_url: docs/runbook.md#leaderelectionnoleader

      # A process counts once it has run for a minute. The service had a standby if two processes ran together for ten
      # minutes within the last day, which is longer than they overlap in a deploy.
      - alert: LeaderElectionNoStandby
        expr: |-
          count by (name) (
            leader_election_master_status and leader_election_master_status offset 1m unless leader_election_paused > 0
            or leader_election_shard_members > 0 and leader_election_shard_members offset 1m > 0
          ) == 1
          and max_over_time(count by (name) (
            leader_election_master_status and leader_election_master_status offset 10m
            or leader_election_shard_members > 0 and leader_election_shard_members offset 10m > 0
          )[1d:5m]) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.name }} has only one working replica left, and no other could take over."
          runbook_url: docs/runbook.md#leaderelectionnostandby

      - alert: LeaderElectionDrainingForLong
        expr: max by (name, instance) (leader_election_draining) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has been draining for an hour, and no other process can lead {{ $labels.name }}."
          runbook_url: docs/runbook.md#leaderelectiondrainingforlong

      # An election that nobody reports has no series. It is known by its last day.
      # The last line covers a Prometheus that scrapes no client at all. Each client has that counter, also one that only
      # takes locks or runs shards.
      - alert: LeaderElectionNotReported
        expr: >-
          count by (name) (last_over_time(leader_election_master_status[1d]))
          unless count by (name) (leader_election_master_status)
          or absent(last_over_time(leader_election_master_status[1d]))
          unless on () last_over_time(leader_election_events_dropped_total[1d])
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: No process reports {{ with $labels.name }}{{ . }}{{ else }}any election{{ end }}.
          runbook_url: docs/runbook.md#leaderelectionnotreported

      # At a handoff the last sample of the old leader and the first of the new one overlap for up to one scrape interval.
      # `for:` must be longer than that, and no longer than needed.
      - alert: LeaderElectionTwoLeaders
        expr: sum by (name) (leader_election_master_status) > 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} processes report that they lead {{ $labels.name }}."
          runbook_url: docs/runbook.md#leaderelectiontwoleaders

      - alert: LeaderElectionMarginLow
        expr: histogram_quantile(0.1, sum by (name, le) (rate(leader_election_renewal_margin_seconds_bucket[5m]))) < 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.name }} is renewed with only {{ $value | humanizeDuration }} of validity left."
          runbook_url: docs/runbook.md#leaderelectionmarginlow

      - alert: LeaderElectionRenewFailing
        expr: >-
          sum by (name) (rate(leader_election_renew_failures_total[5m]))
          / (sum by (name) (rate(leader_election_renew_failures_total[5m])) + sum by (name) (rate(leader_election_renew_duration_seconds_count[5m])))
          > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the heartbeats of {{ $labels.name }} fail."
          runbook_url: docs/runbook.md#leaderelectionrenewfailing

      # Terms that reach their `max_term` end as the user wants, here and in the next alert.
      - alert: LeaderElectionFlapping
        expr: >-
          sum by (name) (increase(leader_election_transitions_total{to="leader"}[15m])) > 5
          unless sum by (name) (increase(leader_election_transitions_total{to="leader"}[15m]))
          - sum by (name) (increase(leader_election_terms_ended_total{reason="max_term"}[15m])) <= 5
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.name }} has changed leaders {{ $value | humanize }} times in 15 minutes."
          runbook_url: docs/runbook.md#leaderelectionflapping

      - alert: LeaderElectionShortTerms
        expr: >-
          histogram_quantile(0.5, sum by (name, le) (rate(leader_election_term_duration_seconds_bucket[30m]))) < 60
          and sum by (name) (increase(leader_election_term_duration_seconds_count[30m])) >= 3
          unless sum by (name) (increase(leader_election_terms_ended_total{reason="max_term"}[30m]))
          / sum by (name) (increase(leader_election_term_duration_seconds_count[30m])) > 0.5
        labels:
          severity: warning
        annotations:
          summary: Half of the terms of {{ $labels.name }} are shorter than {{ $value | humanizeDuration }}.
          runbook_url: docs/runbook.md#leaderelectionshortterms

      - alert: LeaderElectionWorkFailing
        expr: sum by (name) (increase(leader_election_terms_ended_total{reason="work_failed"}[15m])) > 2
        labels:
          severity: warning
        annotations:
          summary: The work of {{ $labels.name }} fails repeatedly.
          runbook_url: docs/runbook.md#leaderelectionworkfailing

      - alert: LeaderElectionCallbackFailing
        expr: sum by (name, callback) (increase(leader_election_callback_failures_total[15m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.callback }} of {{ $labels.name }} failed."
          runbook_url: docs/runbook.md#leaderelectioncallbackfailing

      # A process that holds the lease keeps all others from working.
      - alert: LeaderElectionUnresponsive
        expr: >-
          max by (name, instance) (leader_election_watchdog_age_seconds) > 30
          unless on (name, instance) leader_election_master_status + leader_election_draining == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The runtime of {{ $labels.instance }}, a candidate of {{ $labels.name }}, makes no progress.
          runbook_url: docs/runbook.md#leaderelectionunresponsive

      - alert: LeaderElectionUnresponsive
        expr: >-
          max by (name, instance) (leader_election_watchdog_age_seconds) > 30
          and on (name, instance) leader_election_master_status + leader_election_draining == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The runtime of {{ $labels.instance }}, a standby of {{ $labels.name }}, makes no progress.
          runbook_url: docs/runbook.md#leaderelectionunresponsive

      - alert: LeaderElectionReleaseNotConfirmed
        expr: sum by (name, outcome) (increase(leader_election_release_total{outcome=~"unknown|expired"}[30m])) > 0
        labels:
          severity: warning
        annotations:
          summary: A leader of {{ $labels.name }} ended without a confirmed release ({{ $labels.outcome }}).
          runbook_url: docs/runbook.md#leaderelectionreleasenotconfirmed

      - alert: LeaderElectionTokenRegressed
        expr: sum by (name) (increase(leader_election_token_regressions_total[1h])) > 0
        labels:
          severity: critical
        annotations:
          summary: The fencing token of {{ $labels.name }} has decreased.
          runbook_url: docs/runbook.md#leaderelectiontokenregressed

      # While a process leads, failures must last for five minutes. Without a leader, this fires with LeaderElectionNoLeader.
      - alert: LeaderElectionStoreErrors
        expr: >-
          sum by (name, kind) (rate(leader_election_store_failures_total{kind=~"throttled|unavailable"}[5m])) > 0.1
          and sum by (name, kind) (rate(leader_election_store_failures_total{kind=~"throttled|unavailable"}[5m] offset 4m)) > 0.1
          or sum by (name, kind) (increase(leader_election_store_failures_total{kind=~"throttled|unavailable"}[2m])) > 0
          and on (name) sum by (name) (leader_election_master_status) < 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Requests of {{ $labels.name }} fail: {{ $labels.kind }}."
          runbook_url: docs/runbook.md#leaderelectionstoreerrors

      # This alert and the next may concern one replica. If no leader is left, LeaderElectionNoLeader pages with the cause.
      - alert: LeaderElectionRefused
        expr: sum by (name, kind) (increase(leader_election_store_failures_total{kind=~"access_denied|table_missing|table_not_ready|table_incompatible|invalid_input"}[5m])) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "DynamoDB refuses the requests of {{ $labels.name }}: {{ $labels.kind }}."
          runbook_url: docs/runbook.md#leaderelectionrefused

      - alert: LeaderElectionCredentials
        expr: sum by (name) (increase(leader_election_store_failures_total{kind="credentials"}[5m])) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: A process has no valid credentials for the requests of {{ $labels.name }}.
          runbook_url: docs/runbook.md#leaderelectioncredentials

      - alert: LeaderElectionRecordUnusable
        expr: sum by (name, kind) (increase(leader_election_store_failures_total{kind=~"malformed_record|newer_format|fencing_unavailable"}[5m])) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The record of {{ $labels.name }} cannot be used: {{ $labels.kind }}."
          runbook_url: docs/runbook.md#leaderelectionrecordunusable

      # The first line is about one process, and the second about an operator's pause, which outlasts the processes.
      - alert: LeaderElectionPausedForLong
        expr: >-
          max by (name, instance) (leader_election_paused) > 0
          or max by (name) (max_over_time(leader_election_operator_paused_ratio[3m])) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ if $labels.instance }}{{ $labels.instance }} has been paused for an hour in election {{ $labels.name }}.
            {{- else }}An operator paused work of {{ $labels.name }} over an hour ago, and has not resumed it.{{ end }}
          runbook_url: docs/runbook.md#leaderelectionpausedforlong

      - alert: LeaderElectionEventsDropped
        expr: sum by (instance) (increase(leader_election_events_dropped_total[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "Metrics and log of {{ $labels.instance }} are incomplete: its recorder or subscriber is too slow."
          runbook_url: docs/runbook.md#leaderelectioneventsdropped

      - alert: LocksLost
        expr: sum by (instance, reason) (increase(dynamodb_locks_ended_total{reason=~"deadline|taken_over|record_gone|token_regressed|released_by_another|keeper_failed|clock_went_back"}[15m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} lost locks: {{ $labels.reason }}."
          runbook_url: docs/runbook.md#lockslost

      # Only `serve --for-clients` has this metric.
      - alert: SidecarClientsFailing
        expr: (sum by (instance, kind) (increase(sidecar_client_failures_total[15m])) or vector(0)) > 2
        labels:
          severity: warning
        annotations:
          summary: "Clients of {{ $labels.instance }} can't do their work: {{ $labels.kind }}."
          runbook_url: docs/runbook.md#sidecarclientsfailing

      # Alerts for jobs have no threshold that depends on the period of a job.
      # The leader knows when a job is due. Without one, the latest report of the last day counts. 0: the job is paused.
      - alert: ScheduledJobLate
        expr: >-
          time() - ((
          max by (name, job_name) (scheduled_job_next_run_timestamp_seconds and on (name, instance) leader_election_master_status == 1)
          or max by (name, job_name) (last_over_time(scheduled_job_next_run_timestamp_seconds[1d]))
          unless on (name) leader_election_master_status == 1
          ) > 0) > 300
          unless on (name) leader_election_draining > 0
          unless on (name) (leader_election_operator_paused_ratio >= 1 and leader_election_master_status)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.job_name }} of {{ $labels.name }} was due {{ $value | humanizeDuration }} ago, and no process has started it.
            {{- if printf "absent(leader_election_master_status{name=%q} > 0)" $labels.name | query }}
            No process leads.{{ end }}
          runbook_url: docs/runbook.md#scheduledjoblate

      - alert: ScheduledJobFailing
        expr: >-
          max by (name, job_name) (scheduled_job_consecutive_failures
          and on (name, instance) (leader_election_master_status == 1 or leader_election_draining == 1)
          unless on (name, job_name, instance) scheduled_job_paused == 1) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The last {{ $value }} runs of {{ $labels.job_name }} of {{ $labels.name }} have not succeeded.
          runbook_url: docs/runbook.md#scheduledjobfailing

      # The last line spares a frequent job during a short failure of something that it needs.
      - alert: ScheduledJobKeepsFailing
        expr: >-
          max by (name, job_name) (scheduled_job_consecutive_failures
          and on (name, instance) (leader_election_master_status == 1 or leader_election_draining == 1)
          unless on (name, job_name, instance) scheduled_job_paused == 1) >= 3
          and on (name, job_name) scheduled_job_consecutive_failures offset 2m > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job_name }} of {{ $labels.name }} fails in one run after another."
          runbook_url: docs/runbook.md#scheduledjobkeepsfailing

      - alert: ScheduledJobBehind
        expr: >-
          max by (name, job_name) (scheduled_job_behind
          and on (name, instance) (leader_election_master_status == 1 or leader_election_draining == 1)
          unless on (name, job_name, instance) scheduled_job_paused == 1) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job_name }} of {{ $labels.name }} has missed an occurrence, and has not succeeded since."
          runbook_url: docs/runbook.md#scheduledjobbehind

      - alert: ScheduledJobMissed
        expr: >-
          sum by (name, job_name, reason) (increase(scheduled_job_missed_total{reason=~"late|overlap"}[1h]))
          / on (name, job_name) group_left ()
          (sum by (name, job_name) (increase(scheduled_job_missed_total{reason=~"late|overlap"}[1h])) + sum by (name, job_name) (increase(scheduled_job_runs_total[1h])))
          > 0.1
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the occurrences of {{ $labels.job_name }} of {{ $labels.name }} were left out: {{ $labels.reason }}."
          runbook_url: docs/runbook.md#scheduledjobmissed

      - alert: ScheduledJobRecordUnusable
        expr: sum by (name, job_name, kind) (increase(scheduled_job_store_failures_total{kind=~"access_denied|credentials|table_missing|table_not_ready|table_incompatible|invalid_input|malformed_record|newer_format"}[3m])) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job_name }} of {{ $labels.name }} cannot run, because its record cannot be used: {{ $labels.kind }}."
          runbook_url: docs/runbook.md#scheduledjobrecordunusable

      # Only `dynamo-elector cron` has this metric.
      - alert: CrontabReloadFailed
        expr: (max by (name, instance) (crontab_reload_failed) or vector(0)) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has refused the new crontab of {{ $labels.name }}, and keeps the old one."
          runbook_url: docs/runbook.md#crontabreloadfailed

      - alert: ShardsUnowned
        expr: |-
          max by (name) (leader_election_shards_unowned) > 0

          # Members that can't use the map don't notice that an owner is gone.
          or round(
            max by (name) (leader_election_shards * (1 - leader_election_operator_paused_ratio) and leader_election_shard_members > 0)
            - sum by (name) (leader_election_shards_owned)
          ) > 0
          and sum by (name) (increase(leader_election_shard_map_errors_total[2m])) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $value }} shards of {{ $labels.name }} have no owner.
            {{- if printf "increase(leader_election_shard_map_errors_total{name=%q}[2m]) > 0" $labels.name | query }}
            Requests fail.{{ end }}
          runbook_url: docs/runbook.md#shardsunowned

      - alert: ShardsWithoutMembers
        expr: |-
          max by (name) (max_over_time(leader_election_shard_members[1h])) unless max by (name) (leader_election_shard_members) > 0

          # The alert keeps firing until a member has lasted a minute, so that a crash loop is one page.
          or count by (name) (ALERTS{alertname="ShardsWithoutMembers", alertstate="firing"})
          and on (name) leader_election_shard_members > 0
          unless on (name) (leader_election_shard_members > 0 and leader_election_shard_members offset 1m > 0)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: >-
            No process reports that it is a member of {{ $labels.name }}.
            {{- if printf "increase(leader_election_shard_map_errors_total{name=%q}[2m]) > 0" $labels.name | query }}
            Requests fail.{{ end }}
          runbook_url: docs/runbook.md#shardswithoutmembers

      # A group is known by its last day, because in a crash loop no process reports for most of the time.
      - alert: ShardsNotRunning
        expr: |-
          max by (name) (max_over_time(leader_election_shards[1d])) > 0

          # For a minute, one process has had a shard whose work has not failed.
          unless on (name) (
            count_over_time((leader_election_shards_owned > leader_election_shards_failing)[75s:15s]) >= 5
            unless on (instance) resets(leader_election_requests_total[1m]) > 0
          )

          # All shards are paused, or have been removed.
          unless on (name) (leader_election_operator_paused_ratio >= 1 and leader_election_shards)
          unless on (name) (leader_election_shards == 0 and leader_election_shard_members > 0)
        for: 4m
        labels:
          severity: critical
        annotations:
          summary: >-
            No process keeps a shard of {{ $labels.name }} running.
            {{- if printf "increase(leader_election_shard_map_errors_total{name=%q}[2m]) > 0" $labels.name | query }}
            Requests fail.{{ end }}
            {{- if printf "max_over_time(leader_election_shards_failing{name=%q}[2m]) > 0" $labels.name | query }}
            Its work fails.{{ end }}
            {{- $reported := printf "leader_election_shards{name=%q}" $labels.name }}
            {{- if printf "count_over_time(absent(%[1]s)[5m:15s]) and on () last_over_time(%[1]s[1d] offset 5m)" $reported | query }}
            Its processes restart, or are gone.{{ end }}
          runbook_url: docs/runbook.md#shardsnotrunning

      - alert: ShardsUnbalanced
        expr: max by (name) (leader_election_shards_imbalance) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} shards of {{ $labels.name }} should have moved."
          runbook_url: docs/runbook.md#shardsunbalanced

      - alert: ShardsFailing
        expr: sum by (name) (increase(leader_election_shard_failures_total[5m])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The work of shards of {{ $labels.name }} keeps failing."
          runbook_url: docs/runbook.md#shardsfailing

      - alert: ShardsStalled
        expr: sum by (name) (max_over_time(leader_election_shards_stalled[1m])) > 0
        for: 4m
        labels:
          severity: critical
        annotations:
          summary: >-
            Shards of {{ $labels.name }} get no work done.
            {{- if printf "increase(leader_election_shard_failures_total{name=%q}[2m]) > 0" $labels.name | query }}
            Their work fails.{{ end }}
            {{- if printf "leader_election_shard_crash_loop{name=%q} > 0" $labels.name | query }}
            Members keep crashing.{{ end }}
          runbook_url: docs/runbook.md#shardsstalled

      # This may concern one member. ShardsNotRunning pages if all members crash, and ShardsStalled for a poison shard.
      - alert: ShardMembersCrash
        expr: max by (name) (max_over_time(leader_election_shard_crash_loop[1m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Members of {{ $labels.name }} keep crashing."
          runbook_url: docs/runbook.md#shardmemberscrash

      - alert: ShardMemberLimited
        expr: max by (name) (max_over_time(leader_election_shard_member_limited[2m])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Work keeps failing on a member of {{ $labels.name }}."
          runbook_url: docs/runbook.md#shardmemberlimited

      # Running shards continue. ShardsUnowned pages if others don't run.
      - alert: ShardMapUnusable
        expr: sum by (name) (increase(leader_election_shard_map_errors_total[2m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Members of {{ $labels.name }} cannot read or write their map."
          runbook_url: docs/runbook.md#shardmapunusable

      - alert: ShardMapLarge
        expr: max by (name) (leader_election_shard_map_bytes) > 45000
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The map of {{ $labels.name }} has {{ $value }} bytes, and is nearly full."
          runbook_url: docs/runbook.md#shardmaplarge
