"""Runs one member, from `raftkv serve` to its exit.

Owns the order in which the data directory, node, services and sockets are opened and closed, and handles signals.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import signal
import sys
import threading
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

import uvloop

from raftkv.api import errors, listeners
from raftkv.api.client_ports import ClientPorts
from raftkv.api.gateway.gateway import Gateway
from raftkv.api.http.health import HealthPages
from raftkv.api.http.metrics_page import MetricsPage
from raftkv.api.http.router import Pages
from raftkv.api.registry_counts import new_registry_counts
from raftkv.api.services import Services
from raftkv.api.starting import Starting
from raftkv.errors import StartError
from raftkv.rpc.resolver import running_resolver
from raftkv.server.bootstrap.data_dir import Booted
from raftkv.server.bootstrap.readiness import Readiness
from raftkv.server.errors import Corrupt, Removed, StopReason, as_corrupt
from raftkv.server.maintenance.disk_probe import DiskProbe
from raftkv.server.maintenance.displacement_watch import watch_displacement
from raftkv.server.maintenance.loop_watchdog import LoopWatchdog
from raftkv.server.maintenance.prefetcher import Prefetcher
from raftkv.server.node import Node
from raftkv.server.repair.marker import write_marker
from raftkv.server.repair.startup import Startup, record
from raftkv.server.security.tls import MemberTls, load_tls, renew_self_signed, watch_files
from raftkv.server.start_warnings import warn_at_start
from raftkv.state.etcdfiles.recognition import is_converted, is_etcd_directory
from raftkv.state.mvcc.children import has_entries
from raftkv.system.claims import Claim, Displaced, guarded
from raftkv.system.crash_file import forget_crash, read_crash, record_crashes
from raftkv.system.garbage import collect_regularly, share_one_heap
from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import exists, write_durably
from raftkv.system.reexec import STOP_SIGNALS, Restart
from raftkv.system.systemd import STOPPING, notify

if TYPE_CHECKING:
    from raftkv.api.audit.recorder import AuditRecorder
    from raftkv.api.record_sender import RecordSender
    from raftkv.api.tracing.tracer import Tracer
    from raftkv.config.model import Config
    from raftkv.rpc.service import Routes, Service
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.security.jwt_tokens import JwtTokens

_log = logging.getLogger(__name__)

SWITCH_INTERVAL_S: Final = 0.0005
"""How long the event loop may keep the GIL when a thread's system call has returned. With the default of 5 ms this wait
would be most of a put's latency under load."""


Result = TypeVar("Result")


def run(config: Config) -> int:
    """Serve until SIGINT, SIGTERM or a failure, and return the exit code. Raises StartError and Restart."""
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    share_one_heap()
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        return runner.run(_run(config))


async def _run(config: Config) -> int:
    loop = asyncio.get_running_loop()
    collect_regularly(loop)
    stopping = asyncio.Event()
    signals: list[int] = []

    def on_signal(number: int) -> None:
        signals.append(number)
        stopping.set()

    for each in STOP_SIGNALS:
        loop.add_signal_handler(each, on_signal, each)
    signed_tokens = _load_signed_tokens(config)
    tls = load_tls(config)
    recorder = _open_audit_log(loop, config)
    tracer = _start_tracing(loop, config)
    senders = [each for each in (recorder, tracer) if each is not None]
    opener = _Opener(config, tls)
    node = None
    try:
        await opener.update_client_ports()
        # After all validation of the settings, because etcd cannot start on a converted directory.
        opened = await _unless_stopping(stopping, opener.open()) if _convert_etcd_data(config) else None
        if opened is None:
            return 0
        booted, config = opened.result(), _guard(config)
        node = new_node(config, booted, signed_tokens, tls.to_peers)
    finally:
        if node is None:
            await opener.server.drain(briefly=True)
            for sender in senders:
                await sender.close()
    opener.starting.conditions = node.conditions
    _watch_disks(node, booted)
    node.lifecycle.spawn(renew_self_signed(config))
    node.lifecycle.spawn(watch_files(tls))
    server = opener.server
    server.scheduler = node.scheduler
    server.entrance.needs_login = lambda: node.auth.enabled
    for sender in senders:
        node.on_tick(sender.on_tick)
    health, registry = HealthPages(node), new_registry_counts(partial(has_entries, node.store, node.backend.read))
    metrics = MetricsPage(node, server, health, registry, recorder)
    pages = Pages(node, server.entrance.guard, {**health.pages(), MetricsPage.PATH: metrics.serve})
    services = Services(node, registry, metrics.excerpt, recorder, tracer)
    readiness = Readiness(loop.time(), config.election_timeout_ms / 1000, lambda: node.leader_id)
    node.on_tick(readiness.on_tick)
    client_ports = ClientPorts(server, node.conditions, node.lifecycle, opener.update_client_ports)

    async def open_peers() -> None:
        await server.open_probes(pages.handle_probe)
        await server.open_peers(services.peer_service, pages.handle_peer)

    async def open_clients(routes: Routes) -> None:
        warn_at_start(config)
        gateway = Gateway(node, routes, server.stats) if node.config.enable_grpc_gateway else None
        await client_ports.serve(routes, partial(pages.handle, gateway=gateway))
        # Objects created during startup live until exit, so the garbage collector can skip them.
        gc.collect()
        gc.freeze()
        readiness.serves_clients()

    async def drain(briefly: bool) -> None:
        await client_ports.stop()
        await server.drain(briefly=briefly)

    return await serve(node, services, Sockets(open_peers, open_clients, drain), stopping, senders, signals)


class Sockets(NamedTuple):
    """A member's listeners. The simulator has its own."""

    open_peers: Callable[[], Awaitable[None]]
    open_clients: Callable[[Routes], Awaitable[None]]
    drain: Callable[[bool], Awaitable[None]]
    """See `Serving.drain`."""


async def serve(
    node: Node,
    services: Services,
    sockets: Sockets,
    stopping: asyncio.Event,
    senders: Sequence[RecordSender] = (),
    signals: Sequence[int] = (),
) -> int:
    """Start the member, and stop it when `stopping` is set or it fails. The outcome is that of `run`."""
    node.loop.set_exception_handler(node.lifecycle.on_loop_error)
    node.stopped.add_done_callback(lambda _: stopping.set())
    stop = partial(_stop, node, sockets, senders, signals)
    try:
        await sockets.open_peers()
        is_started = await _unless_stopping(stopping, node.start()) is not None
        if is_started:
            ids = {"local-member-id": f"{node.member_id:x}", "cluster-id": f"{node.cluster_id:x}"}
            _log.info("published local member to cluster through raft", extra={"kv": ids})
            await sockets.open_clients(services.routes())
    except Exception as failure:
        node.lifecycle.report_if_corrupt(failure)
        code = await stop()
        if isinstance(failure, Removed):  # while it was down
            return code
        if isinstance(failure, StartError):
            raise
        raise StartError(f"failed to start member: {failure}") from failure
    if not is_started:
        return await stop()
    await stopping.wait()
    if node.lifecycle.corruption is None:  # otherwise systemd would kill the repair after its stop timeout
        notify(STOPPING)
    _log.info("stopping", extra={"kv": {"failed": node.stopped.done()}})
    await node.transfer_leadership()
    # Do this right before closing the connections: on an open one, clients would reopen their streams here.
    services.end_streams()
    return await stop()


class _Opener:
    """Opens the data directory. During a long check or a repair it responds to probes."""

    def __init__(self, config: Config, tls: MemberTls) -> None:
        """Binds the listen URLs. Raises StartError."""
        self.server = listeners.Serving(asyncio.get_running_loop(), config, listeners.bind(config), tls)
        self._config = config
        self._startup = Startup(config, tls.to_peers, self._on_busy, self._serve_peers)
        self.starting = Starting(config, self._startup)
        self._serves_probes = False

    async def update_client_ports(self) -> None:
        """Raises StartError."""
        if self._startup.conditions.allowed.ports:
            await self.server.hold_clients(self.starting.must_wait, self.starting.routes(), self.starting.handle)
        else:
            await self.server.close_clients()

    async def open(self) -> Booted:
        """Raises StartError."""
        crash_file = MemberPaths(self._config.data_dir).crash
        crash = read_crash(crash_file)
        if crash:
            _log.error("the last process crashed, verifying the store", extra={"kv": {"crash": crash}})
        addresses_file = MemberPaths(self._config.data_dir).addresses
        with suppress(OSError):
            running_resolver().restore(addresses_file.read_bytes())
        has_run = False
        with suppress(OSError):  # `Startup` explains it
            has_run = exists(MemberPaths(self._config.data_dir).lock)
        if has_run:  # else the directory is new, or etcd's
            record_crashes(crash_file)
        booted = await self._startup.open(crashed=bool(crash))
        await self.update_client_ports()
        if not has_run:
            record_crashes(crash_file)
        forget_crash(crash_file)
        running_resolver().save_with(partial(write_durably, guarded(addresses_file, addresses_file.parent)))
        return booted

    async def _on_busy(self) -> None:
        notify(f"STATUS=Offline, {self._startup.activity}")
        await self.update_client_ports()
        if not self._serves_probes:
            self._serves_probes = True
            await self.server.open_probes(self.starting.handle)

    async def _serve_peers(self, service: Service) -> None:
        await self.server.open_peers(service, self.starting.handle_peer)


def new_node(config: Config, booted: Booted, signed_tokens: JwtTokens | None, to_peers: Tls | None) -> Node:
    """If the data is corrupt, raises Restart or StartError."""
    try:
        return Node(asyncio.get_running_loop(), config, booted, errors.status_of, signed_tokens, to_peers)
    except Exception as failure:
        if (found := as_corrupt(failure)) is not None:
            _restart_to_repair(config, found, has_peers=len(tuple(booted.members)) > 1)
        raise


def _guard(config: Config) -> Config:
    """From now on, no file under member/ is written if that has become another directory. The WAL and the backend guard
    their own directories."""
    return replace(config, data_dir=guarded(config.data_dir, MemberPaths(config.data_dir).member))


def _watch_disks(node: Node, booted: Booted) -> None:
    """Start the threads that prefetch the store, and detect a stalled disk or displaced files, until the stop."""
    config, member_dir, stopped = node.config, MemberPaths(node.config.data_dir).member, threading.Event()
    node.stopped.add_done_callback(lambda _: stopped.set())
    checks = (Claim(member_dir).check, booted.backend.check_in_place, booted.wal.check_in_place)
    node.on_tick(Prefetcher(booted.backend, stopped).on_tick)
    LoopWatchdog(node.loop, node.disk_stall.limit_s, stopped)
    watch_displacement(node.loop, checks, node.lifecycle.fail, stopped)
    if not config.unsafe_no_fsync:
        directories = {"the data directory": member_dir}
        if config.wal_dir.stat().st_dev != member_dir.stat().st_dev:
            directories["the WAL directory"] = guarded(config.wal_dir)
        for name, directory in directories.items():
            node.disk_stall.watch(f"a test write to {name}", DiskProbe(directory, stopped).in_flight)


def _open_audit_log(loop: asyncio.AbstractEventLoop, config: Config) -> AuditRecorder | None:
    """Raises StartError if it cannot be written."""
    if config.audit is None:
        return None
    # Imported here, because few members need it.
    from raftkv.api.audit.recorder import AuditRecorder

    return AuditRecorder(loop, config.audit)


def _start_tracing(loop: asyncio.AbstractEventLoop, config: Config) -> Tracer | None:
    if config.tracing is None:
        return None
    # Imported here, because few members need it.
    from raftkv.api.tracing.tracer import start_tracer

    return start_tracer(loop, config.tracing)


def _load_signed_tokens(config: Config) -> JwtTokens | None:
    """None for simple tokens. Raises StartError for unusable keys, before any file or socket is opened."""
    if config.auth_token.kind != "jwt":
        return None
    # Imported here, because it takes 12 MB that few members need.
    from raftkv.server.security.jwt_tokens import load_jwt

    return load_jwt(config.auth_token)


def _convert_etcd_data(config: Config) -> bool:
    """Convert etcd's data directory if needed. Returns False if a signal interrupted that. Raises StartError."""
    is_requested = config.convert_etcd_data and is_etcd_directory(config.data_dir)
    if not is_requested and not is_converted(config.data_dir):
        return True
    # Imported here, because a member needs it once at most.
    from raftkv.tools.snapshot.in_place import convert_in_place

    # It blocks the event loop, which has nothing else to do yet. So a signal must raise an exception to stop it.
    handlers = {each: signal.signal(each, signal.default_int_handler) for each in STOP_SIGNALS}
    try:
        convert_in_place(config)
    except KeyboardInterrupt:
        _log.warning(
            "interrupted while converting etcd's data directory, the next start will retry. If a probe killed this "
            "member, raise failureThreshold of the startup probe",
        )
        return False
    finally:
        for each, handler in handlers.items():
            signal.signal(each, handler)
    return True


async def _unless_stopping(stopping: asyncio.Event, work: Coroutine[Any, Any, Result]) -> asyncio.Task[Result] | None:
    """Return the finished task, or None if a stop signal came first. Propagates exceptions from `work`."""
    task, stop = asyncio.ensure_future(work), asyncio.ensure_future(stopping.wait())
    await asyncio.wait((task, stop), return_when=asyncio.FIRST_COMPLETED)
    stop.cancel()
    if task.done():
        task.result()
        return task
    task.cancel()
    await asyncio.wait((task,))
    return None


async def _stop(node: Node, sockets: Sockets, senders: Sequence[RecordSender], signals: Sequence[int]) -> int:
    """Shut down and return the exit code. It is 0 for a removed member too, so that a supervisor does not restart it.
    If the data is corrupt, raises Restart or StartError. `signals`: the stop signals that have arrived."""
    await sockets.drain(node.lifecycle.corruption is not None)
    if (found := node.lifecycle.corruption) is not None:
        with suppress(OSError):  # now, because stopping may hang on this disk. A failure is reported below
            write_marker(node.config.data_dir, found)
    await node.stop()
    for sender in senders:
        await sender.close()
    if (found := node.lifecycle.corruption) is not None:
        _restart_to_repair(node.config, found, has_peers=node.has_peers, is_stopping=bool(signals))
    reason = node.stopped.result()  # the final fsync may have failed just now
    if isinstance(reason, StopReason):
        _log.warning(str(reason))
    _log.info("stopped")
    return 0 if reason is None or isinstance(reason, Removed) else 1


def _restart_to_repair(config: Config, found: Corrupt, *, has_peers: bool, is_stopping: bool = False) -> None:
    """Raises Restart, or StartError if the member cannot repair itself. `is_stopping`: leave it to the next start."""
    try:
        os.stat(config.data_dir)  # guarded: the next process must not repair another directory
    except Displaced as displaced:
        raise StartError(str(displaced)) from found
    record(config, found, has_peers=has_peers)
    if not is_stopping:
        _log.warning("restarting to repair the data")
        raise Restart
