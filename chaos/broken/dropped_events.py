"""Live watchers miss the events of one revision in fifty.

Broken guarantee: a watcher sees every event. The store itself is correct, so no other check notices. Found by the chain
of revisions of each key, and by comparing the events with the writes.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence

from chaos.broken._launch import launch
from raftkv.state.mvcc.watch.events import RevisionEvents
from raftkv.state.mvcc.watch.hub import WatchHub
from raftkv.storage.backend.handles import ReadTxn

ONE_IN = 50

_publish = WatchHub.publish


def publish_most(hub: WatchHub, batch: Sequence[RevisionEvents], txn: ReadTxn) -> None:
    _publish(hub, [(revision, events if revision % ONE_IN else ()) for revision, events in batch], txn)


if __name__ == "__main__":
    sys.exit(launch(WatchHub, "publish", publish_most))
