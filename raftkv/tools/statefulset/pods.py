"""The names and peer URLs of a StatefulSet's members, which follow from their ordinals."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.config.urls import Url
from raftkv.errors import UsageError

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

MAX_SIZE: Final = 7
_ORDINAL: Final = "{ordinal}"


class Pods(NamedTuple):
    statefulset: str
    peer_url_pattern: str
    """With {ordinal} in it."""

    @classmethod
    def from_environment(cls, environ: Mapping[str, str]) -> Pods:
        """Raises UsageError."""
        pods = cls(environ.get("RAFTKV_STATEFULSET", ""), environ.get("RAFTKV_PEER_URL", ""))
        if not pods.statefulset or _ORDINAL not in pods.peer_url_pattern:
            raise UsageError(
                f"RAFTKV_STATEFULSET must name the StatefulSet, and RAFTKV_PEER_URL must contain {_ORDINAL}",
                "Run this command in a pod of the Helm chart or of deploy/kubernetes, which set both",
            )
        try:
            Url.parse(pods.peer_url(0))
        except ValueError as error:
            raise UsageError(f"RAFTKV_PEER_URL: {error}") from None
        return pods

    def name(self, ordinal: int) -> str:
        """That of the pod, and of its member."""
        return f"{self.statefulset}-{ordinal}"

    def peer_url(self, ordinal: int) -> str:
        return self.peer_url_pattern.replace(_ORDINAL, str(ordinal))

    def ordinal_at(self, peer_urls: Sequence[str]) -> int | None:
        """That of the pod whose member has these URLs."""
        return next((each for each in range(MAX_SIZE) if [self.peer_url(each)] == list(peer_urls)), None)

    def claim(self, ordinal: int) -> str:
        return f"data-{self.name(ordinal)}"


def restore_token(source: str) -> str:
    """The token of a cluster that is restored from `source`. So its id shows where its data came from."""
    return f"restored:{source}"
