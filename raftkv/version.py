"""The versions that this build reports.

All packages may import this module; it imports nothing of raftkv.
"""

from typing import Final

RAFTKV_VERSION: Final = "0.2.0"
"""The only place that states raftkv's version. Packages and images take it from here."""

ETCD_VERSION: Final = "3.7.4"
"""The etcd release whose API is served. Shown in `Status.version`, `/version` and `--version`."""

CLUSTER_VERSION: Final = "3.7.0"
"""The highest cluster version that this build supports. The version of a cluster is the lowest one of its members."""

FIRST_CLUSTER_VERSION: Final = "3.6.0"
"""The cluster version of members that report none: those of the first release."""
