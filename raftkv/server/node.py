"""One member of the cluster: makes its parts, connects them, and drives them with a clock tick.

Clients' requests enter through `propose` and `linearizable`. All state belongs to the event loop. Each part receives
the objects that it uses, never the node. Knows nothing of gRPC: results are passed to callbacks.
"""

from __future__ import annotations

import asyncio
import random
import secrets
from typing import TYPE_CHECKING, Any, Final

from raftkv.backend import BackendError
from raftkv.lease import min_ttl_s
from raftkv.metrics import new_histogram
from raftkv.mvcc import times
from raftkv.mvcc.watch import WatchHub
from raftkv.pb import peer_pb2
from raftkv.raft import Config as RaftConfig
from raftkv.raft import RawNode
from raftkv.server.cluster.cluster_version import ClusterVersion
from raftkv.server.cluster.first_election import FirstElection
from raftkv.server.cluster.leader_calls import LeaderCalls
from raftkv.server.cluster.leader_changes import LeaderChanges
from raftkv.server.cluster.leadership import Leadership
from raftkv.server.cluster.peering import Peering
from raftkv.server.cluster.promotions import Promotions
from raftkv.server.cluster.publish import Publisher
from raftkv.server.cluster.reconfiguration import Reconfiguration
from raftkv.server.consensus.applying import Applying
from raftkv.server.consensus.proposals import MAX_ENTRY_BYTES, Proposals
from raftkv.server.consensus.reads import Reads
from raftkv.server.consensus.ready_loop import ReadyLoop
from raftkv.server.consensus.time_marks import TimeMarks
from raftkv.server.consensus.timeout_errors import TimeoutErrors
from raftkv.server.counters import Counters
from raftkv.server.durations import Durations
from raftkv.server.errors import RequestTimedOut, Stopped, TooManyRequests
from raftkv.server.lifecycle import Lifecycle
from raftkv.server.scheduler import Scheduler
from raftkv.server.security.authenticator import Authenticator
from raftkv.server.slow_requests import SlowRequests
from raftkv.server.startup.force_new_cluster import settle_flag
from raftkv.server.upkeep.autocompact import AutoCompactor, make_plan
from raftkv.server.upkeep.checkpoints import Checkpoints
from raftkv.server.upkeep.compactor import Compactor
from raftkv.server.upkeep.converter import Converter
from raftkv.server.upkeep.defragment import Defragmenter
from raftkv.server.upkeep.free_memory import FreeMemory
from raftkv.server.upkeep.full_members import FullMembers
from raftkv.server.upkeep.lease_keeper import LeaseKeeper
from raftkv.server.upkeep.list_budget import ListBudget
from raftkv.server.upkeep.loop_lag import LoopLag
from raftkv.server.upkeep.quota import Quota
from raftkv.server.upkeep.space_watch import SpaceWatch
from raftkv.server.upkeep.watch_catchup import WatchCatchUp
from raftkv.wal import WalError

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.apply import Batch
    from raftkv.config import Config
    from raftkv.raft import Status as RaftStatus
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.callbacks import Finish, Read
    from raftkv.server.cluster.leader_calls import Status
    from raftkv.server.security.authenticator import SignedTokens
    from raftkv.server.startup.bootstrap import Booted
    from raftkv.server.upkeep.defragment import Pausable
    from raftkv.wal import FlushResult

MAX_PROGRESS_JITTER: Final = 0.1
"""Spreads the progress notifications of many watchers over time."""
MAX_UNCOMMITTED_BYTES: Final = 128 << 20
"""Proposals that no quorum has yet: a leader without one takes no more than this before it steps down."""
MAX_UNAPPLIED_BYTES: Final = 1 << 30
"""Proposals that the leader has not applied yet. Every member keeps them in memory. A delete of very many keys holds up
all that follows, and clients whose writes time out meanwhile send them again."""
MAX_INFLIGHT_BYTES: Final = 16 << 20
"""Appends on the way to one follower. Below what a link queues, and above what a fast network holds."""
MAX_INFLIGHT_MSGS: Final = 512
LATE_TICKS: Final = 3
"""After so many heartbeat intervals without a tick a leader may have been suspended."""


class Node:
    """Made from what `boot` returns; then `start`, and at last `stop`."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        config: Config,
        booted: Booted,
        status_of: Callable[[Exception], Status],
        signed_tokens: SignedTokens | None = None,
        to_peers: Tls | None = None,
    ) -> None:
        """`status_of`: what a client is told of an error (api.errors). `signed_tokens`: of --auth-token=jwt.
        `to_peers`: for calling members over https."""
        self.loop = loop
        self.config = config
        self.life = Lifecycle(loop, self._stop_writing, self._fail_waiting)
        self.stopped, self.spawn = self.life.stopped, self.life.spawn
        self.counters = Counters()
        self.durations = Durations()
        self.slow_requests = SlowRequests(config.warning_unary_request_duration_s)
        self._loop_lag = LoopLag(loop, self.durations.loop_lag)
        self._last_tick_s = loop.time()
        self._tick_timer: asyncio.TimerHandle | None = None
        self._take_state(booted)
        self._make_consensus(booted)
        self._make_upkeep(booted)
        self._make_cluster(booted, status_of, to_peers)
        self.authenticator = Authenticator(
            loop, config, self.auth, self.applier, self.propose, self.linearizable, signed_tokens
        )
        self._connect()
        self._on_tick: list[Callable[[float], None]] = [
            self.list_budget.on_tick,
            self.authenticator.on_tick,
            self.promotions.on_tick,
            self.slow_requests.on_tick,
            self.peering.on_tick,
            self.leadership.on_tick,
            self.leader_calls.on_tick,
            FreeMemory(loop.time(), self.store.frame_cache).on_tick,
        ]
        if config.auto_compaction is not None:
            plan = make_plan(config.auto_compaction)
            self.on_tick(AutoCompactor(plan, self.store, lambda: self.leads, self.propose).on_tick)

    # --- wiring -------------------------------------------------------------------------------------------------------

    def _take_state(self, booted: Booted) -> None:
        """What lives on disk, and the state machines over it."""
        self.member_id = booted.member_id
        self.cluster_id = booted.cluster_id
        self.backend = booted.backend
        self.store = booted.store
        self.lessor = booted.lessor
        self.members = booted.members
        self.alarms = booted.alarms
        self.auth = booted.auth
        self.applier = booted.applier
        self.hub = WatchHub(self.store, self.backend.tables)
        self._wal = booted.wal
        self.log = booted.storage
        self._directory_lock = booted.lock
        self.backend.failed.add_done_callback(lambda failed: self.life.fail(failed.result()))
        self.lessor.granted_ttls = new_histogram("etcd_debugging_lease_ttl_total")
        self.min_lease_ttl_s = min_ttl_s(self.config.election_ticks, self.config.heartbeat_interval_ms)

    def _make_consensus(self, booted: Booted) -> None:
        clock = self.loop.time
        # First numbers are random and not taken from the clock, which may have been set back since the last start.
        self.proposals = Proposals(
            self.member_id, secrets.randbits(62), clock, self.slow_requests, lambda: self.applier.batch_format
        )
        self.rawnode = RawNode(self._raft_config(), booted.storage, random.SystemRandom())
        self.reads = Reads(self.rawnode, secrets.randbits(62), self.slow_requests)
        self.ready_loop = ReadyLoop(self.loop, self.rawnode, booted.storage, booted.wal, self.proposals, self.life.fail)

    def _raft_config(self) -> RaftConfig:
        return RaftConfig(
            id=self.member_id,
            election_ticks=self.config.election_ticks,
            heartbeat_ticks=1,
            applied=self.applier.index,
            max_size_per_msg=MAX_ENTRY_BYTES,
            max_inflight_msgs=MAX_INFLIGHT_MSGS,
            max_inflight_bytes=MAX_INFLIGHT_BYTES,
            max_uncommitted_bytes=MAX_UNCOMMITTED_BYTES,
            max_unapplied_bytes=MAX_UNAPPLIED_BYTES,
            pre_vote=self.config.pre_vote,
        )

    def _make_upkeep(self, booted: Booted) -> None:
        loop, config, fail = self.loop, self.config, self.life.fail
        self.scheduler = Scheduler(loop, fail, lambda: self.ready_loop.is_due)
        self.watch_catch_up = WatchCatchUp(self.hub, self.backend, self.scheduler)
        self.wake_watchers = self.watch_catch_up.wake
        self.list_budget = ListBudget(config.max_list_bytes_in_flight)
        self.applier.max_response_bytes = self._max_response_bytes
        self.quota = Quota(self.backend, config.quota_backend_bytes)
        self.checkpoints = Checkpoints(
            loop, self.backend, booted.wal, self.durations.apply, booted.storage.first_needed_on_disk, fail
        )
        self.compactor = Compactor(
            self.scheduler, self.backend, self.store, config.compaction_batch_limit, config.compaction_sleep_interval_s
        )
        self._converter = Converter(self.scheduler, self.backend, self.store)
        self._pausables: tuple[Pausable, ...] = (self.ready_loop, self.compactor, self._converter, self.checkpoints)
        self._exchange = asyncio.Lock()
        """Held while the open store is being replaced."""
        state_machines = (self.store, self.lessor, self.members, self.alarms, self.auth, self.hub)
        self.defragmenter = Defragmenter(self.backend, self._pausables, state_machines, fail, self._exchange)
        self.lease_keeper = LeaseKeeper(
            self.lessor,
            self.propose,
            lambda: self.rawnode.term,
            config.election_timeout_ms / 1000,
            LATE_TICKS * config.heartbeat_interval_ms / 1000,
            lambda *request: self.space.has_room_for(*request),
            checkpoints=config.feature_gates["LeaseCheckpoint"],
        )
        self.new_lease_id = self.lease_keeper.new_id

    def _make_cluster(self, booted: Booted, status_of: Callable[[Exception], Status], to_peers: Tls | None) -> None:
        """The parts that know of other members."""
        config, clock, rawnode, schedule = self.config, self.loop.time, self.rawnode, self.ready_loop.schedule
        self.first_election = FirstElection(
            rawnode,
            lambda: self._is_only_member,
            clock(),
            config.election_ticks,
            enabled=config.initial_election_tick_advance,
        )
        self._time_marks = TimeMarks(
            rawnode, self.proposals, self._newest_time_s, lambda: self.peering.clocks_ahead_s()
        )
        self.ready_loop.before_batch = self._time_marks.before_own
        self.peering = Peering(
            loop=self.loop,
            config=config,
            booted=booted,
            life=self.life,
            rawnode=rawnode,
            ready_loop=self.ready_loop,
            first_election=self.first_election,
            propose=self.propose,
            pausables=self._pausables,
            exchange=self._exchange,
            sent_snapshots=self.durations.snapshot,
            tls=to_peers,
            hold=lambda message: self.reconfiguration.hold(message),
            before_proposals=self._time_marks.before_forwarded,
            on_forwarded=lambda call, request: self.leader_calls.on_forwarded(call, request),
            on_store_replaced=self._on_store_replaced,
        )
        links = self.peering.links
        self.full_members = FullMembers(
            own_id=self.member_id,
            rawnode=rawnode,
            applier=self.applier,
            members=self.members,
            connected_since=links.connected_since,
            tell_leader=lambda *call: self.leader_calls.call(*call),
            schedule=schedule,
            clock=clock,
        )
        self.space = SpaceWatch(
            member_id=self.member_id,
            backend=self.backend,
            quota=self.quota,
            alarms=self.alarms,
            applier=self.applier,
            log_is_full=self.ready_loop.check_log_space,
            propose=self.propose,
            others=self.full_members,
            lags=lambda: self.ready_loop.is_short_of_room or self.peering.installer.lacks_room,
            auto_disarm=config.auto_disarm,
        )
        self.timeout_errors = TimeoutErrors(
            self.member_id, config.election_timeout_ms / 1000, links.connected_since, self._voters
        )
        self.reconfiguration = Reconfiguration(
            own_id=self.member_id,
            members=self.members,
            rawnode=rawnode,
            proposals=self.proposals,
            links=links,
            timeout_errors=self.timeout_errors,
            schedule=schedule,
            clock=clock,
            call_soon=self.loop.call_soon,
            hear=self.peering.on_peer_message,
            answer_remover=self.peering.own_removal.answer,
            hand_over=lambda: self.leadership.begin_hand_over(),
            timeout_s=config.request_timeout_s,
            strict=config.strict_reconfig_check,
            max_learners=config.max_learners,
        )
        self.promotions = Promotions(
            self.members,
            self.reconfiguration,
            lambda: self.leads,
            clock,
            automatic=config.learner_auto_promote,
        )
        self.leadership = Leadership(rawnode, links.connected_since, schedule, config.request_timeout_s)
        self._leader_changes = LeaderChanges(
            clock=clock,
            rawnode=rawnode,
            timeout_errors=self.timeout_errors,
            leases=self.lease_keeper,
            reads=self.reads,
            leadership=self.leadership,
            reconfiguration=self.reconfiguration,
            counters=self.counters,
        )
        self.leader_calls = LeaderCalls(
            clock=clock,
            life=self.life,
            rawnode=rawnode,
            links=links,
            leases=self.lease_keeper,
            lessor=self.lessor,
            applier=self.applier,
            backend=self.backend,
            promotions=self.promotions,
            on_full_disk=self.full_members.on_report,
            linearizable=self.linearizable,
            confirm_leadership=self.confirm_leadership,
            status_of=status_of,
            timeout_s=config.request_timeout_s,
        )
        self._cluster_version = ClusterVersion(
            self.applier, lambda: self.leads, self.peering.cluster_versions, self.propose
        )
        own = peer_pb2.MemberRecord(
            ID=self.member_id,
            name=config.name,
            clientURLs=[str(url) for url in config.advertise_client_urls],
            data_id=booted.data_id,
        )
        self._publisher = Publisher(
            own=own,
            life=self.life,
            rawnode=rawnode,
            applier=self.applier,
            members=self.members,
            propose=self.propose,
            cluster_versions=self.peering.cluster_versions,
            lags_without_space=lambda: self.space.is_left_behind,
            retry_s=config.heartbeat_interval_ms / 1000,
            repeat_s=config.election_timeout_ms / 1000,
        )

    def _connect(self) -> None:
        """Give the ready loop what takes its results."""
        self.applying = Applying(
            loop=self.loop,
            own_id=self.member_id,
            rawnode=self.rawnode,
            ready_loop=self.ready_loop,
            proposals=self.proposals,
            applier=self.applier,
            store=self.store,
            backend=self.backend,
            quota=self.quota,
            space=self.space,
            hub=self.hub,
            watch_catch_up=self.watch_catch_up,
            scheduler=self.scheduler,
            leases=self.lease_keeper,
            counters=self.counters,
            durations=self.durations.apply,
            on_applied=(
                self.reads.on_applied,
                self.leader_calls.on_applied,
                self.authenticator.on_applied,
                self.reconfiguration.on_applied,
                lambda _index: self.peering.divergence.on_applied(),
                lambda _index: self.compactor.wake(),
            ),
            on_members_changed=self.peering.on_members_changed,
            slow_s=self.config.warning_apply_duration_s,
        )
        self.ready_loop.connect(
            self.peering.links,
            self.applying,
            install=self.peering.installer.install,
            on_soft_state=self._leader_changes.on_soft_state,
            on_read_states=lambda states: self.reads.on_read_states(states, self.applier.index, self.loop.time()),
            on_flushed=self._on_flushed,
        )

    def _on_flushed(self, result: FlushResult) -> None:
        self.checkpoints.log_bytes += result.bytes_written
        self.counters.wal_bytes += result.bytes_written
        self.durations.wal_write.observe(result.write_s)
        if result.sync_s:
            self.durations.wal_fsync.observe(result.sync_s)
        if self._wal.preallocate_failed and not self.quota.has_full_disk:
            self.space.check()  # at once: a small segment may be full before the next regular check

    def _max_response_bytes(self, batch: Batch) -> int:
        is_awaited = batch.proposer == self.member_id and self.proposals.is_waiting(batch.number)
        return self.list_budget.max_txn_bytes(can_wait=False) if is_awaited else 0

    def _newest_time_s(self) -> int | None:
        span = times.span_s(self.backend.read(), self.backend.tables)
        return None if span is None else span[1]

    def _on_store_replaced(self) -> None:
        """The store was replaced by a copy of another member's: load everything in memory from it."""
        tables = self.backend.tables
        for each in (self.store, self.lessor, self.members, self.alarms, self.auth):
            each.rebind(tables)
        self.applier.load()
        self.hub.resync_all(tables)
        self.quota.update()
        # Requests in flight may be applied in that store already, and then no entry will bring their results.
        self.proposals.fail_in_flight(RequestTimedOut())
        self.reads.on_applied(self.applier.index)
        self.authenticator.on_applied(self.applier.index)
        self.peering.update_links()
        self.compactor.wake()
        self._converter.wake()
        self.watch_catch_up.wake()

    # --- start and stop -----------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Join an election, replay the log, and publish this member. Afterwards clients can be served.

        The peer URLs must be served already. Raises what ended the member instead.
        """
        settle_flag(self.config)
        self.peering.update_links()
        self._tick_timer = self.loop.call_later(self.config.heartbeat_interval_ms / 1000, self._tick)
        self.first_election.start()
        self._loop_lag.start()
        self.ready_loop.check_log_space()
        self.ready_loop.schedule()
        self.compactor.wake()
        self._converter.wake()
        await self._publisher.publish()

    async def hand_over(self) -> None:
        """Before `stop`: transfer the leadership, so that the others need not wait for an election timeout."""
        if not self.stopped.done():
            await self.leadership.hand_over(self.config.election_timeout_ms / 1000)

    async def stop(self) -> None:
        """Answer all requests that wait, make everything durable, close the files."""
        if self._tick_timer is not None:
            self._tick_timer.cancel()
        self._loop_lag.stop()
        self.scheduler.stop()
        self.applying.give_up()
        self.defragmenter.halt()
        self.compactor.pause()
        self._converter.pause()
        self.ready_loop.stop()
        self._fail_waiting()
        self.authenticator.close()
        await self.peering.stop()
        await self.defragmenter.settled()
        await self.checkpoints.stop()
        if not self.life.failed:
            try:
                self._wal.close()
                self.backend.close()
            except (WalError, BackendError, OSError) as failure:
                self.life.fail(failure)
        if not self.stopped.done():
            self.stopped.set_result(None)
        self._directory_lock.release()

    def _fail_waiting(self) -> None:
        self.peering.own_removal.answer_all()
        self.proposals.fail_all(Stopped())
        self.reads.fail_all(Stopped())
        self.reconfiguration.fail_all(Stopped())
        self.promotions.fail_all(Stopped())
        self.leadership.fail_all()
        self.leader_calls.fail_all(Stopped())
        self.authenticator.fail_all(Stopped())

    def _stop_writing(self) -> None:
        self.ready_loop.halt()
        self.defragmenter.halt()
        self.compactor.pause()
        self._converter.pause()
        self.checkpoints.pause()
        self.scheduler.stop()

    # --- the clock ----------------------------------------------------------------------------------------------------

    def on_tick(self, callback: Callable[[float], None]) -> None:
        """Have `callback(now)` called every heartbeat interval."""
        self._on_tick.append(callback)

    def _tick(self) -> None:
        if self.stopped.done():
            return
        now = self.loop.time()
        self._tick_timer = self.loop.call_later(self.config.heartbeat_interval_ms / 1000, self._tick)
        late, self._last_tick_s = now - self._last_tick_s > 2 * self.config.heartbeat_interval_ms / 1000, now
        if late and self.rawnode.is_leader and not self._is_only_member:
            self.counters.late_heartbeats += 1
        try:
            self.rawnode.tick()
            self.proposals.expire(now - self.config.request_timeout_s, self.timeout_errors.proposal_error)
            self.reads.on_tick(now, self.config.request_timeout_s, RequestTimedOut())
            self.lease_keeper.on_tick(now)
            self.checkpoints.on_tick(now)
            self.reconfiguration.propose_next(now)
            self.peering.trim_log()
            self.space.on_tick(now)
            self.ready_loop.quorum_rtt_s = self.peering.links.quorum_rtt_s(self._voters())
            self._cluster_version.on_tick(now)
            self.first_election.on_tick(now)
            for callback in self._on_tick:
                callback(now)
        except Exception as failure:
            self.life.fail(failure)
        self.ready_loop.schedule()

    def now(self) -> float:
        """Seconds of the loop's monotonic clock, by which deadlines and leases are measured."""
        return self.loop.time()

    # --- requests -----------------------------------------------------------------------------------------------------

    def propose(self, kind: int, message: bytes, finish: Finish, context: Any) -> None:
        """Have a request applied by all members; `finish(context, result)` is called later, exactly once.

        The result is what `apply` made of it, or a NodeError. A proposal made without a leader waits for one.
        """
        if self.stopped.done():
            finish(context, Stopped())
        elif self.proposals.add(kind, message, finish, context):
            self.ready_loop.schedule()
        else:
            finish(context, TooManyRequests())

    def linearizable(self, read: Read, context: Any) -> None:
        """Call `read(context, None)` when a read of the local store is linearizable, or `read(context, error)`."""
        if self.stopped.done():
            read(context, Stopped())
        elif self.rawnode.reads_at_once and (self.rawnode.has_applied_all or self._has_applied_all_answered):
            # A lone voter's commit index cannot be overtaken. Usually all that is committed is applied in the same turn
            # of the loop. It is not while the store is defragmented, the disk is full or a long entry is applied.
            read(context, None)
        else:
            self.reads.add(read, context)
            self.reads.maybe_start(self.loop.time())
            self.ready_loop.schedule()

    def confirm_leadership(self, read: Read, context: Any) -> None:
        """Call `read(context, None)` when a majority has said that this member still leads, or `read(context, error)`.
        Unlike `linearizable` it does not wait until anything is applied, which a defragmentation may delay for long."""
        if self.stopped.done():
            read(context, Stopped())
        elif self.rawnode.reads_at_once:
            read(context, None)
        else:
            self.reads.add_question(read, context)
            self.reads.maybe_start(self.loop.time())
            self.ready_loop.schedule()

    @property
    def _has_applied_all_answered(self) -> bool:
        """Every write that a client was told of is in the store: this member alone answers, usually after applying, and
        what others answered lies before the first entry of its term."""
        return self._is_only_member and self.applier.term == self.rawnode.term and not self.applying.answers_ahead

    async def defragment(self) -> None:
        """Rewrite this member's store without its free pages. See `Defragmenter.run` for what it raises."""
        await self.defragmenter.run()
        self.quota.update()

    def progress_interval_s(self) -> float:
        """Until the next automatic progress notification."""
        return self.config.watch_progress_notify_interval_s * (1 + MAX_PROGRESS_JITTER * random.random())

    # --- this member's place in the cluster ---------------------------------------------------------------------------

    @property
    def leader_id(self) -> int:
        """NOBODY while no leader is known."""
        return self._leader_changes.leader_id

    @property
    def leads(self) -> bool:
        """This member leads and knows every lease."""
        return self.lease_keeper.primary

    @property
    def committed(self) -> int:
        """Index of the last entry known to be committed; it may not be applied here yet."""
        return self.rawnode.committed

    def raft_status(self) -> RaftStatus:
        return self.rawnode.status()

    @property
    def is_learner(self) -> bool:
        """This member has no vote yet, and refuses most requests."""
        own = self.members.get(self.member_id)
        return own is not None and own.is_learner

    def _voters(self) -> tuple[int, ...]:
        return self.applier.conf_state.voters

    @property
    def _is_only_member(self) -> bool:
        conf_state = self.applier.conf_state
        return conf_state.voters == (self.member_id,) and not conf_state.learners
