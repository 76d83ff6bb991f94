"""The buckets in etcd's database, and the layout of their keys and values. Numbers are big endian, messages protobuf.

    key               revision -> KeyValue; for a deleted key, only its name
    meta              see `Meta`
    lease             lease id 8B -> Lease
    alarm             AlarmMember -> nothing
    auth              see `Auth`
    authUsers         name -> User
    authRoles         name -> Role
    members           member id in hexadecimal -> JSON
    members_removed   member id in hexadecimal -> "removed"
    cluster           "clusterVersion" -> such as 3.7.0. Since 3.5

A revision is `main 8B _ sub 8B`, with a `t` after it for a tombstone.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

KEY: Final = b"key"
META: Final = b"meta"
LEASE: Final = b"lease"
ALARM: Final = b"alarm"
AUTH: Final = b"auth"
AUTH_USERS: Final = b"authUsers"
AUTH_ROLES: Final = b"authRoles"
MEMBERS: Final = b"members"
MEMBERS_REMOVED: Final = b"members_removed"
CLUSTER: Final = b"cluster"

U64: Final = Struct(">Q")
REVISION: Final = Struct(">QcQ")
REVISION_BYTES: Final = REVISION.size
TOMBSTONE: Final = b"t"


class Meta:
    """Keys of the bucket `meta`."""

    CONSISTENT_INDEX: Final = b"consistent_index"
    """U64: the last log entry that the database contains."""
    TERM: Final = b"term"
    """U64: the term of that entry. Since 3.5."""
    CONF_STATE: Final = b"confState"
    """JSON: Raft's configuration. Since 3.5."""
    STORAGE_VERSION: Final = b"storageVersion"
    """Such as 3.6.0. Since 3.6."""
    SCHEDULED_COMPACTION: Final = b"scheduledCompactRev"
    """A revision: reads of older ones are rejected."""
    FINISHED_COMPACTION: Final = b"finishedCompactRev"
    """A revision: everything that was superseded up to here is removed."""


class Auth:
    """Keys of the bucket `auth`."""

    ENABLED: Final = b"authEnabled"
    """0x01 or 0x00."""
    REVISION: Final = b"authRevision"
    """U64."""
