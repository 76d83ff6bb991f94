"""Applies the log to a store that was just built, and tracks the keys whose values are not certain.

While every entry does what it did the first time, the replay is *exact*, and the state hash stays that of the cluster.
That ends at a missing entry, or at a request that depends on a lost record: from there on revisions may differ, and a
compare could come out the other way. So only unconditional requests are still applied. The keys that any other request
may have written are uncertain, until an unconditional one overwrites them.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from google.protobuf.message import DecodeError

from raftkv.pb import rpc_pb2
from raftkv.raft.types import Entry, EntryType
from raftkv.state.apply.batch import (
    HASHED_RESPONSES,
    LOCAL_RESPONSES,
    Kind,
    decode_as_user,
    decode_batch,
    encode_batch,
    requests_in,
)
from raftkv.state.apply.errors import MalformedEntry
from raftkv.state.apply.growth import PAGES_PER_REQUEST
from raftkv.state.apply.offline import apply_offline
from raftkv.state.apply.txn import needs_value
from raftkv.state.lease.errors import LeaseNotFound
from raftkv.state.mvcc.query import interval
from raftkv.state.mvcc.userkeys import get_record
from raftkv.state.salvage.build import SUBSTITUTE_TTL_S, lost_ttl_text
from raftkv.storage.backend.errors import SchemaError
from raftkv.storage.backend.schema import CURRENT_HEADER

if TYPE_CHECKING:
    from raftkv.state.apply.applier import Applier
    from raftkv.state.salvage.build import Built
    from raftkv.state.salvage.logs import Log
    from raftkv.state.salvage.records import Gaps
    from raftkv.storage.backend.backend import Backend

_ALL_KEYS: Final = (b"\0", b"\0")


class Losses(NamedTuple):
    entries: int
    """Log entries. Any key may have been changed by them."""
    keys: list[bytes]
    """Their values in the store are placeholders, or may be outdated."""
    problems: list[str]
    history_before: int
    """0 if no history is lost."""
    unconfirmed_keys: tuple[bytes, ...] = ()
    """They come from an older store, and may have been changed or deleted since."""

    @property
    def has_live_data(self) -> bool:
        return bool(self.entries or self.keys or self.problems or self.unconfirmed_keys)

    @property
    def rank(self) -> tuple[int, ...]:
        return self.entries, len(self.problems), len(self.keys) + len(self.unconfirmed_keys), self.history_before


class _Access(NamedTuple):
    """What a request may do to keys, whichever way its compares come out. Intervals are (key, range_end)."""

    writes: list[tuple[bytes, bytes]]
    reads_values: list[tuple[bytes, bytes]]
    is_conditional: bool


class Replay:
    def __init__(self, backend: Backend, applier: Applier, built: Built, gaps: Gaps) -> None:
        self._backend = backend
        self._applier = applier
        self._store = applier.machines.store
        self._uncertain = dict(built.uncertain)
        """Key -> a revision. It is uncertain unless it has been written since."""
        self._problems = list(built.problems)
        self._unattached = built.unattached
        self._lost_before = gaps.lost_before
        self.revisions_at_gaps: Final[dict[int, int]] = {}
        """The first index of each run of missing entries -> the revision before it."""
        self.revisions: Final[dict[int, int]] = {}
        """Index -> the cluster's revision after that entry, as far as the replay was exact."""
        self.dropped_keys: Final[dict[bytes, int]] = {}
        """Key -> the revision of its deletion, if a compaction has removed the tombstone during the replay."""
        self._store.compaction.dropped_keys = self.dropped_keys
        quotas = self._store.quotas
        self._is_exact = gaps.knows_all_keys and gaps.index is not None
        if quotas is not None and any(map(quotas.covering, built.uncertain)):
            self._is_exact = False

    def run(self, log: Log, index: int) -> Losses:
        """`index`: the last entry that the store has applied."""
        lost_entries = 0
        if self._is_exact:
            self.revisions[index] = self._store.current_revision
        for at in sorted(each for each in {*log.entries, *log.doubtful} if index < each <= log.last_index):
            entry = log.entries.get(at)
            if entry is None or at > index + 1:
                self.revisions_at_gaps[index + 1] = self._store.current_revision
            lost_entries += at - index - (entry is not None)
            self._is_exact = self._is_exact and not lost_entries and entry is not None and self._is_independent(entry)
            if entry is None:
                self._doubt_entry(log.doubtful[at])
            elif self._is_exact:
                self._apply(entry)
            elif entry.type is EntryType.NORMAL and entry.data:
                for kind, message in decode_batch(entry.data).requests:
                    self._apply_if_unconditional(entry, kind, message)
            index = at
            if self._is_exact:
                self.revisions[at] = self._store.current_revision
        if log.last_index > index:
            lost_entries += log.last_index - index
            self.revisions_at_gaps[index + 1] = self._store.current_revision
        if log.is_end_lost:
            self._problems.append("the end of the WAL is lost, and with it perhaps the last writes")
        keys = sorted(filter(self._is_uncertain, self._uncertain))
        for key in sorted(set(self._unattached).difference(keys)):
            self._attach(key)
        if not self._is_exact and not (lost_entries or keys or self._problems):
            self._problems.append("some requests in the WAL depend on a lost value, so revisions may have changed")
        overwritten_at = max(map(self._mod_revision, self._uncertain), default=0)
        return Losses(lost_entries, keys, self._problems, max(self._lost_before, overwritten_at))

    def _attach(self, key: bytes) -> None:
        """Otherwise it would never expire: a replayed put that names the same lease again attaches nothing."""
        backend, lessor = self._backend, self._applier.machines.lessor
        state = self._store.get(backend.read(), key)
        if state is None or not state.lease:
            return
        backend.reserve_batch(len(key), PAGES_PER_REQUEST)
        if state.lease not in lessor:
            lessor.grant(backend.begin_write(), state.lease, SUBSTITUTE_TTL_S)
            self._problems.append(lost_ttl_text(state.lease))
        lessor.attach(backend.begin_write(), key, state.lease)
        if backend.commit_due:
            backend.commit()

    def _mod_revision(self, key: bytes) -> int:
        record = get_record(self._backend.read(), self._store.tables, key)
        return self.dropped_keys.get(key, 0) if record is None else int(CURRENT_HEADER.unpack_from(record)[0])

    def _is_uncertain(self, key: bytes) -> bool:
        return self._mod_revision(key) <= self._uncertain[key]

    def _is_independent(self, entry: Entry) -> bool:
        """Whether its effect and its hash are the same whatever the lost values were."""
        if not self._uncertain or entry.type is not EntryType.NORMAL or not entry.data:
            return True
        for request in requests_in((entry,)):
            access = _access_of(*request)
            has_response = entry.data[0] == HASHED_RESPONSES and (access.writes or access.is_conditional)
            for start, end in (interval(*each) for each in ([_ALL_KEYS] if has_response else access.reads_values)):
                read = (key for key in self._uncertain if start <= key and (end is None or key < end))
                if any(map(self._is_uncertain, read)):
                    return False
        return True

    def _apply(self, entry: Entry) -> None:
        """If a lease or a user is lost, a rejection may be new. The entry's later requests have run by then."""
        (applied,) = apply_offline(self._applier, self._backend, (entry,))
        if self._problems and entry.type is EntryType.NORMAL:
            for request, result in zip(requests_in((entry,)), applied.results, strict=True):
                self._is_exact = self._is_exact and not isinstance(result, Exception)
                if not self._is_exact:
                    self._doubt(_access_of(*request))

    def _apply_if_unconditional(self, entry: Entry, kind: int, message: bytes) -> None:
        access = _access_of(*(decode_as_user(message)[1:] if kind == Kind.AS_USER else (kind, message)))
        if not access.is_conditional:
            data = encode_batch(0, 0, [(kind, message)], max(entry.data[0], LOCAL_RESPONSES))
            alone = Entry(entry.term, self._applier.index + 1, data=data)
            (applied,) = apply_offline(self._applier, self._backend, (alone,))
            if not isinstance(applied.results[0], LeaseNotFound):  # its grant may be what is lost
                return
        self._doubt(access)

    def _doubt_entry(self, entry: Entry) -> None:
        with suppress(MalformedEntry, SchemaError, DecodeError):
            for kind, message in requests_in((entry,)):
                self._doubt(_access_of(kind, message))
                if kind in (Kind.LEASE_REVOKE, Kind.LEASE_EXPIRE):  # both start with the id
                    lessor, lease = self._applier.machines.lessor, rpc_pb2.LeaseRevokeRequest.FromString(message).ID
                    keys = lessor.keys(self._backend.read(), lease) if lease in lessor else []
                    self._doubt(_Access([(key, b"") for key in keys], [], False))

    def _doubt(self, access: _Access) -> None:
        store, txn = self._store, self._backend.read()
        for key, range_end in access.writes:
            keys = [each.key for each in store.states(txn, key, range_end) if each.version] if range_end else [key]
            self._uncertain |= dict.fromkeys(filter(None, keys), store.current_revision)


def _access_of(kind: int, message: bytes) -> _Access:
    txn = rpc_pb2.TxnRequest()
    if kind == Kind.TXN:
        txn.ParseFromString(message)
    elif kind == Kind.PUT:
        txn.success.add().request_put.ParseFromString(message)
    elif kind == Kind.DELETE_RANGE:
        txn.success.add().request_delete_range.ParseFromString(message)
    writes, reads_values, is_conditional = [], [], False
    for each in _nested(txn):
        is_conditional = is_conditional or bool(each.compare)
        reads_values += [(compare.key, compare.range_end) for compare in each.compare if needs_value(compare)]
        for op in (*each.success, *each.failure):
            if op.HasField("request_delete_range"):
                writes.append((op.request_delete_range.key, op.request_delete_range.range_end))
            elif op.HasField("request_put"):
                put = op.request_put
                writes.append((put.key, b""))
                reads_values += [(put.key, b"")] if put.ignore_value else []
                is_conditional = is_conditional or put.ignore_value or put.ignore_lease
            elif op.request_range.revision:  # the whole request is rejected unless that revision can be read
                is_conditional = True
    return _Access(writes, reads_values, is_conditional)


def _nested(txn: rpc_pb2.TxnRequest) -> Iterator[rpc_pb2.TxnRequest]:
    yield txn
    for op in (*txn.success, *txn.failure):
        if op.HasField("request_txn"):
            yield from _nested(op.request_txn)
