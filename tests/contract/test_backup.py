"""raftkvpb.Backup, which etcd does not have: a stream of the Raft log."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import grpc
import pytest

from raftkv.pb import backup_pb2
from raftkv.raft.codec.records import decode_entries
from raftkv.state.apply.batch import Kind, decode_batch
from tests.contract.auth import Guarded
from tests.contract.support import Client
from tests.support.grpc_calls import Service
from tests.support.patience import PATIENCE_S

pytestmark = pytest.mark.beyond_etcd("etcd has no such call")


@contextmanager
def log_of(client: Client, index: int = 0, term: int = 0) -> Iterator[Iterator[backup_pb2.LogPiece]]:
    """The stream of entries after this position."""
    service = Service(client.channel, backup_pb2.DESCRIPTOR.services_by_name["Backup"])
    chunks = service.Entries(backup_pb2.EntriesRequest(index=index, term=term), timeout=PATIENCE_S)
    try:
        yield chunks
    finally:
        chunks.cancel()


def test_each_entry_is_sent_once_and_stream_can_resume(client: Client) -> None:
    with log_of(client) as chunks:
        first = next(chunks)
        assert not first.entries
        revisions = [client.put(b"k%d" % number).header.revision for number in range(20)]
        keys: list[bytes] = []
        index = first.index
        while len(keys) < 20:
            chunk = next(chunks)
            for entry in decode_entries(chunk.entries) if chunk.entries else ():
                index += 1
                assert entry.index == index
                term = entry.term
                keys += [message for kind, message in decode_batch(entry.data).requests if kind == Kind.PUT]
        assert [b"k%d" % number in key for number, key in enumerate(keys)] == [True] * 20
        assert chunk.revision == revisions[-1]
        assert chunk.state_hash
    client.put(b"between")
    with log_of(client, index, term) as chunks:
        assert next(chunks).index == index
        assert b"between" in next(chunks).entries


def test_a_position_that_the_log_does_not_have_is_rejected(client: Client, key: bytes) -> None:
    client.put(key)
    with log_of(client) as chunks:
        now = next(chunks)
    for index, term in ((now.index, now.term + 1), (now.index + 1000, now.term)):
        with log_of(client, index, term) as chunks, pytest.raises(grpc.RpcError) as raised:
            next(chunks)
        assert raised.value.code() is grpc.StatusCode.FAILED_PRECONDITION


def test_only_root_may_read_the_log(guarded: Guarded) -> None:
    with log_of(guarded.anonymous) as chunks, pytest.raises(grpc.RpcError, match="user name is empty"):
        next(chunks)
    with log_of(guarded.new_user()) as chunks, pytest.raises(grpc.RpcError, match="permission denied"):
        next(chunks)


def test_stream_fails_when_reader_loses_root(guarded: Guarded) -> None:
    """The stream would reveal the token of every login."""
    name = guarded.add_user()
    guarded.admin.grant_role(name, "root")
    with log_of(guarded.login(name)) as chunks:
        next(chunks)
        guarded.admin.revoke_role(name, "root")
        with pytest.raises(grpc.RpcError, match="permission denied"):
            list(chunks)
