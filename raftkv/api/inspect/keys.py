"""What the console shows of keys: Inspect.Children, Changes and Value. Callers need the right to read them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from secrets import token_bytes
from typing import TYPE_CHECKING, Any, Final

from raftkv.api.errors import EMPTY_KEY, refuse, status_of
from raftkv.api.inspect.task import Task
from raftkv.backend import BackendError
from raftkv.backend.schema import unpack_revision
from raftkv.decoding.objects import last_manager
from raftkv.decoding.secrets import Mask
from raftkv.decoding.text import readable
from raftkv.mvcc import MvccError, times
from raftkv.mvcc.children import ChildrenScan
from raftkv.mvcc.frames import parse_event
from raftkv.mvcc.records import event_at, revisions_of
from raftkv.mvcc.watch.range_index import prefix_end
from raftkv.pb import inspect_pb2, kv_pb2

if TYPE_CHECKING:
    import asyncio

    from raftkv.api.context import ApiContext
    from raftkv.backend import Backend
    from raftkv.mvcc import Store
    from raftkv.rpc.service import Call
    from raftkv.server.scheduler import Scheduler

CHILDREN: Final = 500
MOST_CHILDREN: Final = 5000
CHANGES: Final = 100
MOST_CHANGES: Final = 1000
SLICE_CHANGES: Final = 20
SLICE_BYTES: Final = 64 << 10
"""Of values. One step looks at so many changes, or so many bytes; but at least at one change."""
MOST_DECODED_BYTES: Final = 1 << 20
"""A longer value is not taken for an object. Its beginning is shown."""
_SALT: Final = token_bytes(16)
"""The console compares hidden values of two answers."""
_FROM_THE_FIRST: Final = b"\0"
_TO_THE_END: Final = b"\0"


class Keys:
    def __init__(
        self, context: ApiContext, store: Store, backend: Backend, scheduler: Scheduler, loop: asyncio.AbstractEventLoop
    ) -> None:
        self._context = context
        self._store = store
        self._backend = backend
        self._scheduler = scheduler
        self._loop = loop

    def _when_allowed(self, call: Call, key: bytes, range_end: bytes, then: Callable[[Any], None]) -> None:
        """The same permission as for a Range."""
        auth = self._context.auth
        self._context.authorise(call, lambda identity: auth.check_read(identity, key, range_end), then, None)

    # --- Children -----------------------------------------------------------------------------------------------------

    def children(self, call: Call, request: inspect_pb2.ChildrenRequest, _message: bytes) -> None:
        limit = min(request.limit, MOST_CHILDREN) if request.limit > 0 else CHILDREN
        scan = ChildrenScan(self._store, request.prefix, request.start, limit)
        task = Task(call, lambda: self._list(call, scan))
        end = prefix_end(request.prefix) or _TO_THE_END
        self._when_allowed(call, request.prefix or _FROM_THE_FIRST, end, lambda _: self._scheduler.add(task))

    def _list(self, call: Call, scan: ChildrenScan) -> bool:
        if not scan.step(self._backend.read()):
            return True
        children = (
            inspect_pb2.Child(
                name=each.name,
                is_prefix=each.is_prefix,
                keys=each.keys,
                bytes=each.size_bytes,
                mod_revision=each.revision,
            )
            for each in scan.found
        )
        response = inspect_pb2.ChildrenResponse(children=children, next=scan.next or b"")
        call.reply(self._context.header_now() + response.SerializeToString())
        return False

    # --- Changes ------------------------------------------------------------------------------------------------------

    def changes(self, call: Call, request: inspect_pb2.ChangesRequest, _message: bytes) -> None:
        if not request.key:
            refuse(call, EMPTY_KEY)
            return
        limit = min(request.limit, MOST_CHANGES) if request.limit > 0 else CHANGES
        found = inspect_pb2.ChangesResponse()
        pieces = self._changes(request.key, limit, found)
        task = Task(call, lambda: self._add_changes(call, pieces, found))
        self._when_allowed(call, request.key, b"", lambda _: self._scheduler.add(task))

    def _changes(self, key: bytes, limit: int, found: inspect_pb2.ChangesResponse) -> Iterator[None]:
        """Adds some in each step."""
        tables, compacted = self._backend.tables, max(0, self._store.compacted_revision)
        revisions = revisions_of(self._backend.read(), tables, key, compacted)
        wanted = [revision for revision, _ in zip(revisions, range(limit + 1), strict=False)]
        found.more = len(wanted) > limit
        looked_at_bytes = 0
        for revision in wanted[:limit]:
            if looked_at_bytes >= SLICE_BYTES:
                looked_at_bytes = 0
                yield
            txn = self._backend.read()
            if txn.get(revision, None, tables.events) is None:
                return  # compacted meanwhile
            state = parse_event(event_at(txn, tables, revision))
            looked_at_bytes += max(len(state.value), SLICE_BYTES // SLICE_CHANGES)
            main, _ = unpack_revision(revision)
            if not state.version and main <= compacted:
                return  # a deletion that compaction has made unreadable
            found.changes.add(
                revision=main,
                is_delete=not state.version,
                time=times.time_of(txn, tables, main),
                version=state.version,
                value_bytes=len(state.value),
                lease=state.lease,
                manager=last_manager(state.value) if len(state.value) <= MOST_DECODED_BYTES else "",
            )

    def _add_changes(self, call: Call, pieces: Iterator[None], found: inspect_pb2.ChangesResponse) -> bool:
        for _ in pieces:
            return True
        call.reply(self._context.header_now() + found.SerializeToString())
        return False

    # --- Value --------------------------------------------------------------------------------------------------------

    def value(self, call: Call, request: inspect_pb2.ValueRequest, _message: bytes) -> None:
        if request.key:
            self._when_allowed(call, request.key, b"", lambda _: self._read_value(call, request))
        else:
            refuse(call, EMPTY_KEY)

    def _read_value(self, call: Call, request: inspect_pb2.ValueRequest) -> None:
        store = self._store
        revision = request.revision if request.revision > 0 else store.current_revision
        # A compaction keeps the newest change before it, and `changes` shows that. It is read as of the compaction.
        as_of = max(revision, store.compacted_revision)
        try:
            store.check_readable(as_of)
            frame = store.frame_at(self._backend.read(), request.key, as_of)
            kv = None if frame is None else kv_pb2.Event.FromString(frame).kv
            if kv is None or kv.mod_revision > revision:
                store.check_readable(revision)
        except (MvccError, BackendError) as refusal:
            refuse(call, status_of(refusal))
            return
        if kv is None:
            call.reply(self._context.header_now() + inspect_pb2.ValueResponse().SerializeToString())
            return

        def reply() -> bool:
            call.reply(self._context.header_now() + decoding.result())
            return False

        # Large objects take many milliseconds, so a thread decodes them.
        decoding = self._loop.run_in_executor(None, _decoded, kv, request.show_secrets)
        decoding.add_done_callback(lambda _: Task(call, reply).step())


def _decoded(kv: kv_pb2.KeyValue, shows_secrets: bool) -> bytes:
    value = kv.value
    kv.ClearField("value")
    mask = Mask(shows_secrets, _SALT)
    response = inspect_pb2.ValueResponse(kv=kv, value_bytes=len(value), is_cut=len(value) > MOST_DECODED_BYTES)
    response.text = readable(kv.key, value[:MOST_DECODED_BYTES], mask)
    return response.SerializeToString()
