"""Errors of lease requests.

    LeaseError
    ├── LeaseNotFound       there is no such lease
    ├── LeaseExists         the id is in use
    ├── LeaseTTLTooLarge    the TTL is greater than MAX_TTL_S
    ├── LeaseExpired        expired, but not revoked yet: wait for the revoke, then respond with TTL 0
    └── NotPrimaryLessor    only the leader knows when leases expire

The first three are results of log entries, and the same on every member. LeaseExpired is raised only on the leader.
"""


class LeaseError(Exception):
    """A lease request was rejected and has changed nothing."""


class LeaseNotFound(LeaseError):
    pass


class LeaseExists(LeaseError):
    pass


class LeaseTTLTooLarge(LeaseError):
    pass


class LeaseExpired(LeaseError):
    pass


class NotPrimaryLessor(LeaseError):
    pass
