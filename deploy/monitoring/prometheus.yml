# Prometheus configuration for the three brokers of docker-compose.yml. Brokers on separate machines all use
# port 8080.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  # The alert rules depend on this job name.
  - job_name: altair
    static_configs:
      - targets: ["altair-1:8080", "altair-2:8081", "altair-3:8082"]
        # Distinguishes clusters in alerts and dashboards.
        labels: { cluster: altair }
    # With `tls.mode: required`, add:
    #   scheme: https
    #   tls_config: { ca_file: ca.crt }
    # With `security.enabled`, add a user that has the `describe` permission on the cluster:
    #   basic_auth: { username: prometheus, password_file: password }
