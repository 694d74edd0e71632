# Alert rules for Prometheus. docs/operating/alerts.md says what to do about each alert.
#
# Test them with: promtool test rules *.test.yml
groups:
  - name: quorate
    interval: 10s
    rules:
      - alert: QuorateNoLeader
        expr: count without (shard) (quorate_has_leader == 0)
        for: 20s
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.instance }} knows no leader for {{ $value }} shards, and cannot serve them.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quoratenoleader

      # Without any node, no other rule has data.
      - alert: QuorateClusterDown
        expr: |
          count by (cluster_id) (last_over_time(quorate_node_info[1d]))
          unless count by (cluster_id) (last_over_time(quorate_node_info[1d]) and on (job, instance) up == 1)
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: 'Prometheus reaches no node of the cluster {{ $labels.cluster_id }}.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quorateclusterdown

      - alert: QuorateDiskFull
        expr: quorate_disk_full == 1
        labels: { severity: critical }
        annotations:
          summary: 'The disk of {{ $labels.instance }} is full, and the node stores no new data.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quoratediskfull

      - alert: QuorateDiskNearlyFull
        expr: quorate_disk_free_bytes / quorate_disk_size_bytes < 0.1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: 'Only {{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} is free.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quoratedisknearlyfull

      - alert: QuorateShardsLost
        expr: quorate_lost_shards > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: '{{ $value }} replicas on {{ $labels.instance }} have lost data, and were not replaced.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quorateshardslost

      - alert: QuorateDigestsDiffer
        expr: quorate_digest_differs > 0
        labels: { severity: critical }
        annotations:
          summary: 'A replica on {{ $labels.instance }} differs from a replica on another node.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quoratedigestsdiffer

      # If the target has a label `node` too, as is usual in Kubernetes, the metric's becomes
      # `exported_node`.
      - alert: QuorateNodeDown
        expr: |
          count without (instance, pod, node, exported_node) (
            label_replace(
              label_replace(quorate_peer_up == 0, "node_id", "$1", "node", "(.+)"),
              "node_id", "$1", "exported_node", "(.+)"
            )
            * on (job, instance) group_left (cluster_id) quorate_node_info
          )
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: '{{ $value }} nodes of the cluster {{ $labels.cluster_id }} do not hear from node {{ $labels.node_id }}.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quoratenodedown

      - alert: QuorateScrapeFails
        expr: up == 0 and on (job, instance) last_over_time(quorate_node_info[1d])
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: 'Prometheus gets no metrics from {{ $labels.instance }}.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quoratescrapefails

      # A cluster of one or two nodes can never do without a node.
      - alert: QuorateCannotStop
        expr: quorate_can_stop == 0 and on (job, instance) count by (job, instance) (quorate_peer_up) >= 2
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'The cluster would stop serving without {{ $labels.instance }}.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quoratecannotstop

      # A rolling restart changes a leader up to twice for each node.
      - alert: QuorateFrequentElections
        expr: max without (shard) (increase(quorate_leader_changes_total[15m])) > 10
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} has seen {{ $value | printf "%.0f" }} leaders of one shard in 15 minutes.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quoratefrequentelections

      # A slow disk makes few commits. The many earlier ones would hide them from a quantile or a
      # mean.
      - alert: QuorateSlowDisk
        expr: |
          increase(quorate_journal_sync_duration_seconds_count[1m])
            - ignoring (le) increase(quorate_journal_sync_duration_seconds_bucket{le="0.25"}[1m]) >= 5
          or
          rate(quorate_journal_sync_duration_seconds_sum[2m]) / rate(quorate_journal_sync_duration_seconds_count[2m]) > 0.1
        labels: { severity: warning }
        annotations:
          summary: 'The disk of {{ $labels.instance }} takes long to sync the journal.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quorateslowdisk

      - alert: QuorateSlowCommands
        expr: increase(quorate_slow_commands_total[2m]) > 0
        labels: { severity: warning }
        annotations:
          summary: 'Commands on {{ $labels.instance }} have taken half a second or more; see SLOWLOG GET.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quorateslowcommands

      # The wait is longer than the window, so that one failover causes no alert.
      - alert: QuorateCommandsRefused
        expr: increase(quorate_errors_total{code=~"BUSY|CLUSTERDOWN|INDOUBT|LOADING|OOM|QFULL|TRYAGAIN"}[1m]) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} keeps answering commands with -{{ $labels.code }}.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quoratecommandsrefused

      - alert: QuorateConnectionsRejected
        expr: increase(quorate_connections_rejected_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} rejects clients, because it has too many.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quorateconnectionsrejected

      # A node that evicts keys is meant to be full of them.
      - alert: QuorateMemoryNearlyFull
        expr: |
          quorate_memory_used_bytes / (quorate_memory_used_bytes + quorate_memory_free_bytes) > 0.9
          or
          (quorate_store_bytes / quorate_store_max_bytes > 0.9 unless quorate_store_evictions_total > 0)
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} uses {{ $value | humanizePercentage }} of the memory at which it refuses new data.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quoratememorynearlyfull

      - alert: QuorateCapacityLow
        expr: quorate_capacity_warning > 0
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} is low on room ({{ $labels.cause }}); quorate status says what to do.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quoratecapacitylow

      - alert: QuorateEventsDropped
        expr: increase(quorate_dropped_total{cause="history_room"}[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: 'Jobs have ended without a history event, because a node has no memory or disk space left.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quorateeventsdropped

      # A job with `lock_wait` leaves the line of the lock, and returns at least every 75 s.
      - alert: QuorateLockStuck
        expr: quorate_lock_longest_wait_seconds > 30 or increase(quorate_lock_stuck_jobs_total[2m]) > 0
        labels: { severity: warning }
        annotations:
          summary: 'Clients or jobs have waited long for a lock; see `quorate show problems`.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quoratelockstuck

      - alert: QuorateQueueStalled
        expr: quorate_queue_oldest_ready_seconds > 30
        labels: { severity: warning }
        annotations:
          summary: 'A message has waited {{ $value | humanizeDuration }} for a consumer; see QSTATS.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quoratequeuestalled

      - alert: QuorateQueueGrowing
        expr: |
          quorate_queue_messages{state="ready"} > quorate_queue_messages{state="ready"} offset 30s
          and ignoring (state) quorate_queue_oldest_ready_seconds > 10
        for: 20s
        labels: { severity: warning }
        annotations:
          summary: '{{ $value }} messages wait for consumers, and their number rises; see QSTATS.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quoratequeuegrowing

      - alert: QuorateDeadLetters
        expr: increase(quorate_queue_dead_letters_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: 'Messages have become dead letters; see QSTATS.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quoratedeadletters

      # This rule and the next need /metrics/topics. The histogram counts each delivery that gets an answer.
      - alert: QuorateTaskFails
        expr: |
          increase(quorate_topic_failures_total[3m]) >= 3
          and increase(quorate_topic_failures_total[3m]) > 0.25 * increase(quorate_topic_run_seconds_count[3m])
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'More than a quarter of the deliveries of {{ $labels.topic }} fail; see `quorate show problems`.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quoratetaskfails

      # One crash counts for each job of the process, so the rule counts the minutes with a crash.
      - alert: QuorateWorkersCrash
        expr: count_over_time((quorate_topic_crashes_total > quorate_topic_crashes_total offset 1m)[30m:1m]) >= 5
        labels: { severity: warning }
        annotations:
          summary: 'Workers of {{ $labels.topic }} have vanished in {{ $value }} of the last 30 minutes; see `quorate show problems`.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quorateworkerscrash

      - alert: QuorateLoginsFail
        expr: increase(quorate_auth_failures_total[5m]) >= 10
        labels: { severity: warning }
        annotations:
          summary: '{{ $value | printf "%.0f" }} logins on {{ $labels.instance }} have failed in 5 minutes; see ACL LOG.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quorateloginsfail

      - alert: QuorateInsecure
        expr: quorate_insecure == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} is not fully protected: {{ $labels.reason }}.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quorateinsecure

      - alert: QuorateCertificateExpires
        expr: quorate_tls_expiry_timestamp_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: 'The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quoratecertificateexpires

      - alert: QuorateKeyFileBroken
        expr: quorate_key_file_broken == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} cannot use the file of its secret, certificate or key, and could not start again.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quoratekeyfilebroken

      - alert: QuorateClockSkew
        expr: abs(quorate_clock_skew_seconds) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'The clock of {{ $labels.instance }} is {{ $value | humanizeDuration }} off the clocks of the other nodes.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quorateclockskew

      - alert: QuorateSettingsDiffer
        expr: quorate_differing_settings > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} finds settings that are not the same on all members.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quoratesettingsdiffer

      # A node forgets the time when it restarts, so the rule looks back. It waits until the cluster is 26 hours old.
      - alert: QuorateBackupStale
        expr: |
          time() - max by (cluster_id) (max_over_time(quorate_last_backup_timestamp_seconds[26h])) > 26 * 3600
          and on (cluster_id) last_over_time(quorate_last_backup_timestamp_seconds[1d] offset 26h)
          and on (cluster_id) quorate_last_backup_timestamp_seconds
        labels: { severity: warning }
        annotations:
          summary: 'No backup of the cluster {{ $labels.cluster_id }} has succeeded for 26 hours.'
          runbook_url: https://github.com/quorate/quorate/blob/main/docs/operating/alerts.md#quoratebackupstale
