# Alerts about the data: differences between members, and free space.
rule_files: [../raftkv.rules.yaml]
evaluation_interval: 1m
tests:
  - name: one repair is no alert, a second one is
    interval: 1m
    input_series:
      - {series: 'raftkv_repairs_total{job="etcd", instance="a", part="store"}', values: 5x5 6x25}
      - {series: 'raftkv_repairs_total{job="etcd", instance="a", part="wal"}', values: 0x15 1x15}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 12m, exp_samples: []}
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="RaftkvRepeatedRepairs", instance="a", severity="warning"}', value: 1}]

  - name: one bad page is reported for a day
    interval: 1m
    input_series:
      - {series: 'raftkv_scrub_bad_pages_total{job="etcd", instance="a"}', values: 0x10 1x1500}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 23h
        exp_samples: [{labels: '{alertname="RaftkvBadPages", instance="a", severity="warning"}', value: 1}]
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 25h, exp_samples: []}

  - name: lost history is an alert for a day
    interval: 5m
    input_series:
      - {series: 'raftkv_repair_lost_history_timestamp_seconds{job="etcd", instance="a"}', values: 0x1 600x300}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 5m, exp_samples: []}
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="RaftkvHistoryLost", instance="a", severity="warning"}', value: 1}]
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 24h30m, exp_samples: []}

  - name: a long repair
    interval: 1m
    input_series:
      - {series: 'raftkv_repair_in_progress{job="etcd", instance="a"}', values: 1x20 0x10}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 12m, exp_samples: []}
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples: [{labels: '{alertname="RaftkvRepairSlow", instance="a", severity="warning"}', value: 1}]
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 25m, exp_samples: []}

  - name: alarms are raised and cleared
    interval: 1m
    input_series:
      - {series: 'etcd_debugging_server_alarms{job="etcd", instance="a", alarm_type="CORRUPT", server_id="7"}', values: _x10 1x10 0x20}
      - {series: 'etcd_debugging_server_alarms{job="etcd", instance="a", alarm_type="NOSPACE", server_id="8"}', values: _x15 1x10 0x20}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, server_id, severity) (ALERTS{alertstate="firing"})
        eval_time: 13m
        exp_samples: [{labels: '{alertname="RaftkvCorrupt", server_id="7", severity="critical"}', value: 1}]
      - expr: count by (alertname, server_id, severity) (ALERTS{alertstate="firing"})
        eval_time: 23m
        exp_samples: [{labels: '{alertname="RaftkvNoSpace", server_id="8", severity="critical"}', value: 1}]
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 35m, exp_samples: []}

  - name: a comparison finds a difference
    interval: 1m
    input_series:
      - {series: 'raftkv_state_hash_differences_total{job="etcd", instance="a"}', values: 0x10 1x20}
      - {series: 'raftkv_state_hash_differences_total{job="etcd", instance="b"}', values: 0x40}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="RaftkvStateDiffers", instance="a", severity="critical"}', value: 1}]

  - name: a follower that compares nothing; a leader need not
    interval: 1m
    input_series:
      - {series: 'raftkv_state_hash_checks_total{job="etcd", instance="a"}', values: 0x60}
      - {series: 'raftkv_state_hash_checks_total{job="etcd", instance="b"}', values: 0+9x60}
      - {series: 'raftkv_state_hash_checks_total{job="etcd", instance="c"}', values: 0+9x20 180x40}
      - {series: 'etcd_server_has_leader{job="etcd", instance="a"}', values: 1x60}
      - {series: 'etcd_server_has_leader{job="etcd", instance="b"}', values: 1x60}
      - {series: 'etcd_server_has_leader{job="etcd", instance="c"}', values: 1x60}
      - {series: 'etcd_server_is_leader{job="etcd", instance="a"}', values: 1x60}
      - {series: 'etcd_server_is_leader{job="etcd", instance="b"}', values: 0x60}
      - {series: 'etcd_server_is_leader{job="etcd", instance="c"}', values: 0x60}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 45m, exp_samples: []}
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 55m
        exp_samples: [{labels: '{alertname="RaftkvStateUnchecked", instance="c", severity="warning"}', value: 1}]

  - name: history counts unless the member compacts it by itself
    interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="etcd", instance="a"}', values: 85x30}
      - {series: 'etcd_server_quota_backend_bytes{job="etcd", instance="a"}', values: 100x30}
      - {series: 'raftkv_history_bytes{job="etcd", instance="a"}', values: 40x30}
      - {series: 'raftkv_auto_compaction_on_quota{job="etcd", instance="a"}', values: 0x30}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="etcd", instance="b"}', values: 85x30}
      - {series: 'etcd_server_quota_backend_bytes{job="etcd", instance="b"}', values: 100x30}
      - {series: 'raftkv_history_bytes{job="etcd", instance="b"}', values: 40x30}
      - {series: 'raftkv_auto_compaction_on_quota{job="etcd", instance="b"}', values: 1x30}
    promql_expr_test:
      - {expr: 'ALERTS{instance="b"}', eval_time: 25m, exp_samples: []}
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="RaftkvDatabaseNearQuota", instance="a"}', value: 1}]

  - name: the store fills up; one without a quota does not
    interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="etcd", instance="a"}', values: 79x20 85x20 96x20}
      - {series: 'etcd_server_quota_backend_bytes{job="etcd", instance="a"}', values: 100x60}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="etcd", instance="b"}', values: 1000x60}
      - {series: 'etcd_server_quota_backend_bytes{job="etcd", instance="b"}', values: -1x60}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 28m, exp_samples: []}
      - expr: count by (alertname, instance, severity) (ALERTS{alertname="RaftkvDatabaseNearQuota", alertstate="firing"})
        eval_time: 35m
        exp_samples: [{labels: '{alertname="RaftkvDatabaseNearQuota", instance="a", severity="warning"}', value: 1}]
      - expr: count by (alertname, instance, severity) (ALERTS{alertname="RaftkvDatabaseNearQuota", alertstate="firing"})
        eval_time: 55m
        exp_samples:
          - {labels: '{alertname="RaftkvDatabaseNearQuota", instance="a", severity="warning"}', value: 1}
          - {labels: '{alertname="RaftkvDatabaseNearQuota", instance="a", severity="critical"}', value: 1}

  - name: the store grows fast, and slowly
    interval: 5m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="etcd", instance="a"}', values: 100+10x60}
      - {series: 'etcd_server_quota_backend_bytes{job="etcd", instance="a"}', values: 1000x60}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="etcd", instance="b"}', values: 100+1x60}
      - {series: 'etcd_server_quota_backend_bytes{job="etcd", instance="b"}', values: 1000x60}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="etcd", instance="c"}', values: 100+10x60}
      - {series: 'etcd_server_quota_backend_bytes{job="etcd", instance="c"}', values: -1x60}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 1h, exp_samples: []}
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 4h10m
        exp_samples: [{labels: '{alertname="RaftkvDatabaseGrows", instance="a", severity="warning"}', value: 1}]

  - name: free pages of a large store and of a small one
    interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="etcd", instance="a"}', values: 900000000x30}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="etcd", instance="a"}', values: 800000000x9 200000000x20}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="etcd", instance="b"}', values: 90000000x30}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="etcd", instance="b"}', values: 20000000x30}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 19m, exp_samples: []}
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="RaftkvDatabaseFragmented", instance="a", severity="warning"}', value: 1}]

  - name: prefixes approach their limits on bytes and on keys; one alert for all members
    interval: 1m
    input_series:
      - {series: 'raftkv_prefix_quota_used_bytes{job="etcd", instance="a", prefix="/big/"}', values: 79x10 85x20 10x10}
      - {series: 'raftkv_prefix_quota_max_bytes{job="etcd", instance="a", prefix="/big/"}', values: 100x42}
      - {series: 'raftkv_prefix_quota_used_bytes{job="etcd", instance="b", prefix="/big/"}', values: 79x10 85x20 10x10}
      - {series: 'raftkv_prefix_quota_max_bytes{job="etcd", instance="b", prefix="/big/"}', values: 100x42}
      - {series: 'raftkv_prefix_quota_used_bytes{job="etcd", instance="a", prefix="/many/"}', values: 5000x42}
      - {series: 'raftkv_prefix_quota_used_keys{job="etcd", instance="a", prefix="/many/"}', values: 1x20 9x21}
      - {series: 'raftkv_prefix_quota_max_keys{job="etcd", instance="a", prefix="/many/"}', values: 10x42}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 14m, exp_samples: []}
      - expr: count by (alertname, prefix, severity) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="RaftkvPrefixNearQuota", prefix="/big/", severity="warning"}', value: 1}]
      - expr: count by (alertname, prefix, severity) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{alertname="RaftkvPrefixNearQuota", prefix="/many/", severity="warning"}', value: 1}]
