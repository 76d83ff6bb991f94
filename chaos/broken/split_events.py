"""The events of a transaction reach watchers in two parts.

Broken guarantee: a watcher sees all changes of one revision together. Found by events that come after their revision
was complete.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Any

from chaos.broken._launch import launch
from raftkv.state.mvcc.watch.hub import WatchHub
from raftkv.storage.backend.handles import ReadTxn

_publish = WatchHub._publish_revision


def publish_in_parts(hub: WatchHub, revision: int, events: Sequence[Any], txn: ReadTxn) -> None:
    for event in events:
        _publish(hub, revision, [event], txn)


if __name__ == "__main__":
    sys.exit(launch(WatchHub, "_publish_revision", publish_in_parts))
