"""The versions that this build reports.

All packages may import this module; it imports nothing of raftkv.
"""

from typing import Final

RAFTKV_VERSION: Final = "0.8.0"
"""The only place that states raftkv's version. Packages and images take it from here."""

OLDEST_PEER: Final = "0.7.0"
"""The previous release: a member runs beside no older one. It is the last line of tests/e2e/releases/commits.toml."""

USER_AGENT: Final = f"raftkv-client/{RAFTKV_VERSION}"
"""Of the Python client and the commands. A starting member recognizes it (api/starting.py)."""

ETCD_VERSION: Final = "3.7.4"
"""The etcd release whose API is served. Shown in `Status.version`, `/version` and `--version`."""

CLUSTER_VERSION: Final = "3.7.0"
"""The highest cluster version that clients can see."""

QUOTAS_VERSION: Final = "3.7.2"
"""From this cluster version on, prefixes may have quotas (state/apply/versions.py)."""

PROTOCOL_VERSION: Final = "3.7.5"
"""The cluster version that a member stores before it serves. The last number counts changes to raftkv's own formats,
and clients see 0 there."""

FIRST_CLUSTER_VERSION: Final = "3.6.0"
"""That of the first release, whose entries are applied as by etcd 3.6."""


def version_parts(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.split(".")))
