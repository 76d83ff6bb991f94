"""One key, for the console: Inspect.Changes and Value. Callers need read permission on it."""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial
from secrets import token_bytes
from typing import TYPE_CHECKING, Final

from raftkv.api.errors import EMPTY_KEY, TOO_MANY_REQUESTS, reject
from raftkv.api.inspect.task import reply_if_permitted, start_inspection
from raftkv.api.long_call import called_back
from raftkv.display.kube.objects import last_manager
from raftkv.display.kube.secrets import Mask
from raftkv.display.text import readable
from raftkv.fair_queue import FairQueue
from raftkv.pb import inspect_pb2, kv_pb2
from raftkv.state.mvcc import times
from raftkv.state.mvcc.codec import parse_event
from raftkv.state.mvcc.records import event_at, revisions_of
from raftkv.storage.backend.schema import unpack_revision

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext
    from raftkv.rpc.service import Call
    from raftkv.scheduler import Job
    from raftkv.steps import Steps

CHANGES: Final = 100
MAX_CHANGES: Final = 1000
CHANGES_PER_STEP: Final = 20
BYTES_PER_STEP: Final = 64 << 10
"""Value bytes. A step stops at either limit, but reads at least one change."""
MAX_DECODED_BYTES: Final = 1 << 20
"""A longer value is not decoded as an object, and is truncated."""
MAX_WAITING_VALUES: Final = 256
_SALT: Final = token_bytes(16)
"""Fixed per process, so that the console can compare masked values across responses."""


class Keys:
    def __init__(self, context: ApiContext) -> None:
        self._context = context
        self._node = context.node
        self._decoder = FairQueue(1, MAX_WAITING_VALUES)
        """One thread at a time: decoding competes with the event loop for the GIL."""

    def _when_allowed(self, call: Call, key: bytes, job: Job) -> None:
        """The same permission as for a Range."""
        auth, start = self._context.auth, partial(start_inspection, self._context, call)
        self._context.authorise(call, lambda identity: auth.check_read(identity, key), start, job)

    # --- Changes ------------------------------------------------------------------------------------------------------

    def changes(self, call: Call, request: inspect_pb2.ChangesRequest, _message: bytes) -> None:
        if not request.key:
            reject(call, EMPTY_KEY)
            return
        limit = min(request.limit, MAX_CHANGES) if request.limit > 0 else CHANGES
        self._when_allowed(call, request.key, self._changes(call, request.key, limit))

    def _changes(self, call: Call, key: bytes, limit: int) -> Steps[None]:
        found = inspect_pb2.ChangesResponse()
        compacted = max(0, self._node.store.compacted_revision)
        revisions = revisions_of(self._node.backend.read(), self._node.backend.tables, key, compacted)
        wanted = [revision for revision, _ in zip(revisions, range(limit + 1), strict=False)]
        found.more = len(wanted) > limit
        read_bytes = 0
        for revision in wanted[:limit]:
            if read_bytes >= BYTES_PER_STEP:
                read_bytes = 0
                yield
            txn, tables = self._node.backend.read(), self._node.backend.tables  # the store may have been reopened
            if tables.events.get(txn, revision) is None:
                break  # compacted meanwhile
            state = parse_event(event_at(txn, tables, revision))
            read_bytes += max(len(key) + len(state.value), BYTES_PER_STEP // CHANGES_PER_STEP)
            main, _ = unpack_revision(revision)
            if not state.version and main <= compacted:
                break  # a deletion that compaction has made unreadable
            found.changes.add(
                revision=main,
                is_delete=not state.version,
                time=times.time_of(txn, tables, main),
                version=state.version,
                value_bytes=len(state.value),
                lease=state.lease,
                manager=last_manager(state.value) if len(state.value) <= MAX_DECODED_BYTES else "",
            )
        reply_if_permitted(self._context, call, found.SerializeToString())

    # --- Value --------------------------------------------------------------------------------------------------------

    def value(self, call: Call, request: inspect_pb2.ValueRequest, _message: bytes) -> None:
        if request.key:
            self._when_allowed(call, request.key, self._value(call, request))
        else:
            reject(call, EMPTY_KEY)

    def _value(self, call: Call, request: inspect_pb2.ValueRequest) -> Job:
        with ExitStack() as held:
            if held.enter_context((yield from self._decoder.wait(call))).has_slot:
                yield from self._decode_value(call, request, held)
            else:
                reject(call, TOO_MANY_REQUESTS)

    def _decode_value(self, call: Call, request: inspect_pb2.ValueRequest, held: ExitStack) -> Job:
        store = self._node.store
        revision = request.revision if request.revision > 0 else store.current_revision
        # A compaction keeps the newest change before it, and `changes` shows that. It is read as of the compaction.
        as_of = max(revision, store.compacted_revision)
        store.check_readable(as_of)
        encoded_kv = store.encoded_kv_at(self._node.backend.read(), request.key, as_of)
        kv = None if encoded_kv is None else kv_pb2.Event.FromString(encoded_kv).kv
        if kv is None or kv.mod_revision > revision:
            store.check_readable(revision)
        if kv is None or request.raw:
            response = inspect_pb2.ValueResponse(kv=kv, value_bytes=0 if kv is None else len(kv.value))
            reply_if_permitted(self._context, call, response.SerializeToString())
            return
        # Large objects take many milliseconds, so a thread decodes them.
        decoding = self._node.loop.run_in_executor(None, _decoded, kv, request.show_secrets)
        slot = held.pop_all()  # the thread keeps it, even if the call is cancelled
        decoding.add_done_callback(lambda _: slot.close())
        yield from called_back(decoding.add_done_callback)
        reply_if_permitted(self._context, call, decoding.result())


def _decoded(kv: kv_pb2.KeyValue, shows_secrets: bool) -> bytes:
    value = kv.value
    kv.ClearField("value")
    mask = Mask(shows_secrets, _SALT)
    response = inspect_pb2.ValueResponse(kv=kv, value_bytes=len(value), is_cut=len(value) > MAX_DECODED_BYTES)
    response.text = readable(kv.key, value[:MAX_DECODED_BYTES], mask)
    response.is_secret = mask.has_met_secrets
    return response.SerializeToString()
