# Generated from deploy/helm/raftkv by `make manifests`. Edit a copy.
# Only members need to reach the peer port.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: raftkv
  labels:
    app.kubernetes.io/name: raftkv
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: raftkv
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: raftkv
      ports:
        - {protocol: TCP, port: peer}
    # Clients and probes. Restrict this to the pods that need it.
    - ports:
        - {protocol: TCP, port: client}
        - {protocol: TCP, port: metrics}
