"""Stores that lack one chosen record or log entry: what is uncertain is reported."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftkv.pb import rpc_pb2
from raftkv.raft.types import Entry
from raftkv.state.apply.batch import LOCAL_RESPONSES, Kind, encode_batch
from raftkv.state.apply.offline import load_applier
from raftkv.state.mvcc.codec import delete_event
from raftkv.state.mvcc.store import Store
from raftkv.state.salvage.build import build
from raftkv.state.salvage.choice import Salvaged, salvage
from raftkv.state.salvage.logs import Log
from raftkv.state.salvage.merge import merge
from raftkv.state.salvage.records import Copy, Gaps, copies_of
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.integrity.remains import remains_of_file
from raftkv.storage.backend.schema import Meta
from raftkv.version import QUOTAS_VERSION
from tests.support.salvage import flip
from tests.unit.state.apply.auth_requests import add_user
from tests.unit.state.apply.support import (
    TERM,
    Machine,
    Request,
    compact,
    delete,
    entry,
    grant,
    put,
    revoke,
    set_quota,
    txn,
)

Op, Txn = rpc_pb2.RequestOp, rpc_pb2.TxnRequest
NO_LOG = Log({}, {}, 0, False)
DELETE_ALL = Op(request_delete_range=rpc_pb2.DeleteRangeRequest(key=b"a", range_end=b"z"))


@pytest.fixture
def machine() -> Iterator[Machine]:
    with closing(Machine()) as machine:
        machine.apply(grant(1), put(b"a", b"first value", lease=1), put(b"b"), add_user("somebody"))
        yield machine


def gaps_of(machine: Machine, path: Path, *markers: bytes) -> Gaps:
    """Of a copy of its store, in which the records with these bytes are corrupt."""
    machine.backend.commit()
    with closing(machine.backend.begin_snapshot()) as copy:
        data = b""
        while len(data) < copy.size_bytes:
            data += copy.read(len(data), 1 << 20)
    path.write_bytes(data)
    for marker in markers:
        flip(path, marker)
    remains = remains_of_file(path)
    assert remains is not None
    return Gaps(remains)


def salvaged(machine: Machine, work: Path, log: Log, *markers: bytes) -> Salvaged:
    return salvage([gaps_of(machine, work / "copy", *markers)], log, work)


def log_of(index: int, *requests: Request) -> Log:
    return Log({index: entry(index, requests)}, {}, index, False)


@pytest.mark.parametrize(
    ("lost", "keys"),
    [
        (revoke(1), [b"a"]),
        (revoke(2), []),
        (delete(b"b"), [b"b"]),
        (txn(Txn(failure=[Op(request_txn=Txn(success=[DELETE_ALL]))])), [b"a", b"b"]),
    ],
)
def test_the_keys_of_a_corrupt_entry_are_reported(
    machine: Machine, tmp_path: Path, lost: Request, keys: list[bytes]
) -> None:
    losses = salvaged(machine, tmp_path, Log({}, {2: entry(2, [lost])}, 2, False)).losses
    assert (losses.entries, losses.keys) == (1, keys)


@pytest.mark.parametrize(
    ("later", "keys"),
    [
        (put(b"c", lease=1), []),
        (put(b"c", lease=2), [b"c"]),
        (txn(Txn(success=[Op(request_range=rpc_pb2.RangeRequest(key=b"a", revision=2)), DELETE_ALL])), [b"a", b"b"]),
    ],
)
def test_writes_that_may_depend_on_a_lost_entry_are_reported(
    machine: Machine, tmp_path: Path, later: Request, keys: list[bytes]
) -> None:
    assert salvaged(machine, tmp_path, log_of(3, later)).losses.keys == keys


@pytest.mark.parametrize(
    ("log", "problems"),
    [
        (log_of(2, grant(1), put(b"a", b"first value", lease=1)), []),
        (NO_LOG, ["lease 1 has lost its TTL, and gets one of 3600 s"]),
    ],
)
def test_a_key_that_is_newer_than_the_table_of_leases_is_attached(
    machine: Machine, tmp_path: Path, log: Log, problems: list[str]
) -> None:
    gaps = gaps_of(machine, tmp_path / "copy")
    gaps.tables["leases"].clear()  # as in the commit before
    result = salvage([gaps], log, tmp_path)
    assert (result.losses.keys, result.losses.problems) == ([], problems)
    with closing(Backend.open(result.store_dir)) as backend:
        assert load_applier(backend, Store(backend.tables)).machines.lessor.keys(backend.read(), 1) == [b"a"]


def test_a_rejection_is_doubted_if_a_table_is_incomplete(machine: Machine, tmp_path: Path) -> None:
    log = log_of(2, put(b"c"), put(b"d", lease=2), put(b"e"))
    assert salvaged(machine, tmp_path, log, b"somebody").losses.keys == [b"d", b"e"]


def test_a_lost_value_under_a_quota_is_reported_even_if_overwritten(machine: Machine, tmp_path: Path) -> None:
    machine.apply((Kind.CLUSTER_VERSION, QUOTAS_VERSION.encode()), set_quota(b"a", max_bytes=1000))
    losses = salvaged(machine, tmp_path, log_of(3, put(b"a")), b"first value").losses
    assert losses.keys == []
    assert losses.problems == ["some requests in the WAL depend on a lost value, so revisions may have changed"]


def test_a_lost_applied_index_is_reported(machine: Machine, tmp_path: Path) -> None:
    losses = salvaged(machine, tmp_path, log_of(2, put(b"c")), Meta.CONSISTENT_INDEX).losses
    assert "missing or applied twice" in losses.problems[-1]


def test_an_old_value_does_not_pass_for_current_if_its_index_is_lost_too(machine: Machine, tmp_path: Path) -> None:
    machine.apply(put(b"b", b"newer value"))
    record = machine.backend.tables.current.get(machine.backend.read(), b"b")
    assert record is not None
    losses = salvaged(machine, tmp_path, NO_LOG, b"newer value", record).losses
    assert losses.keys == [b"b"]
    assert "not every lost key can be named" in losses.problems[-1]


def test_a_lost_tombstone_is_rebuilt(machine: Machine, tmp_path: Path) -> None:
    machine.apply(delete(b"b"))
    gaps = gaps_of(machine, tmp_path / "copy", delete_event(b"b", 4))
    assert gaps.is_whole
    assert list(gaps.events())[-1][1] == delete_event(b"b", 4)


def test_only_matching_copies_fill_gaps(machine: Machine, tmp_path: Path) -> None:
    gaps = gaps_of(machine, tmp_path / "copy", b"somebody", b"first value")
    wanted = gaps.wanted()
    gaps.fill([Copy("events", wanted.revisions[0], delete_event(b"b", 2)), Copy("auth_users", b"somebody", b"other")])
    assert gaps.wanted() == wanted
    gaps.fill(copies_of(gaps_of(machine, tmp_path / "intact").store, wanted))
    assert gaps.is_whole


def test_a_read_error_leaves_no_new_store(machine: Machine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    gaps = gaps_of(machine, tmp_path / "copy")
    monkeypatch.setattr(gaps, "events", Mock(side_effect=OSError("broken disk")))
    with pytest.raises(OSError, match="broken disk"):
        build(gaps, tmp_path / "new", compress=True)
    assert [each.name for each in tmp_path.iterdir()] == ["copy"]


def test_a_compare_of_an_intact_value_is_replayed(machine: Machine, tmp_path: Path) -> None:
    request = Txn(compare=[rpc_pb2.Compare(key=b"b", target="VALUE", value=b"v")], success=[DELETE_ALL])
    log = Log({2: Entry(TERM, 2, data=encode_batch(1, 2, [txn(request)], LOCAL_RESPONSES))}, {}, 2, False)
    assert not salvaged(machine, tmp_path, log, b"first value").losses.has_live_data


def keys_of(result: Salvaged) -> list[bytes]:
    """Including those that have a tombstone."""
    with closing(Backend.open(result.store_dir)) as backend:
        return [each.key for each in Store(backend.tables).states(backend.read(), b"\0", b"\0")]


def deletion_of(key: bytes, index: int, revision: int) -> Log:
    """From this index and revision on: the key is deleted, and its tombstone compacted."""
    requests = (delete(key), put(b"c"), compact(revision + 1), put(b"c"))
    batches = enumerate((encode_batch(0, 0, [each], LOCAL_RESPONSES) for each in requests), index)
    return Log({at: Entry(TERM, at, data=data) for at, data in batches}, {}, index + 3, False)


def test_a_lost_value_is_no_loss_once_it_is_deleted_and_compacted(
    machine: Machine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftkv.state.apply.offline.RECLAIM_BYTES", 1)
    result = salvaged(machine, tmp_path, deletion_of(b"a", 2, 4), b"first value")
    assert keys_of(result) == [b"b", b"c"]
    assert not result.losses.has_live_data


def test_an_older_store_does_not_bring_back_a_key_whose_tombstone_is_compacted(
    machine: Machine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftkv.state.apply.offline.RECLAIM_BYTES", 1)
    older = gaps_of(machine, tmp_path / "older")
    machine.apply(put(b"b", b"newer value"), put(b"c"))
    record = machine.backend.tables.current.get(machine.backend.read(), b"b")
    assert record is not None
    newer = gaps_of(machine, tmp_path / "newer", b"newer value", record)
    assert not newer.knows_all_keys
    best = salvage([newer], deletion_of(b"a", 3, 6), tmp_path)
    merge(best, [newer, older], log_of(6, put(b"c")), tmp_path)
    assert b"a" not in keys_of(best)
