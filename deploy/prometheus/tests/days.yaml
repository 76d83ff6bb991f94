# Alerts that take days to fire, evaluated every ten minutes.
rule_files: [../raftkv.rules.yaml]
evaluation_interval: 10m
tests:
  - name: three healthy members, watched for two days, with a backup a day
    interval: 5m
    input_series:
      - {series: 'up{job="etcd", instance="a"}', values: 1x600}
      - {series: 'up{job="etcd", instance="b"}', values: 1x600}
      - {series: 'up{job="etcd", instance="c"}', values: 1x600}
      - {series: 'raftkv_build_info{job="etcd", instance="a"}', values: 1x600}
      - {series: 'raftkv_backups_total{job="etcd", instance="a"}', values: 0x120 1x288 2x200}
      - {series: 'raftkv_backups_total{job="etcd", instance="b"}', values: 0x600}
    promql_expr_test:
      - {expr: 'count by (alertname) (ALERTS)', eval_time: 30h, exp_samples: []}
      - {expr: 'count by (alertname) (ALERTS)', eval_time: 48h, exp_samples: []}

  - name: no backup for a day, but a cluster that is younger than a day needs none
    interval: 5m
    input_series:
      - {series: 'raftkv_build_info{job="etcd", instance="a"}', values: 1x500}
      - {series: 'raftkv_backups_total{job="etcd", instance="a"}', values: 0x60 1x440}
      - {series: 'raftkv_backups_total{job="etcd", instance="b"}', values: 0x500}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 25h, exp_samples: []}
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 30h, exp_samples: []}
      - expr: count by (alertname, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 35h
        exp_samples: [{labels: '{alertname="RaftkvBackupMissing", job="etcd", severity="warning"}', value: 1}]

  - name: two backup services, of which one cannot write after 30 hours and the other exits
    interval: 5m
    input_series:
      - {series: 'raftkv_backup_behind_seconds{job="backup", instance="a"}', values: 1x360 600+300x60}
      - {series: 'raftkv_backup_behind_seconds{job="backup", instance="b"}', values: 1x360 _x60}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 29h, exp_samples: []}
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 33h
        exp_samples:
          - {labels: '{alertname="RaftkvBackupBehind", instance="a", severity="warning"}', value: 1}
          - {labels: '{alertname="RaftkvBackupBehind", instance="b", severity="warning"}', value: 1}

  - name: daily restore drills that succeed (a), fail from the second on (b), hang (c), or are not scheduled (d)
    interval: 5m
    input_series:
      - {series: 'raftkv_backup_verify_interval_seconds{job="backup", instance="a"}', values: 86400x640}
      - {series: 'raftkv_backup_verified_timestamp_seconds{job="backup", instance="a"}', values: 0x288 86400x288 172800x62}
      - {series: 'raftkv_backup_verify_failed{job="backup", instance="a"}', values: 0x640}
      - {series: 'raftkv_backup_verify_interval_seconds{job="backup", instance="b"}', values: 86400x640}
      - {series: 'raftkv_backup_verified_timestamp_seconds{job="backup", instance="b"}', values: 0x640}
      - {series: 'raftkv_backup_verify_failed{job="backup", instance="b"}', values: 0x288 1x351}
      - {series: 'raftkv_backup_verify_interval_seconds{job="backup", instance="c"}', values: 86400x640}
      - {series: 'raftkv_backup_verified_timestamp_seconds{job="backup", instance="c"}', values: 0x640}
      - {series: 'raftkv_backup_verify_failed{job="backup", instance="c"}', values: 0x640}
      - {series: 'raftkv_backup_verify_interval_seconds{job="backup", instance="d"}', values: 0x640}
      - {series: 'raftkv_backup_verified_timestamp_seconds{job="backup", instance="d"}', values: 0x640}
      - {series: 'raftkv_backup_verify_failed{job="backup", instance="d"}', values: 0x640}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 25h, exp_samples: []}
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 27h
        exp_samples: [{labels: '{alertname="RaftkvBackupUnverified", instance="b", severity="warning"}', value: 1}]
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 51h
        exp_samples:
          - {labels: '{alertname="RaftkvBackupUnverified", instance="b", severity="warning"}', value: 1}
          - {labels: '{alertname="RaftkvBackupUnverified", instance="c", severity="warning"}', value: 1}

  - name: a backup service that exits on its first day
    interval: 5m
    input_series:
      - {series: 'raftkv_backup_behind_seconds{job="backup", instance="a"}', values: 1x24 _x360}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 1h, exp_samples: []}
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 3h
        exp_samples: [{labels: '{alertname="RaftkvBackupBehind", instance="a", severity="warning"}', value: 1}]
      - {expr: 'ALERTS', eval_time: 27h, exp_samples: []}

  - name: CA certificates with 31 and 3 days left, and a comparison of the members that does not finish
    interval: 10m
    input_series:
      - {series: 'raftkv_tls_ca_expiry_timestamp_seconds{job="etcd", instance="a", side="client"}', values: 2678400x360}
      - {series: 'raftkv_tls_ca_expiry_timestamp_seconds{job="etcd", instance="b", side="peer"}', values: 259200x360}
      - {series: 'raftkv_content_hash_overdue_seconds{job="etcd", instance="a"}', values: 0+600x360}
      - {series: 'raftkv_content_hash_overdue_seconds{job="etcd", instance="b"}', values: 0x360}
    promql_expr_test:
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 20h
        exp_samples: [{labels: '{alertname="RaftkvCaEnds", instance="b", severity="warning"}', value: 1}]
      - expr: count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 28h
        exp_samples:
          - {labels: '{alertname="RaftkvCaEnds", instance="a", severity="warning"}', value: 1}
          - {labels: '{alertname="RaftkvCaEnds", instance="b", severity="warning"}', value: 1}
          - {labels: '{alertname="RaftkvCaEnds", instance="b", severity="critical"}', value: 1}
          - {labels: '{alertname="RaftkvContentUnchecked", instance="a", severity="warning"}', value: 1}

  - name: certificates with 15 and 3 days left, a day before and a day after
    interval: 10m
    input_series:
      - {series: 'raftkv_tls_certificate_expiry_timestamp_seconds{job="etcd", instance="a", side="client"}', values: 1296000x360}
      - {series: 'raftkv_tls_certificate_expiry_timestamp_seconds{job="etcd", instance="a", side="peer"}', values: 8640000x360}
      - {series: 'raftkv_tls_certificate_expiry_timestamp_seconds{job="etcd", instance="b", side="client"}', values: 259200x360}
    promql_expr_test:
      - expr: count by (alertname, instance, side, severity) (ALERTS{alertstate="firing"})
        eval_time: 20h
        exp_samples: [{labels: '{alertname="RaftkvCertificateEnds", instance="b", side="client", severity="warning"}', value: 1}]
      - expr: count by (alertname, instance, side, severity) (ALERTS{alertstate="firing"})
        eval_time: 28h
        exp_samples:
          - {labels: '{alertname="RaftkvCertificateEnds", instance="a", side="client", severity="warning"}', value: 1}
          - {labels: '{alertname="RaftkvCertificateEnds", instance="b", side="client", severity="warning"}', value: 1}
          - {labels: '{alertname="RaftkvCertificateEnds", instance="b", side="client", severity="critical"}', value: 1}
