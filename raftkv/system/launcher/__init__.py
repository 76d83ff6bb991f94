"""Runs members as local processes. Used by `raftkv cluster`, `raftkv.testing`, the tests, the benchmarks and chaos
runs.

`command` builds a member's command line, `ports` reserves ports, and `process` controls the process and reads its log.
`links` cuts and delays the connections to members.

They use only flags that etcd also has, so they can run etcd or another release of raftkv as well.
"""
