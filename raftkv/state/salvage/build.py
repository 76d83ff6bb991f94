"""Writes the records of one corrupt store, with its gaps filled as far as they can be, into a new one."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.raft.codec.records import encode_conf_state
from raftkv.raft.types import ConfState
from raftkv.state.mvcc.codec import key_value, parse_event
from raftkv.state.mvcc.compression import decompress_event
from raftkv.state.mvcc.loader import load_history
from raftkv.state.mvcc.prefix_quotas import UNCOUNTED_USAGE
from raftkv.state.mvcc.records import HEADER_BYTES, is_live
from raftkv.state.mvcc.userkeys import FIRST_KEY, walk
from raftkv.storage.backend.schema import (
    CURRENT_HEADER,
    Meta,
    pack_consistent_index,
    pack_lease,
    pack_lease_id,
    pack_lease_key,
    pack_u64,
    unpack_revision,
)
from raftkv.storage.backend.snapshot.new_store import NewStore

if TYPE_CHECKING:
    from raftkv.state.mvcc.loader import HistoryItem
    from raftkv.state.salvage.records import Gaps

SUBSTITUTE_TTL_S: Final = 3600
"""For a lease that is lost while its keys are intact. A client that still holds it keeps it alive."""
_MAX_TIMES: Final = 8
"""Upper bound on the size of the new store, as a multiple of the old one. It costs only address space."""
_CONTENTS: Final = {
    "meta": "settings, such as quotas or the compact revision, may be lost",
    "leases": "some leases may be lost",
    "auth_users": "some users may be lost or outdated",
    "auth_roles": "some roles may be lost or outdated",
    "members": "the list of members is incomplete",
    "members_removed": "the list of removed members is incomplete",
    "alarms": "some alarms may be lost",
}


class Built(NamedTuple):
    uncertain: dict[bytes, int]
    """Key -> its revision, for keys whose value in the new store is a placeholder, or may be outdated."""
    problems: list[str]
    """What else is lost, other than history."""
    unattached: list[bytes]
    """Keys that name a lease which the intact table of leases lacks: their page is of another commit."""


def lost_ttl_text(lease: int) -> str:
    return f"lease {lease:x} has lost its TTL, and gets one of {SUBSTITUTE_TTL_S} s"


def build(gaps: Gaps, path: Path, *, compress: bool) -> Built:
    """Creates the file `path`. Raises NoSpaceError or OSError, and then leaves no file."""
    store = NewStore(path, _MAX_TIMES * gaps.store.size_bytes)
    try:
        built = Built(gaps.lost_values, [_CONTENTS[name] for name in gaps.incomplete_tables], [])
        leases = dict(gaps.tables["leases"])

        def attach(key: bytes, lease: int) -> None:
            if pack_lease_id(lease) not in leases and "leases" in gaps.incomplete_tables:
                leases[pack_lease_id(lease)] = pack_lease(SUBSTITUTE_TTL_S, 0)
                built.problems.append(lost_ttl_text(lease))
            if pack_lease_id(lease) in leases:
                entry = pack_lease_key(lease, key)
                store.tables.lease_keys.put(store.txn, *entry)
                store.note(sum(map(len, entry)))
            else:
                built.unattached.append(key)

        load_history(store, _history(gaps), attach, compress=compress)
        if not gaps.knows_all_keys:
            built.uncertain.update(_unconfirmed(gaps, store))
            built.problems.append("both the keys and their index are corrupt, so not every lost key can be named")
        # A missing mark would give later revisions an earlier time.
        times = dict(gaps.store.records("times")) if gaps.store.deficit("times") == 0 else {}
        for name, records in (gaps.tables | {"meta": _meta(gaps, built), "leases": leases, "times": times}).items():
            for key, value in records.items():
                getattr(store.tables, name).put(store.txn, key, value)
                store.note(len(key) + len(value))
        store.finish()
    except BaseException:
        store.discard()
        raise
    return built


def _history(gaps: Gaps) -> Iterator[HistoryItem]:
    for revision, stored in gaps.events():
        event = decompress_event(stored)
        key, create, _, version, _, lease = parse_event(event)
        yield *unpack_revision(revision), key, create, version, lease, key_value(event) if version else b""


def _unconfirmed(gaps: Gaps, store: NewStore) -> Iterator[tuple[bytes, int]]:
    """The live keys without an intact record that names the same revision. A newer event of theirs may be lost."""
    old = gaps.current()
    confirmed = next(old, None)
    for key, record in walk(store.txn, store.tables, FIRST_KEY, None):
        while confirmed is not None and confirmed[0] < key:
            confirmed = next(old, None)
        if is_live(record) and (confirmed is None or (confirmed[0], confirmed[1][:HEADER_BYTES]) != (key, record[:-1])):
            yield key, CURRENT_HEADER.unpack_from(record)[0]


def _meta(gaps: Gaps, built: Built) -> dict[bytes, bytes]:
    meta = gaps.tables["meta"] | {Meta.CURRENT_REVISION: pack_u64(gaps.revision)}
    meta.pop(Meta.NEXT_NODE_ID, None)  # the loader has numbered the nodes again
    is_incomplete = "meta" in gaps.incomplete_tables
    if Meta.QUOTA_LIMITS in meta and (built.uncertain or is_incomplete):
        meta[Meta.QUOTA_USAGE] = UNCOUNTED_USAGE
    if is_incomplete:
        meta[Meta.CONSISTENT_INDEX] = pack_consistent_index(*gaps.position or (0, 0))
        meta.setdefault(Meta.CLUSTER_ID, pack_u64(1))
        meta.setdefault(Meta.CONF_STATE, encode_conf_state(ConfState(voters=(1,))))
    return meta
