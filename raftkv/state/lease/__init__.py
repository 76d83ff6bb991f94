"""raftkv.state.lease: leases and the keys attached to them.

Log entries grant and revoke leases; the leader counts their time. `raftkv.state.apply` reports which keys were attached
or detached, and deletes the keys of a revoked lease.
"""
