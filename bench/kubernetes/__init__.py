"""Runs the control plane of a real Kubernetes on raftkv, and kills raftkv's leader under it.

`programs` builds the control plane, `controlplane` starts it, `client` calls its API, `kubelets` simulates
nodes, and `check` verifies the outcome.
"""
