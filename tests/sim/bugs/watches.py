"""Bugs in watches."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from raftkv.api.grpc.watch import NO_WATCH_ID, WatchStream
from raftkv.pb import rpc_pb2
from raftkv.state.mvcc import compaction
from raftkv.state.mvcc.records import LAST_SUB
from raftkv.state.mvcc.watch import catchup
from raftkv.state.mvcc.watch.events import EventBatch
from raftkv.state.mvcc.watch.hub import WatchHub
from tests.sim.bugs import Replacement, bug


@bug("live watchers miss one revision in fifty", workloads="watch")
def event_dropped() -> Iterator[Replacement]:
    publish = WatchHub.publish

    def publish_most(hub: WatchHub, batch: Any, txn: Any) -> None:
        publish(hub, [(revision, events if revision % 50 else ()) for revision, events in batch], txn)

    yield WatchHub, "publish", publish_most


@bug("a resumed watch starts one revision too late", workloads="watch", faults="kill")
def event_lost_on_reconnect() -> Iterator[Replacement]:
    watch = WatchHub.watch

    def watch_late(
        hub: WatchHub, sink: Any, watch_id: int, key: bytes, range_end: bytes, start: int, *more: Any
    ) -> Any:
        late = start + 1 if 1 < start <= hub.revision else start
        return watch(hub, sink, watch_id, key, range_end, late, *more)

    yield WatchHub, "watch", watch_late


@bug("progress notifications are sent to unsynced watchers", workloads="watch", faults="kill")
def progress_too_early() -> Iterator[Replacement]:
    def report(stream: WatchStream) -> None:
        stream._send(stream._context.header(stream._hub.revision), rpc_pb2.WatchResponse(watch_id=NO_WATCH_ID))

    yield WatchStream, "_report_progress", report


@bug("each part of a catch-up names the newest revision", workloads="watch", faults="kill")
def header_too_early() -> Iterator[Replacement]:
    deliver = WatchStream.deliver

    def deliver_as_newest(stream: WatchStream, watcher: Any, batch: EventBatch) -> bool:
        revision = batch.header_revision if watcher.synced else stream._hub.revision
        return deliver(stream, watcher, EventBatch(revision, batch.first_revision, batch.last_revision, batch.entries))

    yield WatchStream, "deliver", deliver_as_newest


@bug("the events of one revision are split across responses", workloads="watch")
def revision_split() -> Iterator[Replacement]:
    publish = WatchHub._publish_revision

    def publish_each(hub: WatchHub, revision: int, events: Any, txn: Any) -> None:
        for event in events:
            publish(hub, revision, [event], txn)

    yield WatchHub, "_publish_revision", publish_each


@bug("watchers miss the changes in an installed snapshot", workloads="watch", faults="partition freeze")
def event_lost_with_new_store() -> Iterator[Replacement]:
    def resync(hub: WatchHub) -> None:
        hub._revision = hub._history.current_revision

    yield WatchHub, "resync_all", resync


@bug("a compaction removes events that watchers still need", workloads="watch", operations="compact", faults="kill")
def compacted_too_far() -> Iterator[Replacement]:
    pack_revision = compaction.pack_revision

    def pack_later(main: int, sub: int) -> bytes:
        return pack_revision(main + 5 if sub == LAST_SUB else main, sub)

    yield compaction, "pack_revision", pack_later


@bug("watchers miss a change of many keys that is applied in several steps", operations="bulk_changes")
def stepped_change_missed() -> Iterator[Replacement]:
    def skip(hub: WatchHub, revision: int, _spans: Any) -> None:
        hub._revision = revision

    yield WatchHub, "publish_spans", skip


@bug("a large revision is split across responses to unsynced watchers", operations="bulk_changes")
def long_revision_split() -> Iterator[Replacement]:
    def deliver_part(walk: Any, revision: int, revision_key: bytes, hits: Any, cost: int) -> catchup.StepResult:
        part, walk.long = walk.long or catchup.LongRevision(revision), catchup.LongRevision(revision)
        part.add(hits)
        walk.long.resume = revision_key
        return catchup.StepResult({}, revision, cost, part)

    yield catchup.Catchup, "_stop_within", staticmethod(deliver_part)
