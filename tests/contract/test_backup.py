"""raftkvpb.Backup, which etcd does not have: the log as a stream."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import grpc
import pytest

from raftkv.pb import backup_pb2
from raftkv.raft.codec import decode_entries
from raftkv.state.apply import Kind, decode_batch
from tests.contract.auth import Guarded
from tests.contract.support import Client
from tests.support.grpc_calls import Service

TIMEOUT_S = 30

pytestmark = pytest.mark.beyond_etcd("etcd has no such call")


@contextmanager
def log_of(client: Client, index: int = 0, term: int = 0) -> Iterator[Iterator[backup_pb2.LogPiece]]:
    """The stream of what comes behind this position."""
    service = Service(client.channel, backup_pb2.DESCRIPTOR.services_by_name["Backup"])
    pieces = service.Entries(backup_pb2.EntriesRequest(index=index, term=term), timeout=TIMEOUT_S)
    try:
        yield pieces
    finally:
        pieces.cancel()


def test_every_entry_comes_once_and_a_stream_can_be_continued(fresh: Client) -> None:
    with log_of(fresh) as pieces:
        begin = next(pieces)
        assert not begin.entries
        revisions = [fresh.put(b"k%d" % number).header.revision for number in range(20)]
        keys: list[bytes] = []
        index = begin.index
        while len(keys) < 20:
            piece = next(pieces)
            for entry in decode_entries(piece.entries) if piece.entries else ():
                index += 1
                assert entry.index == index
                term = entry.term
                keys += [message for kind, message in decode_batch(entry.data).requests if kind == Kind.PUT]
        assert [b"k%d" % number in key for number, key in enumerate(keys)] == [True] * 20
        assert piece.revision == revisions[-1]
        assert piece.state_hash
    fresh.put(b"between")
    with log_of(fresh, index, term) as pieces:
        assert next(pieces).index == index
        assert b"between" in next(pieces).entries


def test_a_position_that_the_log_does_not_have_is_rejected(client: Client, key: bytes) -> None:
    client.put(key)
    with log_of(client) as pieces:
        now = next(pieces)
    for index, term in ((now.index, now.term + 1), (now.index + 1000, now.term)):
        with log_of(client, index, term) as pieces, pytest.raises(grpc.RpcError) as refused:
            next(pieces)
        assert refused.value.code() is grpc.StatusCode.FAILED_PRECONDITION


def test_only_root_may_read_the_log(guarded: Guarded) -> None:
    with log_of(guarded.nobody) as pieces, pytest.raises(grpc.RpcError, match="user name is empty"):
        next(pieces)
    with log_of(guarded.new_user()) as pieces, pytest.raises(grpc.RpcError, match="permission denied"):
        next(pieces)


def test_the_log_ends_for_a_reader_who_is_not_root_any_more(guarded: Guarded) -> None:
    """It would tell the tokens of all who log in."""
    name = guarded.add_user()
    guarded.admin.grant_role(name, "root")
    with log_of(guarded.login(name)) as pieces:
        next(pieces)
        guarded.admin.revoke_role(name, "root")
        with pytest.raises(grpc.RpcError, match="permission denied"):
            list(pieces)
