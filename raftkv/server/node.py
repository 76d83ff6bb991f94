"""One member of the cluster: builds its parts, starts and stops them, and drives them with a clock tick.

Parts are built in dependency order, and each receives the objects that it uses, never the node. A part notifies later
ones through a `Hook`. All state belongs to the event loop. Nothing here knows gRPC: results are passed to callbacks.
"""

from __future__ import annotations

import asyncio
import random
import secrets
import sys
from functools import partial
from typing import TYPE_CHECKING, Final

from raftkv.config.console_url import advertised_console_url
from raftkv.display import units
from raftkv.observability.recent_latency import RecentLatency
from raftkv.pb import peer_pb2
from raftkv.raft.config import Config as RaftConfig
from raftkv.raft.rawnode import RawNode
from raftkv.scheduler import Scheduler
from raftkv.server.bootstrap.force_new_cluster import clear_marker_if_unset
from raftkv.server.cluster.ending_leases import EndingLeases
from raftkv.server.cluster.failover import Failover
from raftkv.server.cluster.inbox import ForwardedProposals, Inbox
from raftkv.server.cluster.leader_calls import LeaderCalls
from raftkv.server.cluster.leader_changes import LeaderChanges
from raftkv.server.cluster.leader_priority import LeaderPriority
from raftkv.server.cluster.leadership import Leadership
from raftkv.server.cluster.lease_checkpoints import LeaseCheckpoints
from raftkv.server.cluster.lease_keeper import LeaseKeeper
from raftkv.server.cluster.named_members import NamedMembers
from raftkv.server.cluster.peer_manager import PeerManager
from raftkv.server.cluster.promotions import Promotions
from raftkv.server.cluster.publish import Publisher
from raftkv.server.cluster.reconfiguration import Reconfiguration
from raftkv.server.cluster.removed_founder import RemovedFounder
from raftkv.server.cluster.replacements import Replacements
from raftkv.server.cluster.rotation import Rotation
from raftkv.server.cluster.snapshot_installer import Installer
from raftkv.server.cluster.split_cluster import SplitCluster
from raftkv.server.conditions import Allowed, Condition, Conditions
from raftkv.server.consensus import apply_queue
from raftkv.server.consensus.apply_queue import ApplyQueue
from raftkv.server.consensus.apply_stage import ApplyMetrics, ApplyStage
from raftkv.server.consensus.batcher import Batcher
from raftkv.server.consensus.log_writer import LogWriter
from raftkv.server.consensus.proposals import MAX_ENTRY_BYTES, Proposals
from raftkv.server.consensus.raft_node import RaftNode
from raftkv.server.consensus.reads import Reads
from raftkv.server.consensus.ready_loop import ReadyLoop
from raftkv.server.consensus.time_marks import TimeMarks
from raftkv.server.consensus.timeout_errors import TimeoutErrors
from raftkv.server.counters import Counters
from raftkv.server.durations import Durations
from raftkv.server.errors import OutOfRotation, RequestTimedOut, Stopped
from raftkv.server.hooks import Hook
from raftkv.server.integrity.content_checks import ContentChecks
from raftkv.server.integrity.content_hashes import ContentHashes
from raftkv.server.integrity.divergence import Divergence
from raftkv.server.integrity.histories import Histories
from raftkv.server.integrity.lost_votes import record_lost_vote
from raftkv.server.integrity.start_verification import StartVerification
from raftkv.server.lifecycle import Lifecycle, wait_running
from raftkv.server.maintenance.autocompact import AutoCompactor, make_plan, revision_by_age
from raftkv.server.maintenance.compactor import Compactor
from raftkv.server.maintenance.defragment import Defragmenter
from raftkv.server.maintenance.disk_space import DiskSpace, DiskState
from raftkv.server.maintenance.disk_stall import CHECKPOINT_LIMITS, DiskStall
from raftkv.server.maintenance.free_memory import FreeMemory
from raftkv.server.maintenance.full_members import FullMembers
from raftkv.server.maintenance.history_space import NEVER, HistoryForecast, HistoryMeter
from raftkv.server.maintenance.list_budget import ListBudget
from raftkv.server.maintenance.loop_lag import LoopLag
from raftkv.server.maintenance.lost_history import LostHistory
from raftkv.server.maintenance.postponed import Postponed, Work
from raftkv.server.maintenance.quota import Allowance, Quota
from raftkv.server.maintenance.quota_keeper import QuotaKeeper
from raftkv.server.maintenance.scrubber import Scrubber
from raftkv.server.maintenance.space_watch import SpaceWatch
from raftkv.server.maintenance.store_checkpoints import Checkpoints
from raftkv.server.maintenance.watch_catchup import WatchCatchUp
from raftkv.server.repair.conflict import record_conflict, record_split
from raftkv.server.repair.history import read_history
from raftkv.server.repair.identity import IdentityKeeper
from raftkv.server.root_login import RootLogin
from raftkv.server.security.authenticator import Authenticator
from raftkv.server.slow_requests import SlowRequests
from raftkv.server.timeline.contacts import Contacts
from raftkv.server.timeline.events import Events
from raftkv.server.timeline.samples import Samples
from raftkv.server.timeline.sharing import Sharing
from raftkv.server.timeline.witness import Witness
from raftkv.server.transport.service import PeerService, Requests
from raftkv.state.apply.alarms import CORRUPT, NOSPACE
from raftkv.state.apply.applier import Policy
from raftkv.state.apply.growth import Growth
from raftkv.state.lease.ttl import min_ttl_s
from raftkv.state.mvcc import times
from raftkv.state.mvcc.watch.hub import WatchHub
from raftkv.storage.backend.errors import BackendError
from raftkv.storage.wal.errors import WalError

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.config.model import Config
    from raftkv.raft.rawnode import Status as RaftStatus
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.bootstrap.data_dir import Booted
    from raftkv.server.cluster.leader_calls import Status
    from raftkv.server.maintenance.defragment import Pausable
    from raftkv.server.security.jwt_tokens import JwtTokens
    from raftkv.state.apply.batch import Batch
    from raftkv.storage.wal.wal import SyncResult

MAX_PROGRESS_JITTER: Final = 0.1
"""Spreads the progress notifications of many watchers over time."""
MAX_UNCOMMITTED_BYTES: Final = 128 << 20
"""Limit on uncommitted proposals: a leader without a quorum accepts no more than this before it steps down."""
MAX_UNAPPLIED_BYTES: Final = 1 << 30
"""Proposals that the leader has not applied yet, as compressed in every member's memory. A delete of very many keys
blocks all later entries, and clients whose writes time out meanwhile retry them."""
MAX_INFLIGHT_BYTES: Final = 16 << 20
"""Appends in flight to one follower. Below what a link queues, and above what a fast network holds."""
MAX_INFLIGHT_MSGS: Final = 512
LATE_TICKS: Final = 3
"""After this many heartbeat intervals without a tick a leader may have been suspended."""


class Node:
    """Created from the result of `boot`. Call `start`, and finally `stop`."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        config: Config,
        booted: Booted,
        status_of: Callable[[Exception], Status],
        signed_tokens: JwtTokens | None = None,
        to_peers: Tls | None = None,
    ) -> None:
        """`status_of`: maps an error to its gRPC status (api.errors). `signed_tokens`: for --auth-token=jwt.
        `to_peers`: for calling members over https."""
        self.loop = loop
        self.config = config
        self.lifecycle = Lifecycle(loop, self._stop_writing, self._fail_waiting)
        self.stopped, self.spawn = self.lifecycle.stopped, self.lifecycle.spawn
        self.counters = Counters()
        self.durations = Durations()
        self.events = Events(booted.member_id, config.name)
        self.slow_requests = SlowRequests(config.warning_unary_request_duration_s)
        self._loop_lag = LoopLag(loop, self.durations.loop_lag)
        self._last_tick_s = loop.time()
        self._tick_timer: asyncio.TimerHandle | None = None
        self._ticked: Hook[[float]] = Hook()
        self._maintained: Hook[[float]] = Hook()
        """The ticks once the store is verified, for parts that read all of it."""
        self._set_state(booted)
        self._make_raft()
        self._make_apply()
        self._make_maintenance()
        self._make_peer_manager(booted, to_peers)
        self._make_comparisons()
        self._make_cluster(status_of)
        self._make_space_watch()
        self._make_auto_compaction()
        self._make_postponed()
        self._make_disk_stall()
        self._make_ready_loop()
        self._make_peer_service(to_peers)
        self._make_timeline()
        self.authenticator = Authenticator(
            loop, config, self.auth, self.applier, self.propose, self.linearizable, signed_tokens
        )
        self._wal_end_index = self.rawnode.last_index
        self._apply_stage.applied.subscribe(self.authenticator.on_applied)
        self._ticked.subscribe(self.authenticator.on_tick, self.slow_requests.on_tick)
        self._prepare_repairs()
        self._make_conditions()
        self._make_start_checks(booted, to_peers)
        self.quota.update()

    # --- building the parts -------------------------------------------------------------------------------------------

    def _set_state(self, booted: Booted) -> None:
        """The persistent state, and the state machines on top of it."""
        self.member_id = booted.member_id
        self.cluster_id = booted.cluster_id
        self.backend = booted.backend
        self.store = booted.store
        self.lessor = booted.machines.lessor
        self.members = booted.members
        self.alarms = booted.machines.alarms
        self.auth = booted.machines.auth
        self.applier = booted.applier
        self.hub = WatchHub(self.store, self.backend.tables)
        self.log = booted.storage
        self._wal = booted.wal
        self._directory_lock = booted.lock
        self.backend.failed.add_done_callback(lambda failed: self.lifecycle.fail(failed.result()))
        self.min_lease_ttl_s = min_ttl_s(self.config.election_ticks, self.config.heartbeat_interval_ms)

    def _make_raft(self) -> None:
        raft_config = RaftConfig(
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
        # The initial numbers are random rather than taken from the clock, which may have been set back since the last
        # start.
        self.proposals = Proposals(
            self.member_id,
            secrets.randbits(62),
            self.loop.time,
            self.slow_requests,
            compress=self.store.compress,
            max_queued=self.config.max_waiting_requests,
            max_queued_bytes=self.config.max_queue_bytes,
        )
        self.rawnode = RawNode(raft_config, self.log, random.SystemRandom())
        self.reads = Reads(self.rawnode, secrets.randbits(62), self.slow_requests)
        raft = self.raft = RaftNode(self.loop, self.lifecycle, self.rawnode, self.proposals, self.reads, self.applier)
        self.propose, self.linearizable = raft.propose, raft.linearizable
        self.log_writer = LogWriter(self.loop, self._wal, self.log, self.lifecycle.fail)
        self.scheduler = Scheduler(self.loop, self.lifecycle.fail)

    def _make_apply(self) -> None:
        config, backend = self.config, self.backend
        self.list_budget = ListBudget(config.max_list_bytes_in_flight, config.max_waiting_requests)
        growth = Growth(backend, self.store, self.lessor)
        self.disk = DiskSpace(backend, self.log_writer, growth, self.rawnode, lambda: self.installer.lacks_space)
        self.quota = Quota(backend, self.disk, config.quota_backend_bytes)
        watchers = WatchCatchUp(self.hub, backend, self.scheduler)
        self.wake_watchers = watchers.wake
        policy = Policy(apply_queue.MAX_WORK, self._max_response_bytes)
        metrics = ApplyMetrics(self.counters, self.durations.apply, config.warning_apply_duration_s)
        self._apply_stage = ApplyStage(self.raft, self.applier, policy, backend, self.quota, watchers, metrics)
        # A revision jump has no events. Watchers that start in the gap must not count as synced.
        self._apply_stage.applied.subscribe(lambda _index: self.hub.publish_spans(self.store.current_revision, ()))
        self.apply_queue = ApplyQueue(self.raft, self._apply_stage, self.disk, self.scheduler)
        self._ticked.subscribe(self.list_budget.on_tick)

    def _make_maintenance(self) -> None:
        config, backend, fail = self.config, self.backend, self.lifecycle.fail
        self.checkpoints = Checkpoints(
            self.loop, backend, self.quota, self._wal, self.durations.apply, self.log.first_needed_on_disk, fail
        )
        self.compactor = Compactor(
            self.scheduler,
            backend,
            self.quota,
            self.store,
            config.compaction_batch_limit,
            config.compaction_sleep_interval_s,
        )
        self.scrubber = Scrubber(
            self.scheduler,
            backend,
            self.loop.time,
            config.scrub_interval_s,
            config.scrub_bytes_per_s,
            lambda: self.store.puts + self.store.deletions + self.store.ranges,
            partial(self.loop.run_in_executor, None),
        )
        writers: tuple[Pausable, ...] = (self.apply_queue, self.compactor)
        self._pausables: tuple[Pausable, ...] = (*writers, self.checkpoints)
        self._swap_lock = asyncio.Lock()
        """Held while the open store is being replaced."""
        self.defragmenter = Defragmenter(backend, self.scheduler, writers, self.checkpoints, fail, self._swap_lock)
        self._maintained.subscribe(self.scrubber.on_tick)
        self._ending_leases = EndingLeases(self.rawnode, self.applier)
        self._lease_checkpoints = LeaseCheckpoints(
            self.raft,
            self.lessor,
            self.log_writer,
            self.disk,
            self._ending_leases,
            timeout_s=config.request_timeout_s,
            is_enabled=config.feature_gates["LeaseCheckpoint"],
        )
        self.lease_keeper = LeaseKeeper(
            self.lessor,
            self.propose,
            lambda: self.rawnode.term,
            self.loop.time,
            config.election_timeout_ms / 1000,
            LATE_TICKS * config.heartbeat_interval_ms / 1000,
            self.disk.fits_request,
            self._lease_checkpoints,
        )
        self.new_lease_id = self.lease_keeper.new_id
        self._apply_stage.applied.subscribe(lambda _index: self.compactor.wake(), self._lease_checkpoints.on_applied)
        free_memory = FreeMemory(self.loop.time(), self.store.range_cache)
        self._ticked.subscribe(self.lease_keeper.on_tick, self.checkpoints.on_tick, free_memory.on_tick)

    def _make_peer_manager(self, booted: Booted, tls: Tls | None) -> None:
        """The peer links, and the parts that depend only on them."""
        config, raft = self.config, self.raft
        saved = self._identity_keeper = IdentityKeeper(config, booted, self.lifecycle, tls)
        peer_manager = self.peer_manager = PeerManager(
            raft, config, booted, saved.identity, saved.callers, self.durations.snapshot, tls
        )
        peer_manager.members_updated.subscribe(saved.update)
        links = peer_manager.links
        self._histories = Histories(raft, self.applier, links, partial(record_conflict, config))
        self.installer = Installer(
            peer_manager.identity,
            self.backend,
            self._pausables,
            self._swap_lock,
            peer_manager,
            self.lifecycle.spawn,
            self.lifecycle.fail,
            tls,
            self._histories.stop_if_contradicted,
        )
        self.leadership = Leadership(raft.core, links, raft.wake, config.request_timeout_s)
        self._leader_priority = LeaderPriority(raft.core, links, self.leadership, config)
        self.timeout_errors = TimeoutErrors(
            self.member_id, config.election_timeout_ms / 1000, links.connected_since, raft.voters
        )
        self._time_marks = TimeMarks(raft.core, raft.proposals, self._newest_time_s, peer_manager.clocks_ahead_s)
        self.installer.store_replaced.subscribe(self._on_store_replaced)
        self._apply_stage.members_changed.subscribe(raft.on_members_changed, peer_manager.on_members_changed)
        self._ticked.subscribe(peer_manager.on_tick, self.leadership.on_tick, self._leader_priority.on_tick)

    def _make_comparisons(self) -> None:
        """The parts that compare this member's state and data with those of its peers."""
        raft, links = self.raft, self.peer_manager.links
        content = ContentHashes(self.scheduler, self.backend, self.store, self.apply_queue, self.durations.hash_kv)
        self.compactor.may_delete = content.may_delete
        self.divergence = Divergence(
            raft,
            self.applier,
            self.alarms,
            links,
            content,
            self._histories,
            self.scrubber.run_now,
            self._forbids_repair,
        )
        self.content_checks = ContentChecks(raft, self.config, links, content, self.compactor.hashes, self.divergence)
        self.installer.store_replaced.subscribe(content.on_store_replaced, self.divergence.on_store_replaced)
        self._apply_stage.applied.subscribe(self.divergence.on_applied, content.on_applied)
        self._ticked.subscribe(self.content_checks.on_tick)

    def _forbids_repair(self) -> str:
        return record_lost_vote(self.config.data_dir) if self.config.auto_repair else "--auto-repair is off"

    def _make_cluster(self, status_of: Callable[[Exception], Status]) -> None:
        """Membership changes, and calls that only the leader can serve."""
        config, raft, links = self.config, self.raft, self.peer_manager.links
        self.reconfiguration = Reconfiguration(
            raft, self.members, links, self.timeout_errors, self.leadership, self.peer_manager.own_removal, config
        )
        self.promotions = Promotions(
            self.members,
            self.reconfiguration,
            lambda: self.is_leader,
            self.loop.time,
            automatic=config.learner_auto_promote,
        )
        self.leader_calls = LeaderCalls(
            raft,
            self.scheduler,
            links,
            self.lease_keeper,
            self.lessor,
            self.applier,
            self.backend,
            self.promotions,
            status_of,
            timeout_s=config.request_timeout_s,
        )
        self.replacements = Replacements(
            raft,
            self.peer_manager,
            self.reconfiguration,
            self.leader_calls,
            lambda member_id, since_s: self.peer_service.has_heard_since(member_id, since_s),
            status_of,
        )
        self._leader_changes = LeaderChanges(
            raft,
            self.applier,
            self.timeout_errors,
            self.lease_keeper,
            self.leadership,
            self.reconfiguration,
            self.counters,
        )
        self._apply_stage.applied.subscribe(
            self.leader_calls.on_applied, self.reconfiguration.on_applied, self._leader_changes.on_applied
        )
        self._ticked.subscribe(self.reconfiguration.propose_next, self.promotions.on_tick, self.leader_calls.on_tick)

    def _make_space_watch(self) -> None:
        self.full_members = FullMembers(
            own_id=self.member_id,
            rawnode=self.rawnode,
            applier=self.applier,
            members=self.members,
            connected_since=self.peer_manager.links.connected_since,
            call_leader=self.leader_calls.call,
            start_transfer=self.leadership.start_transfer,
            clock=self.loop.time,
        )
        self.space = SpaceWatch(
            member_id=self.member_id,
            backend=self.backend,
            disk=self.disk,
            quota=self.quota,
            alarms=self.alarms,
            propose=self.propose,
            others=self.full_members,
            auto_disarm=self.config.auto_disarm,
        )
        self.leader_calls.full_disk_reported.subscribe(self.full_members.on_report)
        self.log_writer.synced.subscribe(self._on_wal_synced)
        self._apply_stage.before_apply.subscribe(self.space.before_apply)
        self._apply_stage.before_respond.subscribe(self.space.after_apply)
        self._ticked.subscribe(self.space.on_tick)

    def _make_auto_compaction(self) -> None:
        config, backend, store, clock = self.config, self.backend, self.store, self._time_marks.clock_s

        def is_full() -> bool:
            return bool(self.alarms.active(NOSPACE))

        if config.auto_compaction is not None:
            plan = make_plan(config.auto_compaction, partial(revision_by_age, backend, store))
            self._ticked.subscribe(AutoCompactor(plan, store, lambda: self.is_leader, is_full, self.propose).on_tick)
        self.history = HistoryMeter(self.scheduler, backend, store, config.quota_backend_bytes or sys.maxsize)
        self.quota_keeper = QuotaKeeper(
            self.history, self.quota, self.lifecycle, self.defragmenter, self.defragment, self.propose, is_full
        )
        self.history_forecast = HistoryForecast(self.history, config.auto_compaction, clock)
        self._maintained.subscribe(self._limit_history)

    def _limit_history(self, now: float) -> None:
        if self.compacts_on_quota:
            self.history_forecast.full_in_s = NEVER
            self.quota_keeper.on_tick(now)
        else:
            self.history_forecast.on_tick(now)
        self._update_allowance()

    def _update_allowance(self) -> None:
        has_leader = bool(self.leader_id)
        self.quota.allow(self.quota_keeper.allowance(has_leader=has_leader) if self.compacts_on_quota else Allowance())

    @property
    def compacts_on_quota(self) -> bool:
        """A majority decides how the cluster was created: a founding member may first start after an upgrade."""
        if not (self.config.initial_auto_compaction_on_quota and self.store.is_history_expendable):
            return self.config.auto_compaction_on_quota
        agreeing = {self.member_id, *(link.peer_id for link in self.peer_manager.links if link.is_history_expendable)}
        return 2 * len(agreeing.intersection(self.raft.voters())) > len(self.raft.voters())

    def _make_postponed(self) -> None:
        self.postponed = Postponed(
            {
                Work.APPEND: lambda: self.disk.drops_appends,
                Work.APPLY: lambda: self.disk.why_held,
                Work.SNAPSHOT: lambda: self.installer.lacks_space,
                Work.CHECKPOINT: lambda: self.checkpoints.lacks_space,
                Work.COMPACTION: lambda: self.compactor.lacks_space,
                Work.LEASE_EXPIRY: lambda: self.lease_keeper.lacks_space,
                # No further one may be due that would show the end.
                Work.LEASE_CHECKPOINT: lambda: (
                    self._lease_checkpoints.lacked_space and self.is_leader and self.disk.state >= DiskState.FULL
                ),
                Work.DEFRAGMENTATION: lambda: self.quota_keeper.lacks_space,
            }
        )
        self._ticked.subscribe(self.postponed.on_tick)

    def _make_disk_stall(self) -> None:
        stall = self.disk_stall = DiskStall(
            self.config.request_timeout_s,
            self.config.heartbeat_interval_ms / 1000,
            lambda: self._wal.staged_bytes,
            partial(self.leadership.start_transfer, "because the disk is stalled"),
        )
        stall.watch("a write to the WAL", self.log_writer.in_flight)
        # Entries wait for a checkpoint only before the store is replaced. Otherwise a restart would do harm, because
        # it would replay everything since the last one.
        stall.watch(
            "a checkpoint",
            lambda: self.checkpoints.in_flight() if self.apply_queue.is_paused else None,
            CHECKPOINT_LIMITS,
        )
        stall.changed.subscribe(self.log_writer.on_stall_changed)
        self._ticked.subscribe(stall.on_tick)

    def _make_ready_loop(self) -> None:
        raft, log, links = self.raft, self.log_writer, self.peer_manager.links
        before_batch: Hook[[]] = Hook()
        withdraw_expiries = partial(self.lease_keeper.withdraw_outdated, self.proposals, self._ending_leases)
        before_batch.subscribe(self._time_marks.before_own, withdraw_expiries)
        batcher = Batcher(raft, log, self.apply_queue, links, before_batch.emit, self.scheduler)
        self.ready_loop = ReadyLoop(raft, batcher, log, links, self.apply_queue, self.installer.install)
        self.ready_loop.leader_changed.subscribe(self._leader_changes.on_soft_state, self.leader_calls.on_soft_state)
        self.ready_loop.ran.subscribe(self._lease_checkpoints.advance)
        self._ticked.subscribe(batcher.on_tick)

    def _make_peer_service(self, tls: Tls | None) -> None:
        raft, log, peer_manager = self.raft, self.log_writer, self.peer_manager
        forwarded = ForwardedProposals(
            raft, log, self.reconfiguration, self._time_marks, self.config.election_timeout_ms / 1000
        )
        self.inbox = Inbox(
            raft,
            log,
            peer_manager,
            forwarded,
            self.installer,
            self.divergence,
            self._histories,
            partial(self._describe, advertised_console_url(self.config)),
        )
        requests = Requests(
            forward=self.leader_calls.on_forwarded,
            replace=self.replacements.on_request,
            state_hashes=self.divergence.state_hashes,
            ballot=self.content_checks.on_poll,
            hash_content=self.content_checks.on_request,
            diverged=self.divergence.on_report,
            keep_events=self.events.keep,
        )
        self.peer_service = PeerService(peer_manager, self.inbox, requests, peer_manager.snapshots)
        peer_manager.members_updated.subscribe(self.peer_service.check_streams)
        peer_manager.link_closed.subscribe(self.peer_service.drop)
        self._failover = Failover(raft, peer_manager.links, self.peer_service.hears_from, self._can_lead, self.config)
        self.peer_service.disconnected.subscribe(self._failover.on_disconnected)
        self.split_cluster = SplitCluster(raft, peer_manager, partial(record_split, self.config), tls)
        self.peer_service.unknown_called.subscribe(self.split_cluster.on_unknown_caller)
        removed_founder = RemovedFounder(self.config.initial_cluster_token, peer_manager, self.lifecycle, tls)
        peer_manager.members_updated.subscribe(removed_founder.on_members_updated)

    def _can_lead(self) -> bool:
        return self.conditions.allowed.leadership

    def _describe(self, console_url: str) -> peer_pb2.ProbeResponse:
        return peer_pb2.ProbeResponse(
            console_url=console_url,
            leader_priority=self.config.leader_priority,
            can_lead=self._can_lead(),
            links=self.peer_manager.links.describe(),
            pins_leader=self.leadership.is_pinned(),
            is_history_expendable=self.store.is_history_expendable,
            cannot_apply=bool(self._why_not_applying()) or Condition.VERIFYING in self.conditions,
            not_serving={} if self.conditions.allowed.ready else self.conditions.describe(),
        )

    def _prepare_repairs(self) -> None:
        self.repairs = read_history(self.config.data_dir)
        self.lifecycle.corrupted.subscribe(self._on_corrupted)
        self.backend.corrupted.add_done_callback(lambda found: self.lifecycle.fail(found.result()))

    def _on_corrupted(self) -> None:
        self.conditions.set(Condition.CORRUPT, True)
        self.peer_manager.links.send(self.leadership.abdicate())

    def _make_conditions(self) -> None:
        conditions = self.conditions = Conditions()
        rotation = Rotation(self.raft, self.peer_manager.links)

        def poll(_now: float) -> None:
            rotation.update(self._why_not_applying())
            # First, so that the calls which end below propose nothing more.
            conditions.set(Condition.OUT_OF_ROTATION, bool(rotation.why_out), rotation.why_out)
            conditions.set(Condition.STALLED, bool(self.disk_stall.reason), self.disk_stall.reason)
            conditions.set(Condition.FULL, self.disk.state >= DiskState.FULL)
            conditions.set(Condition.LAGGING, not self._leader_priority.keeps_up or self.apply_queue.is_paused)
            if rotation.why_out:  # otherwise these would wait for the request timeout
                self.proposals.fail_all(RequestTimedOut())
                self.reads.fail_all(OutOfRotation())

        def on_changed(allowed: Allowed) -> None:
            self.backend.reject_pins = not allowed.snapshots

        conditions.changed.subscribe(on_changed)
        conditions.set(Condition.STARTING, True)
        self.divergence.outvoted.subscribe(partial(conditions.set, Condition.OUTVOTED))
        self.installer.draining.subscribe(partial(conditions.set, Condition.REPLACING))
        on_lost_history = partial(conditions.set, Condition.SALVAGED)
        self._lost_history = LostHistory(self.store, self.alarms, self.propose, on_lost_history)
        self.installer.store_replaced.subscribe(self._lost_history.check)
        self._ticked.subscribe(poll, self._lost_history.check)

    def _make_start_checks(self, booted: Booted, tls: Tls | None) -> None:
        self.named_members = NamedMembers(self.config, self.peer_manager, self.lifecycle, tls)
        self.root_login = RootLogin(self.config, self.auth, self.raft, self.conditions, self.authenticator.hash)
        self._ticked.subscribe(self.named_members.on_tick, self.root_login.on_tick)
        if booted.is_converted:
            self.events.add("conversion", "converted its store to the current format, which has checksums")
            self.content_checks.on_converted()
        self._verification = None
        if self.config.verifies_at_start and not booted.is_verified:
            hand_over = partial(self.leadership.hand_over, "while the store is verified")
            self._verification = StartVerification(
                self.backend, self._pausables, self._swap_lock, self.conditions, self.lifecycle, hand_over
            )

    def _why_not_applying(self) -> str:
        return self.disk_stall.reason or (Condition.FULL.value if self.disk.state is DiskState.EXHAUSTED else "")

    def _make_timeline(self) -> None:
        self._fsyncs = RecentLatency()
        self.samples = Samples(
            self.store, self.peer_manager.links, self.proposals.latency, self.reads.latency, self._fsyncs
        )
        events, links = self.events, self.peer_manager.links
        self._witness = Witness(events, self.rawnode, self.applier, self.members, self.alarms)
        self.ready_loop.leader_changed.subscribe(self._witness.on_soft_state)
        self._apply_stage.applied.subscribe(self._witness.on_applied)
        sharing = Sharing(events, links)
        events.added.subscribe(sharing.on_added)
        self.contacts = Contacts(events, links, self.peer_service, self.members, self.now())
        self._ticked.subscribe(self.contacts.on_tick, sharing.on_tick)
        events.add("start", "started")

    def _on_wal_synced(self, result: SyncResult) -> None:
        self.checkpoints.log_bytes += result.bytes_written
        self.counters.wal_bytes += result.bytes_written
        self.durations.wal_write.observe(result.write_s)
        if result.sync_s:
            self.durations.wal_fsync.observe(result.sync_s)
            self._fsyncs.observe(result.sync_s)
        if self._wal.preallocate_failed and self.disk.state < DiskState.FULL:
            self.space.check()  # immediately: a small segment may be full before the next regular check

    def _max_response_bytes(self, batch: Batch) -> int:
        is_awaited = batch.proposer == self.member_id and self.proposals.is_waiting(batch.number)
        return self.list_budget.max_txn_bytes(can_wait=False) + self.list_budget.promised_bytes if is_awaited else 0

    def _newest_time_s(self) -> int | None:
        span = times.span_s(self.backend.read(), self.backend.tables)
        return None if span is None else span[1]

    def _on_store_replaced(self) -> None:
        """A snapshot was installed: load everything in memory from it."""
        self.applier.load()
        self.hub.resync_all()
        self.quota.update()
        # Requests in flight may be applied in that store already, and then no entry will bring their results. They
        # would look lost, and be applied twice.
        self.proposals.fail_in_flight(RequestTimedOut())
        self.reads.on_applied(self.applier.index)
        self.authenticator.on_applied(self.applier.index)
        self.peer_manager.update_links()
        self.compactor.wake()
        self.wake_watchers()
        self.events.add("snapshot", f"installed a snapshot at revision {self.store.current_revision:,}")
        self._witness.on_applied(self.applier.index)

    # --- start and stop -----------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Join an election, verify the store, replay the log, and publish this member. Then clients can be served.

        The peer URLs must be served already. If the member stops first, raises the reason.
        """
        clear_marker_if_unset(self.config)
        await self.named_members.reject_if_apart()
        self.peer_manager.update_links()
        self._tick_timer = self.loop.call_later(self.config.heartbeat_interval_ms / 1000, self._tick)
        self.peer_manager.first_election.start()
        self._loop_lag.start()
        self.disk.check()  # starts allocating the next segment
        self._update_allowance()
        self.raft.wake()
        if self._verification is not None:
            await self._verification.run()
        self._ticked.subscribe(self._maintained.emit)
        self.compactor.wake()
        self._lost_history.check()
        await self._publish()
        await self.replacements.await_promotion()
        while Condition.SALVAGED in self.conditions:
            await wait_running(self.stopped, self.config.heartbeat_interval_ms / 1000)
        self.authenticator.forget_tokens_until(self._wal_end_index)
        self._witness.start(self.applier.index)
        self._ticked.subscribe(self.samples.on_tick)
        # Under the alarm, this member may be the one that it names, or have the vote that the others lacked.
        if self.content_checks.is_due_at_start or self.alarms.active(CORRUPT):
            await self.content_checks.check_before_serving()
        await self.root_login.enforce()
        self.conditions.set(Condition.STARTING, False)

    async def _publish(self) -> None:
        config = self.config
        own = peer_pb2.MemberRecord(
            ID=self.member_id,
            name=config.name,
            clientURLs=[str(url) for url in config.advertise_client_urls],
            data_id=self.peer_manager.identity.data_id,
        )
        publisher = Publisher(
            own,
            self.raft,
            self.applier,
            self.members,
            self.peer_manager.links,
            lambda: self.space.is_left_behind,
            retry_s=config.heartbeat_interval_ms / 1000,
            repeat_s=config.election_timeout_ms / 1000,
        )
        if config.root_password is not None and await publisher.is_new_cluster():
            await self.root_login.enforce()
        await publisher.publish()
        await publisher.jump_if_due(self._time_marks.clocks_s)

    async def transfer_leadership(self) -> None:
        """Before `stop`: transfer leadership, so that the others need not wait for an election timeout."""
        self.conditions.set(Condition.STOPPING, True)
        if not self.stopped.done():
            self.events.add("stop", "was asked to stop")
            await self.leadership.transfer_before_stop(self.config.election_timeout_ms / 1000)

    async def stop(self) -> None:
        """Fail all pending requests, make everything durable, and close the files."""
        if self._tick_timer is not None:
            self._tick_timer.cancel()
        self._loop_lag.stop()
        self._stop_writing()
        self.log_writer.stop(sync=not self.lifecycle.failed)
        self._fail_waiting()
        self.authenticator.close()
        self.peer_service.end_streams()
        self._failover.stop()
        await self.peer_manager.stop()
        await self.defragmenter.settled()
        await self.checkpoints.stop()
        await self._identity_keeper.settled()
        if not self.lifecycle.failed:
            try:
                self._wal.close()
                self.backend.close()
            except (WalError, BackendError, OSError) as failure:
                self.lifecycle.fail(failure)
        if not self.stopped.done():
            self.stopped.set_result(None)
        self._directory_lock.release()

    def _fail_waiting(self) -> None:
        self.peer_manager.own_removal.respond_all()
        self.proposals.fail_all(Stopped())
        self.reads.fail_all(Stopped())
        self.reconfiguration.fail_all(Stopped())
        self.promotions.fail_all(Stopped())
        self.leadership.fail_all()
        self._lease_checkpoints.fail_all(Stopped())
        self.leader_calls.fail_all(Stopped())
        self.authenticator.fail_all(Stopped())

    def _stop_writing(self) -> None:
        self.ready_loop.stop()
        self.installer.stop()
        self.defragmenter.halt()
        self.compactor.pause()
        self.checkpoints.pause()
        self.scheduler.stop()
        self.apply_queue.stop()

    # --- the clock ----------------------------------------------------------------------------------------------------

    def on_tick(self, callback: Callable[[float], None]) -> None:
        """Call `callback(now)` every heartbeat interval."""
        self._ticked.subscribe(callback)

    def _tick(self) -> None:
        if self.stopped.done():
            return
        now = self.loop.time()
        self._tick_timer = self.loop.call_later(self.config.heartbeat_interval_ms / 1000, self._tick)
        late, self._last_tick_s = now - self._last_tick_s > 2 * self.config.heartbeat_interval_ms / 1000, now
        if late and self.rawnode.is_leader and not self.raft.is_only_member():
            self.counters.late_heartbeats += 1
        try:
            self.rawnode.tick()
            self.proposals.expire(now - self.config.request_timeout_s, self.timeout_errors.proposal_error)
            self.reads.on_tick(now, self.config.request_timeout_s, RequestTimedOut())
            self._ticked.emit(now)
        except Exception as failure:
            self.lifecycle.fail(failure)
        self.raft.wake()

    def now(self) -> float:
        """Seconds of the loop's monotonic clock, by which deadlines and leases are measured."""
        return self.loop.time()

    async def defragment(self) -> None:
        """Rewrite this member's store without its free pages. See `Defragmenter.run` for the details."""
        try:
            await self.defragmenter.run()
        except Exception as failure:
            if self.lifecycle.report_if_corrupt(failure):
                raise Stopped from failure
            raise
        self.quota.update()
        self.events.add("defragmentation", f"defragmented its store to {units.size(self.backend.size_bytes)}")

    def progress_interval_s(self) -> float:
        """The time until the next automatic progress notification."""
        return self.config.watch_progress_notify_interval_s * (1 + MAX_PROGRESS_JITTER * random.random())

    # --- cluster status -----------------------------------------------------------------------------------------------

    @property
    def leader_id(self) -> int:
        """NOBODY while no leader is known."""
        return self._leader_changes.leader_id

    @property
    def is_leader(self) -> bool:
        """This member is the leader and knows every lease."""
        return self.lease_keeper.primary

    @property
    def committed(self) -> int:
        """Index of the last entry known to be committed; it may not be applied here yet."""
        return self.rawnode.committed

    def raft_status(self) -> RaftStatus:
        return self.rawnode.status()

    @property
    def has_peers(self) -> bool:
        return any(each.id != self.member_id for each in self.members)

    @property
    def is_learner(self) -> bool:
        """This member has no vote yet, and rejects most requests."""
        own = self.members.get(self.member_id)
        return own is not None and own.is_learner
