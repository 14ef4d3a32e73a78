# Prometheus for the profile `monitoring` of docker-compose.yml. For other clusters, begin with
# deploy/prometheus/prometheus.yml.
global:
  scrape_interval: 15s

rule_files:
  - /etc/prometheus/alerts.yml

scrape_configs:
  - job_name: shoal
    authorization:
      credentials_file: /token/prometheus
    static_configs:
      # With five nodes, add "n4:7403" and "n5:7404". A target that does not run raises an alert.
      - targets: ["n1:7400", "n2:7401", "n3:7402"]
