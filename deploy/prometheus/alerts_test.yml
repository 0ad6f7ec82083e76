# Cases for `promtool test rules`: each alert is silent just before its condition is met, and fires then.
rule_files:
  - alerts.yml

tests:
  - interval: 1m
    input_series:
      - series: up{job="spine", cluster="dc1", instance="n1"}
        values: 1 1 0x5
      - series: up{job="spine", cluster="dc1", instance="n2"}
        values: 1 0 1x5
    alert_rule_test:
      - { alertname: SpineServerDown, eval_time: 2m, exp_alerts: [] }
      - alertname: SpineServerDown
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: warning, job: spine, cluster: dc1, instance: n1 }
            exp_annotations: { summary: "n1 doesn't answer." }

  - interval: 1m
    input_series:
      - series: up{job="spine", cluster="dc1", instance="n1"}
        values: 1 1 0x5
      - series: spine_raft_is_leader{job="spine", cluster="dc1", instance="n1"}
        values: 1 1 stale
    alert_rule_test:
      - { alertname: SpineNoLeader, eval_time: 2m, exp_alerts: [] }
      - alertname: SpineNoLeader
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: critical, cluster: dc1 }
            exp_annotations: { summary: "dc1 has no leader and accepts no writes." }

  - interval: 1m
    input_series:
      - series: spine_ready{job="spine", cluster="dc1", instance="n1"}
        values: 1 0x5
    alert_rule_test:
      - { alertname: SpineServerNotReady, eval_time: 2m, exp_alerts: [] }
      - alertname: SpineServerNotReady
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: warning, job: spine, cluster: dc1, instance: n1 }
            exp_annotations: { summary: "n1 runs, but is not ready for requests." }

  - interval: 1m
    input_series:
      - series: spine_raft_term{job="spine", cluster="dc1", instance="n1"}
        values: 1+1x6
    alert_rule_test:
      - { alertname: SpineFrequentElections, eval_time: 4m, exp_alerts: [] }
      - alertname: SpineFrequentElections
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: dc1 }
            exp_annotations: { summary: "dc1 had more than 4 leader elections in 15 minutes." }

  - interval: 1m
    input_series:
      - series: spine_raft_applied_position{job="spine", cluster="dc1", instance="n1"}
        values: 0x9
      - series: spine_raft_applied_position{job="spine", cluster="dc1", instance="n2"}
        values: 0+9000x9
      - series: spine_raft_committed_position{job="spine", cluster="dc1", instance="n3"}
        values: 0 9500+9000x8
    alert_rule_test:
      - { alertname: SpineServerBehind, eval_time: 6m, exp_alerts: [] }
      - alertname: SpineServerBehind
        eval_time: 7m
        exp_alerts:
          - exp_labels: { severity: warning, job: spine, cluster: dc1, instance: n1 }
            exp_annotations: { summary: "n1 is more than a minute behind its cluster." }

  - interval: 1m
    input_series:
      - series: spine_digest_mismatches_total{job="spine", cluster="dc1", instance="n1"}
        values: 0 1
    alert_rule_test:
      - { alertname: SpineStatesDiffer, eval_time: 0m, exp_alerts: [] }
      - alertname: SpineStatesDiffer
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: critical, job: spine, cluster: dc1, instance: n1 }
            exp_annotations: { summary: "n1 found a server whose state differs from its own." }

  - interval: 1m
    input_series:
      - series: spine_requests_total{job="spine", cluster="dc1", instance="n1", outcome="ok"}
        values: 0+100x20
      - series: spine_requests_total{job="spine", cluster="dc1", instance="n1", outcome="refused"}
        values: 0+100x20
      - series: spine_requests_total{job="spine", cluster="dc1", instance="n1", outcome="error"}
        values: 0+5x10 150+100x9
    alert_rule_test:
      - { alertname: SpineRequestsFail, eval_time: 15m, exp_alerts: [] }
      - alertname: SpineRequestsFail
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: dc1 }
            exp_annotations: { summary: "More than 5 % of the requests to dc1 fail." }

  - interval: 1m
    input_series:
      - series: spine_connections_refused_total{job="spine", cluster="dc1", instance="n1"}
        values: 3 3 9
    alert_rule_test:
      - { alertname: SpineConnectionsRefused, eval_time: 1m, exp_alerts: [] }
      - alertname: SpineConnectionsRefused
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: dc1, instance: n1 }
            exp_annotations: { summary: "n1 has reached its limit of connections." }

  - interval: 1m
    input_series:
      - series: spine_held_instances{job="spine", cluster="dc1", instance="n1"}
        values: 0 40
      - series: spine_held_instances{job="spine", cluster="dc1", instance="n2"}
        values: 0 40
    alert_rule_test:
      - { alertname: SpineMassFailureHeld, eval_time: 0m, exp_alerts: [] }
      - alertname: SpineMassFailureHeld
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: critical, cluster: dc1 }
            exp_annotations: { summary: "40 instances in dc1 failed together and are held." }

  - interval: 1m
    input_series:
      - series: spine_log_flush_duration_seconds_bucket{job="spine", cluster="dc1", instance="n1", le="0.0512"}
        values: 0+900x12
      - series: spine_log_flush_duration_seconds_bucket{job="spine", cluster="dc1", instance="n1", le="0.2048"}
        values: 0+1000x12
      - series: spine_log_flush_duration_seconds_bucket{job="spine", cluster="dc1", instance="n1", le="+Inf"}
        values: 0+1000x12
      - series: spine_log_flush_duration_seconds_bucket{job="spine", cluster="dc1", instance="n2", le="0.0512"}
        values: 0+999x12
      - series: spine_log_flush_duration_seconds_bucket{job="spine", cluster="dc1", instance="n2", le="0.2048"}
        values: 0+1000x12
      - series: spine_log_flush_duration_seconds_bucket{job="spine", cluster="dc1", instance="n2", le="+Inf"}
        values: 0+1000x12
    alert_rule_test:
      - { alertname: SpineSlowDisk, eval_time: 10m, exp_alerts: [] }
      - alertname: SpineSlowDisk
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, job: spine, cluster: dc1, instance: n1 }
            exp_annotations: { summary: "More than 1 % of the log flushes of n1 take over 100 ms." }

  - interval: 1m
    input_series:
      - series: spine_checkpoint_failures_total{job="spine", cluster="dc1", instance="n1"}
        values: 0 0 1
    alert_rule_test:
      - { alertname: SpineCheckpointsFail, eval_time: 1m, exp_alerts: [] }
      - alertname: SpineCheckpointsFail
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, job: spine, cluster: dc1, instance: n1 }
            exp_annotations: { summary: "n1 can't write checkpoints." }

  - interval: 1m
    input_series:
      - series: spine_state_bytes{job="spine", cluster="dc1", instance="n1"}
        values: 80 81x6
      - series: spine_state_quota_bytes{job="spine", cluster="dc1", instance="n1"}
        values: 100x7
    alert_rule_test:
      - { alertname: SpineStateNearQuota, eval_time: 5m, exp_alerts: [] }
      - alertname: SpineStateNearQuota
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: dc1 }
            exp_annotations: { summary: "The state of dc1 takes more than 80 % of its quota." }

  - interval: 1m
    input_series:
      - series: spine_state_memory_bytes{job="spine", cluster="dc1", instance="n1"}
        values: 80 81x6
      - series: spine_state_capacity_bytes{job="spine", cluster="dc1", instance="n1"}
        values: 100x7
      - series: spine_state_fitting_bytes{job="spine", cluster="dc1", instance="n1"}
        values: 100x7
      - series: spine_state_memory_bytes{job="spine", cluster="dc1", instance="n2"}
        values: 80 81x6
      - series: spine_state_capacity_bytes{job="spine", cluster="dc1", instance="n2"}
        values: 100x7
      - series: spine_state_fitting_bytes{job="spine", cluster="dc1", instance="n2"}
        values: 90x7
    alert_rule_test:
      - { alertname: SpineStateNearMemory, eval_time: 5m, exp_alerts: [] }
      - alertname: SpineStateNearMemory
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: dc1 }
            exp_annotations: { summary: "The state of dc1 will soon be refused growth: raise the servers' --memory-limit." }
      - alertname: SpineServerTooSmall
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, job: spine, cluster: dc1, instance: n2 }
            exp_annotations: { summary: "The state may outgrow the memory of n2: raise its --memory-limit." }

  - interval: 1m
    input_series:
      - series: spine_backup_age_seconds{job="spine", cluster="dc1", instance="n1"}
        values: NaN NaN
      - series: spine_backup_age_seconds{job="spine", cluster="dc1", instance="n2"}
        values: 10800 10860
    alert_rule_test:
      - { alertname: SpineBackupOld, eval_time: 0m, exp_alerts: [] }
      - alertname: SpineBackupOld
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: dc1 }
            exp_annotations: { summary: "The newest backup of dc1 is more than 3 hours old." }

  - interval: 1m
    input_series:
      - series: spine_backup_failures_total{job="spine", cluster="dc1", instance="n1"}
        values: 0+1x12
    alert_rule_test:
      - { alertname: SpineBackupsFail, eval_time: 10m, exp_alerts: [] }
      - alertname: SpineBackupsFail
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: dc1 }
            exp_annotations: { summary: "dc1 can't write backups." }

  - interval: 1m
    input_series:
      - series: spine_certificate_expiry_timestamp_seconds{job="spine", cluster="dc1", instance="n1", port="peer"}
        values: 1209660x2
    alert_rule_test:
      - { alertname: SpineCertificateExpiresSoon, eval_time: 1m, exp_alerts: [] }
      - alertname: SpineCertificateExpiresSoon
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, job: spine, cluster: dc1, instance: n1, port: peer }
            exp_annotations: { summary: "The peer certificate of n1 expires within 14 days." }

  - interval: 1m
    input_series:
      - series: spine_certificate_expiry_timestamp_seconds{job="spine", cluster="dc1", instance="n1", port="peer"}
        values: 86460x2
    alert_rule_test:
      - { alertname: SpineCertificateExpiresToday, eval_time: 1m, exp_alerts: [] }
      - alertname: SpineCertificateExpiresToday
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical, job: spine, cluster: dc1, instance: n1, port: peer }
            exp_annotations: { summary: "The peer certificate of n1 expires within 24 hours, or has expired." }

  - interval: 1m
    input_series:
      - series: spine_credentials_expiring{job="spine", cluster="dc1", instance="n1"}
        values: 0 0 1
    alert_rule_test:
      - { alertname: SpineCredentialExpiresSoon, eval_time: 1m, exp_alerts: [] }
      - alertname: SpineCredentialExpiresSoon
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: dc1 }
            exp_annotations: { summary: "A credential that is in use at dc1 expires soon, or has expired. `spine doctor` names it." }

  - interval: 1m
    input_series:
      - series: spine_findings{job="spine", cluster="dc1", instance="n1", subject="services"}
        values: 1 1 1 2x40
      - series: spine_findings{job="spine", cluster="dc1", instance="n1", subject="backups"}
        values: 1x40
      - series: spine_findings{job="spine", cluster="dc1", instance="n2", subject="backups"}
        values: NaN
    alert_rule_test:
      - { alertname: SpineServiceIsDown, eval_time: 4m, exp_alerts: [] }
      - alertname: SpineServiceIsDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: dc1 }
            exp_annotations: { summary: "Callers reach no instance of a service in dc1. `spine overview` names it." }
      - { alertname: SpineNeedsAttention, eval_time: 29m, exp_alerts: [] }
      - alertname: SpineNeedsAttention
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: dc1, subject: backups }
            exp_annotations: { summary: "dc1 has a finding on backups. `spine doctor` says what to do." }
