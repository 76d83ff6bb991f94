"""Counts requests and bytes for keys below /registry/, by resource: what a Kubernetes API server reads and writes.

The resource is the first path segment after /registry/. It becomes a label on /metrics, which needs no login, so a
request alone never creates one: a label is a built-in resource, or an API group that has objects in a store without
authentication. A handler that has parsed a request counts it here if the key starts with ROOT; for other keys that test
is the only cost.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable
from typing import Final

ROOT: Final = b"/registry/"
METHODS: Final = ("Range", "RangeStream", "Put", "DeleteRange", "Txn", "Watch")
READS: Final = ("Range", "RangeStream")
"""The methods whose responses are counted too."""
MAX_PREFIXES: Final = 256
"""Per method. It applies to API groups; a built-in resource always gets its label."""
MAX_PREFIX_BYTES: Final = 128
OTHER: Final = b"other"

_RESOURCES: Final = b"""
apiextensions.k8s.io apiregistration.k8s.io certificatesigningrequests clusterrolebindings clusterroles
clustertrustbundles configmaps controllerrevisions controllers cronjobs csidrivers csinodes csistoragecapacities
daemonsets deployments deviceclasses endpointslices events flowschemas health horizontalpodautoscalers ingress
ingressclasses ipaddresses jobs leasecandidates leases limitranges masterleases minions mutatingadmissionpolicies
mutatingadmissionpolicybindings mutatingwebhookconfigurations namespaces networkpolicies peerserverleases
persistentvolumeclaims persistentvolumes poddisruptionbudgets pods podtemplates priorityclasses
prioritylevelconfigurations ranges replicasets resourceclaims resourceclaimtemplates resourcequotas resourceslices
rolebindings roles runtimeclasses secrets serviceaccounts servicecidrs services statefulsets storageclasses
storageversions validatingadmissionpolicies validatingadmissionpolicybindings validatingwebhookconfigurations
volumeattachments volumeattributesclasses
"""
BUILT_IN: Final = frozenset(ROOT + name for name in _RESOURCES.split())
_API_GROUP: Final = re.compile(rb"/registry/[a-z0-9-]+(\.[a-z0-9-]+)+")
_ROOT_LENGTH: Final = len(ROOT)


class PrefixCount:
    __slots__ = ("received_bytes", "requests", "sent_bytes")

    def __init__(self) -> None:
        self.requests = 0
        self.received_bytes = 0
        """Request bytes."""
        self.sent_bytes = 0
        """Response bytes, added by the code that sends them."""


class MethodCounts:
    """The counts of one method."""

    __slots__ = ("_has_keys", "by_prefix")

    def __init__(self, has_keys: Callable[[bytes], bool]) -> None:
        self._has_keys = has_keys
        self.by_prefix: Final[dict[bytes, PrefixCount]] = {}
        """Prefix, such as `/registry/pods`, -> its counts."""

    def note(self, key: bytes, size: int) -> PrefixCount:
        """Count a request of `size` bytes for a key below ROOT. The caller adds the response to the result."""
        end = key.find(b"/", _ROOT_LENGTH)
        prefix = key if end < 0 else key[:end]
        count = self.by_prefix.get(prefix) or self._new(prefix)
        count.requests += 1
        count.received_bytes += size
        return count

    def totals(self, value: Callable[[PrefixCount], int], *, shows_groups: bool) -> Counter[bytes]:
        """By label. Without `shows_groups`, API groups count as OTHER."""
        totals: Counter[bytes] = Counter()
        for prefix, count in self.by_prefix.items():
            totals[prefix if shows_groups or prefix in BUILT_IN else OTHER] += value(count)
        return totals

    def _new(self, prefix: bytes) -> PrefixCount:
        is_label = prefix in BUILT_IN or (
            len(self.by_prefix) < MAX_PREFIXES
            and len(prefix) <= MAX_PREFIX_BYTES
            and _API_GROUP.fullmatch(prefix) is not None
            and self._has_keys(prefix + b"/")
        )
        return self.by_prefix.setdefault(prefix if is_label else OTHER, PrefixCount())


RegistryCounts = dict[str, MethodCounts]
"""By method, one for each of METHODS."""


def new_registry_counts(has_keys: Callable[[bytes], bool] = lambda _prefix: False) -> RegistryCounts:
    """`has_keys`: whether the store has a key with this prefix."""
    return {method: MethodCounts(has_keys) for method in METHODS}
