# Generated from deploy/helm/raftkv by `make manifests`. Edit a copy.
# Use this instead of settings.yaml for TLS with the files of the Secret raftkv-tls (docs/operations/statefulset.md).
# Only for new clusters: members of an existing one would have to learn their new peer URLs first.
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
  SCHEME: https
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
  ETCD_CERT_FILE: /etc/raftkv/tls/tls.crt
  ETCD_KEY_FILE: /etc/raftkv/tls/tls.key
  ETCD_TRUSTED_CA_FILE: /etc/raftkv/tls/ca.crt
  ETCD_CLIENT_CERT_AUTH: "true"
  ETCD_PEER_CERT_FILE: /etc/raftkv/tls/tls.crt
  ETCD_PEER_KEY_FILE: /etc/raftkv/tls/tls.key
  ETCD_PEER_TRUSTED_CA_FILE: /etc/raftkv/tls/ca.crt
  ETCD_PEER_CLIENT_CERT_AUTH: "true"
  # For `kubectl exec POD -- raftkv ...`.
  ETCDCTL_CERT: /etc/raftkv/tls/tls.crt
  ETCDCTL_KEY: /etc/raftkv/tls/tls.key
  ETCDCTL_CACERT: /etc/raftkv/tls/ca.crt
