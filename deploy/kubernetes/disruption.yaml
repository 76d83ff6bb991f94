# Generated from deploy/helm/raftkv by `make manifests`. Edit a copy.
# Drains and upgrades of nodes must leave a quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: raftkv
  labels:
    app.kubernetes.io/name: raftkv
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: raftkv
