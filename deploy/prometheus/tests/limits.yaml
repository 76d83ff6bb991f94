# Cases that need an exact figure or moment. tests/e2e/alerts runs every alert on the metrics of real members.
rule_files: [../raftkv.rules.yaml]
group_eval_order: [raftkv.records]
evaluation_interval: 1m
tests:
  - name: peers name the cause for a member that cannot be scraped, and only for that
    interval: 30s
    input_series:
      - {series: 'raftkv_peer_not_serving{job="etcd", instance="a", peer="db2", cause="full"}', values: 1x20 stale}
      - {series: 'raftkv_peer_not_serving{job="etcd", instance="c", peer="db2", cause="full"}', values: 1x20 stale}
      - {series: 'raftkv_member_info{job="etcd", instance="b", member="db2"}', values: 1x9 stale}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 4m30s, exp_samples: []}
      - expr: count by (alertname, instance, cause) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="RaftkvDiskFull", instance="db2", cause="full"}', value: 1}
          - {labels: '{alertname="RaftkvMemberNotServing", instance="db2", cause="full"}', value: 1}
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 12m, exp_samples: []}

  - name: a member that Prometheus alone cannot reach costs no quorum; without the gauges, the targets are counted
    interval: 1m
    input_series:
      - {series: 'up{job="etcd", instance="a"}', values: 1x10}
      - {series: 'raftkv_voters{job="etcd", instance="a"}', values: 3x10}
      - {series: 'raftkv_voters_serving{job="etcd", instance="a"}', values: 3x10}
      - {series: 'up{job="etcd", instance="b"}', values: 0x10}
      - {series: 'up{job="etcd", instance="c"}', values: 0x10}
      - {series: 'up{job="old-etcd", instance="a"}', values: 1x10}
      - {series: 'up{job="old-etcd", instance="b"}', values: 0x10}
      - {series: 'up{job="old-etcd", instance="c"}', values: 0x10}
      - {series: 'up{job="node", instance="d"}', values: 0x10}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="RaftkvMemberDown", job="etcd"}', value: 2}
          - {labels: '{alertname="RaftkvMemberDown", job="old-etcd"}', value: 2}
          - {labels: '{alertname="RaftkvQuorumLost", job="old-etcd"}', value: 1}

  - name: a member without a target is missing if its peers have lost it too, also while another target fails
    interval: 1m
    input_series:
      - {series: 'up{job="etcd", instance="a"}', values: 1x12}
      - {series: 'up{job="etcd", instance="flaky"}', values: 1 1 1 0 1 1 1 0 1 1 1 0 1}
      - {series: 'job:members:unscraped{job="etcd"}', values: 2 2 2 3 2 2 2 3 2 2 2 3 2}
      - {series: 'member:peer_link:up{job="etcd", member="a", peer="pending"}', values: 0x12}
      - {series: 'member:peer_link:up{job="etcd", member="a", peer="unlisted"}', values: 1x12}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, peer) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: '{alertname="RaftkvMemberMissing", peer="pending"}', value: 1}]

  - name: leadership moves twice, each time right after the old leader was scraped
    interval: 20s
    input_series:
      - {series: 'process_start_time_seconds{job="etcd", instance="a"}', values: 97x30}
      - {series: 'process_start_time_seconds{job="etcd", instance="b"}', values: 98x30}
      - {series: 'process_start_time_seconds{job="etcd", instance="c"}', values: 99x30}
      - {series: 'etcd_server_is_leader{job="etcd", instance="a"}', values: _ _ 1 _ _ 1 _ _ 1 _ _ 0 _ _ 0 _ _ 0}
      - {series: 'etcd_server_is_leader{job="etcd", instance="b"}', values: 0 _ _ 0 _ _ 0 _ _ 1 _ _ 1 _ _ 0 _ _ 0}
      - {series: 'etcd_server_is_leader{job="etcd", instance="c"}', values: 0 _ _ 0 _ _ 0 _ _ 0 _ _ 1 _ _ 1 _ _ 1}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS[10m])', eval_time: 8m, exp_samples: []}

  - name: three restarts in a row are the operator's, and one every seven minutes is not
    interval: 1m
    input_series:
      - {series: 'process_start_time_seconds{job="etcd", instance="a"}', values: 1000x10 2000 2060 2120x30}
      - {series: 'process_start_time_seconds{job="etcd", instance="b"}', values: 0x6 1x6 2x6 3x6 4x6 5x6}
    promql_expr_test:
      - expr: count by (alertname, instance) (count_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 40m
        exp_samples: [{labels: '{alertname="RaftkvRestarts", instance="b"}', value: 1}]

  - name: a member that two Services select is one leader, and its alerts still work
    interval: 1m
    input_series:
      - {series: 'process_start_time_seconds{job="etcd", instance="a", service="one"}', values: 7x15}
      - {series: 'process_start_time_seconds{job="etcd", instance="a", service="two"}', values: 7x15}
      - {series: 'etcd_server_is_leader{job="etcd", instance="a", service="one"}', values: 1x15}
      - {series: 'etcd_server_is_leader{job="etcd", instance="a", service="two"}', values: 1x15}
      - {series: 'raftkv_election_timeout_seconds{job="etcd", instance="a", service="one"}', values: 1x15}
      - {series: 'raftkv_election_timeout_seconds{job="etcd", instance="a", service="two"}', values: 1x15}
      - {series: 'raftkv_peer_round_trip_seconds{job="etcd", instance="a", service="one", To="7"}', values: 0.2x15}
      - {series: 'raftkv_peer_round_trip_seconds{job="etcd", instance="a", service="two", To="7"}', values: 0.2x15}
      - {series: 'raftkv_peer_info{job="etcd", instance="a", service="one", To="7", member="a", peer="b"}', values: 1x15}
      - {series: 'raftkv_peer_info{job="etcd", instance="a", service="two", To="7", member="a", peer="b"}', values: 1x15}
      - {series: 'etcd_network_active_peers{job="etcd", instance="a", service="one", Remote="7"}', values: 1x15}
      - {series: 'raftkv_slow_requests_total{job="etcd", instance="a", service="one"}', values: 0+120x15}
      - {series: 'raftkv_slow_requests_total{job="etcd", instance="a", service="two"}', values: 0+120x15}
      - {series: 'grpc_server_started_total{job="etcd", instance="a", grpc_type="unary"}', values: 0+6000x15}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RaftkvPeerSlow"}', value: 1}
          - {labels: '{alertname="RaftkvSlowRequests"}', value: 1}

  - name: etcd has removed one peer, and lost another
    interval: 1m
    input_series:
      - {series: 'etcd_network_active_peers{job="etcd", instance="a", Remote="7"}', values: 0x15}
      - {series: 'etcd_network_known_peers{job="etcd", instance="a", Remote="7"}', values: 0x15}
      - {series: 'etcd_network_active_peers{job="etcd", instance="a", Remote="8"}', values: 0x15}
      - {series: 'etcd_network_known_peers{job="etcd", instance="a", Remote="8"}', values: 1x15}
    promql_expr_test:
      - expr: count by (alertname, To) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="RaftkvMemberCutOff", To="8"}', value: 1}]

  - name: an overloaded member rejects writes
    interval: 1m
    input_series:
      - {series: 'raftkv_limit_rejections_total{job="etcd", instance="a", limit="writes"}', values: 0+200x15}
      - {series: 'raftkv_batch_requests_sum{job="etcd", instance="a"}', values: 0+10000x15}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="RaftkvProposalsFail"}', value: 1}]

  - name: one of two backup services in a job leaves service discovery
    interval: 1m
    input_series:
      - {series: 'raftkv_backup_info{job="backup", instance="a", cluster_id="c", target="/local"}', values: 1x20}
      - {series: 'raftkv_backup_info{job="backup", instance="b", cluster_id="c", target="s3://far"}', values: 1x3 stale}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="RaftkvBackupBehind", instance="b"}', value: 1}]

  - name: a longer election timeout allows for a slower network, and a shorter one asks for no faster
    interval: 1m
    input_series:
      - {series: 'raftkv_election_timeout_seconds{job="etcd", instance="default"}', values: 1x15}
      - {series: 'raftkv_peer_round_trip_seconds{job="etcd", instance="default", To="7"}', values: 0.2x15}
      - {series: 'raftkv_election_timeout_seconds{job="etcd", instance="longer"}', values: 2x15}
      - {series: 'raftkv_peer_round_trip_seconds{job="etcd", instance="longer", To="7"}', values: 0.2x15}
      - {series: 'raftkv_election_timeout_seconds{job="etcd", instance="shorter"}', values: 0.25x15}
      - {series: 'raftkv_peer_round_trip_seconds{job="etcd", instance="shorter", To="7"}', values: 0.1x15}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="RaftkvPeerSlow", instance="default"}', value: 1}]

  - name: two slow requests a second count on a quiet member, but not among 50,000
    interval: 1m
    input_series:
      - {series: 'raftkv_slow_requests_total{job="etcd", instance="quiet"}', values: 0+120x15}
      - {series: 'grpc_server_started_total{job="etcd", instance="quiet", grpc_type="unary"}', values: 0+6000x15}
      - {series: 'raftkv_slow_requests_total{job="etcd", instance="busy"}', values: 0+120x15}
      - {series: 'grpc_server_started_total{job="etcd", instance="busy", grpc_type="unary"}', values: 0+3000000x15}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="RaftkvSlowRequests", instance="quiet"}', value: 1}]

  - name: history counts unless the member compacts it by itself, and a store without a quota never fills
    interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="etcd", instance="a"}', values: 85x15}
      - {series: 'etcd_server_quota_backend_bytes{job="etcd", instance="a"}', values: 100x15}
      - {series: 'raftkv_history_bytes{job="etcd", instance="a"}', values: 40x15}
      - {series: 'raftkv_auto_compaction_on_quota{job="etcd", instance="a"}', values: 0x15}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="etcd", instance="b"}', values: 85x15}
      - {series: 'etcd_server_quota_backend_bytes{job="etcd", instance="b"}', values: 100x15}
      - {series: 'raftkv_history_bytes{job="etcd", instance="b"}', values: 40x15}
      - {series: 'raftkv_auto_compaction_on_quota{job="etcd", instance="b"}', values: 1x15}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="etcd", instance="c"}', values: 1000+1000x15}
      - {series: 'etcd_server_quota_backend_bytes{job="etcd", instance="c"}', values: -1x15}
    promql_expr_test:
      - expr: count by (alertname, instance, severity, alertstate) (ALERTS)
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RaftkvDatabaseNearQuota", instance="a", severity="warning", alertstate="firing"}', value: 1}

  - name: a backup with --every=1h is late after 75 minutes, and a drill that hangs after two intervals
    interval: 5m
    input_series:
      - {series: 'up{job="backup", instance="a"}', values: 1x40}
      - {series: 'raftkv_backup_confirmed_timestamp_seconds{job="backup", instance="a"}', values: 0x40}
      - {series: 'raftkv_backup_interval_seconds{job="backup", instance="a"}', values: 3600x40}
      - {series: 'raftkv_backup_verified_timestamp_seconds{job="backup", instance="a"}', values: 0x40}
      - {series: 'raftkv_backup_verify_interval_seconds{job="backup", instance="a"}', values: 600x40}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 70m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 145m
        exp_samples:
          - {labels: '{alertname="RaftkvBackupBehind"}', value: 1}
          - {labels: '{alertname="RaftkvBackupUnverified"}', value: 1}

  - name: certificates by their lifetime and the time that is left
    interval: 1m
    input_series:
      - {series: 'raftkv_tls_certificate_expiry_timestamp_seconds{instance="15 days of 365"}', values: '1296000'}
      - {series: 'raftkv_tls_certificate_lifetime_seconds{instance="15 days of 365"}', values: '31536000'}
      - {series: 'raftkv_tls_certificate_expiry_timestamp_seconds{instance="13 days of 365"}', values: '1123200'}
      - {series: 'raftkv_tls_certificate_lifetime_seconds{instance="13 days of 365"}', values: '31536000'}
      - {series: 'raftkv_tls_certificate_expiry_timestamp_seconds{instance="4 hours of 24"}', values: '14400'}
      - {series: 'raftkv_tls_certificate_lifetime_seconds{instance="4 hours of 24"}', values: '86400'}
      - {series: 'raftkv_tls_certificate_expiry_timestamp_seconds{instance="1 hour of 24"}', values: '3600'}
      - {series: 'raftkv_tls_certificate_lifetime_seconds{instance="1 hour of 24"}', values: '86400'}
    promql_expr_test:
      - expr: count by (instance, severity) (ALERTS{alertname="RaftkvCertificateEnds", alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - {labels: '{instance="13 days of 365", severity="warning"}', value: 1}
          - {labels: '{instance="1 hour of 24", severity="warning"}', value: 1}
          - {labels: '{instance="1 hour of 24", severity="critical"}', value: 1}
