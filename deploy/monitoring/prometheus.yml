# An example configuration of Prometheus for a cluster of three nodes.
#
# The rules need no particular job name, and one job may scrape several clusters. They need a scrape
# at least every 30 s. With 10 s, most alerts fire within a minute.
global:
  scrape_interval: 10s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: quorate
    static_configs:
      # The admin port (--admin-listen) of each node. Never scrape through a load balancer.
      - targets: ["node1:7413", "node2:7413", "node3:7413"]

  # The metrics of each topic, for the alerts and panels about tasks, and for autoscalers.
  - job_name: quorate-topics
    metrics_path: /metrics/topics
    # A cluster with a secret needs these three lines, and a user from `quorate user add prometheus --monitor`.
    # scheme: https
    # tls_config: { ca_file: ca.pem }
    # basic_auth: { username: prometheus, password_file: password }
    static_configs:
      - targets: ["node1:7413", "node2:7413", "node3:7413"]
