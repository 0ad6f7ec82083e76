# Prometheus for one cluster of Spine. The alerts and the dashboard need the job's name and the label `cluster`.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: spine
    # A fixed list: discovery through Spine would fail together with the cluster.
    # These are the ports of --metrics-addr. After `spine init`, port 8500 is open only on loopback.
    static_configs:
      - targets: ["n1:2381", "n2:2381", "n3:2381"]
        labels:
          cluster: dc1
