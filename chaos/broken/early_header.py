"""Each part of a catch-up names the newest revision in its header.

Broken guarantee: a watcher that resumes after the revision in a header misses nothing. Found by the events that follow
such a header.
"""

from __future__ import annotations

import sys

from chaos.broken._launch import launch
from raftkv.api.grpc.watch import WatchStream
from raftkv.state.mvcc.watch.events import EventBatch
from raftkv.state.mvcc.watch.watchers import Watcher

_deliver = WatchStream.deliver


def deliver_as_newest(stream: WatchStream, watcher: Watcher, batch: EventBatch) -> bool:
    revision = batch.header_revision if watcher.synced else stream._hub.revision
    return _deliver(stream, watcher, EventBatch(revision, batch.first_revision, batch.last_revision, batch.entries))


if __name__ == "__main__":
    sys.exit(launch(WatchStream, "deliver", deliver_as_newest))
