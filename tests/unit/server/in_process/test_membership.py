"""Real members that join, are promoted, are removed, need a snapshot, or have lost their data."""

from __future__ import annotations

import asyncio
import math
import shutil
import threading
from collections.abc import Sequence
from functools import partial
from itertools import chain
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.errors import StartError
from raftkv.pb import rpc_pb2
from raftkv.raft.types import EntryType, Message, MessageType
from raftkv.server.cluster import own_removal, promotions
from raftkv.server.consensus.apply_queue import ApplyQueue
from raftkv.server.errors import DataDirectoryMismatch, Forwarded, Removed
from raftkv.server.maintenance.defragment import DefragmentRejected
from raftkv.server.transport import links as links_module
from raftkv.server.transport.snapshot_server import KEEP_LOG_S
from raftkv.state.apply.batch import Kind
from raftkv.state.membership import checks
from raftkv.state.membership.errors import (
    LearnerNotReady,
    MemberNotFound,
    MemberNotLearner,
    NotEnoughStarted,
    PeerURLExists,
    TooManyLearners,
)
from raftkv.state.mvcc.watch.events import EventBatch
from raftkv.state.mvcc.watch.watchers import Watcher
from raftkv.storage.backend.errors import TooManyPinsError
from tests.support.async_waiting import until
from tests.support.patience import PATIENCE_S
from tests.unit.server.in_process.support import InProcessCluster, InProcessMember, MakeCluster

HEARTBEAT = MessageType.HEARTBEAT
SHORT_LOG = "--snapshot-catchup-entries=5"


@pytest.fixture(autouse=True)
def _no_lingering(monkeypatch: pytest.MonkeyPatch) -> None:
    """CL-34 allows a second; nothing here needs it."""
    monkeypatch.setattr(own_removal, "REMOVED_LINGER_S", 0.05)
    monkeypatch.setattr(links_module, "LINGER_S", 0.3)


# --- lagging behind ---------------------------------------------------------------------------------------------------


async def _leave_behind(cluster: InProcessCluster, lagging: InProcessMember) -> None:
    """Write until the entries that it needs next are trimmed on all other members."""
    [other, _] = [each for each in cluster.running if each is not lagging]
    await other.apply(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=7, TTL=600))
    for number in range(30):
        await other.apply(Kind.PUT, rpc_pb2.PutRequest(key=b"k%d" % number, value=b"x" * 5000, lease=7))
    behind = lagging.node.applier.index
    logs = [each.node.log for each in cluster.running if each is not lagging]
    # A member that was slow to start has got a snapshot, after which the leader keeps its log for a while.
    await until(lambda: all(log.first_index() > behind + 1 for log in logs), patience_s=2 * KEEP_LOG_S)
    for each in cluster.members:  # the tests count only later snapshots
        installer, snapshots = each.node.installer, each.node.peer_manager.snapshots
        installer.installed = installer.failed = snapshots.sent = snapshots.failed = 0


async def test_lagging_member_gets_snapshot(make_cluster: MakeCluster) -> None:
    """RF-45."""
    cluster = await make_cluster(SHORT_LOG).start()
    lagging, other = await cluster.followers()
    await other.put(b"before")
    await lagging.stop(kill=True)
    await _leave_behind(cluster, lagging)
    await cluster.restart(lagging)
    installer, leader = lagging.node.installer, await cluster.leader()
    await until(lambda: installer.installed)
    assert await lagging.put(b"after") == 33
    expected = {b"before": b"v", b"k0": b"x" * 5000, b"k29": b"x" * 5000, b"after": b"v"}
    assert {key: lagging.read_local(key) for key in expected} == expected
    assert 7 in lagging.node.lessor
    assert await cluster.converged() == lagging.node.applier.index
    assert (installer.installed, installer.failed, installer.busy) == (1, 0, False)
    assert (leader.node.peer_manager.snapshots.sent, leader.node.peer_manager.snapshots.failed) == (1, 0)
    await lagging.stop(kill=True)
    await cluster.restart(lagging)
    await cluster.converged()
    assert {key: lagging.read_local(key) for key in expected} == expected


class Sink:
    def __init__(self) -> None:
        self.revisions: list[int] = []

    def deliver(self, _watcher: Watcher, batch: EventBatch) -> bool:
        assert len(batch.entries) == 1 + batch.last_revision - batch.first_revision
        self.revisions += range(batch.first_revision, batch.last_revision + 1)
        return True

    def cancelled(self, _watcher: Watcher, compact_revision: int) -> None:
        raise AssertionError(f"cancelled: {compact_revision} is compacted")


async def test_failed_member_does_not_install_snapshot(make_cluster: MakeCluster) -> None:
    """RF-53."""
    cluster = await make_cluster(SHORT_LOG).start()
    lagging, _ = await cluster.followers()
    node = lagging.node
    lagging.partition()
    await _leave_behind(cluster, lagging)
    pin = node.backend.pin()
    lagging.reconnect()
    await until(lambda: node.apply_queue.is_paused, "the install waits for the reader")
    node.lifecycle.fail(OSError("the disk fails"))
    pin.close()
    await until(lambda: not node._swap_lock.locked(), "the install has ended")
    assert node.installer.installed == 0
    assert node.apply_queue.is_paused
    assert node.rawnode.pending_snapshot is not None


async def test_member_serves_during_snapshot_install(make_cluster: MakeCluster) -> None:
    """RF-45, W-54. Reads in progress keep the old store, requests wait for the install, and watchers miss nothing."""
    cluster = await make_cluster(SHORT_LOG).start()
    lagging, other = await cluster.followers()
    backend, installer = lagging.node.backend, lagging.node.installer
    sink = Sink()
    lagging.node.hub.watch(sink, 0, b"k", b"l")
    await lagging.put(b"k", b"old")
    lagging.partition()
    await _leave_behind(cluster, lagging)
    pin, before = backend.pin(), lagging.node.applier.index
    lagging.reconnect()
    await until(lambda: lagging.node.apply_queue.is_paused, "the snapshot is ready to install")
    write = asyncio.ensure_future(lagging.put(b"k", b"through it"))
    await until(lambda: lagging.node.proposals.queued)
    assert (lagging.read_local(b"k"), lagging.node.applier.index, installer.installed) == (b"old", before, 0)
    assert lagging.node.store.get(pin.txn, b"k0") is None
    pin.close()
    revision = await write
    assert installer.installed == 1
    assert await other.get(b"k") == b"through it"
    await until(lambda: sink.revisions[-1] == revision, "the watcher has seen it")
    assert sink.revisions == list(range(2, revision + 1))
    await cluster.converged()


@pytest.mark.parametrize("first", ["defragment", "install"])
async def test_defragmentation_and_snapshot_install_exclude_each_other(make_cluster: MakeCluster, first: str) -> None:
    """MT-30, RF-45."""
    cluster = await make_cluster(SHORT_LOG).start()
    lagging, _ = await cluster.followers()
    node, loop = lagging.node, asyncio.get_running_loop()
    lagging.partition()
    await _leave_behind(cluster, lagging)
    pin = node.backend.pin()
    if first == "install":
        lagging.reconnect()
        await until(lambda: node.apply_queue.is_paused)
        with pytest.raises(DefragmentRejected, match="snapshot is being installed"):
            await node.defragment()
        pin.close()
    else:
        defragmenting = asyncio.ensure_future(node.defragment())
        await until(lambda: node.defragmenter.running)
        lagging.reconnect()
        await until(lambda: node.installer._received is not None)
        loop.call_later(0.1, pin.close)
        await defragmenting
    await until(lambda: node.stopped.done() or node.installer.installed)
    assert not node.stopped.done()
    await lagging.put(b"k")
    await cluster.converged()
    await node.defragment()
    assert await lagging.get(b"k") == b"v"


async def _make_leader(cluster: InProcessCluster, newcomer: InProcessMember) -> None:
    """Transfer leadership to the new member and write, while another member is down."""
    leader = await cluster.leader()
    move = leader.node.leadership.move
    await leader.call(lambda done: move(newcomer.id, leader.node.now(), done, None))
    await until(lambda: newcomer.node.is_leader)
    for number in range(30):
        await newcomer.put(b"k%d" % number)


async def _catch_up(cluster: InProcessCluster, lagging: InProcessMember, newcomer: InProcessMember) -> None:
    joining = await lagging.start()
    assert lagging.node.members.get(newcomer.id) is None
    await joining
    await cluster.converged()
    assert lagging.read_local(b"k29") == b"v"
    assert cluster.member_list(lagging) == cluster.member_list(newcomer)
    assert lagging.node.peer_manager.links.connected_since(newcomer.id) is not None


async def test_member_that_missed_addition_of_leader_gets_snapshot(cluster: InProcessCluster) -> None:
    """Thesis §4.1: it must be able to respond to a leader that it does not know. That leader's log starts at its own
    addition."""
    lagging, _ = await cluster.followers()
    await cluster.converged()
    await lagging.stop(kill=True)
    newcomer = await cluster.add()
    await cluster.restart(newcomer)
    await _make_leader(cluster, newcomer)
    await _catch_up(cluster, lagging, newcomer)
    assert lagging.node.installer.installed == 1


async def test_member_with_uncommitted_addition_of_leader_catches_up_from_log(cluster: InProcessCluster) -> None:
    """Thesis §4.1: the leader can only find where the logs match from its responses."""
    lagging, _ = await cluster.followers()
    known = await cluster.converged()
    inbox: Any = lagging.node.inbox
    deliver = inbox.on_peer_message

    def hide_commits(message: Message) -> None:
        message.commit = min(message.commit, known)
        deliver(message)

    inbox.on_peer_message = hide_commits
    newcomer = await cluster.add()
    await cluster.restart(newcomer)
    await newcomer.put(b"k")
    await until(lambda: lagging.node.rawnode.last_index >= newcomer.node.applier.index)
    await lagging.stop(kill=True)
    await _make_leader(cluster, newcomer)
    await _catch_up(cluster, lagging, newcomer)
    assert lagging.node.installer.installed == 0


def _stall_snapshot_reads(member: InProcessMember) -> None:
    """Make reads of this member's snapshots hang."""
    snapshots: Any = member.node.peer_manager.snapshots
    on_read, silence = snapshots._on_read, SimpleNamespace(reply=lambda _: None, fail=lambda *_: None)
    snapshots._on_read = lambda _call, *read: on_read(silence, *read)


async def test_fetch_from_unresponsive_leader_moves_to_next_leader(make_cluster: MakeCluster) -> None:
    """RF-45."""
    cluster = await make_cluster(SHORT_LOG).start()
    lagging, (leader, other) = (await cluster.followers())[0], (await cluster.leader(), (await cluster.followers())[1])
    lagging.partition()
    await _leave_behind(cluster, lagging)
    _stall_snapshot_reads(leader)
    lagging.reconnect()
    installer = lagging.node.installer
    await until(lambda: len(leader.node.peer_manager.snapshots))
    move = leader.node.leadership.move
    await leader.call(lambda done: move(other.id, leader.node.now(), done, None))
    await until(lambda: installer.installed)
    assert (installer.installed, installer.failed) == (1, 0)
    assert (other.node.peer_manager.snapshots.sent, leader.node.peer_manager.snapshots.sent) == (1, 0)
    await lagging.put(b"k")
    await cluster.converged()


async def test_member_killed_during_fetch_soon_gets_another_snapshot(make_cluster: MakeCluster) -> None:
    """RF-45."""
    cluster = await make_cluster(SHORT_LOG).start()
    lagging, leader = (await cluster.followers())[0], await cluster.leader()
    lagging.partition()
    await _leave_behind(cluster, lagging)
    snapshots: Any = leader.node.peer_manager.snapshots
    _stall_snapshot_reads(leader)
    snapshots._end_when_read = lambda _copy_id, received: None  # a killed member does not close its snapshot
    lagging.reconnect()
    await until(lambda: len(snapshots))
    fetch: Any = lagging.node.installer._fetch_task
    fetch[1].cancel()
    await asyncio.wait((fetch[1],))
    await lagging.stop(kill=True)
    del snapshots._on_read, snapshots._end_when_read
    await cluster.restart(lagging)
    await cluster.converged()
    assert lagging.node.installer.installed == 1


async def test_second_snapshot_follows_if_new_leader_log_does_not_continue_first(make_cluster: MakeCluster) -> None:
    """RF-45."""
    cluster = await make_cluster(SHORT_LOG).start()
    lagging, other = await cluster.followers()
    leader, installer = await cluster.leader(), lagging.node.installer
    lagging.partition()
    await _leave_behind(cluster, lagging)
    pin = lagging.node.backend.pin()
    lagging.reconnect()
    await until(lambda: lagging.node.apply_queue.is_paused, "the snapshot is ready to install")
    move = leader.node.leadership.move
    await leader.call(lambda done: move(other.id, leader.node.now(), done, None))
    for number in range(30):
        await other.put(b"k%d" % number)
    await until(lambda: other.node.peer_manager.snapshots._expected, "another snapshot is offered")
    pin.close()
    await cluster.converged()
    assert installer.installed == 2


async def test_member_catches_up_if_snapshot_acknowledgement_is_lost(make_cluster: MakeCluster) -> None:
    """RF-45."""
    cluster = await make_cluster(SHORT_LOG).start()
    lagging, leader = (await cluster.followers())[0], await cluster.leader()
    lagging.partition()
    await _leave_behind(cluster, lagging)
    peer_manager, snapshots = lagging.node.peer_manager, leader.node.peer_manager.snapshots
    installer: Any = lagging.node.installer
    finish, gate = installer._finish, threading.Event()
    installer._finish = lambda *args: (gate.wait(PATIENCE_S), finish(*args))
    lagging.reconnect()
    await until(
        lambda: snapshots.sent and snapshots._expected, "it is offered another snapshot before it has used the first"
    )
    links: Any = peer_manager.links
    send = links.send

    def drop_acknowledgement(messages: Sequence[Message]) -> None:
        if installer.installed and any(each.type is MessageType.APP_RESP for each in messages):
            del links.send
            links.get(leader.id)._drop_connection()
        else:
            send(messages)

    links.send = drop_acknowledgement
    gate.set()
    await until(lambda: installer.installed)
    await leader.put(b"after")
    await cluster.converged()


class BusyStore:
    """Replaces a backend that cannot take a snapshot now."""

    def __init__(self, store: Any) -> None:
        self.store = store
        self.is_partially_applied = False
        self.rejections = 0

    def begin_snapshot(self) -> None:
        self.rejections += 1
        raise TooManyPinsError("too many snapshots are already pinned")


async def test_busy_leader_is_asked_for_snapshot_again(make_cluster: MakeCluster) -> None:
    """RF-45. It may have no pin left, and repeats its offer only after half a minute."""
    cluster = await make_cluster(SHORT_LOG).start()
    lagging, leader = (await cluster.followers())[0], await cluster.leader()
    lagging.partition()
    await _leave_behind(cluster, lagging)
    snapshots: Any = leader.node.peer_manager.snapshots
    busy = BusyStore(snapshots._backend)
    snapshots._backend = busy
    lagging.reconnect()
    await until(lambda: busy.rejections)
    snapshots._backend = busy.store
    await cluster.converged()
    assert lagging.node.installer.installed == 1


async def test_snapshot_may_contain_entries_of_unknown_term(make_cluster: MakeCluster) -> None:
    """RF-45. The old leader is already a follower when its snapshot is fetched."""
    cluster = await make_cluster(SHORT_LOG).start()
    lagging, other = await cluster.followers()
    leader = await cluster.leader()
    lagging.partition()
    await _leave_behind(cluster, lagging)
    snapshots: Any = leader.node.peer_manager.snapshots
    busy = BusyStore(snapshots._backend)
    snapshots._backend = busy
    lagging.reconnect()
    await until(lambda: busy.rejections)
    inbox: Any = lagging.node.inbox
    deliver = inbox.on_peer_message
    inbox.on_peer_message = lambda _lost: None
    move = leader.node.leadership.move
    await leader.call(lambda done: move(other.id, leader.node.now(), done, None))
    await other.put(b"later")
    await until(lambda: leader.read_local(b"later"))
    snapshots._backend = busy.store
    await until(lambda: lagging.node.stopped.done() or lagging.node.installer.installed)
    assert not lagging.node.stopped.done()
    inbox.on_peer_message = deliver
    await cluster.converged()


# --- joining ----------------------------------------------------------------------------------------------------------


async def test_new_voter_starts_empty_and_gets_snapshot(cluster: InProcessCluster) -> None:
    """F-72, CL-01, CL-53, RF-65, CL-04."""
    await cluster.members[0].put(b"k")
    newcomer = await cluster.add()
    assert [each.name for each in cluster.member_list(await cluster.leader())].count("") == 1
    await cluster.restart(newcomer)
    assert await newcomer.get(b"k") == b"v"
    await newcomer.put(b"k2")
    await cluster.converged()
    assert all(cluster.member_list(member) == cluster.member_list(newcomer) for member in cluster.members)
    assert len(newcomer.node.applier.conf_state.voters) == 4
    assert newcomer.node.installer.installed == 1
    await newcomer.stop(kill=True)
    await cluster.restart(newcomer)
    assert len(newcomer.node.applier.conf_state.voters) == 4
    assert newcomer.node.installer.installed == 0, "it has its own log by now"


async def test_joining_member_serves_as_soon_as_it_has_snapshot(cluster: InProcessCluster) -> None:
    """G-03. Its publish entry may be part of the snapshot, and then has no result."""
    newcomer = await cluster.add()
    began = asyncio.get_running_loop().time()
    await cluster.restart(newcomer)
    assert asyncio.get_running_loop().time() - began < newcomer.node.config.request_timeout_s


async def test_single_node_cluster_grows_to_three(make_cluster: MakeCluster) -> None:
    """CL-26."""
    cluster = await make_cluster(size=1).start()
    [first] = cluster.members
    await first.put(b"k")
    second = await cluster.add()
    write = asyncio.ensure_future(first.put(b"waits for the second"))
    await until(lambda: first.node.rawnode.last_index > first.node.applier.index)
    assert not write.done()
    await cluster.restart(second)
    await write
    third = await cluster.add()
    await cluster.restart(third)
    for number, member in enumerate((first, second, third)):
        await member.put(b"k", b"%d" % number)
    await cluster.converged()
    assert {len(each.node.applier.conf_state.voters) for each in cluster.members} == {3}
    await first.stop(kill=True)
    assert await (await cluster.leader()).put(b"without the first") > 0


async def test_promotion_waits_for_starting_learner(cluster: InProcessCluster) -> None:
    """CL-42."""
    leader, (follower, _) = await cluster.leader(), await cluster.followers()
    learner = await cluster.add(is_learner=True)
    [record] = [each for each in cluster.member_list(leader) if each.is_learner]
    promotion = asyncio.ensure_future(cluster.promote(record.id, follower))
    await until(lambda: leader.node.promotions._waiting)
    assert not promotion.done()
    await asyncio.gather(cluster.restart(learner), promotion)
    await until(lambda: not learner.node.is_learner)
    assert leader.node.promotions.promoted == 1
    assert not leader.node.promotions.failed


async def test_learner_is_promoted_automatically(make_cluster: MakeCluster) -> None:
    cluster = await make_cluster("--learner-auto-promote").start()
    learner = await cluster.add(is_learner=True)
    await cluster.restart(learner)
    await until(lambda: not learner.node.is_learner)
    await learner.put(b"k")


async def test_sole_voter_with_learner_serves_no_stale_read(make_cluster: MakeCluster) -> None:
    """RF-30. A learner may apply an entry first, and respond to the client that wrote it."""
    cluster = await make_cluster(size=1).start()
    [voter] = cluster.members
    learner = await cluster.restart(await cluster.add(is_learner=True))
    await voter.put(b"k", b"old")
    await cluster.converged()
    voter.node.apply_queue.pause()  # as while it is defragmented
    await learner.put(b"k", b"new")
    reading = asyncio.create_task(voter.get(b"k"))
    await asyncio.sleep(0.05)
    voter.node.apply_queue.resume()
    assert await reading == b"new"


async def test_learner_is_promoted_when_caught_up(cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """CL-41, CL-42, CL-44, RF-63."""
    leader, (follower, _) = await cluster.leader(), await cluster.followers()
    learner = await cluster.add(is_learner=True)
    [record] = [each for each in cluster.member_list(leader) if each.is_learner]
    with monkeypatch.context() as patch:  # the leader waits 0.2 s, and its rejection has the rest of the client's time
        patch.setattr(promotions, "WAIT_SHARE", 0.2 / PATIENCE_S)
        for each in (leader, follower):
            patch.setattr(each.node.leader_calls, "_timeout_s", 3 * PATIENCE_S)
        with pytest.raises(LearnerNotReady):
            await cluster.promote(record.id, leader)
        with pytest.raises(Forwarded, match="can only promote a learner member which is in sync with leader"):
            await cluster.promote(record.id, follower)
    await cluster.restart(learner)
    assert (learner.id, learner.node.is_learner) == (record.id, True)
    await cluster.converged()  # so the leader knows, or will with the next response
    await until(lambda: leader.node.raft_status().progress[learner.id].match == leader.node.applier.index)
    await cluster.promote(learner.id, follower)
    await until(lambda: not learner.node.is_learner)
    assert learner.id in learner.node.applier.conf_state.voters
    assert learner.node.applier.conf_state.learners == ()
    with pytest.raises(MemberNotLearner):
        await cluster.promote(learner.id, leader)
    with pytest.raises(MemberNotFound):
        await cluster.promote(1, leader)
    await cluster.converged()


@pytest.mark.parametrize("change", ["promoted", "removed"])
async def test_follower_that_lags_does_not_count_a_former_learner(cluster: InProcessCluster, change: str) -> None:
    """CL-22, CL-23. A client whose change is acknowledged may send the next one to any member."""
    leader, (follower, _) = await cluster.leader(), await cluster.followers()
    learner = await cluster.restart(await cluster.add(is_learner=True))
    url = "http://127.0.0.1:1"
    with pytest.raises(TooManyLearners):
        await follower.call(partial(_add_learner, follower, [url]))

    follower.stall_apply()
    await (cluster.promote(learner.id, leader) if change == "promoted" else cluster.remove(learner))

    def add_then_catch_up(done: Any) -> None:
        _add_learner(follower, [url], done)
        follower.resume_apply()

    await follower.call(add_then_catch_up)
    assert [each.peer_urls for each in cluster.member_list(follower) if each.is_learner] == [(url,)]


async def test_concurrent_membership_changes_are_serialized(make_cluster: MakeCluster) -> None:
    """CL-51, RF-60. None is lost as an empty entry."""
    cluster = await make_cluster("--max-learners=9").start()
    urls = [f"http://127.0.0.1:{port}" for port in range(1, 7)]

    def add(member: InProcessMember, peer_urls: list[str]) -> Any:
        return member.call(lambda done: member.node.reconfiguration.add(peer_urls, True, done, None))

    await asyncio.gather(*(add(member, [url]) for member, url in zip(cluster.members * 2, urls, strict=True)))
    await cluster.converged()
    for member in cluster.members:
        assert sorted(each.peer_urls[0] for each in cluster.member_list(member) if each.is_learner) == urls
    with pytest.raises(PeerURLExists):
        await add(cluster.members[0], [*urls[:1], "http://127.0.0.1:7"])


@pytest.mark.parametrize("through", ["the leader", "a follower"])
async def test_next_change_is_proposed_without_waiting_for_tick(make_cluster: MakeCluster, through: str) -> None:
    """CL-51."""
    cluster = await make_cluster("--max-learners=9").start()
    leader, (follower, _) = await cluster.leader(), await cluster.followers()
    for member in cluster.members:
        _ignore_ticks(member)
    via_member = leader if through == "the leader" else follower
    adds = []
    for port in range(1, 5):
        urls = [f"http://127.0.0.1:{port}"]
        adds.append(via_member.call(partial(_add_learner, via_member, urls)))
    await asyncio.gather(*adds)
    await cluster.converged()
    assert sum(each.is_learner for each in cluster.member_list(leader)) == 4


def _add_learner(member: InProcessMember, urls: list[str], done: Any) -> None:
    member.node.reconfiguration.add(urls, True, done, None)


def _ignore_ticks(member: InProcessMember) -> None:
    """Keep this member's ticks from proposing membership changes."""
    node = member.node
    node._ticked._listeners.remove(node.reconfiguration.propose_next)


# --- removal ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("who", ["follower", "leader"])
async def test_removed_member_stops_and_others_continue(cluster: InProcessCluster, who: str) -> None:
    """CL-34, CL-35, RF-64, CL-06."""
    removed = (await cluster.followers())[0] if who == "follower" else await cluster.leader()
    via = next(each for each in cluster.members if each is not removed)
    await cluster.remove(removed, via)
    assert isinstance(await cluster.stop_reason(removed), Removed)
    for member in cluster.running:
        await member.put(b"k", member.name.encode())
    leader = await cluster.leader()
    assert leader.node.members.removed == [removed.id]
    assert len(leader.node.applier.conf_state.voters) == 2
    await until(lambda: leader.node.peer_manager.links.get(removed.id) is None)
    assert removed.node.backend.read() is not None
    with pytest.raises(MemberNotFound):
        await cluster.remove(removed)


@pytest.mark.parametrize("via_member", ["the leader", "a follower"])
async def test_leaders_are_removed_until_one_member_is_left(make_cluster: MakeCluster, via_member: str) -> None:
    """CL-35."""
    cluster = await make_cluster(size=5).start()
    for left in range(4, 0, -1):
        removed = await cluster.leader()
        others = await cluster.followers()
        await cluster.remove(removed, removed if via_member == "the leader" else others[0])
        assert isinstance(await cluster.stop_reason(removed), Removed)
        assert len(cluster.running) == left
    [last] = cluster.running
    await last.put(b"k")
    assert last.node.applier.conf_state.voters == (last.id,)


@pytest.mark.parametrize("via_member", ["the leader", "a follower"])
async def test_writes_continue_while_leader_is_removed(make_cluster: MakeCluster, via_member: str) -> None:
    """CL-35."""
    cluster = await make_cluster(size=4).start()
    leader, others = await cluster.leader(), await cluster.followers()
    removal = asyncio.ensure_future(cluster.remove(leader, leader if via_member == "the leader" else others[0]))

    async def write(member: InProcessMember) -> None:
        while not removal.done():
            await member.put(b"k")
        await member.put(b"k")

    await asyncio.gather(removal, *(write(each) for each in others for _ in range(4)))


async def test_leader_transfers_leadership_before_held_removal(make_cluster: MakeCluster) -> None:
    """CL-35."""
    cluster = await make_cluster(size=4).start()
    leader, others = await cluster.leader(), await cluster.followers()
    leader.stall_apply()
    adding = asyncio.ensure_future(cluster.add(is_learner=True))
    await until(lambda: not leader.node.rawnode.can_change_conf, "the first change is in the log")
    removal = asyncio.ensure_future(cluster.remove(leader, others[0]))
    await until(lambda: leader.node.reconfiguration._forwarded, "the second one waits")
    term = leader.node.rawnode.term
    leader.resume_apply()
    await asyncio.gather(adding, removal)
    assert leader.node.reconfiguration._transfer_term == term


@pytest.mark.parametrize("is_learner", [False, True])
async def test_last_member_reads_what_the_removed_one_acknowledged(make_cluster: MakeCluster, is_learner: bool) -> None:
    """The other member applies a put that follows its own removal, while the leader has applied only the removal."""
    cluster = await make_cluster("--election-timeout=1000", size=1 if is_learner else 2).start()
    leader = await cluster.leader()
    if is_learner:
        await cluster.restart(await cluster.add(is_learner=True))
    [leaving], node = await cluster.followers(), leader.node
    await leader.put(b"k", b"old")
    leader.stall_apply()
    leaving.stall_apply()
    node.apply_queue.end_batch_at = removal_index = node.rawnode.last_index + 1
    removal = asyncio.ensure_future(cluster.remove(leaving, leader))
    await until(lambda: node.rawnode.committed >= removal_index, "the removal is committed")
    put = asyncio.ensure_future(leaving.put(b"k", b"new"))
    await until(lambda: removal_index < node.rawnode.last_index == leaving.node.rawnode.committed, "the put too")
    leaving.resume_apply()
    await put
    while node.has_peers:
        ApplyQueue.apply_next(node.apply_queue)
        await asyncio.sleep(0)
    reads = []
    node.linearizable(lambda _context, error: reads.append(error or leader.read_local(b"k")), None)
    leader.resume_apply()
    assert await until(lambda: reads, "the read is served") == [b"new"]
    await removal


@pytest.mark.parametrize("arrivals", [(0, 0, 0), (1, 1, 1), (0, 1, 2), (1, 2, 2)])
async def test_concurrent_additions_keep_the_quorum(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch, arrivals: tuple[int, ...]
) -> None:
    """CL-24. `arrivals`: the member that gets each request; 0 is the leader."""
    monkeypatch.setattr(checks, "STEADY_S", 0.0)
    cluster = await make_cluster("--strict-reconfig-check", "--election-timeout=1000").start()
    members = [await cluster.leader(), *await cluster.followers()]
    await until(lambda: all(each.started for via in members for each in via.node.members), "all have started")
    await until(lambda: all(link.up for via in members for link in via.node.peer_manager.links), "all are connected")

    additions = (cluster.add(via=members[at]) for at in arrivals)
    results = await asyncio.gather(*additions, return_exceptions=True)
    assert [type(each) for each in results if isinstance(each, Exception)] == [NotEnoughStarted]
    await members[1].put(b"k")
    await cluster.converged()
    assert len(cluster.member_list(members[0])) == 5


async def test_removed_leader_runs_until_peer_knows_of_removal(make_cluster: MakeCluster) -> None:
    """CL-34. Its last messages are lost, so it informs the peer when that requests its vote. Only then does its client
    get the response."""
    cluster = await make_cluster(size=2).start()
    leader, [other] = await cluster.leader(), await cluster.followers()
    links = leader.node.peer_manager.links
    send = links.send
    removal_index = math.inf

    def drop_commit_updates(messages: Sequence[Message]) -> None:
        nonlocal removal_index
        for entry in chain.from_iterable(each.entries for each in messages):
            if entry.type is EntryType.CONF_CHANGE:
                removal_index = entry.index
        is_removed = leader.node.committed >= removal_index
        send([each for each in messages if not is_removed or each.type not in (MessageType.APP, HEARTBEAT)])

    links.send = drop_commit_updates
    leadership: Any = leader.node.leadership
    leadership.start_transfer = lambda _reason: None  # as if the other one could not lead yet
    removal = asyncio.create_task(cluster.remove(leader))
    await until(lambda: leader.node.members.was_removed(leader.id))
    await asyncio.sleep(0.05)
    assert not removal.done()
    assert not other.node.members.was_removed(leader.id)
    await removal
    assert other.node.members.was_removed(leader.id)
    await until(lambda: other.node.is_leader, "the other one leads")
    await other.put(b"k")
    assert isinstance(await cluster.stop_reason(leader), Removed)


async def test_member_removed_while_down_stops_on_restart(cluster: InProcessCluster) -> None:
    """CL-34, RF-64. It no longer gets the entry, so it learns from the rejection by its peers."""
    removed, other = await cluster.followers()
    await removed.stop(kill=True)
    await cluster.remove(removed, other)
    joining = await removed.start()
    with pytest.raises(Removed, match="raftkv member add"):
        await joining
    assert isinstance(await cluster.stop_reason(removed), Removed)


# --- lost data --------------------------------------------------------------------------------------------------------


async def test_member_without_its_data_exits_if_it_may_not_replace_itself(cluster: InProcessCluster) -> None:
    """RF-72, F-71, F-72."""
    victim, other = await cluster.followers()
    victim_id, term = victim.id, other.node.raft_status().term
    await victim.stop(kill=True)
    shutil.rmtree(victim.directory)
    with pytest.raises(StartError, match="already been bootstrapped") as no:
        await victim.start("--initial-cluster-state=existing", "--replace-lost-member=false")
    assert f"raftkv member remove {victim_id:x}; raftkv member add {victim.name}" in no.value.hint
    assert victim.url in no.value.hint
    assert not victim.directory.exists()
    await other.put(b"k")
    assert other.node.raft_status().term == term


async def test_member_without_its_data_is_detected_even_if_started_alone(cluster: InProcessCluster) -> None:
    """RF-72. It neither votes nor acknowledges, although with one peer it would form a quorum."""
    victim, other = await cluster.followers()
    third = next(each for each in cluster.members if each not in (victim, other))
    await other.put(b"acknowledged")
    await cluster.converged()
    for each in cluster.members:
        await each.stop(kill=True)
    shutil.rmtree(victim.directory)
    first = await victim.start()
    second = await other.start()
    with pytest.raises(DataDirectoryMismatch, match=f"raftkv member remove {victim.id:x}"):
        await first
    assert not other.node.leader_id
    await victim.stop(kill=True)
    await cluster.restart(third)
    await second
    assert other.read_local(b"acknowledged") == b"v"
