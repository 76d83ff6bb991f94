"""Every gRPC service of a member, and the routes to their methods."""

from __future__ import annotations

from functools import partial
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from raftkv.api.admission import Admission
from raftkv.api.concurrency.election import Election
from raftkv.api.concurrency.local_client import LocalClient
from raftkv.api.concurrency.lock import Lock
from raftkv.api.concurrency.lock_queue import Claims
from raftkv.api.context import ApiContext
from raftkv.api.errors import DISK_STALLED, OUT_OF_ROTATION, STOPPED
from raftkv.api.grpc.auth import Auth
from raftkv.api.grpc.backup import Backup
from raftkv.api.grpc.cluster import Cluster
from raftkv.api.grpc.downgrade import Downgrade
from raftkv.api.grpc.hash import Hashes
from raftkv.api.grpc.health import Health
from raftkv.api.grpc.history import History
from raftkv.api.grpc.kv import KV
from raftkv.api.grpc.lease import LeaseService
from raftkv.api.grpc.maintenance import Maintenance
from raftkv.api.grpc.quota import QuotaService
from raftkv.api.grpc.snapshot import Snapshots
from raftkv.api.grpc.status import status
from raftkv.api.grpc.watch import WatchService
from raftkv.api.inspect.service import Inspect
from raftkv.api.methods import OnStall
from raftkv.api.rate_limits import RateLimiter
from raftkv.server.conditions import Allowed, Condition

if TYPE_CHECKING:
    from raftkv.api.audit.calls import Recorder
    from raftkv.api.context import Handlers
    from raftkv.api.inspect.cluster import MetricsExcerpt
    from raftkv.api.registry_counts import RegistryCounts
    from raftkv.api.tracing.tracer import Tracer
    from raftkv.rpc.service import Routes
    from raftkv.server.node import Node


class Services:
    def __init__(
        self,
        node: Node,
        registry: RegistryCounts,
        metrics: MetricsExcerpt,
        recorder: Recorder | None = None,
        tracer: Tracer | None = None,
    ) -> None:
        """`recorder`, `tracer`: for the audit log and for tracing, if they are enabled."""
        config = node.config
        linearizable = node.linearizable if tracer is None else tracer.follow(node)
        context = ApiContext(node, registry, linearizable)
        limiter = None
        if config.rate_limit or any(config.rate_limit_overrides.values()):
            limiter = RateLimiter(config.rate_limit, config.rate_limit_overrides, node.now, node.counters.rate_limited)
            node.on_tick(limiter.on_tick)
        watch = WatchService(context, limiter)
        health = Health(context)
        local = LocalClient()
        claims = Claims(node, local)
        backup = Backup(context)
        for each in (watch, backup):
            node.on_tick(each.on_tick)
        inspect = Inspect(context, metrics)
        self.peer_service: Final = node.peer_service.service(inspect.on_peer_request)
        """What the peer URLs serve."""
        services: list[Handlers] = [
            KV(context).handlers(),
            watch.handlers(),
            LeaseService(context).handlers(),
            Cluster(context).handlers(),
            {"etcdserverpb.Maintenance/Status": partial(status, context)},
            Maintenance(context).handlers(),
            Hashes(context).handlers(),
            Snapshots(node).handlers(),
            Downgrade(context, node.applier, node.linearizable).handlers(),
            Auth(context).handlers(),
            health.handlers(),
            Lock(claims).handlers(),
            Election(context, claims).handlers(),
            History(context).handlers(),
            QuotaService(context, node.store).handlers(),
            backup.handlers(),
            inspect.handlers,
        ]
        self._recorder = recorder
        self._tracer = tracer
        if config.enable_grpc_reflection:
            # Imported lazily, because few members need it.
            from raftkv.api.grpc.reflection import Reflection

            names = dict.fromkeys(method.partition("/")[0] for handlers in services for method in handlers)
            services.append(Reflection(context, names).handlers())
        self._admission = Admission(context, *services, limiter=limiter)
        node.on_tick(partial(self._admission.streams.on_tick, config.election_timeout_ms / 1000))
        inner = self._admission.for_inner_calls
        local.bind(inner if tracer is None else tracer.traced(inner, is_inner=True))
        self._admission.report_if_corrupt = node.lifecycle.report_if_corrupt
        peer_methods = self.peer_service.methods  # they read the store too
        peer_methods[:] = [each._replace(on_error=self._admission.on_error) for each in peer_methods]
        self._node, self._health, self._claims = node, health, claims
        node.conditions.changed.subscribe(self._on_conditions_changed)

    def _on_conditions_changed(self, allowed: Allowed) -> None:
        admission = self._admission
        admission.why_closed = self._node.conditions.why_not(attrgetter("clients"))
        self._health.set_serving(is_serving=allowed.ready)
        had_streams, admission.stalled = not admission.stalled, self._stalled_methods(allowed)
        if allowed.streams == had_streams:
            return
        if allowed.streams:
            if Condition.STOPPING not in self._node.conditions:
                self._claims.ending = None
            return
        # Not `Condition.STALLED`, which is set only after the OUT_OF_ROTATION that a stall causes.
        cannot_apply = DISK_STALLED if self._node.disk_stall.reason else OUT_OF_ROTATION
        ending = cannot_apply if allowed.data else STOPPED
        admission.streams.end(ending, admission.stalled)
        self._claims.end_streams(ending)

    def _stalled_methods(self, allowed: Allowed) -> tuple[OnStall, ...]:
        if allowed.streams:
            return ()
        return (OnStall.REJECTED,) if self._node.raft.is_only_member() else (OnStall.REJECTED, OnStall.IF_ONLY_MEMBER)

    def routes(self) -> Routes:
        """Every method of every service. Call again after startup: a learner gets different routes."""
        routes = self._admission.routes()
        if self._recorder is not None:
            # Imported lazily, because few members need it.
            from raftkv.api.audit.calls import audited

            routes = audited(routes, self._admission.rows, self._recorder)
        return routes if self._tracer is None else self._tracer.traced(routes)

    def end_streams(self) -> None:
        """Close all streams, so that their clients reconnect to another member."""
        self._admission.streams.end(STOPPED)
        self._claims.end_streams()
