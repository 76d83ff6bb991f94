"""Features that this version of raftkv does not support. Settings that need one are rejected or logged.

Once a capability is implemented, delete its row in `UNSUPPORTED` to enable all its settings.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import Final


class Capability(Enum):
    """The value is the name used in messages, as in "--discovery needs <value>"."""

    DISCOVERY_V2 = "discovery with etcd's v2 protocol"


Unsupported = Mapping[Capability, str]
"""Capability -> what to do instead: one sentence, shown with the error."""

UNSUPPORTED: Final[Unsupported] = {
    Capability.DISCOVERY_V2: "Use --discovery-endpoints and --discovery-token, or --discovery-srv, instead.",
}
