# For `promtool test rules`. Each case lists all alerts that fire, first before its alert is due and then after.
rule_files: [../../../deploy/prometheus/alerts.yml]
evaluation_interval: 1m

tests:
  - name: one cluster of two is gone, which is one alert
    interval: 1m
    input_series:
      - {series: 'up{job="slotkeeper", instance="a"}', values: '1 0x9'}
      - {series: 'up{job="slotkeeper", instance="b"}', values: '1 0x9'}
      - {series: 'up{job="slotkeeper-2", instance="c"}', values: '1x10'}
      - {series: 'up{job="node", instance="d"}', values: '0x10'}
    promql_expr_test:
      - {expr: &firing 'sum without (alertstate) (ALERTS{alertstate="firing"})', eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="SlotkeeperDown", severity="critical", job="slotkeeper"}', value: 1}]

  - name: the job is missing
    interval: 1m
    input_series:
      - {series: 'up{job="slotkeeper", instance="a"}', values: '1 stale'}
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 3m
        exp_samples: [{labels: '{alertname="SlotkeeperDown", severity="critical"}', value: 1}]

  - name: one server is gone
    interval: 1m
    input_series:
      - {series: 'up{job="slotkeeper", instance="a"}', values: '1 0x9'}
      - {series: 'up{job="slotkeeper", instance="b"}', values: '1x10'}
    promql_expr_test:
      - {expr: *firing, eval_time: 2m, exp_samples: []}
      - expr: *firing
        eval_time: 3m
        exp_samples: [{labels: '{alertname="SlotkeeperServerDown", severity="warning", job="slotkeeper", instance="a"}', value: 1}]

  - name: no server hears a leader
    interval: 1m
    input_series:
      - {series: 'slotkeeper_raft_has_leader{job="slotkeeper", instance="a"}', values: '1 0x9'}
      - {series: 'slotkeeper_raft_has_leader{job="slotkeeper", instance="b"}', values: '1 0x9'}
      - {series: 'slotkeeper_raft_has_leader{job="slotkeeper-2", instance="c"}', values: '1 0 1x8'}
      - &up {series: 'up{job="slotkeeper", instance="a"}', values: '1x70'}
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="SlotkeeperNoLeader", severity="critical", job="slotkeeper"}', value: 1}]

  - name: one server does not hear the leader
    interval: 1m
    input_series:
      - {series: 'slotkeeper_raft_has_leader{job="slotkeeper", instance="a"}', values: '1 0x9'}
      - {series: 'slotkeeper_raft_has_leader{job="slotkeeper", instance="b"}', values: '1x10'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 2m, exp_samples: []}
      - expr: *firing
        eval_time: 3m
        exp_samples: [{labels: '{alertname="SlotkeeperServerCutOff", severity="warning", job="slotkeeper", instance="a"}', value: 1}]

  - name: a member stays unreachable while the leader changes
    interval: 1m
    input_series:
      - {series: 'slotkeeper_member_up{job="slotkeeper", instance="a", node_id="3"}', values: '1 0 stale'}
      - {series: 'slotkeeper_member_up{job="slotkeeper", instance="b", node_id="3"}', values: '_ _ 0x5'}
      - {series: 'slotkeeper_member_up{job="slotkeeper", instance="b", node_id="1"}', values: '_ _ 1x5'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 2m
        exp_samples: [{labels: '{alertname="SlotkeeperMemberUnreachable", severity="warning", job="slotkeeper", node_id="3"}', value: 1}]

  - name: one replica stands still, and one is only scraped earlier
    interval: 1m
    input_series:
      - {series: 'slotkeeper_raft_committed_index{job="slotkeeper", instance="a"}', values: '9000+9000x10'}
      - {series: 'slotkeeper_raft_applied_index{job="slotkeeper", instance="a"}', values: '0x10'}
      - {series: 'slotkeeper_raft_applied_index{job="slotkeeper", instance="b"}', values: '5000+9000x10'}
      - {series: 'slotkeeper_raft_applied_index{job="slotkeeper-2", instance="c"}', values: '7x10'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 5m, exp_samples: []}
      - expr: *firing
        eval_time: 7m
        exp_samples: [{labels: '{alertname="SlotkeeperReplicaLagging", severity="warning", job="slotkeeper", instance="a"}', value: 1}]

  - name: leaders alternate; a rolling restart is fine
    interval: 1m
    input_series:
      - {series: 'slotkeeper_leadership_sessions_total{job="slotkeeper", instance="a"}', values: '0+1x15'}
      - {series: 'slotkeeper_leadership_sessions_total{job="slotkeeper", instance="b"}', values: '0+1x15'}
      - {series: 'slotkeeper_leadership_sessions_total{job="slotkeeper-2", instance="c"}', values: '0 1 2 3x12'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 15m
        exp_samples: [{labels: '{alertname="SlotkeeperFrequentElections", severity="warning", job="slotkeeper"}', value: 1}]

  - name: a full disk raises one alert
    interval: 1m
    input_series:
      - {series: 'slotkeeper_disk_full{job="slotkeeper", instance="a"}', values: '0 1x9'}
      - {series: 'slotkeeper_disk_full{job="slotkeeper", instance="b"}', values: '0x10'}
      - {series: 'slotkeeper_alarm{job="slotkeeper", instance="a", code="disk_full"}', values: '0 1x9'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 9m
        exp_samples: [{labels: '{alertname="SlotkeeperDiskFull", severity="critical", job="slotkeeper", instance="a"}', value: 1}]

  - name: a slow, a fast and an idle disk
    interval: 1m
    input_series:
      - {series: 'slotkeeper_log_sync_seconds_total{job="slotkeeper", instance="a"}', values: '0+15x15'}
      - {series: 'slotkeeper_log_syncs_total{job="slotkeeper", instance="a"}', values: '0+100x15'}
      - {series: 'slotkeeper_log_sync_seconds_total{job="slotkeeper", instance="b"}', values: '0+5x15'}
      - {series: 'slotkeeper_log_syncs_total{job="slotkeeper", instance="b"}', values: '0+100x15'}
      - {series: 'slotkeeper_log_sync_seconds_total{job="slotkeeper-2", instance="c"}', values: '1x15'}
      - {series: 'slotkeeper_log_syncs_total{job="slotkeeper-2", instance="c"}', values: '1x15'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 12m
        exp_samples: [{labels: '{alertname="SlotkeeperDiskSlow", severity="warning", job="slotkeeper", instance="a"}', value: 1}]

  - name: 10 % and 1 % of the requests get 429
    interval: 1m
    input_series:
      - {series: 'slotkeeper_http_requests_total{job="slotkeeper", instance="a", route="/v1/jobs", status="200"}', values: '0+900x15'}
      - {series: 'slotkeeper_http_requests_total{job="slotkeeper", instance="b", route="/v1/jobs", status="429"}', values: '0+100x15'}
      - {series: 'slotkeeper_http_requests_total{job="slotkeeper-2", instance="c", route="/v1/jobs", status="200"}', values: '0+990x15'}
      - {series: 'slotkeeper_http_requests_total{job="slotkeeper-2", instance="c", route="/v1/jobs", status="429"}', values: '0+10x15'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 12m
        exp_samples: [{labels: '{alertname="SlotkeeperOverloaded", severity="warning", job="slotkeeper"}', value: 1}]
    alert_rule_test:
      - alertname: SlotkeeperOverloaded
        eval_time: 12m
        exp_alerts:
          - exp_labels: {job: slotkeeper, severity: warning}
            exp_annotations:
              summary: slotkeeper answers 10% of its requests with 429.
              runbook_url: docs/operating/monitoring.md#slotkeeperoverloaded

  - name: server errors count, and failed probes do not
    interval: 1m
    input_series:
      - {series: 'slotkeeper_http_requests_total{job="slotkeeper", instance="a", route="/v1/jobs", status="200"}', values: '0+900x15'}
      - {series: 'slotkeeper_http_requests_total{job="slotkeeper", instance="b", route="/v1/jobs", status="503"}', values: '0+100x15'}
      - {series: 'slotkeeper_http_requests_total{job="slotkeeper-2", instance="c", route="/v1/jobs", status="200"}', values: '0+100x15'}
      - {series: 'slotkeeper_http_requests_total{job="slotkeeper-2", instance="c", route="/readyz", status="503"}', values: '0+100x15'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 12m
        exp_samples: [{labels: '{alertname="SlotkeeperServerErrors", severity="warning", job="slotkeeper"}', value: 1}]

  - name: a new panic, and an old one before a restart
    interval: 1m
    input_series:
      - {series: 'slotkeeper_http_panics_total{job="slotkeeper", instance="a"}', values: '0 0 0 1x5'}
      - {series: 'slotkeeper_http_panics_total{job="slotkeeper", instance="b"}', values: '1 1 1 0x5'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 2m, exp_samples: []}
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="SlotkeeperPanics", severity="warning", job="slotkeeper", instance="a"}', value: 1}]

  - name: connections are refused all the time, or once
    interval: 1m
    input_series:
      - {series: 'slotkeeper_http_connections_refused_total{job="slotkeeper", instance="a"}', values: '0+5x15'}
      - {series: 'slotkeeper_http_connections_refused_total{job="slotkeeper", instance="b"}', values: '0 5x14'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 12m
        exp_samples: [{labels: '{alertname="SlotkeeperConnectionsRefused", severity="warning", job="slotkeeper", instance="a"}', value: 1}]

  - name: a server is too old
    interval: 1m
    input_series:
      - {series: 'slotkeeper_upgrade_needed{job="slotkeeper", instance="a"}', values: '0 0 1x3'}
      - {series: 'slotkeeper_upgrade_needed{job="slotkeeper", instance="b"}', values: '0x5'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 2m
        exp_samples: [{labels: '{alertname="SlotkeeperUpgradeNeeded", severity="critical", job="slotkeeper", instance="a"}', value: 1}]

  - name: releases differ within a cluster, and between clusters
    interval: 1m
    input_series:
      - {series: 'slotkeeper_build_info{job="slotkeeper", instance="a", version="1"}', values: '1x70'}
      - {series: 'slotkeeper_build_info{job="slotkeeper", instance="b", version="2"}', values: '1x70'}
      - {series: 'slotkeeper_build_info{job="slotkeeper-2", instance="c", version="3"}', values: '1x70'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 59m, exp_samples: []}
      - expr: *firing
        eval_time: 61m
        exp_samples: [{labels: '{alertname="SlotkeeperMixedVersions", severity="info", job="slotkeeper"}', value: 1}]

  - name: a clock is a minute behind, or two seconds ahead
    interval: 1m
    input_series:
      - {series: 'slotkeeper_state_clock_offset_seconds{job="slotkeeper", instance="a"}', values: '-60+0x35'}
      - {series: 'slotkeeper_state_clock_offset_seconds{job="slotkeeper", instance="b"}', values: '0x35'}
      - {series: 'slotkeeper_state_clock_offset_seconds{job="slotkeeper-2", instance="c"}', values: '2x35'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 29m, exp_samples: []}
      - expr: *firing
        eval_time: 31m
        exp_samples: [{labels: '{alertname="SlotkeeperClockOffset", severity="info", job="slotkeeper"}', value: 1}]

  - name: a server's wall clock is an hour ahead, and the dates follow it
    interval: 1m
    input_series:
      - {series: 'slotkeeper_state_clock_offset_seconds{job="slotkeeper", instance="a"}', values: '0x35'}
      - {series: 'slotkeeper_time_seconds{job="slotkeeper", instance="a"}', values: '3600+60x35'}
      - {series: 'slotkeeper_time_seconds{job="slotkeeper-2", instance="c"}', values: '2+60x35'}
      - *up
    promql_expr_test:
      - expr: *firing
        eval_time: 31m
        exp_samples: [{labels: '{alertname="SlotkeeperClockOffset", severity="info", job="slotkeeper"}', value: 1}]

  - name: many TaskManagers are silent
    interval: 1m
    input_series:
      - {series: 'slotkeeper_mass_loss_guard_active{job="slotkeeper", instance="a"}', values: '0 1x9'}
      - {series: 'slotkeeper_mass_loss_guard_active{job="slotkeeper-2", instance="c"}', values: '0x10'}
      - {series: 'slotkeeper_alarm{job="slotkeeper", instance="a", code="mass_loss"}', values: '0 1x9'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 9m
        exp_samples: [{labels: '{alertname="SlotkeeperMassLoss", severity="critical", job="slotkeeper"}', value: 1}]

  - name: a table of idempotency keys that fills
    interval: 1m
    input_series:
      - {series: 'slotkeeper_alarm{job="slotkeeper", instance="a", code="idempotency_table_filling"}', values: '0 0 1x8'}
      - {series: 'slotkeeper_alarm{job="slotkeeper-2", instance="c", code="idempotency_table_filling"}', values: '0x10'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 2m
        exp_samples: &filling [{labels: '{alertname="SlotkeeperKeyTableFilling", severity="warning", job="slotkeeper"}', value: 1}]
      - {expr: *firing, eval_time: 9m, exp_samples: *filling}

  - name: an alarm without an alert of its own
    interval: 1m
    input_series:
      - {series: 'slotkeeper_alarm{job="slotkeeper", instance="a", code="duplicate_task_manager_id"}', values: '1x9'}
      - {series: 'slotkeeper_alarm{job="slotkeeper-2", instance="c", code="duplicate_task_manager_id"}', values: '0x9'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 6m
        exp_samples: [{labels: '{alertname="SlotkeeperAlarm", severity="warning", job="slotkeeper", code="duplicate_task_manager_id"}', value: 1}]

  - name: one queue waits all the time, and one with a break
    interval: 1m
    input_series:
      - {series: 'slotkeeper_queue_slots_pending{job="slotkeeper", instance="a", queue="etl"}', values: '4x35'}
      - {series: 'slotkeeper_queue_slots_pending{job="slotkeeper", instance="b", queue="etl"}', values: '4x35'}
      - {series: 'slotkeeper_queue_slots_pending{job="slotkeeper", instance="a", queue="web"}', values: '4x10 0 4x25'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 29m, exp_samples: []}
      - expr: *firing
        eval_time: 31m
        exp_samples: [{labels: '{alertname="SlotkeeperSlotsPending", severity="info", job="slotkeeper", queue="etl"}', value: 1}]

  - name: one pool keeps failing, and one recovers
    interval: 1m
    input_series:
      - {series: 'slotkeeper_pool_start_failures{job="slotkeeper", instance="a", pool="gpu"}', values: '1+1x15'}
      - {series: 'slotkeeper_pool_start_failures{job="slotkeeper", instance="a", pool="small"}', values: '1 2 0x13'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 11m
        exp_samples: [{labels: '{alertname="SlotkeeperPoolFailing", severity="warning", job="slotkeeper", pool="gpu"}', value: 1}]

  - name: certificates last 14 days and 2 minutes, and 30 days
    interval: 1m
    input_series:
      - {series: 'slotkeeper_tls_certificate_expiry_timestamp_seconds{job="slotkeeper", instance="a"}', values: '1209720x5'}
      - {series: 'slotkeeper_tls_certificate_expiry_timestamp_seconds{job="slotkeeper", instance="b"}', values: '2592000x5'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 3m
        exp_samples: [{labels: '{alertname="SlotkeeperCertificateExpiring", severity="warning", job="slotkeeper", instance="a"}', value: 1}]

  - name: audit lines are lost now, or were long ago
    interval: 1m
    input_series:
      - {series: 'slotkeeper_audit_lines_lost_total{job="slotkeeper", instance="a"}', values: '0 0 0 9x5'}
      - {series: 'slotkeeper_audit_lines_lost_total{job="slotkeeper", instance="b"}', values: '9x8'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 2m, exp_samples: []}
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="SlotkeeperAuditLinesLost", severity="warning", job="slotkeeper", instance="a"}', value: 1}]

  - name: denied requests count, and unknown jobs do not
    interval: 1m
    input_series:
      - {series: 'slotkeeper_http_requests_total{job="slotkeeper", instance="a", route="/v1/jobs", status="401"}', values: '0+50x25'}
      - {series: 'slotkeeper_http_requests_total{job="slotkeeper", instance="b", route="/v1/jobs", status="403"}', values: '0+50x25'}
      - {series: 'slotkeeper_http_requests_total{job="slotkeeper-2", instance="c", route="/v1/jobs", status="404"}', values: '0+500x25'}
      - {series: 'slotkeeper_http_requests_total{job="slotkeeper-2", instance="c", route="/v1/jobs", status="401"}', values: '0+5x25'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 14m, exp_samples: []}
      - expr: *firing
        eval_time: 21m
        exp_samples: [{labels: '{alertname="SlotkeeperRequestsDenied", severity="warning", job="slotkeeper"}', value: 1}]

  - name: one Flink job of two fails
    interval: 1m
    input_series:
      - {series: 'slotkeeper_flink_failed{job="slotkeeper", instance="a", flink_cluster="bad"}', values: '0 1x9'}
      - {series: 'slotkeeper_flink_failed{job="slotkeeper", instance="a", flink_cluster="good"}', values: '0x10'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 3m
        exp_samples: [{labels: '{alertname="SlotkeeperFlinkFailed", severity="critical", job="slotkeeper", flink_cluster="bad"}', value: 1}]

  - name: a Flink application stays down while the leader changes, and another is upgraded
    interval: 1m
    input_series:
      - {series: 'slotkeeper_flink_down{job="slotkeeper", instance="a", flink_cluster="bad"}', values: '1 1 1 stale'}
      - {series: 'slotkeeper_flink_down{job="slotkeeper", instance="b", flink_cluster="bad"}', values: '_ _ _ 1x7'}
      - {series: 'slotkeeper_flink_down{job="slotkeeper", instance="b", flink_cluster="good"}', values: '_ _ _ 0 1 1 1 0'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 6m
        exp_samples: [{labels: '{alertname="SlotkeeperFlinkDown", severity="critical", job="slotkeeper", flink_cluster="bad"}', value: 1}]

  - name: a Flink job restarts each minute, and a session forgets an old job
    interval: 1m
    input_series:
      - {series: 'slotkeeper_flink_job_restarts{job="slotkeeper", instance="a", flink_cluster="bad"}', values: '0+1x15'}
      - {series: 'slotkeeper_flink_job_restarts{job="slotkeeper", instance="a", flink_cluster="good"}', values: '40 40 30 31x12'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 11m
        exp_samples: [{labels: '{alertname="SlotkeeperFlinkRestarting", severity="warning", job="slotkeeper", flink_cluster="bad"}', value: 1}]

  - name: one Flink job never recovers from a restart, and another does
    interval: 1m
    input_series:
      - {series: 'slotkeeper_flink_jobs_restarting{job="slotkeeper", instance="a", flink_cluster="bad"}', values: '1x10'}
      - {series: 'slotkeeper_flink_jobs_restarting{job="slotkeeper", instance="a", flink_cluster="good"}', values: '0 1 1 0 0 1 1 0'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 6m
        exp_samples: [{labels: '{alertname="SlotkeeperFlinkRestarting", severity="warning", job="slotkeeper", flink_cluster="bad"}', value: 1}]

  - name: checkpoints stop, or are only slow
    interval: 1m
    input_series:
      - {series: 'slotkeeper_flink_checkpoint_overdue_seconds{job="slotkeeper", instance="a", flink_cluster="bad"}', values: '0+60x12'}
      - {series: 'slotkeeper_flink_checkpoint_overdue_seconds{job="slotkeeper", instance="a", flink_cluster="good"}', values: '0+60x4 0+60x4 0'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 7m, exp_samples: []}
      - expr: *firing
        eval_time: 9m
        exp_samples: [{labels: '{alertname="SlotkeeperFlinkCheckpointsStalled", severity="critical", job="slotkeeper", flink_cluster="bad"}', value: 1}]

  - name: periodic savepoints fail, or succeed again
    interval: 1m
    input_series:
      - {series: 'slotkeeper_flink_savepoint_failing{job="slotkeeper", instance="a", flink_cluster="bad"}', values: '1x10'}
      - {series: 'slotkeeper_flink_savepoint_failing{job="slotkeeper", instance="a", flink_cluster="good"}', values: '1 1 1 0x7'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 6m
        exp_samples: [{labels: '{alertname="SlotkeeperFlinkSavepointFailing", severity="warning", job="slotkeeper", flink_cluster="bad"}', value: 1}]

  - name: one Flink application reports commit_lost
    interval: 1m
    input_series:
      - {series: 'slotkeeper_flink_commit_lost{job="slotkeeper", instance="a", flink_cluster="bad"}', values: '1x20'}
      - {series: 'slotkeeper_flink_commit_lost{job="slotkeeper", instance="a", flink_cluster="good"}', values: '0x20'}
      - *up
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples: [{labels: '{alertname="SlotkeeperFlinkCommitLost", severity="critical", job="slotkeeper", flink_cluster="bad"}', value: 1}]

  - name: one Flink application reports commit_unconfirmed
    interval: 1m
    input_series:
      - {series: 'slotkeeper_flink_commit_unconfirmed{job="slotkeeper", instance="a", flink_cluster="bad"}', values: '1x20'}
      - {series: 'slotkeeper_flink_commit_unconfirmed{job="slotkeeper", instance="a", flink_cluster="good"}', values: '0x20'}
      - *up
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples: [{labels: '{alertname="SlotkeeperFlinkCommitUnconfirmed", severity="warning", job="slotkeeper", flink_cluster="bad"}', value: 1}]

  - name: one Flink application reports controller_failing
    interval: 1m
    input_series:
      - {series: 'slotkeeper_flink_controller_failing{job="slotkeeper", instance="a", flink_cluster="bad"}', values: '1x20'}
      - {series: 'slotkeeper_flink_controller_failing{job="slotkeeper", instance="a", flink_cluster="good"}', values: '0x20'}
      - *up
    promql_expr_test:
      - expr: *firing
        eval_time: 16m
        exp_samples: [{labels: '{alertname="SlotkeeperFlinkControllerFailing", severity="warning", job="slotkeeper", flink_cluster="bad"}', value: 1}]

  - name: polling the address of a suspended Flink application is no server error
    interval: 1m
    input_series:
      - {series: 'slotkeeper_http_requests_total{job="slotkeeper", instance="a", route="/flink/{name}/", status="503"}', values: '0+60x20'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 20m, exp_samples: []}

  - name: a daily backup is missed
    interval: 1m
    input_series:
      - {series: 'slotkeeper_backup_age_seconds{job="slotkeeper", instance="a"}', values: '93000+60x30'}
      - *up
    promql_expr_test:
      - {expr: *firing, eval_time: 15m, exp_samples: []}
      - expr: *firing
        eval_time: 25m
        exp_samples: [{labels: '{alertname="SlotkeeperBackupOld", severity="warning", job="slotkeeper"}', value: 1}]

  - name: a cluster has had no backup for more than a day
    interval: 4m
    input_series:
      - {series: 'slotkeeper_backup_timestamp_seconds{job="slotkeeper", instance="a"}', values: '0x410'}
      - {series: 'up{job="slotkeeper", instance="a"}', values: '1x410'}
    promql_expr_test:
      - {expr: *firing, eval_time: 25h, exp_samples: []}
      - expr: *firing
        eval_time: 27h
        exp_samples: [{labels: '{alertname="SlotkeeperNoBackup", severity="warning", job="slotkeeper"}', value: 1}]
