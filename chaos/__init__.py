"""Injects faults into a running cluster, and checks what its clients observed.

A run starts real members with Toxiproxy between them, injects faults while clients work, heals everything, and checks
the recorded histories. A seed determines the schedule of faults. Only `chaos.broken` and `chaos.faults.disk` depend on
raftkv's internals; everything else uses etcd's API and flags, so the same run also works with the real etcd.
"""
