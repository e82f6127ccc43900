# Prometheus rules for elections, locks, scheduled jobs and shards. Set runbook_url to where you publish docs/runbook.md.
#
# Thresholds and `for:` fit the default timing: 10 s lease, 8 s validity, failover after a crash in about 12.5 s at worst.
# With a scrape every 30 s or less, a critical alert fires within five minutes when work stands still and nobody meant it.
# The alerts for a single job take up to six minutes.
#
# The labels (namespace, table, name) identify an election or a group of shards, and a missing label counts as empty.
# docs/observability.md has the commands that add and remove a label. `table!=""` leaves out the series of other programs,
# such as Kubernetes controllers. Each recording rule stands before its first use, so keep the order, and keep one group.
#
# Some rulers add their own label to recorded series, so a rule combines those with scraped series only through `on` or `by`.
# In vmalert's templates a missing label is nil, which `reReplaceAll` in the summaries turns into an empty string.
#
# A series that ends while Prometheus restarts gets no staleness marker, and seems to live for five more minutes. So a sign of
# health must be fresh: scraped within [65s], or recorded less than 60 s before the latest `…_known`.
groups:
  - name: leader-election
    rules:
      # A process has reported this election within the last day. In a crash loop, none does for most of the time.
      - record: dynamo_elector:election_known
        expr: |-
          group by (namespace, table, name) (last_over_time(leader_election_master_status{table!=""}[1d]))

      # This process leads, or still drains its work after it has led.
      - record: dynamo_elector:lease_holder
        expr: |-
          leader_election_master_status{table!=""} > 0 or leader_election_draining{table!=""} > 0

      # The current term has lasted a minute: its holder had the same fencing token a minute ago. [15m] bridges missed scrapes.
      # A holder always counts if it has no such gauge, because its client merges the series of all its elections.
      - record: dynamo_elector:lasting_leader
        expr: |-
          sum by (namespace, table, name) (
            (leader_election_master_status{table!=""} > 0 or leader_election_draining{table!=""} > 0)
            and last_over_time(leader_election_master_status{table!=""}[65s])
            unless (
              leader_election_fencing_token{table!=""}
              unless leader_election_fencing_token{table!=""} == last_over_time(leader_election_fencing_token{table!=""}[15m] offset 1m)
            )
          ) >= 1

      # Within the last two minutes, the election had a lasting leader, or a term of any length ended without a failure.
      - record: dynamo_elector:sound_term_lately
        expr: |-
          max by (namespace, table, name) (last_over_time(dynamo_elector:lasting_leader[2m]))
          or group by (namespace, table, name) (
            increase(leader_election_terms_ended_total{table!="", reason=~"work_ended|resigned|handed_off|max_term"}[2m]) > 0
          )

      # Within the last two minutes, a candidate has confirmed an operator's pause. Shards have the same gauge, hence the `and`.
      - record: dynamo_elector:election_paused_lately
        expr: |-
          group by (namespace, table, name) (
            max_over_time(leader_election_operator_paused_ratio{table!=""}[2m]) >= 1
            and last_over_time(leader_election_master_status{table!=""}[2m])
          )

      # Four minutes without a sound term or a pause: two of "lately", and two of `for:`. A new election has only the latter two.
      # A leader that crashes within a minute does not end the alert, so a crash loop is one page.
      - alert: LeaderElectionNoLeader
        expr: |-
          dynamo_elector:election_known
          unless timestamp(dynamo_elector:sound_term_lately) > timestamp(dynamo_elector:election_known) - 60
          unless timestamp(dynamo_elector:election_paused_lately) > timestamp(dynamo_elector:election_known) - 60
        for: 2m
        labels:
          severity: critical
        annotations:
          # The first page has the cause, if the metrics know it.
          summary: >-
            {{- $this := printf "namespace=%q, table=%q, name=%q" $labels.namespace $labels.table $labels.name | reReplaceAll "%!q.<nil>." "''" -}}
            {{ $labels.name }} has no lasting leader.
            {{- range printf "sum by (kind) (increase(leader_election_store_failures_total{%s}[2m])) > 0" $this | query }}
            Requests fail: {{ .Labels.kind }}.{{ end }}
            {{- if printf "leader_election_paused{%s} > 0" $this | query }}
            A candidate is paused, or its --check fails.{{ end }}
            {{- /* A term has failed, and the counter is new or has changed within six minutes. */}}
            {{- $failed := printf `leader_election_terms_ended_total{%s, reason="work_failed"}` $this }}
            {{- if printf "max_over_time(%[1]s[6m]) > 0 unless %[1]s == %[1]s offset 6m" $failed | query }}
            Its work fails.{{ end }}
            {{- /* Within five minutes there was a moment without any report, although the election is older. */}}
            {{- $reported := printf "leader_election_master_status{%s}" $this }}
            {{- if printf "count_over_time(absent(%[1]s)[5m:15s]) and on () last_over_time(%[1]s[1d] offset 5m)" $reported | query }}
            Its processes restart, or are gone.{{ end }}
          runbook_url: docs/runbook.md#leaderelectionnoleader

      # No process reports a known election. Or, in the last line, Prometheus has scraped no client at all for a day:
      # each client has that counter, also one that only takes locks or runs shards.
      - alert: LeaderElectionNotReported
        expr: |-
          dynamo_elector:election_known unless on (namespace, table, name) (
            leader_election_master_status{table!=""} and last_over_time(leader_election_master_status{table!=""}[65s])
          )
          or (absent(dynamo_elector:election_known) unless on () last_over_time(leader_election_events_dropped_total{table!=""}[1d]))
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: No process reports {{ with $labels.name }}{{ . }}{{ else }}any election{{ end }}.
          runbook_url: docs/runbook.md#leaderelectionnotreported

      # The first line is about one process, and the second about an operator's pause, which outlasts the processes.
      - alert: LeaderElectionPausedForLong
        expr: |-
          max by (namespace, table, name, instance) (leader_election_paused{table!=""}) > 0
          or max by (namespace, table, name) (max_over_time(leader_election_operator_paused_ratio{table!=""}[3m])) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ if $labels.instance }}{{ $labels.instance }} has been paused for an hour in election {{ $labels.name }}.
            {{- else }}An operator paused work of {{ $labels.name }} over an hour ago, and has not resumed it.{{ end }}
          runbook_url: docs/runbook.md#leaderelectionpausedforlong

      # The consecutive failures of a job that is not paused, as the holder of the lease counts them.
      - record: dynamo_elector:job_failures
        expr: |-
          max by (namespace, table, name, job_name) (
            scheduled_job_consecutive_failures{table!=""}
            and on (namespace, table, name, instance) dynamo_elector:lease_holder
            unless scheduled_job_paused{table!=""} == 1
          )

      # The second line spares a frequent job during a short failure of something that it needs.
      # The third spares a paused job while the leader briefly can't read the pause.
      - alert: ScheduledJobKeepsFailing
        expr: |-
          dynamo_elector:job_failures >= 3
          and on (namespace, table, name, job_name) scheduled_job_consecutive_failures{table!=""} offset 2m > 0
          unless on (namespace, table, name, job_name) max_over_time(scheduled_job_paused{table!=""}[2m]) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job_name }} of {{ $labels.name }} fails in one run after another."
          runbook_url: docs/runbook.md#scheduledjobkeepsfailing

      # Within the last day, a process has reported that this group has shards.
      - record: dynamo_elector:group_known
        expr: |-
          max by (namespace, table, name) (max_over_time(leader_election_shards{table!=""}[1d])) > 0

      # For a minute, one process has had a shard whose work has not failed: five samples, 15 s apart. A reset of its
      # count of requests shows that it has restarted. That counter belongs to the process, and so has no `name`.
      - record: dynamo_elector:group_working
        expr: |-
          group by (namespace, table, name) (
            count_over_time((leader_election_shards_owned{table!=""} > leader_election_shards_failing{table!=""})[75s:15s]) >= 5
            and last_over_time(leader_election_shards_owned{table!=""}[65s])
            unless on (namespace, table, instance) resets(leader_election_requests_total{table!=""}[1m]) > 0
          )

      # An operator has paused all shards of the group, or removed them.
      - record: dynamo_elector:group_paused_or_empty
        expr: |-
          group by (namespace, table, name) (
            (
              (leader_election_operator_paused_ratio{table!=""} >= 1 and leader_election_shards{table!=""})
              or (leader_election_shards{table!=""} == 0 and leader_election_shard_members{table!=""} > 0)
            )
            and last_over_time(leader_election_shards{table!=""}[65s])
          )

      - alert: ShardsNotRunning
        expr: |-
          dynamo_elector:group_known
          unless timestamp(dynamo_elector:group_working) > timestamp(dynamo_elector:group_known) - 60
          unless timestamp(dynamo_elector:group_paused_or_empty) > timestamp(dynamo_elector:group_known) - 60
        for: 4m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{- $this := printf "namespace=%q, table=%q, name=%q" $labels.namespace $labels.table $labels.name | reReplaceAll "%!q.<nil>." "''" -}}
            No process keeps a shard of {{ $labels.name }} running.
            {{- if printf "increase(leader_election_shard_map_errors_total{%s}[2m]) > 0" $this | query }}
            Requests fail.{{ end }}
            {{- if printf "max_over_time(leader_election_shards_failing{%s}[2m]) > 0" $this | query }}
            Its work fails.{{ end }}
            {{- $reported := printf "leader_election_shards{%s}" $this }}
            {{- if printf "count_over_time(absent(%[1]s)[5m:15s]) and on () last_over_time(%[1]s[1d] offset 5m)" $reported | query }}
            Its processes restart, or are gone.{{ end }}
          runbook_url: docs/runbook.md#shardsnotrunning

      # ---- The essential alerts end here. If you want no others, delete the rest of the file. ----

      # The candidates and members that have run for a minute, and are not paused.
      - record: dynamo_elector:ready_replicas
        expr: |-
          count by (namespace, table, name) (
            (leader_election_master_status{table!=""} and leader_election_master_status{table!=""} offset 1m unless leader_election_paused{table!=""} > 0)
            or (leader_election_shard_members{table!=""} > 0 and leader_election_shard_members{table!=""} offset 1m > 0)
          )

      # The candidates and members that have run for ten minutes, which is longer than old and new ones overlap in a deploy.
      - record: dynamo_elector:settled_replicas
        expr: |-
          count by (namespace, table, name) (
            (leader_election_master_status{table!=""} and leader_election_master_status{table!=""} offset 10m)
            or (leader_election_shard_members{table!=""} > 0 and leader_election_shard_members{table!=""} offset 10m > 0)
          )

      # One replica is left of a service that had several within the last day.
      - alert: LeaderElectionNoStandby
        expr: |-
          dynamo_elector:ready_replicas == 1 and max_over_time(dynamo_elector:settled_replicas[1d]) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.name }} has only one working replica left, and no other could take over."
          runbook_url: docs/runbook.md#leaderelectionnostandby

      - alert: LeaderElectionDrainingForLong
        expr: max by (namespace, table, name, instance) (leader_election_draining{table!=""}) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has been draining for an hour, and no other process can lead {{ $labels.name }}."
          runbook_url: docs/runbook.md#leaderelectiondrainingforlong

      # At a handoff the last sample of the old leader and the first of the new one overlap for up to one scrape interval, so
      # `for:` must be longer. A process that ends while Prometheus is down seems to live for five minutes, hence the limit of age.
      - alert: LeaderElectionTwoLeaders
        expr: |-
          sum by (namespace, table, name) (
            leader_election_master_status{table!=""} and time() - timestamp(leader_election_master_status{table!=""}) < 65
          ) > 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} processes report that they lead {{ $labels.name }}."
          runbook_url: docs/runbook.md#leaderelectiontwoleaders

      - alert: LeaderElectionMarginLow
        expr: |-
          histogram_quantile(0.1, sum by (namespace, table, name, le) (rate(leader_election_renewal_margin_seconds_bucket{table!=""}[5m]))) < 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.name }} is renewed with only {{ $value | humanizeDuration }} of validity left."
          runbook_url: docs/runbook.md#leaderelectionmarginlow

      - alert: LeaderElectionRenewFailing
        expr: |-
          sum by (namespace, table, name) (rate(leader_election_renew_failures_total{table!=""}[5m]))
          / (
            sum by (namespace, table, name) (rate(leader_election_renew_failures_total{table!=""}[5m]))
            + sum by (namespace, table, name) (rate(leader_election_renew_duration_seconds_count{table!=""}[5m]))
          ) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the heartbeats of {{ $labels.name }} fail."
          runbook_url: docs/runbook.md#leaderelectionrenewfailing

      # The terms that began within 15 minutes.
      - record: dynamo_elector:terms_begun:increase15m
        expr: |-
          sum by (namespace, table, name) (increase(leader_election_transitions_total{table!="", to="leader"}[15m]))

      # Terms that reach their `max_term` end as the user wants, here and in LeaderElectionShortTerms.
      - alert: LeaderElectionFlapping
        expr: |-
          dynamo_elector:terms_begun:increase15m > 5
          unless on (namespace, table, name) (
            max by (namespace, table, name) (dynamo_elector:terms_begun:increase15m)
            - sum by (namespace, table, name) (increase(leader_election_terms_ended_total{table!="", reason="max_term"}[15m]))
          ) <= 5
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.name }} has changed leaders {{ $value | printf \"%.0f\" }} times in 15 minutes."
          runbook_url: docs/runbook.md#leaderelectionflapping

      # The terms that ended within 30 minutes.
      - record: dynamo_elector:terms_ended:increase30m
        expr: |-
          sum by (namespace, table, name) (increase(leader_election_term_duration_seconds_count{table!=""}[30m]))

      - alert: LeaderElectionShortTerms
        expr: |-
          histogram_quantile(0.5, sum by (namespace, table, name, le) (rate(leader_election_term_duration_seconds_bucket{table!=""}[30m]))) < 60
          and on (namespace, table, name) dynamo_elector:terms_ended:increase30m >= 3
          unless sum by (namespace, table, name) (increase(leader_election_terms_ended_total{table!="", reason="max_term"}[30m]))
          / max by (namespace, table, name) (dynamo_elector:terms_ended:increase30m) > 0.5
        labels:
          severity: warning
        annotations:
          summary: Half of the terms of {{ $labels.name }} are shorter than {{ $value | humanizeDuration }}.
          runbook_url: docs/runbook.md#leaderelectionshortterms

      - alert: LeaderElectionWorkFailing
        expr: |-
          sum by (namespace, table, name) (increase(leader_election_terms_ended_total{table!="", reason="work_failed"}[15m])) > 2
        labels:
          severity: warning
        annotations:
          summary: The work of {{ $labels.name }} fails repeatedly.
          runbook_url: docs/runbook.md#leaderelectionworkfailing

      - alert: LeaderElectionCallbackFailing
        expr: sum by (namespace, table, name, callback) (increase(leader_election_callback_failures_total{table!=""}[15m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.callback }} of {{ $labels.name }} failed."
          runbook_url: docs/runbook.md#leaderelectioncallbackfailing

      # This process is a candidate, and neither leads nor drains.
      - record: dynamo_elector:standby
        expr: |-
          leader_election_master_status{table!=""} + leader_election_draining{table!=""} == 0

      # The process holds the lease, and so keeps all others from working.
      - alert: LeaderElectionUnresponsive
        expr: |-
          max by (namespace, table, name, instance) (leader_election_watchdog_age_seconds{table!=""}) > 30
          unless on (namespace, table, name, instance) dynamo_elector:standby
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The runtime of {{ $labels.instance }}, a candidate of {{ $labels.name }}, makes no progress.
          runbook_url: docs/runbook.md#leaderelectionunresponsive

      # The same on a standby.
      - alert: LeaderElectionUnresponsive
        expr: |-
          max by (namespace, table, name, instance) (leader_election_watchdog_age_seconds{table!=""}) > 30
          and on (namespace, table, name, instance) dynamo_elector:standby
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The runtime of {{ $labels.instance }}, a standby of {{ $labels.name }}, makes no progress.
          runbook_url: docs/runbook.md#leaderelectionunresponsive

      - alert: LeaderElectionReleaseNotConfirmed
        expr: |-
          sum by (namespace, table, name, outcome) (increase(leader_election_release_total{table!="", outcome=~"unknown|expired"}[30m])) > 0
        labels:
          severity: warning
        annotations:
          summary: A leader of {{ $labels.name }} ended without a confirmed release ({{ $labels.outcome }}).
          runbook_url: docs/runbook.md#leaderelectionreleasenotconfirmed

      - alert: LeaderElectionTokenRegressed
        expr: sum by (namespace, table, name) (increase(leader_election_token_regressions_total{table!=""}[1h])) > 0
        labels:
          severity: critical
        annotations:
          summary: The fencing token of {{ $labels.name }} has decreased.
          runbook_url: docs/runbook.md#leaderelectiontokenregressed

      # The requests per second that are throttled or get no response.
      - record: dynamo_elector:transient_failures:rate5m
        expr: |-
          sum by (namespace, table, name, kind) (rate(leader_election_store_failures_total{table!="", kind=~"throttled|unavailable"}[5m]))

      # While a process leads, the rate of failures must be high now, and have been so four minutes ago.
      # Without a leader, any failure counts.
      - alert: LeaderElectionStoreErrors
        expr: |-
          max by (namespace, table, name, kind) (
            dynamo_elector:transient_failures:rate5m > 0.1 and dynamo_elector:transient_failures:rate5m offset 4m > 0.1
          )
          or (
            sum by (namespace, table, name, kind) (increase(leader_election_store_failures_total{table!="", kind=~"throttled|unavailable"}[2m])) > 0
            and on (namespace, table, name) sum by (namespace, table, name) (leader_election_master_status{table!=""}) < 1
          )
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Requests of {{ $labels.name }} fail: {{ $labels.kind }}."
          runbook_url: docs/runbook.md#leaderelectionstoreerrors

      # This alert and the next may concern one replica. If no leader is left, LeaderElectionNoLeader pages with the cause.
      - alert: LeaderElectionRefused
        expr: |-
          sum by (namespace, table, name, kind) (
            increase(leader_election_store_failures_total{table!="", kind=~"access_denied|table_missing|table_not_ready|table_incompatible|invalid_input"}[5m])
          ) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "DynamoDB refuses the requests of {{ $labels.name }}: {{ $labels.kind }}."
          runbook_url: docs/runbook.md#leaderelectionrefused

      - alert: LeaderElectionCredentials
        expr: |-
          sum by (namespace, table, name) (increase(leader_election_store_failures_total{table!="", kind="credentials"}[5m])) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: A process has no valid credentials for the requests of {{ $labels.name }}.
          runbook_url: docs/runbook.md#leaderelectioncredentials

      - alert: LeaderElectionRecordUnusable
        expr: |-
          sum by (namespace, table, name, kind) (
            increase(leader_election_store_failures_total{table!="", kind=~"malformed_record|newer_format|fencing_unavailable"}[5m])
          ) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The record of {{ $labels.name }} cannot be used: {{ $labels.kind }}."
          runbook_url: docs/runbook.md#leaderelectionrecordunusable

      - alert: LeaderElectionEventsDropped
        expr: sum by (namespace, table, instance) (increase(leader_election_events_dropped_total{table!=""}[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "Metrics and log of {{ $labels.instance }} are incomplete: its recorder or subscriber is too slow."
          runbook_url: docs/runbook.md#leaderelectioneventsdropped

      - alert: LocksLost
        expr: |-
          sum by (namespace, table, instance, reason) (
            increase(dynamodb_locks_ended_total{table!="", reason=~"deadline|taken_over|record_gone|token_regressed|released_by_another|keeper_failed|clock_went_back"}[15m])
          ) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} lost locks: {{ $labels.reason }}."
          runbook_url: docs/runbook.md#lockslost

      # Only `serve --for-clients` has this metric. Like the other metrics of the command line, it has no label `table`.
      - alert: SidecarClientsFailing
        expr: |-
          sum by (namespace, instance, kind) (increase(sidecar_client_failures_total{kind=~"expired|refused"}[15m])) > 2
        labels:
          severity: warning
        annotations:
          summary: "Clients of {{ $labels.instance }} can't do their work: {{ $labels.kind }}."
          runbook_url: docs/runbook.md#sidecarclientsfailing

      # When a job is due, according to the leader. Without a leader, the latest time that any process has reported
      # within a day counts. 0: the job is paused.
      - record: dynamo_elector:job_due_timestamp_seconds
        expr: |-
          max by (namespace, table, name, job_name) (
            (
              scheduled_job_next_run_timestamp_seconds{table!=""}
              and on (namespace, table, name, instance) leader_election_master_status{table!=""} == 1
            ) or (
              last_over_time(scheduled_job_next_run_timestamp_seconds{table!=""}[1d])
              unless on (namespace, table, name) leader_election_master_status{table!=""} == 1
            )
          )

      # A job is five minutes overdue, whatever its period, and its election is neither draining nor paused.
      # The five minutes begin only after the job's own pause was last confirmed, whatever former leaders still report.
      - alert: ScheduledJobLate
        expr: |-
          time() - (dynamo_elector:job_due_timestamp_seconds > 0) > 300
          unless on (namespace, table, name, job_name) max_over_time(scheduled_job_paused{table!=""}[5m]) == 1
          unless on (namespace, table, name) leader_election_draining{table!=""} > 0
          unless on (namespace, table, name) dynamo_elector:election_paused_lately
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{- $this := printf "namespace=%q, table=%q, name=%q" $labels.namespace $labels.table $labels.name | reReplaceAll "%!q.<nil>." "''" -}}
            {{ $labels.job_name }} of {{ $labels.name }} was due {{ $value | humanizeDuration }} ago, and no process has started it.
            {{- if printf "absent(leader_election_master_status{%s} > 0)" $this | query }}
            No process leads.{{ end }}
          runbook_url: docs/runbook.md#scheduledjoblate

      - alert: ScheduledJobFailing
        expr: |-
          dynamo_elector:job_failures > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The last {{ $value }} runs of {{ $labels.job_name }} of {{ $labels.name }} have not succeeded.
          runbook_url: docs/runbook.md#scheduledjobfailing

      - alert: ScheduledJobBehind
        expr: |-
          max by (namespace, table, name, job_name) (
            scheduled_job_behind{table!=""}
            and on (namespace, table, name, instance) dynamo_elector:lease_holder
            unless scheduled_job_paused{table!=""} == 1
          ) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job_name }} of {{ $labels.name }} has missed an occurrence, and has not succeeded since."
          runbook_url: docs/runbook.md#scheduledjobbehind

      - alert: ScheduledJobMissed
        expr: |-
          sum by (namespace, table, name, job_name, reason) (increase(scheduled_job_missed_total{table!="", reason=~"late|overlap"}[1h]))
          / ignoring (reason) group_left () (
            sum by (namespace, table, name, job_name) (increase(scheduled_job_missed_total{table!="", reason=~"late|overlap"}[1h]))
            + sum by (namespace, table, name, job_name) (increase(scheduled_job_runs_total{table!=""}[1h]))
          ) > 0.1
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the occurrences of {{ $labels.job_name }} of {{ $labels.name }} were missed: {{ $labels.reason }}."
          runbook_url: docs/runbook.md#scheduledjobmissed

      - alert: ScheduledJobRecordUnusable
        expr: |-
          sum by (namespace, table, name, job_name, kind) (
            increase(scheduled_job_store_failures_total{table!="", kind=~"access_denied|credentials|table_missing|table_not_ready|table_incompatible|invalid_input|malformed_record|newer_format"}[3m])
          ) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job_name }} of {{ $labels.name }} cannot run, because its record cannot be used: {{ $labels.kind }}."
          runbook_url: docs/runbook.md#scheduledjobrecordunusable

      # Only `dynamo-elector cron` has this metric.
      - alert: CrontabReloadFailed
        expr: |-
          max by (namespace, name, instance) (crontab_reload_failed) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has refused the new crontab of {{ $labels.name }}, and keeps the old one."
          runbook_url: docs/runbook.md#crontabreloadfailed

      # The shards that are not paused, minus those that processes report as their own. A member that can't read the map reports
      # no pause, so the member that knows of the most paused shards counts.
      - record: dynamo_elector:shards_not_owned
        expr: |-
          round(
            min by (namespace, table, name) (
              leader_election_shards{table!=""} * (1 - leader_election_operator_paused_ratio{table!=""})
              and leader_election_shard_members{table!=""} > 0
            )
            - sum by (namespace, table, name) (leader_election_shards_owned{table!=""})
          )

      # Members report shards without an owner; the limit of age is that of LeaderElectionTwoLeaders. Or shards are missing while
      # requests for the map fail, because members that can't use the map don't notice that an owner is gone.
      - alert: ShardsUnowned
        expr: |-
          max by (namespace, table, name) (
            leader_election_shards_unowned{table!=""} and time() - timestamp(leader_election_shards_unowned{table!=""}) < 65
          ) > 0
          or (
            max by (namespace, table, name) (dynamo_elector:shards_not_owned) > 0
            and on (namespace, table, name) increase(leader_election_shard_map_errors_total{table!=""}[2m]) > 0
          )
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{- $this := printf "namespace=%q, table=%q, name=%q" $labels.namespace $labels.table $labels.name | reReplaceAll "%!q.<nil>." "''" -}}
            {{ $value }} shards of {{ $labels.name }} have no owner.
            {{- if printf "increase(leader_election_shard_map_errors_total{%s}[2m]) > 0" $this | query }}
            Requests fail.{{ end }}
          runbook_url: docs/runbook.md#shardsunowned

      # One process has been a member of the group for a minute: five samples, 15 s apart.
      - record: dynamo_elector:lasting_member
        expr: |-
          group by (namespace, table, name) (count_over_time((leader_election_shard_members{table!=""} > 0)[75s:15s]) >= 5)

      # A group of the last hour has no lasting member. One that crashes within a minute does not end the alert.
      - alert: ShardsWithoutMembers
        expr: |-
          group by (namespace, table, name) (last_over_time(leader_election_shard_members{table!=""}[1h]))
          unless on (namespace, table, name) (
            dynamo_elector:lasting_member
            and on (namespace, table, name) last_over_time(leader_election_shard_members{table!=""}[65s]) > 0
          )
        for: 4m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{- $this := printf "namespace=%q, table=%q, name=%q" $labels.namespace $labels.table $labels.name | reReplaceAll "%!q.<nil>." "''" -}}
            No process reports that it is a member of {{ $labels.name }}.
            {{- if printf "increase(leader_election_shard_map_errors_total{%s}[2m]) > 0" $this | query }}
            Requests fail.{{ end }}
          runbook_url: docs/runbook.md#shardswithoutmembers

      - alert: ShardsUnbalanced
        expr: max by (namespace, table, name) (leader_election_shards_imbalance{table!=""}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} shards of {{ $labels.name }} should have moved."
          runbook_url: docs/runbook.md#shardsunbalanced

      - alert: ShardsFailing
        expr: sum by (namespace, table, name) (increase(leader_election_shard_failures_total{table!=""}[5m])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The work of shards of {{ $labels.name }} keeps failing."
          runbook_url: docs/runbook.md#shardsfailing

      # A shard fails soon after each start, keeps crashing its owners, or has exceeded its stall timeout.
      - alert: ShardsStalled
        expr: sum by (namespace, table, name) (max_over_time(leader_election_shards_stalled{table!=""}[1m])) > 0
        for: 4m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{- $this := printf "namespace=%q, table=%q, name=%q" $labels.namespace $labels.table $labels.name | reReplaceAll "%!q.<nil>." "''" -}}
            Shards of {{ $labels.name }} get no work done.
            {{- if printf "increase(leader_election_shard_failures_total{%s}[2m]) > 0" $this | query }}
            Their work fails.{{ end }}
            {{- if printf "leader_election_shard_crash_loop{%s} > 0" $this | query }}
            Members keep crashing.{{ end }}
          runbook_url: docs/runbook.md#shardsstalled

      # This may concern one member. ShardsNotRunning pages if all members crash, and ShardsStalled for a poison shard.
      - alert: ShardMembersCrash
        expr: max by (namespace, table, name) (max_over_time(leader_election_shard_crash_loop{table!=""}[1m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Members of {{ $labels.name }} keep crashing."
          runbook_url: docs/runbook.md#shardmemberscrash

      - alert: ShardMemberLimited
        expr: max by (namespace, table, name) (max_over_time(leader_election_shard_member_limited{table!=""}[2m])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Work keeps failing on a member of {{ $labels.name }}."
          runbook_url: docs/runbook.md#shardmemberlimited

      # Running shards continue. ShardsUnowned pages if others don't run.
      - alert: ShardMapUnusable
        expr: sum by (namespace, table, name) (increase(leader_election_shard_map_errors_total{table!=""}[2m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Members of {{ $labels.name }} cannot read or write their map."
          runbook_url: docs/runbook.md#shardmapunusable

      - alert: ShardMapLarge
        expr: max by (namespace, table, name) (leader_election_shard_map_bytes{table!=""}) > 45000
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The map of {{ $labels.name }} has {{ $value }} bytes, and is nearly full."
          runbook_url: docs/runbook.md#shardmaplarge
