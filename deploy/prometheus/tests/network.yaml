# Alerts about connections between members, and with clients.
rule_files: [../raftkv.rules.yaml]
evaluation_interval: 1m
tests:
  - name: the round trip to one member is long
    interval: 1m
    input_series:
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="etcd", instance="a", To="7", le="0.1024"}', values: 0+60x20 1200+50x40}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="etcd", instance="a", To="7", le="0.4096"}', values: 0+60x60}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="etcd", instance="a", To="7", le="+Inf"}', values: 0+60x60}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="etcd", instance="a", To="8", le="0.1024"}', values: 0+60x60}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="etcd", instance="a", To="8", le="+Inf"}', values: 0+60x60}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 20m, exp_samples: []}
      - expr: count by (alertname, To, severity) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples: [{labels: '{alertname="RaftkvPeerSlow", To="7", severity="warning"}', value: 1}]

  - name: the link to n2 is cut for ten minutes, while n3 is stopped
    interval: 1m
    input_series:
      - {series: 'raftkv_member_info{job="etcd", instance="a", member="n1"}', values: 1x30}
      - {series: 'raftkv_member_info{job="etcd", instance="b", member="n2"}', values: 1x30}
      - {series: 'raftkv_member_info{job="etcd", instance="c", member="n3"}', values: 1 1 stale}
      - {series: 'raftkv_member_info{job="other-etcd", instance="d", member="n3"}', values: 1x30}
      - {series: 'raftkv_peer_info{job="etcd", instance="a", member="n1", To="7", peer="n2"}', values: 1x30}
      - {series: 'raftkv_peer_info{job="etcd", instance="a", member="n1", To="8", peer="n3"}', values: 1x30}
      - {series: 'etcd_network_active_peers{job="etcd", instance="a", Local="6", Remote="7"}', values: 1x9 0x9 1x10}
      - {series: 'etcd_network_active_peers{job="etcd", instance="a", Local="6", Remote="8"}', values: 1 1 0x28}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, member, peer, severity) (ALERTS{alertstate="firing"})
        eval_time: 13m
        exp_samples: [{labels: '{alertname="RaftkvLinkDown", member="n1", peer="n2", severity="warning"}', value: 1}]
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 22m, exp_samples: []}

  - name: connections beyond the limit
    interval: 1m
    input_series:
      - {series: 'raftkv_connections_refused_total{job="etcd", instance="a", port="client"}', values: 0x10 7x30}
      - {series: 'raftkv_connections_refused_total{job="etcd", instance="a", port="peer"}', values: 0x40}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, port, severity) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: '{alertname="RaftkvConnectionsRefused", port="client", severity="warning"}', value: 1}]
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 30m, exp_samples: []}

  - name: abuse of several kinds together
    interval: 1m
    input_series:
      - {series: 'raftkv_http2_floods_total{job="etcd", instance="a", port="client"}', values: 0x20 0+30x40}
      - {series: 'raftkv_http2_ping_strikes_total{job="etcd", instance="a", port="client"}', values: 0+3x60}
      - {series: 'raftkv_http2_handshake_timeouts_total{job="etcd", instance="a", port="client"}', values: 0+3x60}
      - {series: 'raftkv_http2_protocol_errors_total{job="etcd", instance="a", port="client"}', values: 0x20 0+30x40}
      - {series: 'raftkv_http_bodies_refused_total{job="etcd", instance="a", port="client"}', values: 0+3x60}
      - {series: 'raftkv_http_pipelining_closes_total{job="etcd", instance="a", port="client"}', values: 0+3x60}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 25m, exp_samples: []}
      - expr: count by (alertname, port, severity) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples: [{labels: '{alertname="RaftkvAbuse", port="client", severity="warning"}', value: 1}]

  - name: handshakes that fail
    interval: 1m
    input_series:
      - {series: 'raftkv_tls_handshakes_failed_total{job="etcd", instance="a", port="peer"}', values: 0+1x20 20+60x40}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 28m, exp_samples: []}
      - expr: count by (alertname, port, severity) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples: [{labels: '{alertname="RaftkvHandshakesFail", port="peer", severity="warning"}', value: 1}]

  - name: new TLS files that cannot be used
    interval: 1m
    input_series:
      - {series: 'raftkv_tls_reload_failures_total{job="etcd", instance="a", side="client"}', values: 0x10 1x90}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="RaftkvCertificateUnusable", severity="critical"}', value: 1}]
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 80m, exp_samples: []}
