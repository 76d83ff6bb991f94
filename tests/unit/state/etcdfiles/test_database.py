"""Valid bbolt files with unusual or invalid records."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest

from raftkv.pb import kv_pb2
from raftkv.pb.etcdfiles_pb2 import ConfChange, Entry
from raftkv.state.etcdfiles.bbolt.writer import SmallBucket
from raftkv.state.etcdfiles.buckets import REVISION
from raftkv.state.etcdfiles.conversion import convert
from raftkv.state.etcdfiles.database import EtcdDatabase
from raftkv.state.etcdfiles.membership import read_membership
from raftkv.storage.backend.errors import CorruptionError
from raftkv.storage.backend.schema import Meta
from raftkv.storage.backend.snapshot.saved_store import SavedStore
from tests.unit.state.etcdfiles.test_writer import save

SECOND, THIRD = (REVISION.pack(main, b"_", 0) for main in (2, 3))
VALUE = kv_pb2.KeyValue(key=b"k", create_revision=2, mod_revision=2, version=1, lease=9).SerializeToString()


def database_of(directory: Path, **buckets: dict[bytes, bytes]) -> EtcdDatabase:
    buckets = {"key": {}, "meta": {}, **buckets}
    save(directory / "db", [SmallBucket(name.encode(), buckets[name].items()) for name in sorted(buckets)])
    return EtcdDatabase(directory / "db")


@pytest.mark.parametrize(
    ("bucket", "items", "method", "text"),
    [
        ("key", {REVISION.pack(2, b"-", 0): VALUE}, "history", "is not a revision"),
        ("key", {b"123": VALUE}, "history", "a revision has 3 bytes"),
        ("key", {SECOND: b"\xff"}, "history", "is not a KeyValue"),
        ("key", {THIRD: VALUE}, "history", "inconsistent revisions"),
        ("key", {SECOND: VALUE * 2}, "history", "canonical encoding"),
        ("key", {SECOND: VALUE, SECOND + b"t": VALUE}, "history", "both a value and a tombstone"),
        ("meta", {b"term": b"1"}, "position", "not a number of 8 bytes"),
        ("members", {b"1": b"{}"}, "members", "member list cannot be read"),
        ("members", {b"1": b'{"id": -1}'}, "members", "member list cannot be read"),
        ("members_removed", {b"x": b"removed"}, "removed_members", "removed members cannot be read"),
    ],
)
def test_invalid_records_are_rejected(
    bucket: str, items: dict[bytes, bytes], method: str, text: str, tmp_path: Path
) -> None:
    with database_of(tmp_path, **{bucket: items}) as database, pytest.raises(CorruptionError, match=text):
        list(getattr(database, method)())


def test_a_bumped_revision_is_not_a_key(tmp_path: Path) -> None:
    with database_of(tmp_path, key={SECOND: VALUE, THIRD: b""}) as database:
        assert [each[0] for each in database.history()] == [2]
        assert database.revision == 3


def test_without_a_configuration_the_members_name_the_voters(tmp_path: Path) -> None:
    with database_of(tmp_path, members={b"1": b'{"id": 1}', b"2": b'{"id": 2, "isLearner": true}'}) as database:
        assert database.voters() == {1}


def test_conversion_keeps_authentication_and_keys_whose_lease_is_gone(tmp_path: Path) -> None:
    with database_of(tmp_path, key={SECOND: VALUE}, auth={b"authEnabled": b"\x01"}) as database:
        convert(database, tmp_path / "new")
    with SavedStore(tmp_path / "new") as new:
        assert new.tables.meta.get(new.txn, Meta.AUTH_ENABLED) == b"\x01"
        assert new.tables.current.get(new.txn, b"k") is not None
        assert list(new.tables.lease_keys.items(new.txn)) == []


@pytest.mark.parametrize("change", [b"\xff", ConfChange(node_id=2, context=b"{}").SerializeToString()])
def test_an_unreadable_membership_change_is_rejected(change: bytes, tmp_path: Path) -> None:
    log = Mock(configuration=(0, None), directory=tmp_path)
    log.entries.return_value = [Entry(index=1, type=Entry.CONF_CHANGE, data=change)]
    with database_of(tmp_path) as database, pytest.raises(CorruptionError, match="membership change cannot be read"):
        read_membership(Mock(database=database, log=log, applied=0))
