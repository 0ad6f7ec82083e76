# Prometheus for one cluster of Spine. The alerts and the dashboard need the job's name and the label `cluster`.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: spine
    # A fixed list: discovery through Spine would fail together with the cluster.
    static_configs:
      - targets: ["n1:8500", "n2:8500", "n3:8500"]
        labels:
          cluster: dc1
