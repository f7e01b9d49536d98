# Tests deploy/alerts.yml: promtool test rules tests/deploy/alerts.yml
rule_files: [../../deploy/alerts.yml]
tests:
  - name: each alert fires when its cause lasts
    interval: 1m
    input_series:
      - {series: 'up{job="tessaridb", instance="c"}', values: 0x500}
      - {series: 'tessaridb_uptime_seconds{job="tessaridb", instance="a"}', values: _x400 0+60x15 0+60x15 0+60x15 0+60x15 0+60x15}
      - {series: 'tessaridb_no_majority{job="tessaridb", instance="a"}', values: 1x500}
      - {series: 'tessaridb_leaderless_partitions{job="tessaridb", instance="a"}', values: 3x500}
      - {series: 'tessaridb_unreachable_members{job="tessaridb", instance="a"}', values: 1x500}
      - {series: 'tessaridb_limits_nearly_reached{job="tessaridb", instance="a"}', values: 1x500}
      - {series: 'tessaridb_groups_left_out{job="tessaridb", instance="a"}', values: 1x500}
      - {series: 'tessaridb_broken_links{job="tessaridb", instance="a"}', values: 2x500}
      - {series: 'tessaridb_under_replicated_partitions{job="tessaridb", instance="a"}', values: 5x500}
      - {series: 'tessaridb_ranges_at_risk{job="tessaridb", instance="a"}', values: 1x500}
      - {series: 'tessaridb_replication_lag_bytes{job="tessaridb", instance="a"}', values: 0+10000000x500}
      - {series: 'tessaridb_backup_lag_seconds{job="tessaridb", instance="a"}', values: 0+60x500}
      - {series: 'tessaridb_backup_late{job="tessaridb", instance="a"}', values: 1x500}
      - {series: 'tessaridb_damaged_segments{job="tessaridb", instance="b"}', values: 1x500}
      - {series: 'tessaridb_disk_full{job="tessaridb", instance="b"}', values: 1x500}
      - {series: 'tessaridb_damaged_data_dir{job="tessaridb", instance="b"}', values: 1x500}
      - {series: 'tessaridb_disk_slow{job="tessaridb", instance="b"}', values: 1x500}
      - {series: 'tessaridb_certificate_expiry_timestamp_seconds{job="tessaridb", instance="b", for="members"}', values: 1000000x500}
      - {series: 'tessaridb_disk_free_bytes{job="tessaridb", instance="a"}', values: 500000000000-500000000x500}
      - {series: 'tessaridb_disk_free_bytes{job="tessaridb", instance="b"}', values: 1000000000x500}
      - {series: 'tessaridb_disk_almost_full{job="tessaridb", instance="c"}', values: 1x500}
      - {series: 'tessaridb_disk_fills_soon{job="tessaridb", instance="a"}', values: 1x500}
      - {series: 'tessaridb_early_producer_evictions_total{job="tessaridb", instance="a"}', values: 0x470 80x30}
      - {series: 'tessaridb_disk_headroom_bytes{job="tessaridb", instance="a"}', values: 268435456x500}
      - {series: 'tessaridb_disk_headroom_bytes{job="tessaridb", instance="b"}', values: 268435456x500}
      - {series: 'tessaridb_write_ahead_log_sync_seconds_sum{job="tessaridb", instance="a"}', values: 0+30x500}
      - {series: 'tessaridb_write_ahead_log_sync_seconds_count{job="tessaridb", instance="a"}', values: 0+100x500}
      - {series: 'tessaridb_group_lag_records{job="tessaridb", instance="a", group="billing", topic="shop.orders.paid"}', values: 0+500x470}
      - {series: 'tessaridb_group_lag_records{job="tessaridb", instance="b", group="billing", topic="shop.orders.paid"}', values: _x470 235000+500x30}
      - {series: 'tessaridb_kafka_request_seconds_bucket{job="tessaridb", instance="a", api="Produce", le="0.5"}', values: 0+98x500}
      - {series: 'tessaridb_kafka_request_seconds_bucket{job="tessaridb", instance="a", api="Produce", le="1.0"}', values: 0+100x500}
      - {series: 'tessaridb_kafka_request_seconds_bucket{job="tessaridb", instance="a", api="Produce", le="+Inf"}', values: 0+100x500}
      - {series: 'tessaridb_resp_connections_closed_total{job="tessaridb", instance="a", reason="address"}', values: 0+1x500}
      - {series: 'tessaridb_authentications_total{job="tessaridb", instance="a", outcome="refused"}', values: 0+60x500}
      - {series: 'tessaridb_queue_unwritten_dead_letters{job="tessaridb", instance="a", group="g", topic="t"}', values: 3x500}
      - {series: 'tessaridb_queue_dead_letters{job="tessaridb", instance="a", group="g", topic="t"}', values: 7x500}
      - {series: 'tessari_connect_lost_records_total{job="connectors", instance="running"}', values: 0x470 7900x30}
      - {series: 'tessari_connect_lost_records_total{job="connectors", instance="started"}', values: _x470 7900x30}
      - {series: 'tessari_connect_dead_letters_total{job="connectors", instance="running", stage="deliver"}', values: _x470 1x30}
      - {series: 'tessari_connect_ready{job="connectors", instance="running", group="paused"}', values: 1x470 0x30}
      - {series: 'tessari_connect_ready{job="connectors", instance="gone", group="stopped"}', values: 1x470 stale}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8h
        exp_samples:
          - {labels: '{alertname="TessaridbBackupLate"}', value: 1}
          - {labels: '{alertname="TessaridbCertificateExpires"}', value: 1}
          - {labels: '{alertname="TessaridbConnectionsRefused"}', value: 1}
          - {labels: '{alertname="TessaridbConnectorDeadLetters"}', value: 1}
          - {labels: '{alertname="TessaridbConnectorLostRecords"}', value: 2}
          - {labels: '{alertname="TessaridbConnectorPaused"}', value: 1}
          - {labels: '{alertname="TessaridbConnectorStopped"}', value: 1}
          - {labels: '{alertname="TessaridbConsumerLagGrows"}', value: 1}
          - {labels: '{alertname="TessaridbDamagedDataDir"}', value: 1}
          - {labels: '{alertname="TessaridbDamagedSegments"}', value: 1}
          - {labels: '{alertname="TessaridbDeadLettersStuck"}', value: 1}
          - {labels: '{alertname="TessaridbDiskAlmostFull"}', value: 2}
          - {labels: '{alertname="TessaridbDiskFillsSoon"}', value: 1}
          - {labels: '{alertname="TessaridbDiskFillsWithinADay"}', value: 1}
          - {labels: '{alertname="TessaridbDiskFull"}', value: 1}
          - {labels: '{alertname="TessaridbDiskHangs"}', value: 1}
          - {labels: '{alertname="TessaridbDiskSyncSlow"}', value: 1}
          - {labels: '{alertname="TessaridbLeaderlessPartitions"}', value: 1}
          - {labels: '{alertname="TessaridbLimitNearlyReached"}', value: 1}
          - {labels: '{alertname="TessaridbLinkBroken"}', value: 1}
          - {labels: '{alertname="TessaridbMemberDown"}', value: 1}
          - {labels: '{alertname="TessaridbMemberRestarts"}', value: 1}
          - {labels: '{alertname="TessaridbMemberUnreachable"}', value: 1}
          - {labels: '{alertname="TessaridbMetricsLeftOut"}', value: 1}
          - {labels: '{alertname="TessaridbNoFaultTolerance"}', value: 1}
          - {labels: '{alertname="TessaridbNoMajority"}', value: 1}
          - {labels: '{alertname="TessaridbProduceSlow"}', value: 1}
          - {labels: '{alertname="TessaridbProducersEvictedEarly"}', value: 1}
          - {labels: '{alertname="TessaridbReplicationLagGrows"}', value: 1}
          - {labels: '{alertname="TessaridbAuthenticationsFail"}', value: 1}
          - {labels: '{alertname="TessaridbUnderReplicatedPartitions"}', value: 1}

  - name: a healthy store raises no alert, nor does a restart of one member
    interval: 1m
    input_series:
      - {series: 'up{job="tessaridb", instance="a"}', values: 1x470 0 1x30}
      - {series: 'tessaridb_uptime_seconds{job="tessaridb", instance="a"}', values: 0+60x470 _ 0+60x30}
      - {series: 'tessaridb_no_majority{job="tessaridb", instance="a"}', values: 0x500}
      - {series: 'tessaridb_leaderless_partitions{job="tessaridb", instance="a"}', values: 0x500}
      - {series: 'tessaridb_unreachable_members{job="tessaridb", instance="a"}', values: 0x469 1x2 0x30}
      - {series: 'tessaridb_under_replicated_partitions{job="tessaridb", instance="a"}', values: 0x469 9x4 0x30}
      - {series: 'tessaridb_replication_lag_bytes{job="tessaridb", instance="a"}', values: 0x469 90000000x4 0x30}
      - {series: 'tessaridb_disk_full{job="tessaridb", instance="a"}', values: 0x500}
      - {series: 'tessaridb_disk_free_bytes{job="tessaridb", instance="a"}', values: 500000000000-1000000x500}
      - {series: 'tessaridb_disk_headroom_bytes{job="tessaridb", instance="a"}', values: 268435456x500}
      - {series: 'tessaridb_write_ahead_log_sync_seconds_sum{job="tessaridb", instance="a"}', values: 0+5x460 2300x40}
      - {series: 'tessaridb_write_ahead_log_sync_seconds_count{job="tessaridb", instance="a"}', values: 0+1000x460 460000x40}
      - {series: 'tessaridb_certificate_expiry_timestamp_seconds{job="tessaridb", instance="b", for="members"}', values: 2000000x500}
      - {series: 'tessaridb_early_producer_evictions_total{job="tessaridb", instance="a"}', values: 0x400 80x100}
      - {series: 'tessari_connect_lost_records_total{job="connectors", instance="a"}', values: 0x400 7900x100}
      - {series: 'tessari_connect_lost_records_total{job="connectors", instance="b"}', values: _x470 0x30}
      - {series: 'tessari_connect_dead_letters_total{job="connectors", instance="a", stage="deliver"}', values: 0x400 3x100}
      # A connector that another replaces.
      - {series: 'tessari_connect_ready{job="connectors", instance="a", group="g"}', values: 1x467 stale}
      - {series: 'tessari_connect_ready{job="connectors", instance="b", group="g"}', values: _x470 0 1x30}
      # A member that has received ranges.
      - {series: 'tessaridb_disk_free_bytes{job="tessaridb", instance="b"}', values: 500000000000x300 500000000000-6000000000x40 260000000000x160}
      - {series: 'tessaridb_disk_headroom_bytes{job="tessaridb", instance="b"}', values: 268435456x500}
      # A consumer that restarts, and one that reads all it can.
      - {series: 'tessaridb_group_lag_records{job="tessaridb", instance="a", group="billing", topic="shop.orders.paid"}', values: 0x462 0+5000x9 0x30}
      - {series: 'tessaridb_group_lag_records{job="tessaridb", instance="a", group="reports", topic="shop.orders.paid"}', values: 9000000-9000x500}
      - {series: 'tessaridb_kafka_request_seconds_bucket{job="tessaridb", instance="a", api="Produce", le="0.5"}', values: 0+100x500}
      - {series: 'tessaridb_kafka_request_seconds_bucket{job="tessaridb", instance="a", api="Produce", le="+Inf"}', values: 0+100x500}
      - {series: 'tessaridb_kafka_connections_closed_total{job="tessaridb", instance="a", reason="idle"}', values: 0+60x500}
      - {series: 'tessaridb_authentications_total{job="tessaridb", instance="a", outcome="good"}', values: 0+600x500}
      - {series: 'tessaridb_authentications_total{job="tessaridb", instance="a", outcome="certificate"}', values: 0+600x500}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 472m, exp_samples: []}
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 8h, exp_samples: []}
