# A Prometheus configuration for a secure cluster. See docs/operations/monitoring.md.

global:
  scrape_interval: 15s
  evaluation_interval: 15s
  # Where your copy of the folder `docs` is served. The alerts' runbook links start with it.
  # external_labels:
  #   quorate_docs: https://git.example.com/quorate/blob/main/docs

rule_files:
  - alerts.yaml

scrape_configs:
  # The alerts and the dashboard expect this job name, for data nodes and observers alike.
  - job_name: quorate
    # For a cluster without TLS, remove `scheme` and `tls_config`.
    scheme: https
    tls_config:
      ca_file: /etc/prometheus/quorate/ca.pem
      cert_file: /etc/prometheus/quorate/cert.pem
      key_file: /etc/prometheus/quorate/key.pem
    static_configs:
      - labels:
          cluster: prod
        targets:
          - 10.0.0.11:9101
          - 10.0.0.12:9101
          - 10.0.0.13:9101
          - 10.0.0.21:9301
          - 10.0.0.22:9301
          - 10.0.0.23:9301
