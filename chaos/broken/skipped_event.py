"""A watcher that starts in the past starts one revision too late.

Broken guarantee: a watcher that reconnects gets every event after the last one that it has. Found by the chain of
revisions of each key.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable

from chaos.broken._launch import launch
from raftkv.state.mvcc.watch.hub import WatchHub
from raftkv.state.mvcc.watch.watchers import Sink, Watcher

_watch = WatchHub.watch


def watch_later(
    hub: WatchHub,
    sink: Sink,
    watch_id: int,
    key: bytes,
    range_end: bytes,
    start_revision: int = 0,
    filters: Iterable[int] = (),
    prev_kv: bool = False,
) -> Watcher:
    late = start_revision + (0 < start_revision <= hub.revision)
    return _watch(hub, sink, watch_id, key, range_end, late, filters, prev_kv)


if __name__ == "__main__":
    sys.exit(launch(WatchHub, "watch", watch_later))
