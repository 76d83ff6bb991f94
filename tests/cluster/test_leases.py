"""Leases in a cluster: every member can grant and renew them, but only the leader expires them."""

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

from raftkv.pb import rpc_pb2
from tests.support.cluster import ELECTION_S, Cluster, Member
from tests.support.elections import STABLE_MIN_TTL_S
from tests.support.grpc_calls import Calls, connect
from tests.support.member_client import DELETE, Event, WatchStream, outcome
from tests.support.patience import PATIENCE_S
from tests.support.waiting import stays_true, wait_until

NewCluster = Callable[..., Cluster]

_LONG_S = 3600
_LARGE_BYTES = 300_000
_SLACK_S = 15.0
"""How long a lease may outlive its TTL on a busy machine, including elections (L-16)."""


@contextmanager
def _watching(member: Member, prefix: bytes, start_revision: int = 0) -> Iterator[WatchStream]:
    with WatchStream(member.client, prefix, prefix[:-1] + bytes([prefix[-1] + 1]), start_revision) as stream:
        yield stream.wait_created()


def _renewed(member: Member, lease: int) -> int:
    """Renew the lease through this member. Returns the new TTL."""
    return member.client.keep_alive(lease).TTL


def _wait_gone(cluster: Cluster, lease: int) -> None:
    for member in cluster.serving():
        wait_until(f"{member.name} has no lease {lease:x}", lambda member=member: lease not in member.client.leases())


# --- forwarding by followers ------------------------------------------------------------------------------------------


def test_lease_is_known_to_every_member(shared_cluster: Cluster) -> None:
    """L-05, L-20, L-21, L-24, L-30, L-31, L-32, L-34: granted through one member, renewed and queried through all."""
    cluster = shared_cluster
    leader, (one, other) = cluster.leader(), cluster.followers()
    lease = one.client.grant(_LONG_S)
    other.client.put(b"b", lease=lease)
    leader.client.put(b"a", lease=lease)
    for member in cluster.members:
        renewed = member.client.keep_alive(lease)
        assert (renewed.ID, renewed.TTL, renewed.header.member_id) == (lease, _LONG_S, member.id)
        reported = member.client.time_to_live(lease, keys=True)
        assert (reported.ID, reported.grantedTTL, sorted(reported.keys)) == (lease, _LONG_S, [b"a", b"b"])
        assert _LONG_S - 60 < reported.TTL <= _LONG_S
        assert reported.header.member_id == member.id
        wait_until("it lists the lease", lambda member=member: lease in member.client.leases())
        assert member.client.keep_alive(12345).TTL == 0, "an unknown lease is not an error (L-21)"
        unknown = member.client.time_to_live(12345)
        assert (unknown.TTL, unknown.grantedTTL) == (-1, 0)


@contextmanager
def _large_puts(cluster: Cluster) -> Iterator[None]:
    """Keep the leader busy with large writes, so that followers learn of commits before it has applied them."""
    stopping = threading.Event()

    def put(number: int) -> None:
        with connect(cluster.leader().endpoint) as channel:
            client = Calls(channel)
            request = rpc_pb2.PutRequest(key=b"large/%d" % number, value=bytes(_LARGE_BYTES))
            while not stopping.is_set():
                outcome(lambda: client.KV.Put(request, timeout=PATIENCE_S))

    with ThreadPoolExecutor() as pool:
        loads = [pool.submit(put, number) for number in range(4)]
        try:
            yield
        finally:
            stopping.set()
        for load in loads:
            load.result()


@pytest.mark.beyond_etcd("etcd 3.5.1 returns TTL 0 for a lease that its leader has not yet applied")
def test_newly_granted_lease_is_known_to_every_member(shared_cluster: Cluster) -> None:
    """L-27, L-24: granted through one follower and immediately renewed elsewhere, while the leader has a backlog."""
    leader, (one, other) = shared_cluster.leader(), shared_cluster.followers()
    with _large_puts(shared_cluster):
        for number in range(45):
            lease = one.client.grant(_LONG_S)
            member = other if number % 3 else leader
            assert _renewed(member, lease) == _LONG_S, member.name
            assert member.client.time_to_live(lease).grantedTTL == _LONG_S, member.name


def test_revoke_through_a_follower_deletes_keys_on_every_member(shared_cluster: Cluster) -> None:
    """L-11, L-12: all keys in one revision, in key order, identically on all members."""
    cluster = shared_cluster
    one, other = cluster.followers()
    lease = cluster.leader().client.grant(_LONG_S)
    keys = [b"leased/%d" % number for number in (3, 1, 2)]
    last = [one.client.put(key, lease=lease).header.revision for key in keys][-1]
    # The leader may not yet have applied what `one` has acknowledged.
    start = last + 1
    with (
        _watching(cluster.leader(), b"leased/", start) as at_leader,
        _watching(one, b"leased/", start) as at_follower,
    ):
        assert other.client.revoke(lease).header.revision == last + 1
        for stream in (at_leader, at_follower):
            assert stream.events_until(last + 1) == [Event(last + 1, key, DELETE) for key in sorted(keys)]
    _wait_gone(cluster, lease)
    cluster.wait_same_hash()


# --- expiry -------------------------------------------------------------------------------------------------


def test_lease_expires_once_on_all_members_unless_it_is_renewed(shared_cluster: Cluster) -> None:
    """L-11, L-14, L-16, L-20, L-24, L-52: its keys are deleted in one revision, and not before the TTL."""
    cluster, ttl_s = shared_cluster, STABLE_MIN_TTL_S
    one, other = cluster.followers()
    with ExitStack() as stack:
        streams = [stack.enter_context(_watching(member, b"expiring/")) for member in cluster.members]
        renewed = one.client.grant(ttl_s)  # granted first, so without renewals it would expire first
        granted_at = time.monotonic()
        lease = one.client.grant(ttl_s)
        last = [other.client.put(b"expiring/%d" % n, lease=lease).header.revision for n in range(3)][-1]

        def has_expired() -> bool:
            assert _renewed(other, renewed) == ttl_s
            return len(streams[0].events()) > 3

        wait_until("the lease that is not renewed expires", has_expired, ttl_s + _SLACK_S)
        assert time.monotonic() - granted_at >= ttl_s, "it expired too early"
        for stream in streams:
            assert stream.events_until(last + 1)[3:] == [Event(last + 1, b"expiring/%d" % n, DELETE) for n in range(3)]
    _wait_gone(cluster, lease)
    # All three members know the lease, but only one revoke may change the store.
    stays_true("nothing more is deleted", lambda: one.client.revision() == last + 1, ELECTION_S)
    one.client.revoke(renewed)  # fails if it has expired
    cluster.wait_same_hash()


# --- leader changes ---------------------------------------------------------------------------------------------------


@pytest.mark.crash
def test_new_leader_resets_ttls_and_expires_leases(failover_cluster: Cluster) -> None:
    """L-50, L-52, L-53: after a transfer, a leader failure and a restart of all members."""
    cluster, ttl_s = failover_cluster, 600
    lease = wait_until("a lease is granted", lambda: cluster.leader().client.grant(ttl_s))

    def remaining_s() -> int:
        return wait_until("the TTL is returned", lambda: cluster.leader().client.time_to_live(lease)).TTL

    for how in ("moved", "killed", "all restarted"):
        # Without a reset, the TTL would afterwards be short by at least this much.
        wait_until("three seconds of the TTL are used", lambda: remaining_s() < ttl_s - 3, 60)
        short = wait_until("a short lease is granted", lambda: cluster.leader().client.grant(2))
        changed_at = time.monotonic()
        _change_leader(cluster, how)
        assert remaining_s() >= ttl_s - 1 - (time.monotonic() - changed_at), how
        _wait_gone(cluster, short)
        cluster.start()
    cluster.wait_same_hash()


def _change_leader(cluster: Cluster, how: str) -> None:
    if how == "killed":
        cluster.leader().kill9()
    elif how == "moved":
        cluster.let_lead(cluster.followers()[0])
    else:
        cluster.kill9(*cluster.members)
        cluster.start()


@pytest.mark.crash
def test_renewal_waits_for_the_next_leader(failover_cluster: Cluster) -> None:
    """L-24: a keepalive that reaches a follower while there is no leader is served by the new one."""
    lease = wait_until("a lease is granted", lambda: failover_cluster.leader().client.grant(_LONG_S))
    leader = failover_cluster.leader()
    one, other = failover_cluster.others(leader)
    with ThreadPoolExecutor() as pool:
        leader.kill9()
        renewals = [pool.submit(member.client.keep_alive, lease) for member in (one, other)]
        assert [renewal.result().TTL for renewal in renewals] == [_LONG_S, _LONG_S]


@pytest.mark.crash
def test_deposed_leader_does_not_expire_a_lease_renewed_elsewhere(failover_cluster: Cluster) -> None:
    """L-52, L-26, L-50: it resumes after its own deadline for the lease has passed."""
    cluster, ttl_s = failover_cluster, 6
    lease = wait_until("a lease is granted", lambda: cluster.leader().client.grant(ttl_s))
    old = cluster.leader()
    old.pause()
    new = cluster.leader()
    stays_true("the new leader renews it", lambda: _renewed(new, lease) == ttl_s, ttl_s + 1)
    old.resume()
    stays_true("it stays alive when the old leader resumes", lambda: _renewed(new, lease) == ttl_s, 2 * ELECTION_S)
    cluster.leader()
    assert _renewed(old, lease) == ttl_s
