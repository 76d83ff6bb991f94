# Alerts about requests of clients.
rule_files: [../raftkv.rules.yaml]
evaluation_interval: 1m
tests:
  - name: 2 % of the puts fail, then 10 %; client errors do not count
    interval: 1m
    input_series:
      - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_type="unary", grpc_code="OK"}', values: 0+980x100}
      - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_type="unary", grpc_code="Unavailable"}', values: 0x20 0+20x30 600+109x50}
      - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Range", grpc_type="unary", grpc_code="OK"}', values: 0+100x100}
      - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Range", grpc_type="unary", grpc_code="InvalidArgument"}', values: 0+900x100}
      - {series: 'grpc_server_handled_total{job="etcd", instance="a", grpc_service="v3lockpb.Lock", grpc_method="Lock", grpc_type="unary", grpc_code="DeadlineExceeded"}', values: 0+10x100}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 22m, exp_samples: []}
      - expr: count by (alertname, grpc_method, severity) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples: [{labels: '{alertname="RaftkvRequestsFail", grpc_method="Put", severity="warning"}', value: 1}]
      - expr: count by (alertname, grpc_method, severity) (ALERTS{alertstate="firing"})
        eval_time: 75m
        exp_samples:
          - {labels: '{alertname="RaftkvRequestsFail", grpc_method="Put", severity="warning"}', value: 1}
          - {labels: '{alertname="RaftkvRequestsFail", grpc_method="Put", severity="critical"}', value: 1}

  - name: requests take long; defragmentation and lock waits are exempt
    interval: 1m
    input_series:
      - {series: 'grpc_server_handling_seconds_bucket{job="etcd", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Txn", grpc_type="unary", le="0.1"}', values: 0+100x20 2000+98x40}
      - {series: 'grpc_server_handling_seconds_bucket{job="etcd", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Txn", grpc_type="unary", le="0.5"}', values: 0+100x60}
      - {series: 'grpc_server_handling_seconds_bucket{job="etcd", instance="a", grpc_service="etcdserverpb.KV", grpc_method="Txn", grpc_type="unary", le="+Inf"}', values: 0+100x60}
      - {series: 'grpc_server_handling_seconds_bucket{job="etcd", instance="a", grpc_service="etcdserverpb.Maintenance", grpc_method="Defragment", grpc_type="unary", le="0.1"}', values: 0x60}
      - {series: 'grpc_server_handling_seconds_bucket{job="etcd", instance="a", grpc_service="etcdserverpb.Maintenance", grpc_method="Defragment", grpc_type="unary", le="+Inf"}', values: 0+1x60}
      - {series: 'grpc_server_handling_seconds_bucket{job="etcd", instance="a", grpc_service="v3electionpb.Election", grpc_method="Campaign", grpc_type="unary", le="0.1"}', values: 0x60}
      - {series: 'grpc_server_handling_seconds_bucket{job="etcd", instance="a", grpc_service="v3electionpb.Election", grpc_method="Campaign", grpc_type="unary", le="+Inf"}', values: 0+1x60}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 20m, exp_samples: []}
      - expr: count by (alertname, grpc_method, severity) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples: [{labels: '{alertname="RaftkvRequestsSlow", grpc_method="Txn", severity="critical"}', value: 1}]

  - name: many slow requests, and a few
    interval: 1m
    input_series:
      - {series: 'raftkv_slow_requests_total{job="etcd", instance="a"}', values: 0+3x20 60+120x40}
      - {series: 'raftkv_slow_requests_total{job="etcd", instance="b"}', values: 0+3x60}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 25m, exp_samples: []}
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples: [{labels: '{alertname="RaftkvSlowRequests", instance="a", severity="warning"}', value: 1}]

  - name: failed proposals
    interval: 1m
    input_series:
      - {series: 'etcd_server_proposals_failed_total{job="etcd", instance="a"}', values: 0x20 0+600x80}
      - {series: 'etcd_server_proposals_failed_total{job="etcd", instance="b"}', values: 0x20 200x80}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 30m, exp_samples: []}
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 60m
        exp_samples: [{labels: '{alertname="RaftkvProposalsFail", instance="a", severity="warning"}', value: 1}]

  - name: an exception in a handler
    interval: 1m
    input_series:
      - {series: 'raftkv_rpc_handler_errors_total{job="etcd", instance="a", port="client"}', values: 0x10 1x40}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="RaftkvHandlerErrors", severity="warning"}', value: 1}]
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 40m, exp_samples: []}

  - name: watchers fall behind briefly, then permanently
    interval: 1m
    input_series:
      - {series: 'raftkv_watch_lag_revisions{job="etcd", instance="a"}', values: 0x10 20000x3 0x10 15000+100x30}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 30m, exp_samples: []}
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{alertname="RaftkvWatchersBehind", severity="warning"}', value: 1}]
