# Generated from deploy/helm/raftkv by `make manifests`. Edit a copy.
# Settings that are the same for all members. Connections without TLS; settings-tls.yaml is the same with TLS.
#
# MEMBERS and ETCD_INITIAL_CLUSTER_STATE are left out on purpose. They are patched in (docs/operations/statefulset.md),
# and `kubectl apply` keeps only the keys that its file does not have.
apiVersion: v1
kind: ConfigMap
metadata:
  name: raftkv
  labels:
    app.kubernetes.io/name: raftkv
data:
  SCHEME: http
  ETCD_INITIAL_CLUSTER_TOKEN: "raftkv-1"
  # A new member joins as a learner, so it cannot endanger the quorum, and is promoted when it has caught up.
  ETCD_LEARNER_AUTO_PROMOTE: "true"
  # Enough to grow from one member to seven at once.
  ETCD_MAX_LEARNERS: "6"
  ETCD_AUTO_COMPACTION_MODE: periodic
  ETCD_AUTO_COMPACTION_RETENTION: "1h"
  # Near the quota, a cluster that was created with this compacts its oldest history.
  ETCD_INITIAL_AUTO_COMPACTION_ON_QUOTA: "true"
  # Less than half of the volume, because defragmenting and rebuilding copy the store.
  ETCD_QUOTA_BACKEND_BYTES: "8589934592"
  ETCD_LOG_FORMAT: json
