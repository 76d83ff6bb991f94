"""Runs members as the pods of a Kubernetes StatefulSet: what the Helm chart's containers do (docs/operations/helm.md).

The server knows nothing of Kubernetes. Members are added and removed through etcd's Cluster API, but the rest uses the
server's own files and protocol:

- A pod reads its ids from the WAL or the identity file, and may move the data directory aside (leftover.py).
- It asks the other pods with the peer method Members, which needs no login (peers.py).
- For a restore, pod 0 serves the three Restore methods of peer.proto in place of its member (restore_receiver.py).
"""
