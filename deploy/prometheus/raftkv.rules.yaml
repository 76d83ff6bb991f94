# Recording rules and alerts for Prometheus 2.42 and newer. Checked with `promtool check rules` and
# `promtool test rules tests/*.yaml`.
#
# Each cluster needs its own job, with `etcd` or `raftkv` in the name: the rules find members that are down by the name
# of their job. Severity: critical means that somebody must get up now, warning can wait until the morning, and info is no
# fault of the server. docs/operations/alerts.md explains every alert, under its name in lower case.
#
# Service discovery may find no target of a job. To be told, record 1 as job:cluster:expected with the label `job`, and
# as instance:backup:expected with the `job` and `instance` of a backup service. The Helm chart does so.
#
# An alert reads a present state, and holds for scrape intervals up to a minute. Targets are scraped at different
# moments, so no rule subtracts the samples of one from those of another. tests/e2e/alerts runs them on real members.

groups:
  - name: raftkv.records
    rules:
      - record: instance:etcd_disk_wal_fsync_duration_seconds:p99_rate5m
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])))
      - record: instance:etcd_disk_backend_commit_duration_seconds:p99_rate5m
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le) (rate(etcd_disk_backend_commit_duration_seconds_bucket[5m])))
      - record: instance_to:etcd_network_peer_round_trip_time_seconds:p99_rate5m
        expr: >-
          histogram_quantile(0.99,
            sum by (job, instance, To, le) (rate(etcd_network_peer_round_trip_time_seconds_bucket[5m])))
      # By name, for people to query: etcd's metrics identify a member by its address, and a peer by its id.
      - record: member:wal_fsync_seconds:p99
        expr: >-
          max by (job, member) (instance:etcd_disk_wal_fsync_duration_seconds:p99_rate5m
            * on (job, instance) group_left (member) group by (job, instance, member) (raftkv_member_info))
      - record: member:peer_rtt_seconds:p99
        expr: >-
          max by (job, member, peer) (instance_to:etcd_network_peer_round_trip_time_seconds:p99_rate5m
            * on (job, instance, To) group_left (member, peer) group by (job, instance, To, member, peer) (raftkv_peer_info))
      - record: member:peer_link:up
        expr: >-
          min by (job, member, peer) (label_replace(etcd_network_active_peers, "To", "$1", "Remote", "(.*)")
            * on (job, instance, To) group_left (member, peer) group by (job, instance, To, member, peer) (raftkv_peer_info))
      # Clients may wait for a lock, or to be elected, as long as they like.
      - record: instance_method:grpc_server_handling_seconds:p99_rate5m
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, grpc_service, grpc_method, le)
            (rate(grpc_server_handling_seconds_bucket{grpc_type="unary", grpc_method!~"Defragment|Lock|Campaign"}[5m])))
      - record: instance:raftkv_loop_lag_seconds:p99_rate5m
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(raftkv_loop_lag_seconds_bucket[5m])))
      # The other codes report a client's mistake, its deadline, or a limit. Long streams end with an error at every
      # restart, and logins and membership changes use Unavailable for "try again".
      - record: instance_method:grpc_server_handled:failed_ratio_rate5m
        expr: >-
          sum by (job, instance, grpc_service, grpc_method) (rate(grpc_server_handled_total{
          grpc_service=~"etcdserverpb.(KV|Lease)", grpc_type!="bidi_stream", grpc_code=~"Internal|Unavailable|DataLoss"}[5m]))
          / sum by (job, instance, grpc_service, grpc_method) (rate(grpc_server_handled_total[5m]))
      # No result without a quota, which the metric shows as -1.
      - record: instance:etcd_mvcc_db_total_size_in_use:ratio_of_quota
        expr: etcd_mvcc_db_total_size_in_use_in_bytes / (etcd_server_quota_backend_bytes > 0)
      # Without the history that --auto-compaction-on-quota would discard.
      - record: instance:raftkv_db_retained:ratio_of_quota
        expr: >-
          instance:etcd_mvcc_db_total_size_in_use:ratio_of_quota
          - raftkv_history_bytes * raftkv_auto_compaction_on_quota / etcd_server_quota_backend_bytes
          or instance:etcd_mvcc_db_total_size_in_use:ratio_of_quota
      # etcd does not say whether it serves.
      - record: instance:up:and_serving
        expr: raftkv_serving{job=~".*(etcd|raftkv).*"} or on (job, instance) up{job=~".*(etcd|raftkv).*"}
      # The cluster's members whose metrics are missing.
      - record: job:members:unscraped
        expr: >-
          count by (job) (
            group by (job, server_id) (label_replace(etcd_network_known_peers == 1, "server_id", "$1", "Remote", "(.*)"))
            unless on (job, server_id) etcd_server_id)
          or 0 * group by (job) (etcd_network_known_peers)
      # The first ten minutes of an install, until a member has data and so an id. Its pods wait for the last of them.
      - record: job:cluster:installing
        expr: >-
          job:cluster:expected unless last_over_time(job:cluster:expected[1h] offset 10m)
          unless on (job) last_over_time(etcd_server_id[10m])
      # By the leader's count of what a member has not stored, or by its own of what it has not applied.
      - record: member:entries_behind
        expr: >-
          max by (job, member) (label_replace(raftkv_peer_behind_entries, "member", "$1", "peer", "(.*)")
            or (etcd_server_proposals_committed_total - etcd_server_proposals_applied_total)
              * ignoring (member) group_left (member) raftkv_member_info)
      # An operator allows for a slow disk or network by raising the election timeout from its default of one second.
      - record: instance:latency_limits:factor
        expr: max by (job, instance) (clamp_min(raftkv_election_timeout_seconds, 1) or etcd_server_id)
      # Also for a backup service that is down, or has just restarted, as long as it is a target.
      - record: instance:raftkv_backup_confirmed:age_seconds
        expr: >-
          time() - max by (job, instance) (max_over_time(raftkv_backup_confirmed_timestamp_seconds[2d]))
          and on (job, instance) up
      # A member that has closed its client ports cannot be scraped there, so its peers report the cause. Its name
      # stands in for its address.
      - record: instance_cause:raftkv_peer_not_serving:unscraped
        expr: >-
          max without (peer) (label_replace(
            max by (job, peer, cause) (raftkv_peer_not_serving)
              unless on (job, peer) label_replace(raftkv_member_info, "peer", "$1", "member", "(.*)"),
            "instance", "$1", "peer", "(.*)"))
      - record: instance_port:raftkv_abuse:rate5m
        expr: >-
          rate(raftkv_http2_floods_total[5m]) + rate(raftkv_http2_ping_strikes_total[5m])
          + rate(raftkv_http2_handshake_timeouts_total[5m]) + rate(raftkv_http2_protocol_errors_total[5m])
          + rate(raftkv_http_bodies_refused_total[5m]) + rate(raftkv_http_pipelining_closes_total[5m])

  - name: raftkv.cluster
    rules:
      # A target is no member if all members respond at other addresses: it was removed, or has moved.
      - alert: RaftkvMemberDown
        expr: up{job=~".*(etcd|raftkv).*"} == 0 unless on (job) (job:members:unscraped == 0 or job:cluster:installing)
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: A member is down.
          description: "{{ $labels.instance }} of {{ $labels.job }} has not responded to scrapes for three minutes."
          runbook: docs/operations/alerts.md#raftkvmemberdown
      # A Pending pod has no address, and so no `up`: only its peers know of it. The end leaves it to other alerts
      # if targets that fail, or have no data, account for all such members. A new pod may need minutes to get a node, a
      # volume and its image.
      - alert: RaftkvMemberMissing
        expr: >-
          max by (job, peer) (member:peer_link:up) == 0
          unless on (job, peer) label_replace(raftkv_member_info, "peer", "$1", "member", "(.*)")
          unless on (job) job:members:unscraped
          <= count by (job) (instance:up:and_serving == 0 unless on (job, instance) etcd_server_id)
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: A member is down, and Prometheus has fewer targets than the cluster has members.
          description: >-
            Neither Prometheus nor another member has reached {{ $labels.peer }} of {{ $labels.job }} for ten minutes. Its pod
            may be Pending.
          runbook: docs/operations/alerts.md#raftkvmembermissing
      - alert: RaftkvClusterMissing
        expr: job:cluster:expected unless on (job) up
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: Prometheus finds no member of a cluster.
          description: "{{ $labels.job }} has had no target for ten minutes. All of its pods may be Pending."
          runbook: docs/operations/alerts.md#raftkvclustermissing
      # Where etcd exits, raftkv stays up. So this waits as long as RaftkvMemberDown.
      - alert: RaftkvMemberNotServing
        expr: (raftkv_serving == 0 unless on (job) job:cluster:installing) or instance_cause:raftkv_peer_not_serving:unscraped
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: A member runs, but does not serve.
          description: >-
            {{ $labels.instance }} of {{ $labels.job }} has not served for three minutes.
            {{ with $labels.cause }}Its peers report the cause: {{ . }}.{{ else }}Its /readyz says why.{{ end }}
          runbook: docs/operations/alerts.md#raftkvmembernotserving
      # The member that reaches the most voters decides. If no member exports that count, the rule counts the targets.
      - alert: RaftkvQuorumLost
        expr: >-
          (max by (job) (raftkv_voters_serving / raftkv_voters) or avg by (job) (instance:up:and_serving)) <= 0.5
          unless job:cluster:installing
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The cluster has lost quorum.
          description: >-
            Only {{ $value | humanizePercentage }} of the voting members of {{ $labels.job }} serve and reach each other, so the
            cluster accepts no writes.
          runbook: docs/operations/alerts.md#raftkvquorumlost
      - alert: RaftkvNoLeader
        expr: etcd_server_has_leader == 0 unless raftkv_serving == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A member has no leader.
          description: "{{ $labels.instance }} of {{ $labels.job }} has had no leader for a minute."
          runbook: docs/operations/alerts.md#raftkvnoleader
      # After a leader change, the latest samples of both members may say so. Those of three minutes do not. The start
      # time tells two processes, which may have the same id, from one that is scraped twice.
      - alert: RaftkvTwoLeaders
        expr: >-
          count by (job) (count_values by (job) ("start",
            process_start_time_seconds and on (job, instance) min_over_time(etcd_server_is_leader[3m]) == 1)) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: More than one member claims to be the leader.
          description: "{{ $value }} members of {{ $labels.job }} claim leadership. Does the job contain two clusters?"
          runbook: docs/operations/alerts.md#raftkvtwoleaders
      # A restart, move-leader and --leader-priority transfer leadership, which is no failover.
      - alert: RaftkvLeaderChanges
        expr: sum by (job) (increase(raftkv_failovers_total[15m])) >= 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The leader changes too often.
          description: >-
            {{ $labels.job }} lost its leader {{ $value | printf "%.0f" }} times in 15 minutes. Likely causes are a slow disk, a
            slow or broken network, or too little CPU.
          runbook: docs/operations/alerts.md#raftkvleaderchanges
      - alert: RaftkvMemberBehind
        expr: raftkv_member_info * on (job, member) group_left () member:entries_behind > 5000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A member lags far behind the cluster.
          description: >-
            {{ $labels.instance }} of {{ $labels.job }} is {{ $value | humanize }} committed entries behind. The leader may
            no longer have all of them in memory, and then the member needs a snapshot.
          runbook: docs/operations/alerts.md#raftkvmemberbehind
      # etcd keeps the series of a removed member.
      - alert: RaftkvMemberCutOff
        expr: >-
          max by (job, To) (label_replace(
            etcd_network_active_peers unless etcd_network_known_peers == 0, "To", "$1", "Remote", "(.*)")) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Other members cannot reach a member.
          description: "No other member of {{ $labels.job }} is connected to member {{ $labels.To }}."
          runbook: docs/operations/alerts.md#raftkvmembercutoff
      # It waits for longer than the window, so that an operator's few restarts in a row do not fire it.
      - alert: RaftkvRestarts
        expr: changes(process_start_time_seconds{job=~".*(etcd|raftkv).*"}[15m]) >= 2
        for: 20m
        labels: {severity: critical}
        annotations:
          summary: A member restarts repeatedly.
          description: "{{ $labels.instance }} of {{ $labels.job }} started {{ $value }} times in 15 minutes. See its logs for the reason."
          runbook: docs/operations/alerts.md#raftkvrestarts

  - name: raftkv.data
    rules:
      - alert: RaftkvCorrupt
        expr: max by (job, server_id) (etcd_debugging_server_alarms{alarm_type="CORRUPT"}) > 0
        labels: {severity: critical}
        annotations:
          summary: A member's data differs from that of the others.
          description: >-
            The data of member {{ $labels.server_id }} of {{ $labels.job }} differs from that of the majority. The member has
            stopped. Rebuild its store from another member with `raftkv rebuild`, then disarm the alarm.
          runbook: docs/operations/alerts.md#raftkvcorrupt
      - alert: RaftkvRepeatedRepairs
        expr: raftkv_recent_repairs >= 2
        labels: {severity: warning}
        annotations:
          summary: The data of a member keeps getting corrupt.
          description: >-
            {{ $labels.instance }} has repaired corrupt data {{ $value }} times within a week. Its disk or memory is probably
            failing.
          runbook: docs/operations/alerts.md#raftkvrepeatedrepairs
      # The member forgets the time when it restarts.
      - alert: RaftkvBadPages
        expr: time() - (max_over_time(raftkv_scrub_bad_page_timestamp_seconds[1d]) > 0) < 86400
        labels: {severity: warning}
        annotations:
          summary: The disk of a member has corrupted its store.
          description: "{{ $labels.instance }} has found pages that were intact in memory, but corrupt on its disk."
          runbook: docs/operations/alerts.md#raftkvbadpages
      - alert: RaftkvHistoryLost
        expr: raftkv_repair_lost_history_timestamp_seconds > 0 and time() - raftkv_repair_lost_history_timestamp_seconds < 86400
        labels: {severity: warning}
        annotations:
          summary: Old revisions were corrupt, and had no intact copy.
          description: >-
            {{ $labels.instance }} has salvaged its store and compacted the cluster. No live key was lost. Check its disk.
          runbook: docs/operations/alerts.md#raftkvhistorylost
      - alert: RaftkvRepairSlow
        expr: raftkv_repair_in_progress == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A member is offline for a repair.
          description: "{{ $labels.instance }} has been repairing corrupt data for 15 minutes, and serves no clients."
          runbook: docs/operations/alerts.md#raftkvrepairslow
      # The members that are right report the difference too. If no repair removes it, RaftkvCorrupt fires.
      - alert: RaftkvStateDiffers
        expr: time() - (max by (job) (max_over_time(raftkv_hash_mismatch_timestamp_seconds[1d])) > 0) < 86400
        labels: {severity: warning}
        annotations:
          summary: Two members had different data.
          description: "Within the last day, the members of {{ $labels.job }} found that their data differed."
          runbook: docs/operations/alerts.md#raftkvstatediffers
      - alert: RaftkvStateUnchecked
        expr: >-
          increase(raftkv_state_hash_checks_total[15m]) == 0
          and etcd_server_has_leader == 1 unless etcd_server_is_leader == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A follower no longer compares its data with that of the leader.
          description: "{{ $labels.instance }} of {{ $labels.job }} has not compared its data for half an hour."
          runbook: docs/operations/alerts.md#raftkvstateunchecked
      - alert: RaftkvContentUnchecked
        expr: raftkv_content_hash_overdue_seconds > 86400
        labels: {severity: warning}
        annotations:
          summary: The daily comparison of the members' stored data does not finish.
          description: "That of {{ $labels.instance }} of {{ $labels.job }} is {{ $value | humanizeDuration }} overdue."
          runbook: docs/operations/alerts.md#raftkvcontentunchecked
      - alert: RaftkvNoSpace
        expr: max by (job, server_id) (etcd_debugging_server_alarms{alarm_type="NOSPACE"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The cluster accepts no writes, because a member has no space left.
          description: >-
            Member {{ $labels.server_id }} of {{ $labels.job }} has reached its quota, or its disk is full. The alarm is
            cleared when space is available again.
          runbook: docs/operations/alerts.md#raftkvnospace
      - alert: RaftkvDatabaseNearQuota
        expr: instance:raftkv_db_retained:ratio_of_quota > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The store has used 80 % of its quota.
          description: "The store of {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota."
          runbook: docs/operations/alerts.md#raftkvdatabasenearquota
      - alert: RaftkvDatabaseNearQuota
        expr: instance:raftkv_db_retained:ratio_of_quota > 0.95
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The store has used 95 % of its quota.
          description: >-
            The store of {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota. At 100 % all writes are
            rejected.
          runbook: docs/operations/alerts.md#raftkvdatabasenearquota
      - alert: RaftkvPrefixNearQuota
        expr: >-
          max by (job, prefix) (raftkv_prefix_quota_used_bytes / raftkv_prefix_quota_max_bytes) >= 0.8
          or max by (job, prefix) (raftkv_prefix_quota_used_keys / raftkv_prefix_quota_max_keys) >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A prefix has used 80 % of its quota.
          description: >-
            The prefix {{ $labels.prefix }} of {{ $labels.job }} uses {{ $value | humanizePercentage }} of its quota. Writes
            beyond 100 % are rejected.
          runbook: docs/operations/alerts.md#raftkvprefixnearquota
      # The growth must last for an hour, so an import or the rise between two compactions does not fire it. Below half of
      # the quota a member does not measure the history that it would discard.
      - alert: RaftkvDatabaseGrows
        expr: >-
          instance:raftkv_db_retained:ratio_of_quota + 8 * delta(instance:raftkv_db_retained:ratio_of_quota[30m]) > 1
          and delta(instance:raftkv_db_retained:ratio_of_quota[30m]) > 0
          unless (raftkv_auto_compaction_on_quota == 1 and instance:etcd_mvcc_db_total_size_in_use:ratio_of_quota <= 0.5)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The store will reach its quota in less than four hours.
          description: >-
            If the store of {{ $labels.instance }} keeps growing as in the last half hour, it will need
            {{ $value | humanizePercentage }} of its quota in four hours.
          runbook: docs/operations/alerts.md#raftkvdatabasegrows
      - alert: RaftkvDatabaseFragmented
        expr: >-
          etcd_mvcc_db_total_size_in_use_in_bytes / etcd_mvcc_db_total_size_in_bytes < 0.5
          and etcd_mvcc_db_total_size_in_bytes / (etcd_server_quota_backend_bytes > 0) > 0.25
        for: 6h
        labels: {severity: info}
        annotations:
          summary: More than half of the store is free pages.
          description: >-
            Only {{ $value | humanizePercentage }} of the store of {{ $labels.instance }} has been in use for six hours. New data
            will use the free pages. Defragment only if the disk needs the space.
          runbook: docs/operations/alerts.md#raftkvdatabasefragmented
      # Only for a cluster that still exists, and is older than that. RaftkvBackupBehind watches a backup service.
      - alert: RaftkvBackupMissing
        expr: >-
          time() - max by (job) (max_over_time(raftkv_last_backup_timestamp_seconds[26h])) > 26 * 3600
          and on (job) raftkv_last_backup_timestamp_seconds
          and on (job) last_over_time(raftkv_last_backup_timestamp_seconds[1d] offset 26h)
          unless on (job) (raftkv_cluster_info and on (cluster_id) raftkv_backup_info)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: There was no backup for a day.
          description: "No snapshot of {{ $labels.job }} was saved in the last 26 hours, and no backup service of it responds."
          runbook: docs/operations/alerts.md#raftkvbackupmissing
      # The second part is for a service that has left service discovery, unless it has come back at another address.
      # The third is for one that has never started.
      - alert: RaftkvBackupBehind
        expr: >-
          (instance:raftkv_backup_confirmed:age_seconds > 300
            unless instance:raftkv_backup_confirmed:age_seconds
              <= 300 + max by (job, instance) (last_over_time(raftkv_backup_interval_seconds[2d])))
          or max by (job, instance) (last_over_time(raftkv_backup_info[1d])
            unless on (cluster_id, target) raftkv_backup_info unless on (job, instance) up)
          or on (job) (instance:backup:expected unless on (job) instance:raftkv_backup_confirmed:age_seconds)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A scheduled backup has stopped.
          description: "{{ $labels.instance }} is a quarter of an hour late with its next write, or does not respond."
          runbook: docs/operations/alerts.md#raftkvbackupbehind
      - alert: RaftkvBackupUnverified
        expr: >-
          raftkv_backup_verify_failed == 1
          or raftkv_backup_expiry_blocked == 1
          or time() - raftkv_backup_verified_timestamp_seconds > 2 * (raftkv_backup_verify_interval_seconds > 0)
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: A scheduled backup is not known to restore.
          description: "{{ $labels.instance }} cannot read a snapshot back, or its restore drill fails or is overdue."
          runbook: docs/operations/alerts.md#raftkvbackupunverified

  - name: raftkv.disk
    rules:
      - alert: RaftkvFsyncSlow
        expr: instance:etcd_disk_wal_fsync_duration_seconds:p99_rate5m > on (job, instance) 0.5 * instance:latency_limits:factor
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: WAL fsyncs are slow.
          description: "The p99 latency of WAL fsyncs is {{ $value | humanizeDuration }} on {{ $labels.instance }}."
          runbook: docs/operations/alerts.md#raftkvfsyncslow
      - alert: RaftkvFsyncSlow
        expr: instance:etcd_disk_wal_fsync_duration_seconds:p99_rate5m > on (job, instance) instance:latency_limits:factor
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: WAL fsyncs are so slow that the leader may be lost.
          description: "The p99 latency of WAL fsyncs is {{ $value | humanizeDuration }} on {{ $labels.instance }}."
          runbook: docs/operations/alerts.md#raftkvfsyncslow
      - alert: RaftkvCommitSlow
        expr: instance:etcd_disk_backend_commit_duration_seconds:p99_rate5m > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Backend commits are slow.
          description: >-
            The p99 commit latency is {{ $value | humanizeDuration }} on {{ $labels.instance }}, and all requests wait
            for it. The machine may have too little memory for the store.
          runbook: docs/operations/alerts.md#raftkvcommitslow
      - alert: RaftkvDiskFull
        expr: raftkv_disk_full == 1 or instance_cause:raftkv_peer_not_serving:unscraped{cause="full"}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The disk of a member is full.
          description: >-
            {{ $labels.instance }} has no space for more data and lags behind the others. If they lack a quorum without it,
            the cluster accepts no writes.
          runbook: docs/operations/alerts.md#raftkvdiskfull
      - alert: RaftkvDiskStalled
        expr: raftkv_disk_stalled == 1 or instance_cause:raftkv_peer_not_serving:unscraped{cause="stalled"}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The disk of a member does not respond.
          description: >-
            Writes to the disk of {{ $labels.instance }} do not return. The member fails its probes and rejects watches.
            If the others lack a quorum without it, the cluster accepts no writes.
          runbook: docs/operations/alerts.md#raftkvdiskstalled
      - alert: RaftkvCheckpointOld
        expr: raftkv_checkpoint_age_seconds > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Checkpoints of the store are late.
          description: >-
            The last checkpoint of {{ $labels.instance }} is {{ $value | humanizeDuration }} old. Nothing is lost,
            because the WAL has all writes. But the WAL grows, and crash recovery takes longer.
          runbook: docs/operations/alerts.md#raftkvcheckpointold

  - name: raftkv.requests
    rules:
      - alert: RaftkvRequestsFail
        expr: instance_method:grpc_server_handled:failed_ratio_rate5m > 0.01
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: More than 1 % of requests fail.
          description: "{{ $labels.instance }} fails {{ $value | humanizePercentage }} of {{ $labels.grpc_method }}."
          runbook: docs/operations/alerts.md#raftkvrequestsfail
      - alert: RaftkvRequestsFail
        expr: instance_method:grpc_server_handled:failed_ratio_rate5m > 0.05
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: More than 5 % of requests fail.
          description: "{{ $labels.instance }} fails {{ $value | humanizePercentage }} of {{ $labels.grpc_method }}."
          runbook: docs/operations/alerts.md#raftkvrequestsfail
      # Needs --metrics=extensive. A login, a compaction or a large list takes long by its nature.
      - alert: RaftkvRequestsSlow
        expr: >-
          instance_method:grpc_server_handling_seconds:p99_rate5m{grpc_method=~"Put|Txn|LeaseGrant"}
          > on (job, instance) group_left () 0.15 * instance:latency_limits:factor
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Writes are slow.
          description: >-
            The p99 latency of {{ $labels.grpc_method }} is {{ $value | humanizeDuration }} on {{ $labels.instance }}.
          runbook: docs/operations/alerts.md#raftkvrequestsslow
      - alert: RaftkvSlowRequests
        expr: >-
          rate(raftkv_slow_requests_total[5m]) > 1
          and on (job, instance) sum by (job, instance) (rate(raftkv_slow_requests_total[5m]))
          > 0.01 * sum by (job, instance) (rate(grpc_server_started_total{grpc_type="unary"}[5m]))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: More than 1 % of requests take longer than --warning-unary-request-duration.
          description: "{{ $labels.instance }} has {{ $value | humanize }} slow requests per second. See its logs for details."
          runbook: docs/operations/alerts.md#raftkvslowrequests
      - alert: RaftkvProposalsFail
        expr: >-
          rate(etcd_server_proposals_failed_total[5m]) > 0.01 * rate(raftkv_batch_requests_sum[5m])
          or sum without (limit) (rate(raftkv_limit_rejections_total{limit=~"writes|write_bytes"}[5m]))
            > 0.01 * rate(raftkv_batch_requests_sum[5m])
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: More than 1 % of writes time out, or find the member's queues full.
          description: "{{ $value | humanize }} writes per second fail on {{ $labels.instance }}."
          runbook: docs/operations/alerts.md#raftkvproposalsfail
      - alert: RaftkvHandlerErrors
        expr: increase(raftkv_rpc_handler_errors_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: A request failed because of a bug in raftkv.
          description: "The traceback is in the logs of {{ $labels.instance }}. Please report it."
          runbook: docs/operations/alerts.md#raftkvhandlererrors
      - alert: RaftkvWatchersBehind
        expr: raftkv_watch_lag_revisions > 10000
        for: 10m
        labels: {severity: info}
        annotations:
          summary: Watchers cannot keep up.
          description: >-
            A watcher on {{ $labels.instance }} is {{ $value | humanize }} revisions behind. If a compaction deletes them
            first, the client must list everything again.
          runbook: docs/operations/alerts.md#raftkvwatchersbehind

  - name: raftkv.network
    rules:
      # A peer that has stopped counts as running until its next scrape has failed.
      - alert: RaftkvLinkDown
        expr: member:peer_link:up == 0 and on (job, peer) label_replace(raftkv_member_info, "peer", "$1", "member", "(.*)")
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The link between two running members is down.
          description: >-
            {{ $labels.member }} of {{ $labels.job }} cannot reach {{ $labels.peer }}, although both are running. The cluster
            may tolerate fewer failures than its size suggests.
          runbook: docs/operations/alerts.md#raftkvlinkdown
      # Not the p99, which shows the pauses of the two members rather than the network.
      - alert: RaftkvPeerSlow
        expr: raftkv_peer_round_trip_seconds > on (job, instance) group_left () 0.15 * instance:latency_limits:factor
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The network between two members is slow.
          description: >-
            The median round-trip time from {{ $labels.instance }} to member {{ $labels.To }} is
            {{ $value | humanizeDuration }}.
          runbook: docs/operations/alerts.md#raftkvpeerslow
      - alert: RaftkvConnectionsRefused
        expr: increase(raftkv_connections_refused_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Connections are being rejected.
          description: "{{ $labels.instance }} has reached its limit of connections on its {{ $labels.port }} port."
          runbook: docs/operations/alerts.md#raftkvconnectionsrefused
      - alert: RaftkvAbuse
        expr: instance_port:raftkv_abuse:rate5m > 1
        for: 10m
        labels: {severity: info}
        annotations:
          summary: Clients flood the server or violate the protocol.
          description: >-
            {{ $labels.instance }} closes or rejects {{ $value | humanize }} connections or requests per second on its
            {{ $labels.port }} port. See its logs for the reason.
          runbook: docs/operations/alerts.md#raftkvabuse
      - alert: RaftkvHandshakesFail
        expr: rate(raftkv_tls_handshakes_failed_total{port="client"}[5m]) > 0.1
        for: 10m
        labels: {severity: info}
        annotations:
          summary: TLS handshakes of clients fail.
          description: >-
            {{ $value | humanize }} handshakes per second fail on the client port of {{ $labels.instance }}: a client has an
            expired or unknown certificate, or does not use TLS.
          runbook: docs/operations/alerts.md#raftkvhandshakesfail
      - alert: RaftkvHandshakesFail
        expr: rate(raftkv_tls_handshakes_failed_total{port="peer"}[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: TLS handshakes of peers fail.
          description: >-
            {{ $value | humanize }} handshakes per second fail on the peer port of {{ $labels.instance }}: one side has an
            expired or unknown certificate, or does not use TLS.
          runbook: docs/operations/alerts.md#raftkvhandshakesfail
      # Some certificates are issued for an hour or a day, so the limits in days count only late in a lifetime.
      - alert: RaftkvCertificateEnds
        expr: >-
          (raftkv_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400)
          < 0.15 * raftkv_tls_certificate_lifetime_seconds
        labels: {severity: warning}
        annotations:
          summary: A certificate is due for renewal.
          description: >-
            The {{ $labels.side }} certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
            Replace the file; no restart is needed.
          runbook: docs/operations/alerts.md#raftkvcertificateends
      - alert: RaftkvCertificateEnds
        expr: >-
          (raftkv_tls_certificate_expiry_timestamp_seconds - time() < 2 * 86400)
          < 0.05 * raftkv_tls_certificate_lifetime_seconds
        labels: {severity: critical}
        annotations:
          summary: A certificate is about to expire.
          description: "The {{ $labels.side }} certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          runbook: docs/operations/alerts.md#raftkvcertificateends
      - alert: RaftkvCaEnds
        expr: >-
          (raftkv_tls_ca_expiry_timestamp_seconds - time() < 30 * 86400)
          < 0.15 * raftkv_tls_ca_lifetime_seconds
        labels: {severity: warning}
        annotations:
          summary: A CA is due for renewal.
          description: "A {{ $labels.side }} CA of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          runbook: docs/operations/alerts.md#raftkvcaends
      - alert: RaftkvCaEnds
        expr: >-
          (raftkv_tls_ca_expiry_timestamp_seconds - time() < 2 * 86400)
          < 0.05 * raftkv_tls_ca_lifetime_seconds
        labels: {severity: critical}
        annotations:
          summary: A CA is about to expire.
          description: "A {{ $labels.side }} CA of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          runbook: docs/operations/alerts.md#raftkvcaends
      - alert: RaftkvCertificateUnusable
        expr: raftkv_tls_files_unusable == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: New TLS files cannot be loaded.
          description: >-
            {{ $labels.instance }} keeps using its previous {{ $labels.side }} TLS files, but would start with the new ones. See
            its logs for what is wrong with them.
          runbook: docs/operations/alerts.md#raftkvcertificateunusable
      - alert: RaftkvAuthenticationOff
        expr: raftkv_root_password_unenforced == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A root password is set, but authentication is off.
          description: >-
            {{ $labels.instance }} serves every client without a login since `auth disable`. Its next start enables
            authentication again. Run `raftkv auth enable`, or remove the setting.
          runbook: docs/operations/alerts.md#raftkvauthenticationoff

  - name: raftkv.process
    rules:
      - alert: RaftkvLoopLag
        expr: instance:raftkv_loop_lag_seconds:p99_rate5m > on (job, instance) 0.1 * instance:latency_limits:factor
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The event loop is delayed.
          description: >-
            {{ $labels.instance }} is delayed by up to {{ $value | humanizeDuration }}, which is a heartbeat or more. It has too
            little CPU, or requests are too large.
          runbook: docs/operations/alerts.md#raftkvlooplag
      - alert: RaftkvLoopLag
        expr: instance:raftkv_loop_lag_seconds:p99_rate5m > on (job, instance) 0.5 * instance:latency_limits:factor
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: The event loop is so delayed that the leader may be lost.
          description: "{{ $labels.instance }} is delayed by up to {{ $value | humanizeDuration }}."
          runbook: docs/operations/alerts.md#raftkvlooplag
      - alert: RaftkvDescriptorsRunOut
        expr: os_fd_used / (os_fd_limit > 0) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Few file descriptors are left.
          description: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its limit."
          runbook: docs/operations/alerts.md#raftkvdescriptorsrunout
