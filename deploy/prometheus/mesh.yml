# Prometheus finds the sidecars in the registry and scrapes them. docs/monitoring.md describes the metrics.
scrape_configs:
  - job_name: spine-sidecars
    scrape_interval: 15s
    consul_sd_configs:
      # In the mode `all` without public discovery, add a `token` that may read all services and nodes.
      - server: 127.0.0.1:8500
        # Without this, Prometheus asks the server for the name, which needs the right to read `agent`.
        datacenter: dc1
    relabel_configs:
      # `spine connect envoy --metrics-port` sets this metadata.
      - source_labels: [__meta_consul_service, __meta_consul_service_metadata_metrics_port]
        regex: .+-sidecar-proxy;\d+
        action: keep
      - source_labels: [__address__, __meta_consul_service_metadata_metrics_port]
        regex: (.+):\d+;(\d+)
        replacement: $1:$2
        target_label: __address__
      - source_labels: [__meta_consul_service]
        regex: (.+)-sidecar-proxy
        target_label: service
      # The version is in the metadata, or else a tag such as v2.
      - source_labels: [__meta_consul_tags]
        regex: .*,(v?\d[^,]*),.*
        target_label: version
      - source_labels: [__meta_consul_service_metadata_version]
        regex: (.+)
        target_label: version
