"""The Lock service (contract section 8.1)."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from raftkv.pb import lock_pb2, rpc_pb2
from tests.contract.auth import BOTH, DENIED, USER_EMPTY, Admin, Guarded
from tests.contract.claims import Locks, claim_keys, claim_of, claims, forwarded_status
from tests.contract.support import (
    EMPTY_KEY,
    LEASE_NOT_FOUND,
    TOO_LARGE,
    Client,
    Code,
    Compare,
    Connected,
    StartServer,
    delete_op,
    new_prefix,
    prefix_end,
    put_op,
    range_op,
    rejected,
)
from tests.support.grpc_calls import connect
from tests.support.patience import EXPIRES_S, PATIENCE_S
from tests.support.processes import Server
from tests.support.waiting import wait_until

pytestmark = pytest.mark.all_rpc_servers

_EXPIRED = (Code.UNKNOWN, "mutex: session is expired")
_STOPPED = (Code.UNAVAILABLE, "etcdserver: server stopped")

_LIMIT_BYTES = 1_572_864


@pytest.fixture
def locks(client: Client) -> Locks:
    """Clients of a lock that is unique to this test."""
    return Locks(client, new_prefix() + b"lock")


# --- one client -------------------------------------------------------------------------------------------------------


def test_a_free_lock(client: Client, locks: Locks) -> None:
    """LK-01, LK-03, LK-08: one key of the lease, without a value, created in one revision."""
    lease = locks.lease()
    before = client.revision()
    response = locks.lock(lease)
    assert response.key == claim_of(locks.name, lease)
    assert response.header.revision == before + 1
    assert response.header.member_id == client.range(b"k").header.member_id
    (kv,) = claims(client, locks.name)
    assert (kv.key, kv.value, kv.create_revision, kv.version, kv.lease) == (response.key, b"", before + 1, 1, lease)


@pytest.mark.parametrize(("lease", "suffix"), [(0x0ABC, b"/abc"), (-26, b"/-1a"), (2**63 - 1, b"/7fffffffffffffff")])
def test_the_key_of_a_chosen_lease(client: Client, locks: Locks, lease: int, suffix: bytes) -> None:
    """LK-01: lower case, no padding."""
    client.grant(60, lease)
    try:
        assert locks.lock(lease).key == locks.name + suffix
    finally:
        client.revoke(lease)


@pytest.mark.parametrize("name", [b"", b"\x00", b"\xff\xfe", b"a/b/", bytes(range(256))], ids=repr)
def test_any_bytes_are_a_name(client: Client, name: bytes) -> None:
    """LK-01, LIM-08."""
    locks = Locks(client, name)
    lease = locks.lease()
    key = locks.lock(lease).key
    assert key == claim_of(name, lease)
    assert locks.unlock(key).header.revision == client.revision()
    client.revoke(lease)


def test_similar_names_are_independent(client: Client, locks: Locks) -> None:
    """LK-03: only keys below `name/` count."""
    lease = locks.lease()
    for name in (locks.name, locks.name + b"0", locks.name + b"/x/y", locks.name[:-1]):
        assert Locks(client, name).lock(lease, timeout_s=PATIENCE_S).key == claim_of(name, lease)


def test_without_a_lease(client: Client, locks: Locks) -> None:
    """LK-02."""
    key = locks.lock().key
    (kv,) = claims(client, locks.name)
    assert key == claim_of(locks.name, kv.lease)
    received = client.time_to_live(kv.lease)
    assert received.grantedTTL == 60
    assert 50 <= received.TTL <= 60
    client.revoke(kv.lease)
    assert not claims(client, locks.name)


def test_again_with_the_same_lease(client: Client, locks: Locks) -> None:
    """LK-06, LK-08."""
    lease = locks.lease()
    first = locks.lock(lease)
    client.put(b"other")
    again = locks.lock(lease)
    assert again.key == first.key
    assert again.header.revision == first.header.revision + 1
    (kv,) = claims(client, locks.name)
    assert (kv.create_revision, kv.version) == (first.header.revision, 1)


def test_unlocking(client: Client, locks: Locks) -> None:
    """LK-09."""
    key = locks.lock(locks.lease()).key
    before = client.revision()
    assert locks.unlock(key).header.revision == before + 1
    assert not claims(client, locks.name)
    assert locks.unlock(key).header.revision == before + 1
    with rejected(forwarded_status(EMPTY_KEY)):
        locks.unlock(b"")


def test_unknown_lease_is_rejected(client: Client, locks: Locks) -> None:
    """LK-10."""
    with rejected(forwarded_status(LEASE_NOT_FOUND)):
        locks.lock(987_654_321)
    assert not claims(client, locks.name)


def test_a_name_that_is_too_long(client: Client) -> None:
    """LIM-01: the limits of a put are those of a claim."""
    with rejected(forwarded_status(TOO_LARGE)):
        Locks(client, b"n" * _LIMIT_BYTES).lock()


# --- many clients -----------------------------------------------------------------------------------------------------


def test_locks_are_granted_in_the_order_of_claims(client: Client, locks: Locks) -> None:
    """LK-04, LK-08, LK-11."""
    leases = [locks.lease() for _ in range(5)]
    waiting = [locks.begin_lock(lease) for lease in leases]
    unlocked = [0]
    for number, (lease, call) in enumerate(zip(leases, waiting, strict=True)):
        response = call.result()
        assert response.key == claim_of(locks.name, lease)
        assert not any(later.done() for later in waiting[number + 1 :])
        assert response.header.revision >= unlocked[-1]
        unlocked.append(locks.unlock(response.key).header.revision)
        assert response.header.revision < unlocked[-1]


def test_lock_is_released_when_its_lease_expires(locks: Locks) -> None:
    """LK-04: without an Unlock."""
    holder = locks.lease(2)
    locks.lock(holder)
    assert locks.lock(locks.lease())
    assert locks.client.time_to_live(holder).TTL == -1


def test_lock_fails_if_its_lease_is_revoked_while_it_waits(client: Client, locks: Locks) -> None:
    """LK-05."""
    key = locks.lock(locks.lease()).key
    lease = locks.lease()
    waiting = locks.begin_lock(lease)
    client.revoke(lease)
    locks.unlock(key)
    with rejected(_EXPIRED):
        waiting.result()
    assert not claims(client, locks.name)


@pytest.mark.parametrize("how", ["cancelled", "timed out"])
def test_abandoned_lock_deletes_its_claim(locks: Locks, how: str) -> None:
    """LK-07."""
    holder, other = locks.lease(), locks.lease()
    locks.lock(holder)
    if how == "cancelled":
        locks.begin_lock(other).cancel()
    else:
        with pytest.raises(grpc.RpcError):
            locks.lock(other, timeout_s=EXPIRES_S)
    locks.wait_claims(holder)


def test_mutual_exclusion(client: Client, locks: Locks, shared_server: Server) -> None:
    """LK-04, LK-11: a counter that is read and written under the lock loses nothing."""
    counter = locks.name + b"-counter"
    client.put(counter, b"0")

    def count(_number: int) -> None:
        with connect(shared_server.endpoint) as channel:
            own = Locks(Client(channel), locks.name)
            lease = own.lease()
            for _ in range(5):
                key = own.lock(lease).key
                value = int(own.client.only(counter).value)
                # Ownership is checked with the write, as a careful client does (LK-11).
                owns = Compare(key=key, result=Compare.NOT_EQUAL, target=Compare.CREATE, create_revision=0)
                assert own.client.txn([owns], [put_op(counter, b"%d" % (value + 1))]).succeeded
                own.unlock(key)

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(count, range(8)))
    assert client.only(counter).value == b"40"
    assert not claims(client, locks.name)


def test_client_side_recipe_shares_the_queue(client: Client, locks: Locks) -> None:
    """EL-09, LK-03: the keys and their order are all there is to it."""
    first, served, last = (locks.lease() for _ in range(3))
    keys = [claim_of(locks.name, lease) for lease in (first, served, last)]

    def claim(key: bytes, lease: int) -> rpc_pb2.TxnResponse:
        absent = Compare(key=key, result=Compare.EQUAL, target=Compare.CREATE, create_revision=0)
        return client.txn([absent], [put_op(key, b"", lease=lease)], [range_op(key)])

    assert claim(keys[0], first).succeeded
    waiting = locks.begin_lock(served)
    made = claim(keys[2], last)
    assert not waiting.done()
    with client.watch() as stream:
        stream.create(keys[1])
        client.delete(keys[0])
        assert waiting.result().key == keys[1]
        before = client.range(
            locks.name + b"/", prefix_end(locks.name + b"/"), max_create_revision=made.header.revision - 1
        )
        assert [kv.key for kv in before.kvs] == [keys[1]]
        locks.unlock(keys[1])
        (event,) = stream.events(1)
        assert event.kv.key == keys[1]
    assert claim_keys(client, locks.name) == [keys[2]]


def test_an_owner_that_is_deleted_with_others(client: Client, locks: Locks) -> None:
    """LK-04: several claims are deleted in one revision."""
    leases = [locks.lease() for _ in range(4)]
    waiting = [locks.begin_lock(lease) for lease in leases]
    waiting[0].result()
    client.txn([], [delete_op(claim_of(locks.name, leases[0])), delete_op(claim_of(locks.name, leases[2]))])
    assert waiting[1].result().key == claim_of(locks.name, leases[1])
    assert not waiting[3].done()
    locks.unlock(claim_of(locks.name, leases[1]))
    assert waiting[3].result().key == claim_of(locks.name, leases[3])
    with rejected(_EXPIRED):
        waiting[2].result()


@pytest.mark.beyond_etcd("etcd's own watcher may start from a compacted revision, and the call fails")
def test_compaction_does_not_disturb_locks(client: Client, locks: Locks) -> None:
    """LK-04, CMP-01: waiting needs no history."""
    key = locks.lock(locks.lease()).key
    waiting = locks.begin_lock(locks.lease())
    for _ in range(3):
        client.compact(client.put(b"other").header.revision, physical=True)
    locks.unlock(key)
    client.compact(client.put(b"other").header.revision)
    assert waiting.result()


# --- the member stops -------------------------------------------------------------------------------------------------


@pytest.mark.beyond_etcd("etcd waits for such calls to finish")
def test_waiting_locks_are_rejected_when_the_member_stops(start_server: StartServer, connected: Connected) -> None:
    """ER-03: their claims are deleted, and the held lock survives the restart."""
    server = start_server()
    locks = Locks(connected(server), b"lock")
    holder = locks.lease()
    locks.lock(holder)
    waiting = locks.begin_lock(locks.lease())
    assert server.terminate() == 0
    with rejected(_STOPPED):
        waiting.result()
    server.start()
    wait_until("it serves again", lambda: locks.client.revision())
    assert claim_keys(locks.client, locks.name) == [claim_of(locks.name, holder)]


# --- with auth on -----------------------------------------------------------------------------------------------------


def test_lock_needs_permission_on_its_keys(guarded: Guarded, prefix: bytes) -> None:
    """AU-73: Lock reads and writes below the name; Unlock writes the key."""
    owner = Locks(guarded.new_user((BOTH, prefix, prefix_end(prefix))), prefix + b"lock")
    other = Locks(guarded.new_user(), owner.name)
    with rejected(forwarded_status(USER_EMPTY)):
        Locks(guarded.anonymous, owner.name).lock()
    for denied in (other, Locks(owner.client, b"elsewhere")):
        with rejected(forwarded_status(DENIED)):
            denied.lock()
    key = owner.lock().key
    with rejected(forwarded_status(DENIED)):
        other.unlock(key)
    owner.unlock(key)


@pytest.mark.parametrize(
    "outcome",
    [
        "granted",
        pytest.param(
            "cancelled", marks=pytest.mark.beyond_etcd("etcd deletes the claim without a user, and is denied")
        ),
    ],
)
def test_auth_revision_changes_while_a_lock_waits(guarded: Guarded, prefix: bytes, outcome: str) -> None:
    """AU-49, AU-73, LK-07: each step is authorised again, so the call neither fails nor leaks its claim."""
    name = guarded.add_user((BOTH, prefix, prefix_end(prefix)))
    token = Admin(guarded.anonymous).token(name, "pass")
    locks = Locks(guarded.login(name), prefix + b"lock")
    holder, lease = locks.lease(), locks.lease()
    key = locks.lock(holder).key
    request = lock_pb2.LockRequest(name=locks.name, lease=lease)
    waiting = guarded.anonymous.calls.Lock.Lock.future(request, timeout=PATIENCE_S, metadata=[("token", token)])
    locks.wait_claimed(lease)
    guarded.admin.permit(name, BOTH, b"more")
    if outcome == "granted":
        locks.unlock(key)
        assert waiting.result().key == claim_of(locks.name, lease)
    else:
        waiting.cancel()
        locks.wait_claims(holder)
