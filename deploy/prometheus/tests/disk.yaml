# Alerts about durations, which are histograms. 2 % of the samples are in the last of three buckets.
rule_files: [../raftkv.rules.yaml]
evaluation_interval: 1m
tests:
  - name: slow WAL fsyncs
    interval: 1m
    input_series:
      # 99 % within 256 ms, then more than 1 % up to 1.024 s, then up to 2.048 s.
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="a", le="0.256"}', values: 0+100x20 2000+98x80}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="a", le="1.024"}', values: 0+100x50 5000+98x50}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="a", le="2.048"}', values: 0+100x100}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="a", le="+Inf"}', values: 0+100x100}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 20m, exp_samples: []}
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{alertname="RaftkvFsyncSlow", severity="warning"}', value: 1}]
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples:
          - {labels: '{alertname="RaftkvFsyncSlow", severity="warning"}', value: 1}
          - {labels: '{alertname="RaftkvFsyncSlow", severity="critical"}', value: 1}

  - name: slow backend commits
    interval: 1m
    input_series:
      - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="etcd", instance="a", le="0.128"}', values: 0+100x20 2000+98x40}
      - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="etcd", instance="a", le="0.512"}', values: 0+100x60}
      - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="etcd", instance="a", le="+Inf"}', values: 0+100x60}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 20m, exp_samples: []}
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples: [{labels: '{alertname="RaftkvCommitSlow", severity="warning"}', value: 1}]

  - name: a full disk
    interval: 1m
    input_series:
      - {series: 'raftkv_disk_full{job="etcd", instance="a"}', values: 0x10 1x10 0x20}
      - {series: 'raftkv_disk_full{job="etcd", instance="b"}', values: 0x40}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 10m, exp_samples: []}
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="RaftkvDiskFull", instance="a", severity="critical"}', value: 1}]
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 30m, exp_samples: []}

  - name: a stalled disk
    interval: 1m
    input_series:
      - {series: 'raftkv_disk_stalled{job="etcd", instance="a"}', values: 0x10 1x10 0x20}
      - {series: 'raftkv_disk_stalled{job="etcd", instance="b"}', values: 0x40}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 10m, exp_samples: []}
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 13m
        exp_samples: [{labels: '{alertname="RaftkvDiskStalled", instance="a", severity="critical"}', value: 1}]
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 30m, exp_samples: []}

  - name: no checkpoint
    interval: 1m
    input_series:
      - {series: 'raftkv_checkpoint_age_seconds{job="etcd", instance="a"}', values: 3x10 3+60x10 4x20}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 15m, exp_samples: []}
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 19m
        exp_samples: [{labels: '{alertname="RaftkvCheckpointOld", severity="warning"}', value: 1}]
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 30m, exp_samples: []}

  - name: the event loop, late by a heartbeat and by half an election timeout
    interval: 1m
    input_series:
      - {series: 'raftkv_loop_lag_seconds_bucket{job="etcd", instance="a", le="0.064"}', values: 0+100x20 2000+98x80}
      - {series: 'raftkv_loop_lag_seconds_bucket{job="etcd", instance="a", le="0.256"}', values: 0+100x50 5000+98x50}
      - {series: 'raftkv_loop_lag_seconds_bucket{job="etcd", instance="a", le="1.024"}', values: 0+100x100}
      - {series: 'raftkv_loop_lag_seconds_bucket{job="etcd", instance="a", le="+Inf"}', values: 0+100x100}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 20m, exp_samples: []}
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{alertname="RaftkvLoopLag", severity="warning"}', value: 1}]
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples:
          - {labels: '{alertname="RaftkvLoopLag", severity="warning"}', value: 1}
          - {labels: '{alertname="RaftkvLoopLag", severity="critical"}', value: 1}

  - name: file descriptors; not counted yet on the other member
    interval: 1m
    input_series:
      - {series: 'os_fd_used{job="etcd", instance="a"}', values: 700x10 850x20}
      - {series: 'os_fd_limit{job="etcd", instance="a"}', values: 1000x30}
      - {series: 'os_fd_used{job="etcd", instance="b"}', values: 0x30}
      - {series: 'os_fd_limit{job="etcd", instance="b"}', values: 0x30}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 12m, exp_samples: []}
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="RaftkvDescriptorsRunOut", instance="a", severity="warning"}', value: 1}]
