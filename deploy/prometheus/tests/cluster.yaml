# Alerts about members and leaders. They must not fire for a healthy cluster or a short problem. Every test checks all
# alerts, so an unexpected one fails it.
rule_files: [../raftkv.rules.yaml]
evaluation_interval: 30s
tests:
  - name: one member goes down, then another
    interval: 1m
    input_series:
      - {series: 'up{job="etcd", instance="a"}', values: 1x60}
      - {series: 'up{job="etcd", instance="b"}', values: 1x9 0x20 1x30}
      - {series: 'up{job="etcd", instance="c"}', values: 1x19 0x10 1x30}
      - {series: 'up{job="node", instance="d"}', values: 0x60}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 12m, exp_samples: []}
      - expr: count by (alertname, job, instance) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples: [{labels: '{alertname="RaftkvMemberDown", job="etcd", instance="b"}', value: 1}]
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 24m
        exp_samples:
          - {labels: '{alertname="RaftkvMemberDown", severity="critical"}', value: 2}
          - {labels: '{alertname="RaftkvQuorumLost", severity="critical"}', value: 1}
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 40m, exp_samples: []}

  - name: a member restarts, later stays up without serving, and then another does too
    interval: 1m
    input_series:
      - {series: 'up{job="etcd", instance="a"}', values: 1x60}
      - {series: 'up{job="etcd", instance="b"}', values: 1x60}
      - {series: 'up{job="etcd", instance="c"}', values: 1x60}
      - {series: 'raftkv_serving{job="etcd", instance="b"}', values: 1 0 0 1x6 0x20 1x30}
      - {series: 'etcd_server_has_leader{job="etcd", instance="b"}', values: 1 0 0 1x6 0x20 1x30}
      - {series: 'raftkv_serving{job="etcd", instance="c"}', values: 1x19 0x10 1x30}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 2m30s, exp_samples: []}
      - expr: count by (alertname, job, instance) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples: [{labels: '{alertname="RaftkvMemberNotServing", job="etcd", instance="b"}', value: 1}]
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 24m
        exp_samples:
          - {labels: '{alertname="RaftkvMemberNotServing", severity="critical"}', value: 2}
          - {labels: '{alertname="RaftkvQuorumLost", severity="critical"}', value: 1}
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 40m, exp_samples: []}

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

  - name: a brief and a long loss of the leader
    interval: 30s
    input_series:
      - {series: 'etcd_server_has_leader{job="etcd", instance="a"}', values: 1x9 0 1x9 0x20}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 7m, exp_samples: []}
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 10m30s, exp_samples: []}
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 13m
        exp_samples: [{labels: '{alertname="RaftkvNoLeader", severity="critical"}', value: 1}]

  - name: two leaders
    interval: 30s
    input_series:
      - {series: 'etcd_server_is_leader{job="etcd", instance="a"}', values: 1x60}
      - {series: 'etcd_server_is_leader{job="etcd", instance="b"}', values: 0x20 1x40}
      - {series: 'etcd_server_is_leader{job="other-etcd", instance="c"}', values: 1x60}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 10m, exp_samples: []}
      - expr: count by (alertname, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="RaftkvTwoLeaders", job="etcd", severity="critical"}', value: 1}]

  - name: the leader changes now and then, and too often
    interval: 1m
    input_series:
      - {series: 'etcd_server_leader_changes_seen_total{job="calm-etcd", instance="a"}', values: 1x10 2x20 3x30}
      - {series: 'etcd_server_leader_changes_seen_total{job="etcd", instance="a"}', values: 1x10 1+1x30}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 10m, exp_samples: []}
      - expr: count by (alertname, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RaftkvLeaderChanges", job="etcd", severity="warning"}', value: 1}]

  - name: a member falls behind and catches up again
    interval: 1m
    input_series:
      - {series: 'etcd_server_proposals_committed_total{job="etcd", instance="a"}', values: 0+1000x60}
      - {series: 'etcd_server_proposals_applied_total{job="etcd", instance="a"}', values: 0+1000x60}
      - {series: 'etcd_server_proposals_committed_total{job="etcd", instance="b"}', values: 0x30 60000x30}
      - {series: 'etcd_server_proposals_applied_total{job="etcd", instance="b"}', values: 0x30 60000x30}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 14m, exp_samples: []}
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="RaftkvMemberBehind", instance="b", severity="warning"}', value: 1}]

  - name: a member that others cannot reach
    interval: 30s
    input_series:
      - {series: 'etcd_network_peer_sent_failures_total{job="etcd", instance="a", To="7"}', values: 0x20 0+1x60}
      - {series: 'etcd_network_peer_sent_failures_total{job="etcd", instance="a", To="8"}', values: 5x80}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 18m, exp_samples: []}
      - expr: count by (alertname, To, severity) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="RaftkvMemberCutOff", To="7", severity="warning"}', value: 1}]

  - name: the same, with one scrape a minute, of which some fail
    interval: 1m
    input_series:
      - {series: 'etcd_network_peer_sent_failures_total{job="etcd", instance="a", To="7"}', values: 0+2x3 _ 10+2x3 _ 20+2x3 _ 30+2x3 _ 40+2x3}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, To, severity) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="RaftkvMemberCutOff", To="7", severity="warning"}', value: 1}]

  - name: a single restart, and repeated restarts
    interval: 1m
    input_series:
      - {series: 'process_start_time_seconds{job="etcd", instance="a"}', values: 1000x10 2000x30}
      - {series: 'process_start_time_seconds{job="etcd", instance="b"}', values: 1000x10 2000 2060 2120 2180x30}
      - {series: 'process_start_time_seconds{job="node", instance="c"}', values: 1000+60x40}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 11m, exp_samples: []}
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="RaftkvRestarts", instance="b", severity="critical"}', value: 1}]
