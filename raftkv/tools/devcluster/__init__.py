"""A cluster of processes on this machine, for `raftkv cluster`: its directory, its processes and its status.

Members are started with `raftkv serve` and ordinary flags, so a cluster does not depend on this package.
"""
