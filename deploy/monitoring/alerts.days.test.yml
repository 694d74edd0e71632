# Tests of the rules that look at more than a day. With the interval of alerts.test.yml, they would take a minute.
rule_files: [alerts.yml]
evaluation_interval: 10m

tests:
  - name: QuorateBackupStale
    interval: 4m
    input_series:
      - series: quorate_last_backup_timestamp_seconds{job="any", instance="a", cluster_id="never"}
        values: 0x420
      - series: quorate_last_backup_timestamp_seconds{job="any", instance="b", cluster_id="stopped"}
        values: 0x14 3600x405
      # One node has heard of a backup after 20 hours, and has then restarted.
      - series: quorate_last_backup_timestamp_seconds{job="any", instance="c", cluster_id="well"}
        values: 0x299 72000x10 0x109
      - series: quorate_last_backup_timestamp_seconds{job="any", instance="d", cluster_id="well"}
        values: 0x420
      - series: quorate_last_backup_timestamp_seconds{job="any", instance="e", cluster_id="new"}
        values: _x300 0x120
      - series: quorate_last_backup_timestamp_seconds{job="any", instance="f", cluster_id="removed"}
        values: 0x300
    alert_rule_test:
      - { eval_time: 25h, alertname: QuorateBackupStale, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 27h10m
        expr: count by (cluster_id) (ALERTS{alertname="QuorateBackupStale", alertstate="firing"})
        exp_samples:
          - { labels: '{cluster_id="never"}', value: 1 }
          - { labels: '{cluster_id="stopped"}', value: 1 }
