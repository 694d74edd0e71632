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
