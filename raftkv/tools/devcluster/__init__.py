"""A cluster of processes on this machine, for `raftkv cluster`: its directory, its processes and its status.

Members are started with `raftkv serve` and ordinary flags, each behind a proxy that can cut its links.
"""
