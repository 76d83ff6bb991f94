"""The versions that this build reports.

All packages may import this module; it imports nothing of raftkv.
"""

from typing import Final

RAFTKV_VERSION: Final = "0.7.0"
"""The only place that states raftkv's version. Packages and images take it from here."""

OLDEST_PEER: Final = "0.7.0"
"""The previous release: a member runs beside no older one. It is the last line of tests/e2e/releases/commits.toml."""

USER_AGENT: Final = f"raftkv-client/{RAFTKV_VERSION}"
"""Of the Python client and the commands. A starting member recognizes it (api/starting.py)."""

ETCD_VERSION: Final = "3.7.4"
"""The etcd release whose API is served. Shown in `Status.version`, `/version` and `--version`."""

CLUSTER_VERSION: Final = "3.7.0"
"""The highest cluster version that clients can see."""

LOCAL_RESPONSES_VERSION: Final = "3.7.1"
"""From this protocol version on, only the member that serves a client builds its response (state/apply/batch.py)."""

QUOTAS_VERSION: Final = "3.7.2"
"""From this protocol version on, prefixes may have quotas (state/apply/versions.py)."""

CHECKSUMS_VERSION: Final = "3.7.3"
"""From this protocol version on, all members read stores of format 3 (server/maintenance/converter.py)."""

COMPRESSED_VALUES_VERSION: Final = "3.7.4"
"""From this protocol version on, log entries may hold compressed values (state/apply/compressed_request.py)."""

QUOTA_MARGINS_VERSION: Final = "3.7.5"
"""From this protocol version on, small updates may exceed a byte quota (state/apply/prefix_quotas.py)."""

PROTOCOL_VERSION: Final = QUOTA_MARGINS_VERSION
"""The cluster version that this build offers to other members; a cluster uses the lowest of its members. The last
number counts changes to raftkv's own formats, and clients see 0 there."""

FIRST_CLUSTER_VERSION: Final = "3.6.0"
"""The cluster version of members that report none: those of the first release (storage format 1)."""


def version_parts(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.split(".")))


def etcd_version_of(protocol_version: str) -> str:
    return f"{protocol_version.rpartition('.')[0]}.0"
