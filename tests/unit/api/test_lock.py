"""Races and failures in the lock queue, which need control over commit order. The Lock rules are in tests/contract."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv.api.admission import Admission
from raftkv.api.concurrency.lock_queue import RETRIES, RETRY_S, claim_key
from raftkv.pb import lock_pb2, rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.rpc.service import Method, MethodKind
from raftkv.server.errors import ProposalLost, RequestTimedOut, Stopped
from raftkv.state.apply.batch import Kind
from raftkv.state.auth.errors import AuthOldRevision, InvalidAuthToken
from raftkv.state.auth.identity import Identity
from tests.support.examples import examples
from tests.unit.api.claims_support import Services, WaitingCall, delete, locked
from tests.unit.api.support import raw

EXPIRED = (Code.UNKNOWN, "mutex: session is expired")
STOPPED = (Code.UNAVAILABLE, "etcdserver: server stopped")
TIMED_OUT = (Code.UNAVAILABLE, "etcdserver: request timed out")


@pytest.fixture
def services() -> Iterator[Services]:
    services = Services()
    yield services
    services.close()


# --- owning -----------------------------------------------------------------------------------------------------------


def test_uncontended_lock_takes_one_proposal(services: Services) -> None:
    """LK-01, LK-03, LK-08."""
    services.node.read_error = RequestTimedOut()  # it needs no linearizable read
    response = locked(services.lock(lease=services.lease()))
    assert (response.key, response.header.revision) == (b"n/1", 2)
    assert [kind for kind, _ in services.node.proposed] == [Kind.TXN]
    assert services.queue() == [(2, b"n/1")]
    assert not services.watchers
    assert not services.claims.shared_keys


def test_claim_deleted_in_the_entry_that_created_it(services: Services) -> None:
    """LK-05, LK-08: the first claim is granted as of its own revision; the second finds its key gone."""
    first, second = (services.start_lock(lease=services.lease()) for _ in range(2))
    for key in (b"n/1", b"n/2"):
        services.node.add(*delete(key))
    services.settle()
    assert locked(first).header.revision == 2
    assert second.failure == EXPIRED
    assert not services.claims.shared_keys


# --- waiting ----------------------------------------------------------------------------------------------------------


def test_each_waiter_watches_only_its_predecessor(services: Services) -> None:
    """LK-04, LK-11: in the order of claims, and one deletion wakes one."""
    holder, *waiters = [services.lock(lease=services.lease()) for _ in range(4)]
    assert locked(holder).key == b"n/1"
    for number, waiter in enumerate(waiters):
        assert not waiter.ended
        assert services.watchers == len(waiters) - number
        services.node.add(*delete(b"n/%x" % (number + 1)))
        services.node.commit()
        assert len(services.node.loop.delays) == 1, "only one waiter wakes"
        services.settle()
        response = locked(waiter)
        assert response.key == b"n/%x" % (number + 2)
        assert response.header.revision == services.node.store.current_revision, "of the confirming read (LK-08)"
    assert not services.watchers


@pytest.mark.parametrize("again", [False, True])
def test_concurrent_claims_do_not_each_read_the_queue(services: Services, again: bool) -> None:
    """LK-04, LK-11: if each read the whole queue, a thousand clients would stall the member for seconds. `again`: their
    claims already exist, and they call in a different order."""
    holder, leases = services.lock(lease=services.lease()), [services.lease() for _ in range(5)]
    reads: list[bytes] = []
    if again:
        for lease in leases:
            services.node.add(Kind.PUT, rpc_pb2.PutRequest(key=claim_key(b"n", lease), lease=lease))
        services.node.commit()
    order = [leases[at] for at in (0, 3, 1, 4, 2)] if again else leases

    def noting(method: Method) -> Method:
        def noted(call: object, message: bytes) -> None:
            reads.append(message)
            method.handler(call, message)

        return method._replace(handler=noted)

    routes = dict(services.local._routes)
    services.local.bind(routes | {b"/etcdserverpb.KV/Range": noting(routes[b"/etcdserverpb.KV/Range"])})
    waiters = {lease: services.start_lock(lease=lease) for lease in order}
    services.node.commit()
    assert len(reads) == 1, "only the first reads the queue"
    services.unlock(locked(holder).key)
    for lease in leases:
        assert [each for each, call in waiters.items() if call.replies] == [lease]
        services.unlock(locked(waiters.pop(lease)).key)


def test_repeated_lock_by_the_owner_uses_no_more_memory(services: Services) -> None:
    """The member forgets the queue only at the next write, and there may be none."""
    lease = services.lease()
    services.lock(lease=lease)
    waiter = services.lock(lease=services.lease())
    for _ in range(3):
        assert locked(services.lock(lease=lease)).key == b"n/1"
        assert len(services.claims._seen[b"n"]) == 1
    assert not waiter.ended


def test_cancelled_waiter_does_not_release_the_lock(services: Services) -> None:
    """LK-04: a woken waiter looks for its predecessor again."""
    _holder, middle, last = [services.lock(lease=services.lease()) for _ in range(3)]
    middle.cancel()
    services.settle()
    assert services.queue() == [(2, b"n/1"), (4, b"n/3")]
    assert not last.ended
    services.unlock(b"n/1")
    assert locked(last).key == b"n/3"


def test_owner_deleted_in_the_same_entry(services: Services) -> None:
    """LK-04: the owner is already gone when the claim's response is handled."""
    services.lock(lease=services.lease())
    call = services.start_lock(lease=services.lease())
    services.node.add(*delete(b"n/1"))
    services.settle()
    assert locked(call).key == b"n/2"


def test_owner_deleted_while_a_long_queue_is_read(services: Services, monkeypatch: pytest.MonkeyPatch) -> None:
    """LK-04: the watcher starts at the read's revision, which is in the past by then."""
    calls = [services.lock(lease=services.lease()) for _ in range(4)]
    for call in calls[1:3]:
        call.cancel()
    services.settle()
    monkeypatch.setattr("raftkv.state.mvcc.scan.KEYS_PER_STEP", 1)
    last = services.start_lock(lease=services.lease())
    services.node.commit()
    assert services.node.tasks, "the queue is being read in steps"
    services.node.add(*delete(b"n/1"))
    services.node.add(*delete(b"n/4"))
    services.node.commit()
    services.settle()
    assert locked(last).key == b"n/5"


@pytest.mark.parametrize("compacted", [False, True])
def test_waiter_recovers_after_a_snapshot_is_installed(services: Services, compacted: bool) -> None:
    """LK-04, W-41, W-60: the deletion of the owner's key was never published; the events may even be compacted."""
    services.lock(lease=services.lease())
    waiter = services.lock(lease=services.lease())
    services.node.add(*delete(b"n/1"))
    services.node.add(Kind.PUT, rpc_pb2.PutRequest(key=b"x"))
    if compacted:
        services.node.add(Kind.COMPACT, rpc_pb2.CompactionRequest(revision=5))
    services.node.commit(published=False)
    services.node.hub.resync_all()
    services.node.catch_up()
    services.settle()
    assert locked(waiter).key == b"n/2"
    assert not services.watchers


def test_recreated_key_is_a_different_claim(services: Services) -> None:
    """LK-05, LK-11: the key exists again, but queues after those created in between."""
    services.lock(lease=services.lease())
    first = services.lock(lease=services.lease())
    services.unlock(b"n/2")
    other = services.lock(lease=services.lease())
    again = services.lock(lease=2)
    services.unlock(b"n/1")
    assert first.failure == EXPIRED
    assert locked(other).key == b"n/3"
    assert not again.ended
    services.unlock(b"n/3")
    assert locked(again).key == b"n/2"


# --- cancellation -----------------------------------------------------------------------------------------------------


def test_cancel_deletes_an_adopted_claim(services: Services) -> None:
    """LK-07: the claim was created through another member, where no call waits any more."""
    services.lock(lease=services.lease())
    services.node.add(Kind.PUT, rpc_pb2.PutRequest(key=b"n/2", lease=services.lease()))
    services.settle()
    waiter = services.lock(lease=2)
    waiter.cancel()
    services.settle()
    assert services.queue() == [(2, b"n/1")]


def test_cancel_before_the_claim_is_committed(services: Services) -> None:
    """LK-07: otherwise the claim would be orphaned."""
    call = services.start_lock(lease=services.lease())
    call.cancel()
    services.settle()
    assert not services.queue()
    assert not call.replies
    assert not services.claims.shared_keys


def test_cancel_before_the_lease_is_granted(services: Services) -> None:
    """LK-02, LK-07."""
    call = services.start_lock()
    call.cancel()
    services.settle()
    assert [kind for kind, _ in services.node.proposed] == [Kind.LEASE_GRANT]
    assert not services.claims.shared_keys


def test_already_cancelled_call_proposes_nothing(services: Services) -> None:
    """Admission may have delayed the call."""
    call: WaitingCall = WaitingCall()
    call.cancel()
    services.lock_service.lock(call, lock_pb2.LockRequest(name=b"n", lease=services.lease()).SerializeToString())
    services.settle()
    assert not services.node.proposed


def test_cancelled_second_lock_keeps_the_lock(services: Services) -> None:
    """LK-06, LK-07: the claim was there before this call."""
    lease = services.lease()
    services.lock(lease=lease)
    again = services.start_lock(lease=lease)
    again.cancel()
    services.settle()
    assert services.queue() == [(2, b"n/1")]


@pytest.mark.parametrize("when", ["made", "waiting", "owned"])
def test_retry_adopts_the_claim(services: Services, when: str) -> None:
    """LK-06, LK-07: the first call is cancelled after the second has arrived, which must keep the claim."""
    if when != "owned":
        services.lock(lease=services.lease())
    lease = services.lease()
    first = services.start_lock(lease=lease)
    if when == "waiting":
        services.settle()
    second = services.start_lock(lease=lease)
    first.cancel()
    services.settle()
    if when != "owned":
        services.unlock(b"n/1")
    assert locked(second).key == claim_key(b"n", lease)
    assert [key for _, key in services.queue()] == [claim_key(b"n", lease)]


def test_cleanup_spares_a_recreated_key(services: Services) -> None:
    """LK-07: before the deletion, a client of another member deleted and recreated the key."""
    services.lock(lease=services.lease())
    waiter = services.lock(lease=services.lease())
    services.node.add(*delete(b"n/2"))
    services.node.add(Kind.PUT, rpc_pb2.PutRequest(key=b"n/2", lease=2))
    waiter.cancel()
    services.settle()
    assert services.queue() == [(2, b"n/1"), (5, b"n/2")]


@pytest.mark.parametrize("failure", [RequestTimedOut(), ProposalLost(), AuthOldRevision()])
def test_cleanup_is_retried(services: Services, failure: Exception) -> None:
    """LK-07: a Raft election, or an auth change while the deletion is in flight, must not orphan the claim."""
    services.lock(lease=services.lease())
    waiter = services.lock(lease=services.lease())
    services.node.rejections = [failure, failure]
    waiter.cancel()
    for _ in range(2):
        services.settle()
        assert len(services.queue()) == 2
        assert services.node.loop.delays == [RETRY_S]
        services.node.loop.advance(RETRY_S)
    services.settle()
    assert services.queue() == [(2, b"n/1")]
    assert not services.claims.shared_keys


def test_cleanup_retries_are_bounded(services: Services) -> None:
    services.lock(lease=services.lease())
    waiter = services.lock(lease=services.lease())
    services.node.rejections = [RequestTimedOut()] * (RETRIES + 10)
    waiter.cancel()
    tries = 0
    while not services.node.loop.idle:
        services.node.loop.advance(RETRY_S)
        tries += 1
    assert tries == RETRIES
    assert not services.claims.shared_keys


def test_cleanup_stops_when_the_client_retries(services: Services) -> None:
    """LK-06: the claim has been granted to its second call meanwhile."""
    services.lock(lease=services.lease())
    lease = services.lease()
    waiter = services.lock(lease=lease)
    services.node.rejections = [RequestTimedOut()]
    waiter.cancel()
    second = services.lock(lease=lease)
    services.unlock(b"n/1")
    assert locked(second).key == b"n/2"
    services.node.loop.advance(RETRY_S)
    services.settle()
    assert [key for _, key in services.queue()] == [b"n/2"]


def test_a_late_cleanup_spares_the_owner(services: Services) -> None:
    """The client has repeated its call on another member, which found the key and has granted the lock."""
    services.lock(lease=services.lease())
    waiter = services.lock(lease=services.lease())
    services.node.rejections = [RequestTimedOut()]
    waiter.cancel()
    services.unlock(b"n/1")
    services.node.loop.advance(RETRY_S)
    services.settle()
    assert [key for _, key in services.queue()] == [b"n/2"]
    assert not services.claims.shared_keys


# --- failures and shutdown --------------------------------------------------------------------------------------------


def test_failed_confirmation_deletes_the_claim(services: Services) -> None:
    """LK-07: the call fails only after its claim has been deleted."""
    services.lock(lease=services.lease())
    waiter = services.lock(lease=services.lease())
    services.node.read_error = RequestTimedOut()
    services.node.add(*delete(b"n/1"))
    services.node.commit()
    services.node.loop.run_once()
    assert services.node.waiting, "the claim is being deleted"
    assert not waiter.ended
    services.settle()
    assert waiter.failure == TIMED_OUT
    assert not services.queue()


def test_shutdown_fails_waiters(services: Services) -> None:
    """ER-03: waiting calls fail and their claims are deleted; later calls do not start to wait."""
    holder = services.lock(lease=services.lease())
    waiters = [services.lock(lease=services.lease()) for _ in range(2)]
    services.claims.end_streams()
    assert not any(waiter.ended for waiter in waiters)
    services.settle()
    assert [waiter.failure for waiter in waiters] == [STOPPED, STOPPED]
    assert services.lock(lease=services.lease()).failure == STOPPED
    assert services.queue() == [(2, locked(holder).key)]
    assert not services.watchers


def test_shutdown_while_a_long_queue_is_read(services: Services, monkeypatch: pytest.MonkeyPatch) -> None:
    """ER-03."""
    for _ in range(2):
        services.lock(lease=services.lease())
    monkeypatch.setattr("raftkv.state.mvcc.scan.KEYS_PER_STEP", 1)
    call = services.start_lock(lease=services.lease())
    services.node.commit()
    assert services.node.tasks
    services.claims.end_streams()
    services.settle()
    assert call.failure == STOPPED


def test_cleanup_is_not_retried_after_shutdown(services: Services) -> None:
    services.lock(lease=services.lease())
    waiter = services.lock(lease=services.lease())
    services.node.rejections = [Stopped()]
    services.claims.end_streams()
    assert waiter.failure == STOPPED
    assert services.node.loop.idle
    assert not services.claims.shared_keys


def test_inner_calls_use_the_callers_token(services: Services) -> None:
    """AU-73: every step passes admission with the caller's token, but without its `hasleader`."""
    seen: list[tuple[str, str | None, str | None]] = []

    def noting(method: Method) -> Method:
        def gated(call: object, message: bytes) -> None:
            seen.append((method.path.rpartition("/")[2], call.metadata("token"), call.metadata("hasleader")))
            method.handler(call, message)

        return method._replace(handler=gated)

    services.local.bind({path: noting(method) for path, method in services.local._routes.items()})
    services.lock(lease=services.lease())
    call = services.start_lock(lease=services.lease(), token="secret", hasleader="true")
    services.settle()
    call.cancel()
    services.settle()
    steps = [("Txn", "secret", None), ("Range", "secret", None), ("Txn", "secret", None)]
    assert [each for each in seen if each[1]] == steps


def test_cleanup_works_with_an_expired_token(monkeypatch: pytest.MonkeyPatch) -> None:
    """LK-07: the call has waited longer than its token lives. The lease may be kept alive, and the lock with it."""
    services = Services()
    node = services.node
    tokens = node.authenticator
    lease, waiting_lease = services.lease(), services.lease()
    node.apply((Kind.USER_ADD, raw(rpc_pb2.AuthUserAddRequest(name="root", hashedPassword="cm9vdA=="))))
    node.apply((Kind.USER_GRANT_ROLE, raw(rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root"))))
    node.apply((Kind.AUTH_ENABLE, raw(rpc_pb2.AuthEnableRequest())))
    services.start_lock(lease=lease, token="root")
    services.settle()
    waiter = services.start_lock(lease=waiting_lease, token="root")
    waiter.identity = Identity("root", 1)  # as of the beginning of the call
    services.settle()
    monkeypatch.setattr(tokens, "_result", lambda _token: InvalidAuthToken())
    waiter.cancel()
    services.settle()
    assert [key for _, key in services.queue()] == [b"n/1"]
    services.close()


# --- any order of events ----------------------------------------------------------------------------------------------

_STEPS = ("lock", "cancel", "unlock", "revoke", "commit", "iterate", "settle")


@settings(max_examples=examples(150))
@given(st.lists(st.tuples(st.sampled_from(_STEPS), st.integers(0, 3)), max_size=40))
def test_there_is_one_owner_at_a_time(steps: list[tuple[str, int]]) -> None:
    """LK-03 to LK-08, LK-11: a granted lock was the oldest claim at the revision in its response.
    Once settled, the owner has been notified and no claim is orphaned.
    """
    services = Services()
    try:
        leases = [services.lease() for _ in range(4)]
        revoked: set[int] = set()
        calls: list[tuple[int, WaitingCall]] = []

        for step, number in steps:
            lease = leases[number]
            if step == "lock":
                calls.append((number, services.start_lock(lease=lease)))
            elif step == "cancel":
                for owner, call in calls:
                    if owner == number:
                        call.cancel()
            elif step == "unlock":
                services.node.add(*delete(claim_key(b"n", lease)))
            elif step == "revoke" and lease not in revoked:
                revoked.add(lease)
                services.node.add(Kind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease))
            elif step == "commit" and services.node.waiting:
                services.node.commit()
            elif step == "iterate":
                services.node.loop.run_once()
            elif step == "settle":
                services.settle()
        services.settle()
        for number, call in calls:
            if call.replies:
                response = locked(call)
                assert services.owner_at(response.header.revision) == response.key == claim_key(b"n", leases[number])
        waiting = {number for number, call in calls if not call.ended}
        assert services.watchers == sum(not call.ended for _, call in calls)
        keys = [key for _, key in services.queue()]
        granted = {claim_key(b"n", leases[number]) for number, call in calls if call.replies}
        assert not keys or keys[0] in granted, "the owner was not notified"
        assert set(keys) <= granted | {claim_key(b"n", leases[number]) for number in waiting}, "a claim was left behind"
        assert set(services.claims.shared_keys) <= {claim_key(b"n", leases[number]) for number in waiting}
    finally:
        services.close()


# --- on a learner -----------------------------------------------------------------------------------------------------


def test_a_learner_serves_neither_locks_nor_elections(services: Services) -> None:
    """G-30, G-31."""
    services.node.is_learner = True
    routes = Admission(services.node.context(), services.lock_service.handlers(), services.election.handlers()).routes()
    assert len(routes) == 7
    for path, method in routes.items():
        call: Any = WaitingCall()
        handler: Any = method.handler
        if method.kind is MethodKind.UNARY:
            handler(call, b"")
        else:
            handler(call).on_message(b"")
        assert call.failure == (Code.FAILED_PRECONDITION, "etcdserver: rpc not supported for learner"), path
    assert not services.node.proposed
