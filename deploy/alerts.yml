# Alert rules for Prometheus. docs/operate/operations.md says how to load them and what to do about each alert.
# They expect the job to be called "tessaridb".
groups:
  - name: tessaridb-cluster
    rules:
      - alert: TessaridbMemberDown
        expr: up{job="tessaridb"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not respond to Prometheus."
          description: Look at its process and its log, then start it again.
          runbook: docs/operate/operations.md#respond-to-an-alert

      - alert: TessaridbMemberRestarts
        expr: resets(tessaridb_uptime_seconds[1h]) > 2
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} restarted {{ $value }} times within an hour."
          description: Read the last lines of its log before each start. Check its memory limit.
          runbook: docs/operate/operations.md#respond-to-an-alert

      - alert: TessaridbNoMajority
        expr: tessaridb_no_majority == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} can't reach a majority (quorum), so it can't store anything."
          description: Ask /ready on this member for the missing members. Start them, or repair the network between them.
          runbook: docs/operate/operations.md#respond-to-an-alert

      - alert: TessaridbLeaderlessPartitions
        expr: max by (job) (tessaridb_leaderless_partitions) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions have no leader. Clients can't use them."
          description: Start the members that hold them. INFO FOR NODE shows which ones are unreachable.
          runbook: docs/operate/operations.md#respond-to-an-alert

      - alert: TessaridbMemberUnreachable
        expr: max by (job) (tessaridb_unreachable_members) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} members are unreachable for the others."
          description: Find them with INFO FOR NODE. If they are up, check the network and the members' certificates.
          runbook: docs/operate/operations.md#respond-to-an-alert

      - alert: TessaridbLinkBroken
        expr: max by (job) (tessaridb_broken_links) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Some members reach each other only through another one.
          description: INFO FOR HEALTH names the link. Check its firewall, its routes and its MTU.
          runbook: docs/operate/operations.md#respond-to-an-alert

      - alert: TessaridbUnderReplicatedPartitions
        expr: sum by (job) (tessaridb_under_replicated_partitions) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions have a replica that is unreachable or behind."
          description: Don't stop another member. Wait if INFO FOR NODE says "catching up" and bytes_left falls.
          runbook: docs/operate/operations.md#respond-to-an-alert

      - alert: TessaridbNoFaultTolerance
        expr: max by (job) (tessaridb_ranges_at_risk) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One more failure would leave {{ $value }} ranges without a majority."
          description: Don't stop another member. INFO FOR HEALTH names the members that are down or behind.
          runbook: docs/operate/operations.md#respond-to-an-alert

      - alert: TessaridbReplicationLagGrows
        expr: deriv(tessaridb_replication_lag_bytes[10m]) > 0 and tessaridb_replication_lag_bytes > 64 * 1024 * 1024
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A follower of {{ $labels.instance }} falls further and further behind."
          description: Find it with INFO FOR NODE. Check its free disk space, its disk's speed and its network.
          runbook: docs/operate/operations.md#respond-to-an-alert

      - alert: TessaridbCertificateExpires
        expr: tessaridb_certificate_expiry_timestamp_seconds - time() < 14 * 24 * 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} for {{ $labels.for }} expires within 14 days."
          description: Replace its files. The node reloads them automatically.
          runbook: docs/operate/operations.md#respond-to-an-alert

  - name: tessaridb-disk
    rules:
      - alert: TessaridbDiskFull
        expr: tessaridb_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses records because its disk is full."
          description: Lower a topic's retention, delete records, drop a topic or enlarge the disk.
          runbook: docs/operate/operations.md#when-the-disk-is-full

      - alert: TessaridbDamagedSegments
        expr: tessaridb_damaged_segments > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} damaged segments that it could not repair."
          description: Its log names the files and the reason. Check its disk, and that the other replicas are up.
          runbook: docs/operate/operations.md#respond-to-an-alert

      - alert: TessaridbDamagedDataDir
        expr: tessaridb_damaged_data_dir == 1 or tessaridb_diverged_ranges > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has a damaged write-ahead log or checkpoint in its data directory."
          description: INFO FOR HEALTH says why. Do not stop a node that has the last replica.
          runbook: docs/operate/operations.md#respond-to-an-alert

      - alert: TessaridbDiskHangs
        expr: tessaridb_disk_slow == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} hangs, or is very slow."
          description: Check the disk, and what else uses it.
          runbook: docs/operate/operations.md#respond-to-an-alert

      - alert: TessaridbDiskAlmostFull
        expr: tessaridb_disk_almost_full == 1 or tessaridb_disk_free_bytes < 10 * tessaridb_disk_headroom_bytes
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is almost full."
          description: Enlarge the disk or lower the retention of large topics.
          runbook: docs/operate/operations.md#plan-disk-space

      - alert: TessaridbDiskFillsSoon
        expr: tessaridb_disk_fills_soon == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} keeps filling, and will be full within hours."
          description: INFO FOR HEALTH says when. Enlarge the disk or lower the retention of large topics.
          runbook: docs/operate/operations.md#plan-disk-space

      - alert: TessaridbDiskFillsWithinADay
        # The second condition ignores growth that has ended, such as a move. The last one avoids a forecast from the
        # first minutes of a new member.
        expr: |
          predict_linear(tessaridb_disk_free_bytes[6h], 24 * 3600) < tessaridb_disk_headroom_bytes
          and predict_linear(tessaridb_disk_free_bytes[30m], 48 * 3600) < tessaridb_disk_headroom_bytes
          and tessaridb_disk_free_bytes offset 6h
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within a day at the present rate."
          description: Enlarge the disk or lower the retention of large topics.
          runbook: docs/operate/operations.md#plan-disk-space

      - alert: TessaridbDiskSyncSlow
        expr: |
          rate(tessaridb_write_ahead_log_sync_seconds_sum[5m])
          / rate(tessaridb_write_ahead_log_sync_seconds_count[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} for a sync."
          description: Find other programs that write to this disk, or move the store to a disk with faster syncs.
          runbook: docs/operate/operations.md#respond-to-an-alert

  - name: tessaridb-clients
    rules:
      - alert: TessaridbConsumerLagGrows
        expr: |
          sum by (job, scope, group, topic) (deriv(tessaridb_group_lag_records[15m])) > 0
          and sum by (job, scope, group, topic) (tessaridb_group_lag_records) > 1000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The consumer lag of group {{ $labels.group }} keeps growing in {{ $labels.topic }}."
          description: Look at its consumers. INFO FOR GROUP shows its members and the lag of each partition.
          runbook: docs/operate/operations.md#find-out-why-a-consumer-is-slow

      - alert: TessaridbDeadLettersStuck
        expr: tessaridb_queue_unwritten_dead_letters > 0 and changes(tessaridb_queue_dead_letters[5m]) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The group {{ $labels.group }} can't write the dead letters of {{ $labels.topic }}."
          description: The partition leader's log says why. Create the dead-letter topic, or fix its permissions.
          runbook: docs/operate/operations.md#respond-to-an-alert

      - alert: TessaridbBackupLate
        expr: max by (job) (tessaridb_backup_lag_seconds and tessaridb_backup_late == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The newest restore point of the backup is {{ $value | humanizeDuration }} old."
          description: INFO FOR BACKUP says why. Check the bucket and its credentials.
          runbook: docs/operate/operations.md#respond-to-an-alert

      - alert: TessaridbLimitNearlyReached
        expr: max by (job) (tessaridb_limits_nearly_reached) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A tenant has nearly used up its share of a limit of the store."
          description: INFO FOR HEALTH names the tenant and the limit, and says what to delete.
          runbook: docs/operate/operations.md#respond-to-an-alert

      - alert: TessaridbProducersEvictedEarly
        expr: max by (job) (increase(tessaridb_early_producer_evictions_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Active idempotent producers were evicted, so their retries may be stored as duplicates."
          description: Raise --max-producer-pairs on all members, or let applications reuse their producers.
          runbook: docs/operate/operations.md#respond-to-an-alert

      - alert: TessaridbMetricsLeftOut
        expr: tessaridb_topics_left_out > 0 or tessaridb_groups_left_out > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Some topics or groups have no metrics on {{ $labels.instance }}, so no alert covers them."
          description: INFO FOR HEALTH names their tenants. Delete unused ones, or raise --metrics-max-series.
          runbook: docs/operate/operations.md#respond-to-an-alert

      - alert: TessaridbProduceSlow
        expr: |
          histogram_quantile(0.99,
            sum by (job, instance, le) (rate(tessaridb_kafka_request_seconds_bucket{api="Produce"}[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 1 % of the produce requests to {{ $labels.instance }} take over half a second."
          description: Check the speed of the members' disks, then the CPU and the network between members.
          runbook: docs/operate/operations.md#respond-to-an-alert

      - alert: TessaridbConnectionsRefused
        expr: |
          sum by (job, instance) (rate(tessaridb_kafka_connections_closed_total{reason=~"connections|address|unauthenticated"}[5m])) > 0
          or sum by (job, instance) (rate(tessaridb_http_connections_closed_total{reason=~"connections|address|unauthenticated"}[5m])) > 0
          or sum by (job, instance) (rate(tessaridb_resp_connections_closed_total{reason=~"connections|address|unauthenticated"}[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses connections because it has too many."
          description: Find clients that open too many connections, or raise the limit.
          runbook: docs/operate/operations.md#respond-to-an-alert

      - alert: TessaridbAuthenticationsFail
        expr: sum by (job, instance, outcome) (rate(tessaridb_authentications_total{outcome=~"refused|throttled|busy"}[5m])) > 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects {{ $value | humanize }} authentications/s ({{ $labels.outcome }})."
          description: Find the client in the audit log. It has an old password, or someone is guessing passwords.
          runbook: docs/operate/operations.md#respond-to-an-alert

  # These need a scrape of each connector's observe.listen, under any job name.
  - name: tessaridb-connectors
    rules:
      # A connector may report a loss before its first scrape, which increase() alone would miss.
      - alert: TessaridbConnectorLostRecords
        expr: |
          increase(tessari_connect_lost_records_total[1h]) > 0
          or (tessari_connect_lost_records_total > 0 unless tessari_connect_lost_records_total offset 1h)
        labels: {severity: critical}
        annotations:
          summary: "Records were deleted before the connector {{ $labels.instance }} had read them."
          description: Its log names the partition and the offsets. Raise the retention, or speed up the handler.
          runbook: docs/operate/operations.md#respond-to-an-alert

      - alert: TessaridbConnectorDeadLetters
        expr: |
          increase(tessari_connect_dead_letters_total[1h]) > 0
          or (tessari_connect_dead_letters_total > 0 unless tessari_connect_dead_letters_total offset 1h)
        labels: {severity: warning}
        annotations:
          summary: "The connector {{ $labels.instance }} has given up on records ({{ $labels.stage }})."
          description: List them with tessaridb connect redrive --dry-run. Fix the cause, then redrive them.
          runbook: docs/operate/operations.md#respond-to-an-alert

      - alert: TessaridbConnectorPaused
        expr: tessari_connect_ready == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The connector {{ $labels.instance }} of the group {{ $labels.group }} is not delivering."
          description: Its /ready names the cause. Usually its handler is down.
          runbook: docs/operate/operations.md#respond-to-an-alert

      - alert: TessaridbConnectorStopped
        expr: count by (group) (last_over_time(tessari_connect_ready[1d])) unless count by (group) (tessari_connect_ready)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "No connector of the group {{ $labels.group }} responds to Prometheus."
          description: Read the end of its log, then start it. If you have retired it, the alert ends after a day.
          runbook: docs/operate/operations.md#respond-to-an-alert
