"""Runs members as the pods of a Kubernetes StatefulSet: what the Helm chart's containers do (docs/operations/helm.md).

Members are added and removed with the calls that any operator has. The server knows nothing of Kubernetes.
"""
