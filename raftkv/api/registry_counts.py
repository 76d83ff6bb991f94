"""Counts requests and bytes for keys below /registry/, by resource: what a Kubernetes API server reads and writes.

The resource is the first path segment after /registry/. Clients can make up any number of them, so the number of
counters is bounded. A handler that has parsed a request counts it here if the key starts with ROOT; for other keys that
test is the only cost.
"""

from __future__ import annotations

from typing import Final

ROOT: Final = b"/registry/"
METHODS: Final = ("Range", "RangeStream", "Put", "DeleteRange", "Txn", "Watch")
READS: Final = ("Range", "RangeStream")
"""The methods whose responses are counted too."""
MAX_PREFIXES: Final = 256
"""Per method. A cluster with many custom resources has about 150."""
MAX_PREFIX_BYTES: Final = 128
OTHER: Final = b"other"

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

    __slots__ = ("by_prefix",)

    def __init__(self) -> None:
        self.by_prefix: Final[dict[bytes, PrefixCount]] = {}
        """Prefix, such as `/registry/pods`, -> its counts. At most MAX_PREFIXES and OTHER."""

    def note(self, key: bytes, size: int) -> PrefixCount:
        """Count a request of `size` bytes for a key below ROOT. The caller adds the response to the result."""
        end = key.find(b"/", _ROOT_LENGTH)
        prefix = key if end < 0 else key[:end]
        count = self.by_prefix.get(prefix) or self._new(prefix)
        count.requests += 1
        count.received_bytes += size
        return count

    def _new(self, prefix: bytes) -> PrefixCount:
        if len(self.by_prefix) >= MAX_PREFIXES or len(prefix) > MAX_PREFIX_BYTES or not prefix.isascii():
            prefix = OTHER
        return self.by_prefix.setdefault(prefix, PrefixCount())


RegistryCounts = dict[str, MethodCounts]
"""By method, one for each of METHODS."""


def new_registry_counts() -> RegistryCounts:
    return {method: MethodCounts() for method in METHODS}
