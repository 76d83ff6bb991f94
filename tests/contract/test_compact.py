"""Compact and HashKV (contract sections 2.7, 6.3)."""

import pytest

from tests.contract.support import (
    COMPACTED,
    DELETE,
    FUTURE,
    Client,
    Connected,
    StartServer,
    delete_op,
    prefix_end,
    put_op,
    rejected,
)
from tests.support.waiting import wait_until

pytestmark = pytest.mark.all_rpc_servers


@pytest.mark.parametrize("physical", [False, True])
def test_compaction_removes_older_revisions(client: Client, prefix: bytes, physical: bool) -> None:
    """CMP-01, CMP-02, CMP-04, CMP-07."""
    revisions = [client.put(prefix, b"%d" % number).header.revision for number in range(4)]
    client.delete(prefix)
    response = client.compact(revisions[2], physical)
    assert response.header.revision == revisions[3] + 1
    assert client.only(prefix, revision=revisions[2]).value == b"2"
    assert client.only(prefix, revision=revisions[3]).value == b"3"
    with rejected(COMPACTED):
        client.range(prefix, revision=revisions[1])
    for revision in (revisions[2], revisions[1], 0, -1):
        with rejected(COMPACTED):
            client.compact(revision, physical)
    now = client.revision()
    with rejected(FUTURE):
        client.compact(now + 1, physical)
    assert client.compact(now, physical).header.revision == now
    assert client.range(prefix, revision=now).count == 0


def test_new_store_is_at_revision_1_and_uncompacted(fresh: Client) -> None:
    """KV-01, CMP-03, MT-24."""
    assert fresh.revision() == 1
    assert fresh.put(b"a").header.revision == 2
    assert fresh.hash_kv().compact_revision == -1
    with rejected(COMPACTED):
        fresh.compact(-1)
    fresh.compact(0)
    with rejected(COMPACTED):
        fresh.compact(0)
    assert fresh.range(b"a", revision=1).count == 0


@pytest.mark.beyond_etcd("CMP-07: since 3.5.16")
def test_a_tombstone_at_the_revision_is_kept(client: Client, prefix: bytes) -> None:
    """CMP-07, W-12: a watch from the compacted revision still gets the delete."""
    client.put(prefix)
    gone = client.delete(prefix).header.revision
    client.compact(gone, physical=True)
    with client.watch() as stream:
        stream.create(prefix, start_revision=gone)
        (event,) = stream.events(1)
    assert (event.type, event.kv.mod_revision) == (DELETE, gone)


@pytest.mark.beyond_etcd("CMP-07: etcd keeps only one of the two")
@pytest.mark.parametrize("step", [1, -1], ids=["delete first", "put first"])
def test_a_key_that_changed_twice_at_the_revision_keeps_both_events(fresh: Client, step: int) -> None:
    """CMP-07, W-12: only an open-ended delete may overlap a put."""
    fresh.put(b"k")
    revision = fresh.txn(success=[delete_op(b"k", b"\0"), put_op(b"k")][::step]).header.revision
    fresh.put(b"a")
    fresh.compact(revision, physical=True)
    with fresh.watch() as stream:
        stream.create(b"k", b"\0", start_revision=revision)
        fresh.put(b"z")
        assert [event.type == DELETE for event in stream.events(2)[:2]] == [True, False][::step]
    assert fresh.range(b"k", revision=revision).count == (step == 1)


def test_latest_version_of_each_key_survives(client: Client, prefix: bytes) -> None:
    """CMP-07."""
    for number in range(30):
        for _ in range(3):
            client.put(prefix + b"%02d" % number, b"%d" % number)
    now = client.revision()
    client.compact(now, physical=True)
    kvs = client.range(prefix, prefix_end(prefix), revision=now).kvs
    assert [(kv.value, kv.version) for kv in kvs] == [(b"%d" % number, 3) for number in range(30)]


def test_hash_kv_rejects_future_and_compacted_revisions(client: Client, prefix: bytes) -> None:
    """MT-20."""
    client.put(prefix)
    now = client.put(prefix).header.revision
    with rejected(FUTURE):
        client.hash_kv(now + 1)
    client.compact(now)
    with rejected(COMPACTED):
        client.hash_kv(now - 1)
    response = client.hash_kv()
    assert (response.compact_revision, response.header.revision) == (now, now)


@pytest.mark.beyond_etcd("MT-20: 3.5.1 rejects the compacted revision itself")
def test_hash_kv_at_the_compacted_revision(client: Client, prefix: bytes) -> None:
    """MT-20, MT-21: it stays what it was, though an older version of the key is gone."""
    client.put(prefix)
    now = client.put(prefix).header.revision
    before = client.hash_kv(now).hash
    client.compact(now, physical=True)
    assert client.hash_kv(now).hash == before
    assert client.hash_kv(0).hash != before


@pytest.mark.beyond_etcd("MT-24: hash_revision is new in 3.6")
def test_hash_kv_names_its_revision(client: Client, prefix: bytes) -> None:
    """MT-24."""
    first = client.put(prefix).header.revision
    client.put(prefix)
    assert client.hash_kv(first).hash != client.hash_kv().hash
    assert (client.hash_kv(first).hash_revision, client.hash_kv().hash_revision) == (first, first + 1)


def test_a_hash_outlives_later_writes_and_deletion(client: Client, prefix: bytes) -> None:
    """MT-21: neither later writes nor the compaction's progress change the hash of a revision."""
    for number in range(40):
        client.put(prefix + b"%d" % (number % 7))
    client.delete(prefix + b"3")
    now = client.revision()
    client.compact(now - 5)
    before = client.hash_kv(now).hash
    assert client.hash_kv().hash == before
    client.put(prefix)
    assert client.hash_kv(now).hash == before
    assert client.hash_kv(now + 1).hash != before


def test_auto_compaction_removes_old_revisions(start_server: StartServer, connected: Connected) -> None:
    """CMP-12."""
    client = connected(start_server("--auto-compaction-retention=500ms"))
    first = client.put(b"k").header.revision
    wait_until("it compacts", lambda: client.put(b"k") and client.hash_kv().compact_revision > first)
    with rejected(COMPACTED):
        client.range(b"k", revision=first)
    assert client.range(b"k").count == 1
