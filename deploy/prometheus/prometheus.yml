# Scrapes the three nodes of deploy/sample/:
#
#     prometheus --config.file deploy/prometheus/prometheus.yml
global:
  scrape_interval: 10s
  evaluation_interval: 10s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: switchyard
    static_configs:
      # http.listen of each node
      - targets: ["127.0.0.1:7391", "127.0.0.1:7392", "127.0.0.1:7393"]
