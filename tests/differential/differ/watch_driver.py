"""Runs the watch operations of a script, and compares the events of the two targets.

To know that a watcher has caught up, the driver puts and deletes one of its keys: those events must be its last (W-54).
So no comparison depends on timing, and a missing event is reported as missing.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final

from raftkv.pb import rpc_pb2
from tests.differential.differ import normalise
from tests.differential.differ.client import OK
from tests.differential.differ.compare import ABSENT, Difference, compare_lists
from tests.differential.differ.ops import Call, Settle, WatchCancel, WatchCreate, WatchEmpty, WatchOpen, WatchProgress
from tests.differential.differ.watch_stream import WatcherState, WatchStream
from tests.support.patience import PATIENCE_S

if TYPE_CHECKING:
    from tests.differential.differ.runner import Runner

NOPUT, NODELETE = 0, 1
_CATCH_UP_S: Final = 0.3
"""etcd serves unsynced watchers every 100 ms (W-90)."""
_SETTLED: Final = b"settled"
_KEYS_PER_TXN: Final = 100
_EMPTY_RANGE: Final = {"key": b"b", "range_end": b"a"}


class Watcher:
    """A watcher that exists on both targets."""

    __slots__ = ("filters", "key", "start", "watch_id")

    def __init__(self, watch_id: int, request: Any) -> None:
        self.watch_id = watch_id
        self.key: bytes = request.key or b"\0"  # W-03
        self.start: int = request.start_revision
        self.filters = frozenset(request.filters)

    @property
    def filters_everything(self) -> bool:
        return {NOPUT, NODELETE} <= self.filters

    def last_of(self, put: int, deleted: int) -> int | None:
        """The last revision that it must deliver if its key is put and deleted at these revisions, if any."""
        received = [
            revision
            for revision, kind in ((put, NOPUT), (deleted, NODELETE))
            if kind not in self.filters and revision >= self.start
        ]
        return max(received, default=None)


class Slot:
    """One stream on each target."""

    def __init__(self, streams: tuple[WatchStream, WatchStream], user: str) -> None:
        self.streams = streams
        self.user = user
        self.has_untracked_watcher = False
        """A live watcher is no longer tracked. It may block the response to a progress request."""
        self.watchers: dict[int, Watcher] = {}

    def received(self, watch_id: int) -> tuple[WatcherState, WatcherState]:
        etcd, raftkv = (stream.watchers[watch_id] for stream in self.streams)
        return etcd, raftkv

    async def send(self, **fields: Any) -> None:
        for stream in self.streams:
            await stream.send(**fields)


class WatchDriver:
    """All streams of a script."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._slots: dict[int, Slot] = {}
        self._settled_at = (-1, 0)
        self._created = 0
        self._has_new_filtered_watcher = False

    # --- operations ---------------------------------------------------------------------------------------------------

    async def open(self, op: WatchOpen) -> None:
        if op.slot in self._slots:
            await self.settle()
            await self._close(op.slot)
        user = self._runner.user_of_call(op.user)
        streams = [WatchStream(target, op.member, user) for target in self._runner.targets]
        self._slots[op.slot] = Slot((streams[0], streams[1]), op.user)

    async def _slot(self, number: int) -> Slot:
        if number not in self._slots:
            await self.open(WatchOpen(number))
        return self._slots[number]

    async def create(self, op: WatchCreate) -> None:
        slot = await self._slot(op.slot)
        runner = self._runner
        if slot.user and not runner.user_of_call(slot.user):
            return
        fields = {name: runner.targets[0].resolve(value, runner.state) for name, value in op.fields.items()}
        responses = await self._create_and_compare(slot, fields)
        if responses is None or any(response.canceled for response in responses):
            return
        watch_id = responses[0].watch_id
        request = _request_of(fields)
        self._created += 1
        slot.watchers[watch_id] = Watcher(watch_id, request)
        if request.start_revision and slot.watchers[watch_id].filters_everything:
            self._has_new_filtered_watcher = True
        if 0 < request.start_revision < runner.state.compacted:
            await self._await_compacted(slot, watch_id)

    async def _create_and_compare(self, slot: Slot, fields: dict[str, Any]) -> list[Any] | None:
        """Create a watcher on both targets. Returns the two responses, or None after a known difference."""
        await self._runner.catch_up()
        counts = [len(stream.created) for stream in slot.streams]
        request = _request_of(fields)
        for stream in slot.streams:
            await stream.create(request)
        await asyncio.gather(
            *(
                stream.until(lambda stream=stream, count=count: len(stream.created) > count, PATIENCE_S)
                for stream, count in zip(slot.streams, counts, strict=True)
            )
        )
        new = [stream.created[count:] for stream, count in zip(slot.streams, counts, strict=True)]
        for stream, responses in zip(slot.streams, new, strict=True):
            for response in responses:
                normalise.normalise_header(response, stream.target)
        differences = compare_lists("created", new[0], new[1], self._runner.targets)
        differences += self._compare_ends(slot)
        texts = [" ".join(str(each).split()) for each in new]
        self._runner.check_finding(
            self._runner.finding("created", differences, *texts, request=request, user=slot.user)
        )
        if differences and new[0]:
            # etcd created a watcher that raftkv rejects, such as one with a negative id (W-07). Or it is etcd 3.5,
            # which reports a rejected watcher under its requested id; an existing one with that id then goes silent.
            slot.has_untracked_watcher |= (
                not new[0][0].canceled or slot.watchers.pop(new[0][0].watch_id, None) is not None
            )
        return None if differences or not new[0] else [new[0][0], new[1][0]]

    async def _await_compacted(self, slot: Slot, watch_id: int) -> None:
        """A watcher below the compacted revision is cancelled by the server (W-40)."""
        await self._await_cancelled(slot, watch_id)
        await self._compare_cancelled(slot, watch_id, "cancelled by compaction", exact=True)
        # etcd keeps the id until the client cancels it too, and both respond to that (W-43).
        await slot.send(cancel_request={"watch_id": watch_id})
        responses = []
        for stream, received in zip(slot.streams, slot.received(watch_id), strict=True):
            if await stream.until(lambda received=received: received.released is not None, PATIENCE_S):
                normalise.normalise_header(received.released, stream.target)
            responses.append([] if received.released is None else [received.released])
        differences = compare_lists("released", *responses, self._runner.targets)
        texts = [" ".join(str(each).split()) for each in responses]
        self._runner.check_finding(self._runner.finding("cancelled after a compaction", differences, *texts))

    async def cancel(self, op: WatchCancel) -> None:
        slot = await self._slot(op.slot)
        if op.settled:
            await self.settle()
        await self._runner.catch_up()
        await slot.send(cancel_request={"watch_id": op.watch_id})
        if op.watch_id in slot.watchers:
            await self._await_cancelled(slot, op.watch_id)
            await self._compare_cancelled(slot, op.watch_id, "cancelled", exact=op.settled)
        else:
            # There must be no response (W-31), which the rejection of a following invalid create request shows.
            await self._create_and_compare(slot, _EMPTY_RANGE)

    async def _await_cancelled(self, slot: Slot, watch_id: int) -> None:
        await asyncio.gather(
            *(
                stream.until(lambda received=received: received.cancelled is not None, PATIENCE_S)
                for stream, received in zip(slot.streams, slot.received(watch_id), strict=True)
            )
        )

    async def _compare_cancelled(self, slot: Slot, watch_id: int, where: str, exact: bool) -> None:
        received = slot.received(watch_id)
        for stream, each in zip(slot.streams, received, strict=True):
            if each.cancelled is not None:
                normalise.normalise_header(each.cancelled, stream.target)
        responses = [[each.cancelled] if each.cancelled is not None else [] for each in received]
        differences = compare_lists("cancelled", *responses, self._runner.targets)
        differences += self._compare_events(slot, watch_id, exact)
        del slot.watchers[watch_id]
        texts = [" ".join(str(each).split()) for each in responses]
        self._runner.check_finding(self._runner.finding(where, differences, *texts))

    async def progress(self, op: WatchProgress) -> None:
        """Request progress only if the server must respond for every watcher of the stream (W-70)."""
        slot = await self._slot(op.slot)
        settled = await self.settle()
        now = self._runner.state.now
        if (
            not slot.watchers
            or not settled
            or slot.has_untracked_watcher
            or any(each.start > now for each in slot.watchers.values())
        ):
            return
        await self._runner.catch_up()
        counts = [len(stream.progress) for stream in slot.streams]
        await slot.send(progress_request={})
        await asyncio.gather(
            *(
                stream.until(lambda stream=stream, count=count: len(stream.progress) > count, PATIENCE_S)
                for stream, count in zip(slot.streams, counts, strict=True)
            )
        )
        new = [stream.progress[count:] for stream, count in zip(slot.streams, counts, strict=True)]
        for stream, responses in zip(slot.streams, new, strict=True):
            for response in responses:
                normalise.normalise_header(response, stream.target)
        differences = compare_lists("progress", *new, self._runner.targets)
        self._runner.check_finding(self._runner.finding("progress", differences, *(str(each) for each in new)))

    async def send_empty(self, op: WatchEmpty) -> None:
        slot = await self._slot(op.slot)
        await slot.send()
        await self._create_and_compare(slot, _EMPTY_RANGE)

    async def settle_op(self, _op: Settle) -> None:
        await self.settle()

    # --- settling -----------------------------------------------------------------------------------------------------

    async def settle(self) -> bool:
        """Wait until all watchers have delivered all events, and compare them. False if writes are rejected."""
        runner = self._runner
        if self._settled_at == (runner.state.now, self._created):
            return True
        live = [
            (slot, watcher)
            for slot in self._slots.values()
            for watcher in slot.watchers.values()
            if watcher.last_of(runner.state.now + 2, runner.state.now + 2) is not None
        ]
        marks = await self._mark(sorted({watcher.key for _slot, watcher in live}))
        if marks is None:
            return False
        for slot, watcher in live:
            target = watcher.last_of(*marks[watcher.key])
            if target is not None:
                await self._await_delivery(slot, watcher.watch_id, target)
                differences = self._compare_events(slot, watcher.watch_id, exact=True)
                self._check_events(slot, watcher, differences)
        if self._has_new_filtered_watcher:
            # There is no sign of when a fully filtered watcher has caught up. Until then a compaction may cancel it.
            await asyncio.sleep(_CATCH_UP_S)
            self._has_new_filtered_watcher = False
        self._settled_at = (runner.state.now, self._created)
        return True

    async def _mark(self, keys: list[bytes]) -> dict[bytes, tuple[int, int]] | None:
        """Put and delete every key. Returns key -> both revisions, or None if the writes are rejected."""
        runner = self._runner
        marks = {}
        user = await runner.as_root() if keys else ""
        for first in range(0, len(keys), _KEYS_PER_TXN):
            some = keys[first : first + _KEYS_PER_TXN]
            revisions = []
            for ops in (
                [{"request_put": {"key": key, "value": _SETTLED}} for key in some],
                [{"request_delete_range": {"key": key}} for key in some],
            ):
                replies = await runner.call(Call("KV.Txn", {"success": ops}, user=user), "settling")
                if replies[0].code != OK:
                    return None
                revisions.append(replies[0].message.header.revision)
            marks.update(dict.fromkeys(some, (revisions[0], revisions[1])))
        return marks

    async def _await_delivery(self, slot: Slot, watch_id: int, revision: int) -> None:
        await asyncio.gather(
            *(
                stream.until(
                    lambda received=received: received.last >= revision or received.cancelled is not None, PATIENCE_S
                )
                for stream, received in zip(slot.streams, slot.received(watch_id), strict=True)
            )
        )

    def _compare_events(self, slot: Slot, watch_id: int, exact: bool) -> list[Difference]:
        """Compare the new events. Unless `exact`, one target may have delivered more than the other."""
        received = slot.received(watch_id)
        etcd, raftkv = (each.events[each.compared :] for each in received)
        for each in received:
            each.compared = len(each.events)
        raftkv = self._runner.without_lost_tombstones(etcd, raftkv)
        if not exact:
            common = min(len(etcd), len(raftkv))
            etcd, raftkv = etcd[:common], raftkv[:common]
        differences = compare_lists("events", etcd, raftkv, self._runner.targets)
        return differences + self._compare_ends(slot) + self._broken_rules(slot)

    def _check_events(self, slot: Slot, watcher: Watcher, differences: list[Difference]) -> None:
        texts = [
            f"watcher {watcher.watch_id}: {len(received.events)} events up to revision {received.last}"
            for received in slot.received(watcher.watch_id)
        ]
        self._runner.check_finding(self._runner.finding("events", differences, *texts, watcher=watcher))

    @staticmethod
    def _broken_rules(slot: Slot) -> list[Difference]:
        etcd, raftkv = (stream.problems for stream in slot.streams)
        differences = [Difference("rules", etcd[:3] or ABSENT, raftkv[:3] or ABSENT)] if etcd or raftkv else []
        for stream in slot.streams:
            stream.problems = []
        return differences

    @staticmethod
    def _compare_ends(slot: Slot) -> list[Difference]:
        etcd, raftkv = (stream.ended for stream in slot.streams)
        return [Difference("stream ended", etcd or ABSENT, raftkv or ABSENT)] if etcd != raftkv else []

    # --- closing ------------------------------------------------------------------------------------------------------

    async def close_all(self) -> None:
        """Cancel up to two watchers of each stream explicitly, then close the stream with the rest."""
        for number, slot in list(self._slots.items()):
            for watch_id in list(slot.watchers)[:2]:
                self._runner.op = WatchCancel(number, watch_id)
                await self.cancel(self._runner.op)
            await self._close(number)

    async def abandon(self) -> None:
        for number in list(self._slots):
            await self._close(number)

    async def _close(self, number: int) -> None:
        for stream in self._slots.pop(number).streams:
            await stream.close()


def _request_of(fields: dict[str, Any]) -> Any:
    return rpc_pb2.WatchCreateRequest(**fields)
