# Alerts for the servers of Spine. docs/monitoring.md says what to do about each.
groups:
  - name: spine
    rules:
      - alert: SpineServerDown
        expr: up{job="spine"} == 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} doesn't answer."

      # A server that is down counts as 0, so this also fires when all of them are.
      - alert: SpineNoLeader
        expr: max by (cluster) (spine_raft_is_leader{job="spine"} or 0 * up{job="spine"}) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.cluster }} has no leader and accepts no writes."

      - alert: SpineServerNotReady
        expr: spine_ready{job="spine"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} runs, but is not ready for requests."

      - alert: SpineFrequentElections
        expr: max by (cluster) (changes(spine_raft_term{job="spine"}[15m])) > 4
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.cluster }} had more than 4 leader elections in 15 minutes."

      # Servers are scraped at different moments, so their present positions can't be compared.
      - alert: SpineServerBehind
        expr: |
          spine_raft_applied_position{job="spine"}
          < on (cluster) group_left max by (cluster) (spine_raft_committed_position{job="spine"} offset 1m)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is more than a minute behind its cluster."

      - alert: SpineStatesDiffer
        expr: spine_digest_mismatches_total{job="spine"} > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} found a server whose state differs from its own."

      - alert: SpineRequestsFail
        expr: |
          sum by (cluster) (rate(spine_requests_total{job="spine", dialect!="ops", outcome=~"error|unknown"}[5m]))
          / sum by (cluster) (rate(spine_requests_total{job="spine", dialect!="ops"}[5m])) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "More than 5 % of the requests to {{ $labels.cluster }} fail."

      - alert: SpineConnectionsRefused
        expr: sum by (cluster, instance) (rate(spine_connections_refused_total{job="spine"}[5m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has reached its limit of connections."

      - alert: SpineMassFailureHeld
        expr: max by (cluster) (spine_held_instances{job="spine"}) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} instances in {{ $labels.cluster }} failed together and are held."

      - alert: SpineSlowDisk
        expr: histogram_quantile(0.99, rate(spine_log_flush_duration_seconds_bucket{job="spine"}[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "More than 1 % of the log flushes of {{ $labels.instance }} take over 100 ms."

      - alert: SpineCheckpointsFail
        expr: increase(spine_checkpoint_failures_total{job="spine"}[30m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} can't write checkpoints."

      - alert: SpineStateNearQuota
        expr: max by (cluster) (spine_state_bytes{job="spine"} / spine_state_quota_bytes{job="spine"}) > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The state of {{ $labels.cluster }} takes more than 80 % of its quota."

      # Under a quota the capacity is NaN, and only the next alert applies.
      - alert: SpineStateNearMemory
        expr: max by (cluster) (spine_state_memory_bytes{job="spine"} / spine_state_capacity_bytes{job="spine"}) > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The state of {{ $labels.cluster }} will soon be refused growth: raise the servers' --memory-limit."

      - alert: SpineServerTooSmall
        expr: >-
          spine_state_memory_bytes{job="spine"} / spine_state_fitting_bytes{job="spine"} > 0.8
          unless spine_state_capacity_bytes{job="spine"} <= spine_state_fitting_bytes{job="spine"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The state may outgrow the memory of {{ $labels.instance }}: raise its --memory-limit."

      # Three times the default of --backup-every. Followers report NaN, which `max` ignores.
      - alert: SpineBackupOld
        expr: max by (cluster) (spine_backup_age_seconds{job="spine"}) > 3 * 3600
        labels:
          severity: warning
        annotations:
          summary: "The newest backup of {{ $labels.cluster }} is more than 3 hours old."

      # A cluster that never wrote a backup has no age to report.
      - alert: SpineBackupsFail
        expr: sum by (cluster) (increase(spine_backup_failures_total{job="spine"}[5m])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.cluster }} can't write backups."

      - alert: SpineServiceIsDown
        expr: max by (cluster) (spine_findings{job="spine", subject="services"} == 2)
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Callers reach no instance of a service in {{ $labels.cluster }}. `spine overview` names it."

      - alert: SpineNeedsAttention
        expr: max by (cluster, subject) (spine_findings{job="spine", subject=~"backups|dry run|rollout|heartbeats|login"} > 0)
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.cluster }} has a finding on {{ $labels.subject }}. `spine doctor` says what to do."

      - alert: SpineCredentialExpiresSoon
        expr: max by (cluster) (spine_credentials_expiring{job="spine"}) > 0
        labels:
          severity: warning
        annotations:
          summary: "A credential that is in use at {{ $labels.cluster }} expires soon, or has expired. `spine doctor` names it."

      - alert: SpineCertificateExpiresSoon
        expr: spine_certificate_expiry_timestamp_seconds{job="spine"} - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.port }} certificate of {{ $labels.instance }} expires within 14 days."

      - alert: SpineCertificateExpiresToday
        expr: spine_certificate_expiry_timestamp_seconds{job="spine"} - time() < 86400
        labels:
          severity: critical
        annotations:
          summary: "The {{ $labels.port }} certificate of {{ $labels.instance }} expires within 24 hours, or has expired."
