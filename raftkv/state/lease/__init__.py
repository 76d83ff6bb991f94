"""raftkv.state.lease: leases and the keys attached to them.

Log entries grant and revoke leases; the leader counts their time. `raftkv.state.apply` reports which keys were attached
or detached, and deletes the keys of a revoked lease.
"""

from raftkv.state.lease.errors import (
    LeaseError,
    LeaseExists,
    LeaseExpired,
    LeaseNotFound,
    LeaseTTLTooLarge,
    NotPrimaryLessor,
)
from raftkv.state.lease.lessor import Lessor
from raftkv.state.lease.ttl import MAX_TTL_S, granted_ttl_s, min_ttl_s

__all__ = [
    "MAX_TTL_S",
    "LeaseError",
    "LeaseExists",
    "LeaseExpired",
    "LeaseNotFound",
    "LeaseTTLTooLarge",
    "Lessor",
    "NotPrimaryLessor",
    "granted_ttl_s",
    "min_ttl_s",
]
