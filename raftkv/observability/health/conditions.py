"""Why a running member does not serve, and what to do, from the conditions that it or its peers report."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

WITHOUT_DATA: Final = "without_data"
TOO_OLD: Final = "too_old"
_RECOVERS: Final = "It recovers by itself. If this lasts, read its log."
REMEDIES: Final = {
    TOO_OLD: "Upgrade it: docs/operations/upgrading.md.",
    "stalled": (
        "Check the device and the kernel log there. The member recovers by itself when the disk responds. "
        "See docs/operations/maintenance.md, 'A stalled disk'."
    ),
    "corrupt": "It restarts to repair its data: docs/operations/corruption.md.",
    "outvoted": (
        "It is verifying its data, and is then repaired or serves again: docs/operations/maintenance.md, "
        "'Comparing the members'."
    ),
    "salvaged": _RECOVERS,
    "stopping": "Start it again when it has exited.",
    "full": "Free disk space there, and it will catch up.",
    "not_listening": "Its log says why. Free the port, or the volume of a Unix socket: the member keeps trying.",
    WITHOUT_DATA: "Its log says why it waits, and what to do.",
    "verifying": "It votes and replicates meanwhile, and serves when it has finished.",
    "starting": "If this lasts, read its log, and check that it can reach its peers.",
    "out_of_rotation": _RECOVERS,
}
"""What the operator should do, by the name of the condition. A cause comes before its consequences."""


class NotServing(NamedTuple):
    condition: str
    reason: str
    remedy: str


def why_not_serving(page: Mapping[str, Any]) -> NotServing | None:
    """None if the member serves, or does not say, like etcd."""
    if page.get("is_serving") is not False:
        return None
    conditions = page.get("conditions")
    return explain(conditions if isinstance(conditions, dict) else {})


def explain(conditions: Mapping[str, Any]) -> NotServing:
    """`conditions`: the reasons of a member that does not serve, by the names of its conditions."""
    name = next((each for each in REMEDIES if each in conditions), "")
    reason = conditions.get("out_of_rotation") or conditions.get(name) or "it gives no reason"
    return NotServing(name, str(reason), REMEDIES.get(name, "Read its log."))
