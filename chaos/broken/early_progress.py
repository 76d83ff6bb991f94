"""Progress notifications report a future revision.

Broken guarantee: a watcher that resumes after a progress notification misses nothing. Found by gaps after it has
switched members.
"""

from __future__ import annotations

import sys

from chaos.broken._launch import launch
from raftkv.state.mvcc.watch.hub import WatchHub
from raftkv.state.mvcc.watch.watchers import Sink

AHEAD = 4

_synced = WatchHub.synced


def synced_soon(hub: WatchHub, sink: Sink) -> int | None:
    revision = _synced(hub, sink)
    return None if revision is None else revision + AHEAD


if __name__ == "__main__":
    sys.exit(launch(WatchHub, "synced", synced_soon))
