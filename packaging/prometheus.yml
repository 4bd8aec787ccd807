# Prometheus configuration for a cluster of three nodes. It works with Prometheus 2.26 and later.
#
# Set WK_METRICSTOKEN on all nodes, and write the same secret to the file wukongim-token. Copy this file, that file and
# alerts.yml into one directory, such as /etc/prometheus. See docs/operations/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: wukongim
    static_configs:
      - targets: [10.0.0.1:5001, 10.0.0.2:5001, 10.0.0.3:5001]
    authorization:
      credentials_file: wukongim-token
