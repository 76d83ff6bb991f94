"""Benchmarks of raftkv against etcd: see docs/reference/benchmarks.md.

`reference` is the suite behind the README's results, and `scenarios` has the optional ones. Both start their clusters
with `harness`. `kubernetes` runs a real control plane.
"""
