# Tests of the alert rules: promtool test rules alerts.test.yml
#
# Each test checks a time at which its alert does not fire, and one at which it does. The instance
# `well` comes close to the alert, and must not fire at either time.
rule_files:
  - alerts.yml
evaluation_interval: 10s

tests:
  - name: QuorateNoLeader
    interval: 10s
    input_series:
      - series: quorate_has_leader{shard="0", job="any", instance="bad"}
        values: 1 0x10
      - series: quorate_has_leader{shard="0", job="any", instance="well"}
        values: 1 0 1x9
      - series: quorate_has_leader{shard="1", job="any", instance="bad"}
        values: 1 0x10
      - series: quorate_has_leader{shard="1", job="any", instance="well"}
        values: 1x11
    alert_rule_test:
      - { eval_time: 20s, alertname: QuorateNoLeader, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 40s
        expr: count by (instance) (ALERTS{alertname="QuorateNoLeader", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }

  - name: QuorateClusterDown
    interval: 10s
    input_series:
      - series: quorate_node_info{job="any", instance="bad", cluster_id="a", node_id="1"}
        values: 1 stale
      - series: up{job="any", instance="bad"}
        values: 1 0x10
      - series: quorate_node_info{job="any", instance="well", cluster_id="b", node_id="1"}
        values: 1x60
      - series: up{job="any", instance="well"}
        values: 1x10
      # The cluster that ran on these machines before a restore.
      - series: quorate_node_info{job="any", instance="well", cluster_id="old", node_id="1"}
        values: 1 stale
      - series: quorate_node_info{job="any", instance="down", cluster_id="old", node_id="2"}
        values: 1 stale
      # A cluster whose targets have vanished.
      - series: quorate_node_info{job="any", instance="gone", cluster_id="c", node_id="1"}
        values: 1 stale
      - series: up{job="any", instance="gone"}
        values: 1 stale
      - series: quorate_node_info{job="any", instance="down", cluster_id="b", node_id="2"}
        values: 1 stale
      - series: up{job="any", instance="down"}
        values: 1 0x10
    alert_rule_test:
      - { eval_time: 30s, alertname: QuorateClusterDown, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 50s
        expr: count by (cluster_id) (ALERTS{alertname="QuorateClusterDown", alertstate="firing"})
        exp_samples:
          - { labels: '{cluster_id="c"}', value: 1 }
          - { labels: '{cluster_id="a"}', value: 1 }

  - name: QuorateDiskFull
    interval: 10s
    input_series:
      - series: quorate_disk_full{job="any", instance="bad"}
        values: 0 0 1x5
      - series: quorate_disk_full{job="any", instance="well"}
        values: 0x7
    alert_rule_test:
      - { eval_time: 10s, alertname: QuorateDiskFull, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 20s
        expr: count by (instance) (ALERTS{alertname="QuorateDiskFull", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }

  - name: QuorateDiskNearlyFull
    interval: 10s
    input_series:
      - series: quorate_disk_free_bytes{job="any", instance="bad"}
        values: 50 9x10
      - series: quorate_disk_free_bytes{job="any", instance="well"}
        values: 50 11x10
      - series: quorate_disk_size_bytes{job="any", instance="bad"}
        values: 100x11
      - series: quorate_disk_size_bytes{job="any", instance="well"}
        values: 100x11
    alert_rule_test:
      - { eval_time: 30s, alertname: QuorateDiskNearlyFull, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 40s
        expr: count by (instance) (ALERTS{alertname="QuorateDiskNearlyFull", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }

  - name: QuorateShardsLost
    interval: 10s
    input_series:
      - series: quorate_lost_shards{job="any", instance="bad"}
        values: 2x10
      - series: quorate_lost_shards{job="any", instance="well"}
        values: 2 2 2 0x7
    alert_rule_test:
      - { eval_time: 50s, alertname: QuorateShardsLost, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 1m
        expr: count by (instance) (ALERTS{alertname="QuorateShardsLost", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }

  - name: QuorateDigestsDiffer
    interval: 10s
    input_series:
      - series: quorate_digest_differs{job="any", instance="bad"}
        values: 0 1x5
      - series: quorate_digest_differs{job="any", instance="well"}
        values: 0x6
    alert_rule_test:
      - { eval_time: 0s, alertname: QuorateDigestsDiffer, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 10s
        expr: count by (instance) (ALERTS{alertname="QuorateDigestsDiffer", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }

  - name: QuorateNodeDown
    interval: 10s
    input_series:
      - series: quorate_node_info{job="any", instance="a1", cluster_id="a", node_id="1"}
        values: 1x60
      - series: quorate_node_info{job="any", instance="a2", cluster_id="a", node_id="2"}
        values: 1x60
      - series: quorate_node_info{job="any", instance="b1", cluster_id="b", node_id="1"}
        values: 1x60
      - series: quorate_node_info{job="any", instance="c1", cluster_id="c", node_id="1"}
        values: 1x60
      - series: quorate_peer_up{node="3", job="any", instance="a1"}
        values: 1 0x10
      - series: quorate_peer_up{node="3", job="any", instance="a2"}
        values: 1 0x10
      - series: quorate_peer_up{node="3", job="any", instance="b1"}
        values: 1 0 0 1x8
      - series: quorate_peer_up{node="host", exported_node="2", job="any", instance="c1"}
        values: 1 0x10
    alert_rule_test:
      - { eval_time: 30s, alertname: QuorateNodeDown, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 40s
        expr: count by (cluster_id, node_id) (ALERTS{alertname="QuorateNodeDown", alertstate="firing"})
        exp_samples:
          - { labels: '{cluster_id="a", node_id="3"}', value: 1 }
          - { labels: '{cluster_id="c", node_id="2"}', value: 1 }

  - name: QuorateScrapeFails
    interval: 10s
    input_series:
      - series: quorate_node_info{job="any", instance="bad", cluster_id="a", node_id="1"}
        values: 1 stale
      - series: up{job="any", instance="bad"}
        values: 1 0x10
      - series: quorate_node_info{job="any", instance="well", cluster_id="a", node_id="2"}
        values: 1x60
      - series: up{job="any", instance="well"}
        values: 1x10
      - series: up{job="any", instance="another-program"}
        values: 0x10
    alert_rule_test:
      - { eval_time: 30s, alertname: QuorateScrapeFails, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 40s
        expr: count by (instance) (ALERTS{alertname="QuorateScrapeFails", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }

  - name: QuorateCannotStop
    interval: 10s
    input_series:
      - series: quorate_can_stop{job="any", instance="bad"}
        values: 0x40
      - series: quorate_can_stop{job="any", instance="well"}
        values: 0x40
      - series: quorate_peer_up{node="2", job="any", instance="bad"}
        values: 1x40
      - series: quorate_peer_up{node="2", job="any", instance="well"}
        values: 1x40
      - series: quorate_peer_up{node="3", job="any", instance="bad"}
        values: 1x40
    alert_rule_test:
      - { eval_time: 4m, alertname: QuorateCannotStop, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 5m
        expr: count by (instance) (ALERTS{alertname="QuorateCannotStop", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }

  - name: QuorateFrequentElections
    interval: 10s
    input_series:
      - series: quorate_leader_changes_total{shard="0", job="any", instance="bad"}
        values: 1x90 2+1x30
      - series: quorate_leader_changes_total{shard="0", job="any", instance="well"}
        values: 1x90 2+1x5 7x25
    alert_rule_test:
      - { eval_time: 15m, alertname: QuorateFrequentElections, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 18m
        expr: count by (instance) (ALERTS{alertname="QuorateFrequentElections", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }

  - name: QuorateSlowDisk
    interval: 10s
    input_series:
      - series: quorate_journal_sync_duration_seconds_count{job="any", instance="bad"}
        values: 0+9000x12 108025+25x5
      - series: quorate_journal_sync_duration_seconds_count{job="any", instance="well"}
        values: 0+9000x18
      - series: quorate_journal_sync_duration_seconds_bucket{le="0.25", job="any", instance="bad"}
        values: 0+9000x12 108000x5
      - series: quorate_journal_sync_duration_seconds_bucket{le="0.25", job="any", instance="well"}
        values: 0+9000x12 116998+9000x5
      - series: quorate_journal_sync_duration_seconds_sum{job="any", instance="bad"}
        values: 0+9x12 118+10x5
      - series: quorate_journal_sync_duration_seconds_sum{job="any", instance="well"}
        values: 0+9x18
      - series: quorate_journal_sync_duration_seconds_count{job="any", instance="steady"}
        values: 0x12 50+50x5
      - series: quorate_journal_sync_duration_seconds_bucket{le="0.25", job="any", instance="steady"}
        values: 0x12 50+50x5
      - series: quorate_journal_sync_duration_seconds_sum{job="any", instance="steady"}
        values: 0x12 10+10x5
    alert_rule_test:
      - { eval_time: 2m, alertname: QuorateSlowDisk, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 2m10s
        expr: count by (instance) (ALERTS{alertname="QuorateSlowDisk", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }
          - { labels: '{instance="steady"}', value: 1 }

  - name: QuorateSlowCommands
    interval: 10s
    input_series:
      - series: quorate_slow_commands_total{job="any", instance="bad"}
        values: 3 3 3 4x5
      - series: quorate_slow_commands_total{job="any", instance="well"}
        values: 3x8
    alert_rule_test:
      - { eval_time: 20s, alertname: QuorateSlowCommands, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 30s
        expr: count by (instance) (ALERTS{alertname="QuorateSlowCommands", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }

  - name: QuorateCommandsRefused
    interval: 10s
    input_series:
      - series: quorate_errors_total{code="BUSY", job="any", instance="bad"}
        values: 0+5x20
      - series: quorate_errors_total{code="BUSY", job="any", instance="well"}
        values: 0 900x19
      - series: quorate_errors_total{code="FENCED", job="any", instance="well"}
        values: 0+5x20
    alert_rule_test:
      - { eval_time: 2m, alertname: QuorateCommandsRefused, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 2m20s
        expr: count by (instance, code) (ALERTS{alertname="QuorateCommandsRefused", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad", code="BUSY"}', value: 1 }

  - name: QuorateConnectionsRejected
    interval: 10s
    input_series:
      - series: quorate_connections_rejected_total{job="any", instance="bad"}
        values: 0 0 2x5
      - series: quorate_connections_rejected_total{job="any", instance="well"}
        values: 2x7
    alert_rule_test:
      - { eval_time: 10s, alertname: QuorateConnectionsRejected, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 20s
        expr: count by (instance) (ALERTS{alertname="QuorateConnectionsRejected", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }

  - name: QuorateMemoryNearlyFull
    interval: 10s
    input_series:
      - series: quorate_memory_used_bytes{job="any", instance="bad"}
        values: 91x10
      - series: quorate_memory_used_bytes{job="any", instance="well"}
        values: 89x10
      - series: quorate_memory_free_bytes{job="any", instance="bad"}
        values: 9x10
      - series: quorate_memory_free_bytes{job="any", instance="well"}
        values: 11x10
      - series: quorate_store_bytes{job="any", instance="keys"}
        values: 99x10
      - series: quorate_store_max_bytes{job="any", instance="keys"}
        values: 100x10
      - series: quorate_store_evictions_total{job="any", instance="keys"}
        values: 0x10
      - series: quorate_store_bytes{job="any", instance="well"}
        values: 99x10
      - series: quorate_store_max_bytes{job="any", instance="well"}
        values: 100x10
      - series: quorate_store_evictions_total{job="any", instance="well"}
        values: 5x10
    alert_rule_test:
      - { eval_time: 50s, alertname: QuorateMemoryNearlyFull, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 1m
        expr: count by (instance) (ALERTS{alertname="QuorateMemoryNearlyFull", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }
          - { labels: '{instance="keys"}', value: 1 }

  - name: QuorateCapacityLow
    interval: 10s
    input_series:
      - series: quorate_capacity_warning{cause="history", job="any", instance="bad"}
        values: 0 1x10
      - series: quorate_capacity_warning{cause="history", job="any", instance="well"}
        values: 0 1 1 0x8
    alert_rule_test:
      - { eval_time: 30s, alertname: QuorateCapacityLow, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 40s
        expr: count by (instance) (ALERTS{alertname="QuorateCapacityLow", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }

  - name: QuorateEventsDropped
    interval: 10s
    input_series:
      - series: quorate_dropped_total{cause="history_room", job="any", instance="bad"}
        values: 7 7 8x5
      - series: quorate_dropped_total{cause="history_limit", job="any", instance="well"}
        values: 7 7 8x5
    alert_rule_test:
      - { eval_time: 10s, alertname: QuorateEventsDropped, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 20s
        expr: count by (instance) (ALERTS{alertname="QuorateEventsDropped", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }

  - name: QuorateLockStuck
    interval: 10s
    input_series:
      - series: quorate_lock_longest_wait_seconds{job="any", instance="bad"}
        values: 0+10x6
      - series: quorate_lock_longest_wait_seconds{job="any", instance="well"}
        values: 0 9 19 2 8 0 3
    alert_rule_test:
      - { eval_time: 30s, alertname: QuorateLockStuck, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 40s
        expr: count by (instance) (ALERTS{alertname="QuorateLockStuck", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }

  - name: QuorateLockStuck, if only delayed jobs wait
    interval: 10s
    input_series:
      - series: quorate_lock_longest_wait_seconds{job="any", instance="bad"}
        values: 0x30
      - series: quorate_lock_stuck_jobs_total{job="any", instance="bad"}
        values: 0x2 1x7 2x20
      - series: quorate_lock_stuck_jobs_total{job="any", instance="well"}
        values: 5x30
    alert_rule_test:
      - { eval_time: 20s, alertname: QuorateLockStuck, exp_alerts: [] }
      - { eval_time: 250s, alertname: QuorateLockStuck, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 100s
        expr: count by (instance) (ALERTS{alertname="QuorateLockStuck", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }

  - name: QuorateQueueStalled
    interval: 10s
    input_series:
      - series: quorate_queue_oldest_ready_seconds{job="any", instance="bad"}
        values: 0+10x6
      - series: quorate_queue_oldest_ready_seconds{job="any", instance="well"}
        values: 0 9 19 2 8 0 3
    alert_rule_test:
      - { eval_time: 30s, alertname: QuorateQueueStalled, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 40s
        expr: count by (instance) (ALERTS{alertname="QuorateQueueStalled", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }

  - name: QuorateQueueGrowing
    interval: 10s
    input_series:
      - series: quorate_queue_messages{state="ready", job="any", instance="bad"}
        values: 0+500x9
      - series: quorate_queue_messages{state="ready", job="any", instance="well"}
        values: 0 9000-1000x8
      - series: quorate_queue_oldest_ready_seconds{job="any", instance="bad"}
        values: 0+5x9
      - series: quorate_queue_oldest_ready_seconds{job="any", instance="well"}
        values: 0 0+3x8
    alert_rule_test:
      - { eval_time: 40s, alertname: QuorateQueueGrowing, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 50s
        expr: count by (instance) (ALERTS{alertname="QuorateQueueGrowing", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }

  - name: QuorateDeadLetters
    interval: 10s
    input_series:
      - series: quorate_queue_dead_letters_total{job="any", instance="bad"}
        values: 7 7 8x5
      - series: quorate_queue_dead_letters_total{job="any", instance="well"}
        values: 7x7
    alert_rule_test:
      - { eval_time: 10s, alertname: QuorateDeadLetters, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 20s
        expr: count by (instance) (ALERTS{alertname="QuorateDeadLetters", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }

  - name: QuorateTaskFails
    interval: 30s
    input_series:
      - series: quorate_topic_failures_total{job="any", instance="bad", topic="half"}
        values: 0+50x20
      - series: quorate_topic_run_seconds_count{job="any", instance="bad", topic="half"}
        values: 0+100x20
      - series: quorate_topic_failures_total{job="any", instance="bad", topic="quiet"}
        values: 0+1x20
      - series: quorate_topic_run_seconds_count{job="any", instance="bad", topic="quiet"}
        values: 0+1x20
      - series: quorate_topic_failures_total{job="any", instance="well", topic="occasional-retries"}
        values: 0+20x20
      - series: quorate_topic_run_seconds_count{job="any", instance="well", topic="occasional-retries"}
        values: 0+100x20
      - series: quorate_topic_failures_total{job="any", instance="well", topic="waits-or-postpones"}
        values: 7x20
      - series: quorate_topic_run_seconds_count{job="any", instance="well", topic="waits-or-postpones"}
        values: 0+100x20
      - series: quorate_topic_failures_total{job="any", instance="well", topic="one-bad-minute"}
        values: 0 100 200x18
      - series: quorate_topic_run_seconds_count{job="any", instance="well", topic="one-bad-minute"}
        values: 0+100x2 200x17
      # The pauses between the retries of one job double.
      - series: quorate_topic_failures_total{job="any", instance="well", topic="one-job"}
        values: 0 5 6 7 7 8x3 9x8 10x3
      - series: quorate_topic_run_seconds_count{job="any", instance="well", topic="one-job"}
        values: 0 5 6 7 7 8x3 9x8 10x3
    alert_rule_test:
      - { eval_time: 5m, alertname: QuorateTaskFails, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 10m
        expr: count by (instance, topic) (last_over_time(ALERTS{alertname="QuorateTaskFails", alertstate="firing"}[10m]))
        exp_samples:
          - { labels: '{instance="bad", topic="half"}', value: 1 }
          - { labels: '{instance="bad", topic="quiet"}', value: 1 }

  - name: QuorateWorkersCrash
    interval: 1m
    input_series:
      # Kubernetes delays each restart by up to five minutes.
      - series: quorate_topic_crashes_total{job="any", instance="bad", topic="restarts"}
        values: 0 1x4 2x4 3x4 4x4 5x4
      - series: quorate_topic_crashes_total{job="any", instance="well", topic="one-crash"}
        values: 0 500x24
      - series: quorate_topic_crashes_total{job="any", instance="well", topic="rolling-restart"}
        values: 0 40 80 120x22
      - series: quorate_topic_crashes_total{job="any", instance="well", topic="new-leader"}
        values: 90x3 0x21
    alert_rule_test:
      - { eval_time: 20m, alertname: QuorateWorkersCrash, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 22m
        expr: count by (instance) (ALERTS{alertname="QuorateWorkersCrash", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }

  - name: QuorateLoginsFail
    interval: 10s
    input_series:
      - series: quorate_auth_failures_total{job="any", instance="bad"}
        values: 0x30 3+3x10
      - series: quorate_auth_failures_total{job="any", instance="well"}
        values: 0x30 3x10
    alert_rule_test:
      - { eval_time: 5m, alertname: QuorateLoginsFail, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 6m
        expr: count by (instance) (ALERTS{alertname="QuorateLoginsFail", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }

  - name: QuorateInsecure
    interval: 10s
    input_series:
      - series: quorate_insecure{reason="anonymous", job="any", instance="bad"}
        values: 1x95
      - series: quorate_insecure{reason="anonymous", job="any", instance="well"}
        values: 1x30 0x65
    alert_rule_test:
      - { eval_time: 14m, alertname: QuorateInsecure, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 15m
        expr: count by (instance) (ALERTS{alertname="QuorateInsecure", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }

  - name: QuorateCertificateExpires
    interval: 10s
    input_series:
      - series: quorate_tls_expiry_timestamp_seconds{job="any", instance="bad"}
        values: 1209630x6
      - series: quorate_tls_expiry_timestamp_seconds{job="any", instance="well"}
        values: 7776000x6
    alert_rule_test:
      - { eval_time: 30s, alertname: QuorateCertificateExpires, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 40s
        expr: count by (instance) (ALERTS{alertname="QuorateCertificateExpires", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }

  - name: QuorateKeyFileBroken
    interval: 10s
    input_series:
      - series: quorate_key_file_broken{job="any", instance="bad"}
        values: 1x10
      - series: quorate_key_file_broken{job="any", instance="well"}
        values: 1 0x9
    alert_rule_test:
      - { eval_time: 50s, alertname: QuorateKeyFileBroken, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 1m
        expr: count by (instance) (ALERTS{alertname="QuorateKeyFileBroken", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }

  - name: QuorateClockSkew
    interval: 10s
    input_series:
      - series: quorate_clock_skew_seconds{job="any", instance="bad"}
        values: -3x35
      - series: quorate_clock_skew_seconds{job="any", instance="well"}
        values: 0.2x35
    alert_rule_test:
      - { eval_time: 4m, alertname: QuorateClockSkew, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 5m
        expr: count by (instance) (ALERTS{alertname="QuorateClockSkew", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }

  - name: QuorateSettingsDiffer
    interval: 1m
    input_series:
      - series: quorate_differing_settings{job="any", instance="bad"}
        values: 1x35
      - series: quorate_differing_settings{job="any", instance="well"}
        values: 1x10 0x25
    alert_rule_test:
      - { eval_time: 29m, alertname: QuorateSettingsDiffer, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 30m
        expr: count by (instance) (ALERTS{alertname="QuorateSettingsDiffer", alertstate="firing"})
        exp_samples:
          - { labels: '{instance="bad"}', value: 1 }
