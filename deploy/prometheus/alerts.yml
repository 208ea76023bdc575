# Each runbook_url is relative to the repository; docs/operating/monitoring.md shows how to make it absolute.
# The tests are in tests/release/deploy/alerts.yml.
groups:
  - name: slotkeeper-availability
    rules:
      - alert: SlotkeeperDown
        expr: max by (job) (up{job=~"slotkeeper.*"}) == 0 or absent(up{job=~"slotkeeper.*"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus can scrape no server of a cluster."
          runbook_url: docs/operating/monitoring.md#slotkeeperdown

      - alert: SlotkeeperNoLeader
        expr: max by (job) (slotkeeper_raft_has_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader and takes no writes."
          runbook_url: docs/operating/monitoring.md#slotkeepernoleader

      - alert: SlotkeeperServerDown
        expr: up{job=~"slotkeeper.*"} == 0 and on (job) max by (job) (up{job=~"slotkeeper.*"}) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          runbook_url: docs/operating/monitoring.md#slotkeeperserverdown

      - alert: SlotkeeperServerCutOff
        expr: slotkeeper_raft_has_leader == 0 and on (job) max by (job) (slotkeeper_raft_has_leader) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} runs but does not hear the leader."
          runbook_url: docs/operating/monitoring.md#slotkeeperservercutoff

      - alert: SlotkeeperMemberUnreachable
        expr: max by (job, node_id) (slotkeeper_member_up) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.node_id }} of {{ $labels.job }} does not answer the leader."
          runbook_url: docs/operating/monitoring.md#slotkeepermemberunreachable

      - alert: SlotkeeperReplicaLagging
        expr: |
          slotkeeper_raft_applied_index
            < on (job) group_left max by (job) (slotkeeper_raft_committed_index offset 1m)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is more than a minute behind."
          runbook_url: docs/operating/monitoring.md#slotkeeperreplicalagging

      - alert: SlotkeeperFrequentElections
        expr: sum by (job) (increase(slotkeeper_leadership_sessions_total[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} changed its leader more than five times in 15 minutes."
          runbook_url: docs/operating/monitoring.md#slotkeeperfrequentelections

  - name: slotkeeper-servers
    rules:
      - alert: SlotkeeperDiskFull
        expr: slotkeeper_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is below its free-space floor."
          runbook_url: docs/operating/monitoring.md#slotkeeperdiskfull

      - alert: SlotkeeperDiskSlow
        expr: rate(slotkeeper_log_sync_seconds_total[5m]) / rate(slotkeeper_log_syncs_total[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A write of the log on {{ $labels.instance }} takes {{ $value | humanizeDuration }} on average."
          runbook_url: docs/operating/monitoring.md#slotkeeperdiskslow

      - alert: SlotkeeperOverloaded
        expr: |
          sum by (job) (rate(slotkeeper_http_requests_total{status="429"}[5m]))
            / sum by (job) (rate(slotkeeper_http_requests_total{route!="/readyz"}[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} answers {{ $value | humanizePercentage }} of its requests with 429."
          runbook_url: docs/operating/monitoring.md#slotkeeperoverloaded

      - alert: SlotkeeperServerErrors
        expr: |
          sum by (job) (rate(slotkeeper_http_requests_total{status=~"5..", route!~"/readyz|/flink/.*"}[5m]))
            / sum by (job) (rate(slotkeeper_http_requests_total{route!="/readyz"}[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} answers {{ $value | humanizePercentage }} of its requests with a server error."
          runbook_url: docs/operating/monitoring.md#slotkeeperservererrors

      - alert: SlotkeeperPanics
        expr: increase(slotkeeper_http_panics_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A request handler on {{ $labels.instance }} panicked."
          runbook_url: docs/operating/monitoring.md#slotkeeperpanics

      - alert: SlotkeeperConnectionsRefused
        expr: rate(slotkeeper_http_connections_refused_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses connections at its limit."
          runbook_url: docs/operating/monitoring.md#slotkeeperconnectionsrefused

      - alert: SlotkeeperUpgradeNeeded
        expr: slotkeeper_upgrade_needed == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} runs a release that cannot read the log."
          runbook_url: docs/operating/monitoring.md#slotkeeperupgradeneeded

      - alert: SlotkeeperMixedVersions
        expr: count by (job) (count by (job, version) (slotkeeper_build_info)) > 1
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "The servers of {{ $labels.job }} run different releases."
          runbook_url: docs/operating/monitoring.md#slotkeepermixedversions

      - alert: SlotkeeperClockOffset
        expr: >-
          max by (job) (abs(slotkeeper_time_seconds - timestamp(slotkeeper_time_seconds))) > 5
          or max by (job) (abs(slotkeeper_state_clock_offset_seconds)) > 5
        for: 30m
        labels: {severity: info}
        annotations:
          summary: "A clock of {{ $labels.job }} is off by {{ $value | humanizeDuration }}."
          runbook_url: docs/operating/monitoring.md#slotkeeperclockoffset

      - alert: SlotkeeperBackupOld
        expr: min by (job) (slotkeeper_backup_age_seconds) > 26 * 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The last backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old."
          runbook_url: docs/operating/monitoring.md#slotkeeperbackupold

      - alert: SlotkeeperNoBackup
        expr: max by (job) (slotkeeper_backup_timestamp_seconds) == 0
        for: 26h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has no backup."
          runbook_url: docs/operating/monitoring.md#slotkeepernobackup

  - name: slotkeeper-fleet
    rules:
      - alert: SlotkeeperMassLoss
        expr: max by (job) (slotkeeper_mass_loss_guard_active) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Many TaskManagers of {{ $labels.job }} are silent, and their work is not placed again."
          runbook_url: docs/operating/monitoring.md#slotkeepermassloss

      - alert: SlotkeeperKeyTableFilling
        expr: max by (job) (slotkeeper_alarm{code="idempotency_table_filling"}) == 1
        labels: {severity: warning}
        annotations:
          summary: "The table of idempotency keys of {{ $labels.job }} is at least 80 % full."
          runbook_url: docs/operating/monitoring.md#slotkeeperkeytablefilling

      - alert: SlotkeeperAlarm
        expr: max by (job, code) (slotkeeper_alarm{code!~"certificate_expires|disk_full|idempotency_table_filling|mass_loss|member_unreachable"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} raises the alarm {{ $labels.code }}."
          runbook_url: docs/operating/monitoring.md#slotkeeperalarm

      - alert: SlotkeeperSlotsPending
        expr: max by (job, queue) (slotkeeper_queue_slots_pending) > 0
        for: 30m
        labels: {severity: info}
        annotations:
          summary: "Jobs in the queue {{ $labels.queue }} of {{ $labels.job }} wait for {{ $value }} slots."
          runbook_url: docs/operating/monitoring.md#slotkeeperslotspending

      - alert: SlotkeeperPoolFailing
        expr: max by (job, pool) (slotkeeper_pool_start_failures) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The pool {{ $labels.pool }} of {{ $labels.job }} cannot start workers."
          runbook_url: docs/operating/monitoring.md#slotkeeperpoolfailing

  - name: slotkeeper-security
    rules:
      - alert: SlotkeeperCertificateExpiring
        expr: slotkeeper_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in less than 14 days."
          runbook_url: docs/operating/monitoring.md#slotkeepercertificateexpiring

      - alert: SlotkeeperAuditLinesLost
        expr: increase(slotkeeper_audit_lines_lost_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lost lines of its audit log."
          runbook_url: docs/operating/monitoring.md#slotkeeperauditlineslost

      - alert: SlotkeeperRequestsDenied
        expr: sum by (job) (rate(slotkeeper_http_requests_total{status=~"401|403"}[5m])) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} denies {{ $value | humanize }} requests a second."
          runbook_url: docs/operating/monitoring.md#slotkeeperrequestsdenied

  - name: slotkeeper-flink
    rules:
      - alert: SlotkeeperFlinkFailed
        expr: max by (job, flink_cluster) (slotkeeper_flink_failed) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A job of the Flink cluster {{ $labels.flink_cluster }} of {{ $labels.job }} has failed."
          runbook_url: docs/operating/monitoring.md#slotkeeperflinkfailed

      - alert: SlotkeeperFlinkDown
        expr: max by (job, flink_cluster) (slotkeeper_flink_down) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The Flink cluster {{ $labels.flink_cluster }} of {{ $labels.job }} should run and does not."
          runbook_url: docs/operating/monitoring.md#slotkeeperflinkdown

      - alert: SlotkeeperFlinkRestarting
        expr: |
          max by (job, flink_cluster) (slotkeeper_flink_job_restarts - min_over_time(slotkeeper_flink_job_restarts[15m])) >= 5
            or max by (job, flink_cluster) (slotkeeper_flink_jobs_restarting) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A job of the Flink cluster {{ $labels.flink_cluster }} of {{ $labels.job }} keeps restarting."
          runbook_url: docs/operating/monitoring.md#slotkeeperflinkrestarting

      - alert: SlotkeeperFlinkCheckpointsStalled
        expr: max by (job, flink_cluster) (slotkeeper_flink_checkpoint_overdue_seconds) > 300
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "A job of the Flink cluster {{ $labels.flink_cluster }} of {{ $labels.job }} no longer completes checkpoints."
          runbook_url: docs/operating/monitoring.md#slotkeeperflinkcheckpointsstalled

      - alert: SlotkeeperFlinkSavepointFailing
        expr: max by (job, flink_cluster) (slotkeeper_flink_savepoint_failing) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last periodic savepoint of the Flink cluster {{ $labels.flink_cluster }} of {{ $labels.job }} has failed."
          runbook_url: docs/operating/monitoring.md#slotkeeperflinksavepointfailing

      - alert: SlotkeeperFlinkCommitLost
        expr: max by (job, flink_cluster) (slotkeeper_flink_commit_lost) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A sink of the Flink application {{ $labels.flink_cluster }} of {{ $labels.job }} has lost output."
          runbook_url: docs/operating/monitoring.md#slotkeeperflinkcommitlost

      - alert: SlotkeeperFlinkCommitUnconfirmed
        expr: max by (job, flink_cluster) (slotkeeper_flink_commit_unconfirmed) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A restored sink of the Flink application {{ $labels.flink_cluster }} of {{ $labels.job }} may have lost output."
          runbook_url: docs/operating/monitoring.md#slotkeeperflinkcommitunconfirmed

      - alert: SlotkeeperFlinkControllerFailing
        expr: max by (job, flink_cluster) (slotkeeper_flink_controller_failing) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The controller of the Flink application {{ $labels.flink_cluster }} of {{ $labels.job }} keeps failing."
          runbook_url: docs/operating/monitoring.md#slotkeeperflinkcontrollerfailing
