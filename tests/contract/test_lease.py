"""Leases (contract section 4)."""

import time

import pytest

from raftkv.pb import rpc_pb2
from tests.contract.support import (
    DELETE,
    LEASE_NOT_FOUND,
    Client,
    Code,
    Connected,
    StartServer,
    Stream,
    prefix_end,
    put_op,
    rejected,
)
from tests.support.waiting import wait_until

pytestmark = pytest.mark.all_rpc_servers

_EXISTS = (Code.FAILED_PRECONDITION, "etcdserver: lease already exists")
_TOO_LARGE = (Code.OUT_OF_RANGE, "etcdserver: too large lease TTL")
_MAX_TTL_S = 9_000_000_000


def _renew(stream: Stream, lease_id: int) -> rpc_pb2.LeaseKeepAliveResponse:
    stream.send(rpc_pb2.LeaseKeepAliveRequest(ID=lease_id))
    response = stream.next()
    assert isinstance(response, rpc_pb2.LeaseKeepAliveResponse)
    assert lease_id == response.ID
    return response


# --- granting -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("requested", "granted"),
    [
        pytest.param(0, 2, id="L-04: zero"),
        pytest.param(-5, 2, id="L-04: negative"),
        pytest.param(1, 2, id="L-04: below the minimum"),
        pytest.param(2, 2, id="L-04: the minimum"),
        pytest.param(3, 3, id="L-05"),
        pytest.param(_MAX_TTL_S, _MAX_TTL_S, id="L-03: the maximum"),
    ],
)
def test_the_granted_ttl(client: Client, requested: int, granted: int) -> None:
    """L-03 to L-05, L-07."""
    before = client.revision()
    lease = client.grant(requested)
    assert (lease.TTL, lease.error, lease.header.revision) == (granted, "", before)
    assert client.time_to_live(lease.ID).grantedTTL == granted
    client.revoke(lease.ID)


@pytest.mark.parametrize("ttl", [_MAX_TTL_S + 1, 2**63 - 1])
def test_a_ttl_that_is_too_large(client: Client, ttl: int) -> None:
    """L-03."""
    with rejected(_TOO_LARGE):
        client.grant(ttl, 815)
    assert 815 not in client.leases()


@pytest.mark.parametrize("lease_id", [1, 0x7FFF_FFFF_FFFF_FFFF, -1, -(2**63)])
def test_a_chosen_id(client: Client, prefix: bytes, lease_id: int) -> None:
    """L-01, L-02: used as given, negative too, if it is free."""
    assert lease_id == client.grant(60, lease_id).ID
    with rejected(_EXISTS):
        client.grant(60, lease_id)
    assert lease_id in client.leases()
    client.put(prefix, lease=lease_id)
    assert client.only(prefix).lease == lease_id
    assert list(client.time_to_live(lease_id, keys=True).keys) == [prefix]
    with client.keep_alive() as stream:
        assert _renew(stream, lease_id).TTL == 60
    client.revoke(lease_id)
    assert client.range(prefix).count == 0
    assert lease_id == client.grant(60, lease_id).ID
    client.revoke(lease_id)


def test_ids_that_the_server_picks(client: Client) -> None:
    """L-01."""
    ids = {client.grant(60).ID for _ in range(20)}
    assert len(ids) == 20
    assert min(ids) > 0
    assert ids <= set(client.leases())
    for lease_id in ids:
        client.revoke(lease_id)
    assert not ids & set(client.leases())


def test_leases_are_listed_by_the_time_they_have_left(client: Client) -> None:
    """L-34."""
    ids = {ttl: client.grant(ttl).ID for ttl in (300, 100, 400, 200)}
    listed = [lease_id for lease_id in client.leases() if lease_id in ids.values()]
    assert listed == [ids[ttl] for ttl in (100, 200, 300, 400)]
    for lease_id in ids.values():
        client.revoke(lease_id)


# --- revoking -----------------------------------------------------------------------------------------------


def test_revoke_deletes_in_one_sorted_revision(client: Client, prefix: bytes) -> None:
    """L-10 to L-12, KV-09."""
    lease = client.grant(60).ID
    tails = [b"b", b"", b"a" * 700, b"a", b"\xff"]
    for tail in tails:
        client.put(prefix + tail, lease=lease)
    before = client.revision()
    with client.watch() as stream:
        stream.create(prefix, prefix_end(prefix))
        assert client.revoke(lease).header.revision == before + 1
        response = stream.next()
    assert [event.kv.key for event in response.events] == [prefix + tail for tail in sorted(tails)]
    assert {(event.type, event.kv.mod_revision) for event in response.events} == {(DELETE, before + 1)}
    with rejected(LEASE_NOT_FOUND):
        client.revoke(lease)
    with rejected(LEASE_NOT_FOUND):
        client.put(prefix, lease=lease)
    assert client.revoke(client.grant(60).ID).header.revision == before + 1


def test_thousands_of_keys_on_one_lease(client: Client, prefix: bytes) -> None:
    """L-11, L-40, W-55: 3,000 keys are deleted in one revision and one response."""
    lease = client.grant(600).ID
    keys = [prefix + b"%04d" % number for number in range(3000)]
    for start in range(0, 3000, 100):
        client.txn(success=[put_op(key, lease=lease) for key in reversed(keys[start : start + 100])])
    assert sorted(client.time_to_live(lease, keys=True).keys) == keys
    with client.watch() as stream:
        stream.create(prefix, prefix_end(prefix))
        revision = client.revoke(lease).header.revision
        response = stream.next()
    assert [event.kv.key for event in response.events] == keys
    assert {event.kv.mod_revision for event in response.events} == {revision}
    assert client.range(prefix, prefix_end(prefix), count_only=True).count == 0
    assert client.range(prefix, prefix_end(prefix), count_only=True, revision=revision - 1).count == 3000


# --- attachment ---------------------------------------------------------------------------------------------


def test_a_key_belongs_to_the_lease_of_its_last_put(client: Client, prefix: bytes) -> None:
    """L-40, L-41, PUT-04."""
    first, second = client.grant(60).ID, client.grant(60).ID

    def attached() -> list[list[bytes]]:
        return [sorted(client.time_to_live(each, keys=True).keys) for each in (first, second)]

    moved, loose, stays = prefix + b"moved", prefix + b"loose", prefix + b"stays"
    for key in (moved, loose, stays):
        client.put(key, lease=first)
    client.put(moved, lease=second)
    client.put(loose)
    assert attached() == [[stays], [moved]]
    client.txn(success=[put_op(moved, lease=first), put_op(loose, lease=second)])
    assert attached() == [sorted([stays, moved]), [loose]]
    client.delete(stays)
    client.put(moved, lease=second)
    client.revoke(first)
    assert client.range(prefix, prefix_end(prefix)).count == 2
    client.revoke(second)
    assert client.range(prefix, prefix_end(prefix)).count == 0


# --- queries ------------------------------------------------------------------------------------------------


def test_time_to_live(client: Client, prefix: bytes) -> None:
    """L-30, L-31."""
    lease = client.grant(100).ID
    client.put(prefix + b"b", lease=lease)
    client.put(prefix + b"a", lease=lease)
    response = client.time_to_live(lease)
    assert (response.ID, response.grantedTTL, list(response.keys)) == (lease, 100, [])
    assert 90 <= response.TTL <= 100
    assert sorted(client.time_to_live(lease, keys=True).keys) == [prefix + b"a", prefix + b"b"]
    client.revoke(lease)
    gone = client.time_to_live(lease, keys=True)
    assert (gone.ID, gone.TTL, gone.grantedTTL, list(gone.keys)) == (lease, -1, 0, [])


def test_keep_alive_responds_in_order(client: Client) -> None:
    """L-20, L-21, L-23: unknown and revoked leases have a TTL of 0, and the stream stays open."""
    lease, revoked = client.grant(60).ID, client.grant(60).ID
    client.revoke(revoked)
    with client.keep_alive() as stream:
        requested = [lease, 987_654_321, lease, revoked, 0, lease]
        for lease_id in requested:
            stream.send(rpc_pb2.LeaseKeepAliveRequest(ID=lease_id))
        responses = [stream.next() for _ in requested]
        assert [response.ID for response in responses] == requested
        assert [response.TTL for response in responses] == [60, 0, 60, 0, 0, 60]
        assert {response.header.revision for response in responses} == {client.revision()}
        stream.half_close()
        with pytest.raises(StopIteration):
            stream.next()
    client.revoke(lease)


# --- time ---------------------------------------------------------------------------------------------------


def test_keep_alive_prevents_expiry(client: Client, prefix: bytes) -> None:
    """L-14, L-20, L-21: of two leases the one that is renewed outlives the other."""
    kept, lost = client.grant(3).ID, client.grant(3).ID
    client.txn(success=[put_op(prefix + b"kept", lease=kept), put_op(prefix + b"lost", lease=lost)])
    with client.keep_alive() as stream:

        def renew_until_other_expires() -> bool:
            assert _renew(stream, kept).TTL == 3
            return not client.range(prefix + b"lost").kvs

        wait_until("the other lease expires", renew_until_other_expires)
        assert _renew(stream, lost).TTL == 0
        assert _renew(stream, kept).TTL == 3
    assert client.only(prefix + b"kept").lease == kept
    client.revoke(kept)


def test_restart_resets_the_ttl(start_server: StartServer, connected: Connected) -> None:
    """L-42, L-50, L-53: leases and their attached keys survive."""
    server = start_server()
    other_id = 3 if server.program.kind == "etcd" else -3  # etcd loses negative ids when it restarts
    client = connected(server)
    lease, other = client.grant(100, 77).ID, client.grant(60, other_id).ID
    client.put(b"a", lease=lease)
    client.put(b"b", lease=other)
    client.put(b"b", lease=lease)
    client.put(b"c", lease=lease)
    client.delete(b"c")
    wait_until("some time has passed", lambda: client.time_to_live(lease).TTL < 99)
    killed_s = time.monotonic()
    server.kill9()
    server.start()
    client = connected(server)
    response = client.time_to_live(lease, keys=True)
    assert (response.grantedTTL, sorted(response.keys)) == (100, [b"a", b"b"])
    start_s = time.monotonic() - killed_s
    assert 99 - start_s <= response.TTL, "more than was left, however long the start took"
    assert sorted(client.leases()) == sorted([other_id, 77])
    client.revoke(lease)
    assert client.range(b"a", b"z").count == 0
    client.revoke(other)
