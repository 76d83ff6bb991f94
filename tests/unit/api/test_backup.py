"""How the stream of the Raft log fails. What it sends is tested in tests/contract."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest

from raftkv.api.errors import LOG_DIFFERS, LOG_TOO_SHORT, Status
from raftkv.api.grpc.backup import CONFIRM_EVERY_S, Backup
from raftkv.pb import backup_pb2
from raftkv.raft import Entry, MemoryStorage
from raftkv.rpc.codes import Code
from raftkv.server.errors import RequestTimedOut
from tests.support.fakes import FakeCall
from tests.unit.api.support import TERM, FakeNode, raw

TIMEOUT = (Code.UNAVAILABLE, "etcdserver: request timed out")


@pytest.fixture
def backup(fake_node: FakeNode) -> Backup:
    """Entries 1 to 4 are applied."""
    node, log = fake_node, MemoryStorage()
    while node.applier.index < 4:
        node.put(b"k")
    log.append([Entry(TERM, index) for index in range(1, 5)])
    return Backup(
        node.context(), log, node.backend, node.applier, node.store, 1, Mock(), node.linearizable, lambda: 0.0
    )


def open_stream(backup: Backup, index: int = 0) -> FakeCall:
    call: Any = FakeCall()
    backup.open(call).on_message(raw(backup_pb2.EntriesRequest(index=index, term=TERM)))
    return call


def test_member_without_a_quorum_opens_no_stream(fake_node: FakeNode, backup: Backup) -> None:
    fake_node.read_error = RequestTimedOut()
    call = open_stream(backup)
    assert (call.failure, call.sent, backup.streams) == (TIMEOUT, [], {})


@pytest.mark.parametrize(("index", "status"), [(1, LOG_TOO_SHORT), (4, LOG_DIFFERS), (5, LOG_DIFFERS)])
def test_position_outside_the_log_is_rejected(backup: Backup, index: int, status: Status) -> None:
    backup.log.append([Entry(TERM, 3)])  # drops entry 4
    backup.log.compact(2)
    call = open_stream(backup, index)
    assert (call.failure, call.sent, backup.streams) == (status, [], {})


def test_stream_fails_instead_of_skipping_compacted_entries(backup: Backup) -> None:
    call = open_stream(backup, 1)
    backup.log.compact(2)
    backup.on_tick(0.0)
    assert (call.failure, len(call.sent)) == (LOG_TOO_SHORT, 1)


def test_idle_stream_fails_when_the_quorum_is_lost(fake_node: FakeNode, backup: Backup) -> None:
    """Otherwise the backup would trust a partitioned member that there is nothing new."""
    call = open_stream(backup)
    backup.on_tick(CONFIRM_EVERY_S)
    assert (call.failure, len(call.sent)) == (None, 2)
    fake_node.read_error = RequestTimedOut()
    backup.on_tick(1.5 * CONFIRM_EVERY_S)
    assert call.status is None
    backup.on_tick(2 * CONFIRM_EVERY_S)
    assert (call.failure, len(call.sent)) == (TIMEOUT, 2)
