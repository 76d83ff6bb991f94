"""Members compare their stored data, which finds what was wrong before it got its checksum (AL-11 to AL-13)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any

import pytest

from raftkv.api.errors import not_executed
from raftkv.pb import auth_pb2, rpc_pb2
from raftkv.server.bootstrap.data_dir import boot
from raftkv.server.conditions import Condition
from raftkv.server.errors import Corrupt, Diverged, Stopped
from raftkv.server.integrity import content_checks, content_hashes
from raftkv.server.node import Node
from raftkv.server.repair.survey import verify_peer
from raftkv.state.apply import content_hash
from raftkv.state.apply.batch import Kind
from raftkv.state.mvcc import hashkv
from raftkv.storage.backend.schema import REVISION_BYTES, pack_lease, pack_lease_id, pack_u64
from tests.support.async_waiting import until
from tests.support.probes import probe
from tests.unit.server.in_process import support
from tests.unit.server.in_process.support import Api, InProcessCluster, InProcessMember, MakeCluster

KEY, VALUE = b"balance", b"1000 coins"
RANGE, WATCH = "etcdserverpb.KV/Range", "etcdserverpb.Watch/Watch"
WATCH_K = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=KEY))
OFTEN = "--corrupt-check-time=50ms"
INITIAL = "--feature-gates=InitialCorruptCheck=true"


@pytest.fixture(autouse=True)
def _no_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(content_hashes, "PAUSE_S", 0.0)


def put(node: Node, table: str, key: bytes, value: bytes) -> None:
    """Write a record with a valid checksum, as a bug would."""
    getattr(node.backend.tables, table).put(node.backend.begin_write(), key, value)


def change_value(node: Node) -> None:
    record = node.backend.tables.current.get(node.backend.read(), KEY)
    assert record is not None
    event = node.backend.tables.events.get(node.backend.read(), record[:REVISION_BYTES])
    assert event is not None
    node.backend.tables.events.delete(node.backend.begin_write(), record[:REVISION_BYTES])
    put(node, "events", record[:REVISION_BYTES], event.replace(VALUE, b"9000 coins"))


CHANGES: dict[str, Callable[[Node], object]] = {
    "value": change_value,
    "key": lambda node: node.backend.tables.current.delete(node.backend.begin_write(), KEY),
    "lease": lambda node: put(node, "leases", pack_lease_id(7), pack_lease(60, 0)),
    "user": lambda node: put(node, "auth_users", b"eve", auth_pb2.User(name=b"eve").SerializeToString()),
    "role": lambda node: put(node, "auth_roles", b"all", auth_pb2.Role(name=b"all").SerializeToString()),
    "member": lambda node: put(node, "members_removed", pack_u64(7), b""),
}


def hash_now(node: Node) -> int:
    steps = content_hash.hash_content(node.backend, node.store)
    try:
        while True:
            next(steps)
    except StopIteration as end:
        return int(end.value)


async def with_key(cluster: InProcessCluster) -> InProcessCluster:
    await cluster.start()
    await (await cluster.leader()).put(KEY, VALUE)
    await cluster.converged()
    return cluster


async def assert_repaired_without_alarm(cluster: InProcessCluster, wrong: InProcessMember) -> None:
    reason = await cluster.stop_reason(wrong)
    assert isinstance(reason, Corrupt)
    assert f"data of this member ({wrong.id:x}) differs" in str(reason)
    await wrong.stop(kill=True)
    await (await cluster.leader()).put(b"accepted")
    assert [each.node.alarms.active() for each in cluster.running] == [[], []]


async def test_hash_covers_every_kind_of_content(make_cluster: MakeCluster) -> None:
    [member] = (await with_key(make_cluster(size=1))).members
    hashes = {hash_now(member.node)}
    for name, change in CHANGES.items():
        change(member.node)
        assert hash_now(member.node) not in hashes, name
        hashes.add(hash_now(member.node))


async def test_hash_is_that_of_its_first_step(make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(content_hash, "RECORDS_PER_STEP", 1)
    monkeypatch.setattr(hashkv, "EVENTS_PER_STEP", 1)
    [member] = (await make_cluster(size=1).start()).members
    keys = [b"a", b"b" * 1000, b"b" * 1001, b"c", b"d"]
    for key in keys:
        await member.put(key)
    await member.apply(Kind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"c"))
    expected, steps = hash_now(member.node), content_hash.hash_content(member.node.backend, member.node.store)
    for number in range(100):
        try:
            assert next(steps) == bool(member.node.backend.pin_count)
        except StopIteration as end:
            found = end.value
            break
        await member.put(keys[number % 5], b"later")
        await member.put(b"new%d" % (number % 2))
        await member.apply(Kind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=keys[(number + 2) % 5]))
        await member.apply(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=number + 1, TTL=600))
    assert found == expected


@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_periodic_check_finds_a_wrong_value(make_cluster: MakeCluster, role: str) -> None:
    cluster = await with_key(make_cluster(OFTEN))
    wrong = await cluster.leader() if role == "leader" else (await cluster.followers())[0]
    change_value(wrong.node)
    await assert_repaired_without_alarm(cluster, wrong)


async def test_outvoted_member_rejects_calls_until_it_is_cleared(make_cluster: MakeCluster) -> None:
    """The majority turns out to be corrupt, so this member has the only true value."""
    cluster = await with_key(make_cluster())
    member, get = await cluster.leader(), rpc_pb2.RangeRequest(key=KEY, serializable=True)
    api, verified = Api(member), asyncio.Event()
    watch = api.call(WATCH, WATCH_K)

    async def verify_store() -> None:
        await verified.wait()
        raise Stopped

    for each in await cluster.followers():
        change_value(each.node)
        divergence: Any = each.node.divergence
        divergence._verify_store = verify_store
    member.node.content_checks.check_within(0.0)
    await until(lambda: member.node.backend.reject_pins, "it is outvoted")
    rejected = [api.call(RANGE, get), api.call(WATCH, WATCH_K)]
    assert [each.failure for each in rejected] == [not_executed(Condition.OUTVOTED.value)] * 2
    assert watch.failure is not None
    statuses: list[int] = []
    probe(member.node, "/readyz", statuses.append)
    assert (await until(lambda: statuses), member.node.inbox.probed().can_lead) == ([503], False)

    for each in await cluster.followers():
        each.node.lifecycle.end(Corrupt("a checksum fails"))
    verified.set()
    await until(lambda: not member.node.backend.reject_pins, "it is cleared")
    assert rpc_pb2.RangeResponse.FromString(api.call(RANGE, get).replies[0]).kvs[0].value == VALUE


async def test_conversion_schedules_a_check(make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """A value that was wrong before has a valid checksum afterwards."""
    cluster = await with_key(make_cluster())
    wrong = (await cluster.followers())[0]
    monkeypatch.setattr(content_checks, "SOON_S", 0.5)
    change_value(wrong.node)
    wrong.node.content_checks.on_converted()
    await assert_repaired_without_alarm(cluster, wrong)


async def begin_slow_check(cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch) -> asyncio.Event:
    """The leader has its hash, and gives up on the followers. Theirs continue when the event is set."""
    leader, followers, goes_on = await cluster.leader(), await cluster.followers(), asyncio.Event()
    begun = []

    def hash_content(backend, store):
        steps = content_hash.hash_content(backend, store)
        yield next(steps)
        begun.append(store)
        while store is not leader.node.store and not goes_on.is_set():
            yield False
        return (yield from steps)

    monkeypatch.setattr(content_hashes, "hash_content", hash_content)
    checks = leader.node.content_checks
    checks._timeout_s = 0.0
    checks.check_within(0.0)
    await until(lambda: len(begun) == 1 + len(followers) and not checks._is_busy, "the leader has given up")
    assert checks.checked == 0
    return goes_on


async def compact_all(cluster: InProcessCluster) -> None:
    leader = await cluster.leader()
    await leader.apply(Kind.COMPACT, rpc_pb2.CompactionRequest(revision=await leader.put(KEY, b"newer")))
    await cluster.converged()


async def test_a_slow_check_outlasts_a_compaction(make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = await with_key(make_cluster())
    nodes = [each.node for each in cluster.members]
    goes_on = await begin_slow_check(cluster, monkeypatch)
    await compact_all(cluster)
    leader = (await cluster.leader()).node
    await until(lambda: not leader.store.compaction.pending and leader.content_checks.overdue_s > 0)
    goes_on.set()
    await until(lambda: all(each.content_checks.checked for each in nodes), "all have a result")
    assert {(each.content_checks.differed, each.content_checks.overdue_s) for each in nodes} == {(0, 0)}
    await until(lambda: not any(each.store.compaction.pending for each in nodes), "the revisions are deleted")


@pytest.mark.parametrize("cause", ["physical", "space"])
async def test_a_compaction_that_cannot_wait_ends_the_check(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch, cause: str
) -> None:
    cluster = await with_key(make_cluster())
    await begin_slow_check(cluster, monkeypatch)
    node = (await cluster.followers())[0].node
    await compact_all(cluster)
    if cause == "physical":
        node.compactor.when_finished(lambda: None)
    else:
        monkeypatch.setattr(type(node.quota), "has_enough_headroom", False)
    await until(lambda: not node.store.compaction.pending, "the revisions are deleted")
    assert not node.content_checks._content.is_hashing
    assert node.content_checks.checked == 0


async def test_a_single_member_owes_no_check(make_cluster: MakeCluster) -> None:
    [member] = (await with_key(make_cluster(OFTEN, size=1))).members
    checks = member.node.content_checks
    checks.on_tick(member.node.loop.time() + 1)
    assert checks.overdue_s == 0


@pytest.mark.slow
async def test_no_false_alarm_under_load(make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """Writes and leases change between the steps, compactions are slow, and one member lags and needs a snapshot."""
    monkeypatch.setattr(content_hash, "RECORDS_PER_STEP", 3)
    monkeypatch.setattr(hashkv, "EVENTS_PER_STEP", 3)
    flags = ("--feature-gates=CompactHashCheck=true", "--compact-hash-check-time=20ms", "--compaction-batch-limit=1")
    cluster = await make_cluster(OFTEN, *flags, "--snapshot-catchup-entries=5").start()
    leader, (lagging, _) = await cluster.leader(), await cluster.followers()
    rounds = 0

    async def write_until_checked(members: list[InProcessMember]) -> None:
        nonlocal rounds
        goals = [(each.node.content_checks, each.node.content_checks.checked + 3) for each in members]
        while any(checks.checked < goal for checks, goal in goals):
            rounds += 1
            grant = leader.apply(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=rounds, TTL=600))
            revision, *_ = await asyncio.gather(leader.put(b"k%d" % (rounds % 7)), leader.put(b"other"), grant)
            await leader.apply(Kind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"k%d" % (rounds % 5)))
            if rounds % 20 == 0:
                await leader.apply(Kind.COMPACT, rpc_pb2.CompactionRequest(revision=revision))

    await write_until_checked(cluster.members)
    await lagging.stop()
    await write_until_checked(cluster.running)
    await cluster.restart(lagging)
    await write_until_checked(cluster.members)
    assert [each.node.content_checks.differed for each in cluster.running] == [0, 0, 0]


async def test_compaction_hash_check_finds_a_wrong_value(make_cluster: MakeCluster) -> None:
    flags = ("--experimental-compact-hash-check-enabled", "--experimental-compact-hash-check-time=20ms")
    cluster = await with_key(make_cluster(*flags))
    leader, (wrong, _) = await cluster.leader(), await cluster.followers()
    change_value(wrong.node)
    await leader.apply(Kind.COMPACT, rpc_pb2.CompactionRequest(revision=await leader.put(b"other")))
    await assert_repaired_without_alarm(cluster, wrong)


async def restart_wrong(cluster: InProcessCluster) -> InProcessMember:
    wrong = (await cluster.followers())[0]
    change_value(wrong.node)
    await wrong.stop()
    return wrong


async def test_initial_check_ends_the_start_of_a_wrong_member(make_cluster: MakeCluster) -> None:
    cluster = await with_key(make_cluster(INITIAL))
    assert all(each.node.content_checks.checked for each in cluster.members)
    wrong = await restart_wrong(cluster)
    with pytest.raises(Corrupt):
        await cluster.restart(wrong)
    await assert_repaired_without_alarm(cluster, wrong)


@pytest.mark.parametrize("is_wrong", [True, False])
async def test_converted_store_is_compared_before_it_is_served(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch, is_wrong: bool
) -> None:
    cluster = await with_key(make_cluster())
    member = (await cluster.followers())[0]
    if is_wrong:
        change_value(member.node)
    await member.stop()
    monkeypatch.setattr(support, "boot", lambda *given: boot(*given)._replace(is_converted=True))
    with pytest.raises(Corrupt) if is_wrong else nullcontext():
        await cluster.restart(member)
    assert member.node.content_checks.checked


async def test_initial_check_without_a_majority_stops_the_member(make_cluster: MakeCluster) -> None:
    cluster = await with_key(make_cluster(INITIAL, size=2))
    with pytest.raises(Diverged, match="no majority shows which is right"):
        await cluster.restart(await restart_wrong(cluster))


async def test_initial_check_skips_peers_without_a_hash(make_cluster: MakeCluster) -> None:
    cluster = await with_key(make_cluster())
    member = (await cluster.followers())[0]
    await member.stop()
    for each in cluster.running:
        service = each.node.peer_service
        service._requests = service._requests._replace(hash_content=lambda _request: None)
    await cluster.restart(member, INITIAL)
    assert member.node.content_checks.checked == 0


async def test_peer_verifies_its_store_for_a_repair_without_holding_a_vote(make_cluster: MakeCluster) -> None:
    cluster = await with_key(make_cluster("--scrub-interval=0"))
    asking, peer = cluster.members[0].node.peer_manager, cluster.members[1].node
    url = asking.links.get(peer.member_id).url
    assert await verify_peer(asking.identity, peer.member_id, url, peer.applier.index, None) == ""
    assert (peer.scrubber.passes, peer.divergence.deciding, peer.divergence.won) == (1, None, None)
