"""The cluster version: the highest version that every member supports.

Members exchange their versions in probes. The leader compares them and proposes the result.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Final

from raftkv.state.apply import Kind
from raftkv.version import PROTOCOL_VERSION, QUOTAS_VERSION, version_parts

if TYPE_CHECKING:
    from raftkv.server.callbacks import Propose
    from raftkv.state.apply import Applier, Result

_log = logging.getLogger(__name__)

CHECK_EVERY_S: Final = 4.0


class ClusterVersion:
    """Keeps the cluster version up to date while members are upgraded."""

    def __init__(
        self,
        applier: Applier,
        is_leader: Callable[[], bool],
        member_versions: Callable[[], list[str | None]],
        propose: Propose,
        has_quotas: Callable[[], bool],
    ) -> None:
        self._applier = applier
        self._is_leader = is_leader
        self._member_versions = member_versions
        self._propose = propose
        self._has_quotas = has_quotas
        self._last_check_s = 0.0

    def on_tick(self, now: float) -> None:
        if not self._applier.versions.protocol:
            return  # the first version opens the cluster to clients, and `Publisher` decides when
        if now - self._last_check_s < CHECK_EVERY_S:
            return
        self._last_check_s = now
        due = due_version(self._applier.versions.protocol, self._member_versions()) if self._is_leader() else None
        if due is None:
            return
        if self._has_quotas() and version_parts(due) < version_parts(QUOTAS_VERSION):
            # Lowering the version would end all quotas. That member stops at the first write instead.
            _log.warning("a member runs a release without prefix quotas: upgrade it", extra={"kv": {"version": due}})
        else:
            self._propose(Kind.CLUSTER_VERSION, due.encode("ascii"), _forget_result, None)


def due_version(current: str, others: Collection[str | None]) -> str | None:
    """The version to propose in place of `current`, or None. `others`: the version of each other member, None while it
    is unknown. With an unknown one the version may go down or be set for the first time, but not up: that member may be
    older."""
    lowest = min((PROTOCOL_VERSION, *filter(None, others)), key=version_parts)
    if lowest == current or (current and None in others and version_parts(lowest) > version_parts(current)):
        return None
    return lowest


def _forget_result(_context: None, _result: Result) -> None:
    """The next check proposes it again if it is still due."""
