# Generated from deploy/helm/raftkv by `make manifests`. Edit a copy.
# Gives each member a name: raftkv-0.raftkv-members and so on.
apiVersion: v1
kind: Service
metadata:
  name: raftkv-members
  labels:
    app.kubernetes.io/name: raftkv
spec:
  clusterIP: None
  # Members must find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: raftkv
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    - {name: metrics, port: 2381, targetPort: metrics}
---
# For clients that accept only one address. Each connection goes to one of the ready members. Clients that know all
# (raftkv-0.raftkv-members and so on) notice a failure sooner.
apiVersion: v1
kind: Service
metadata:
  name: raftkv
  labels:
    app.kubernetes.io/name: raftkv
spec:
  selector:
    app.kubernetes.io/name: raftkv
  ports:
    - {name: client, port: 2379, targetPort: client}
