"""One run: start links and members, and let clients work while faults happen, in one or more rounds.

Stops everything that it has started. Prints only through `log`.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from time import monotonic
from typing import Final

from chaos.checkers.verdict import verdict
from chaos.errors import CannotRunError
from chaos.faults.nemesis import Nemesis, leader_of
from chaos.faults.operations import Context
from chaos.faults.operator import Operator
from chaos.harness import hosts, toxiproxy_server
from chaos.harness.access import CLIENT, VISITOR, Access, access_of, connector, make_users, without_tls
from chaos.harness.admin import ROOT, TIMEOUT_S, Admin, GaveUpError
from chaos.harness.clock import FairClock
from chaos.harness.cluster import Cluster
from chaos.harness.compose import ComposeCluster
from chaos.harness.config import Authority, ClusterConfig
from chaos.harness.links import Links, LocalToxiproxy
from chaos.harness.member import Member, State, free_port
from chaos.harness.programs import Program
from chaos.report.results import Report
from chaos.restores import Restores
from chaos.rounds import Harness, Pace, Round
from chaos.soak import settings
from chaos.soak.soak import Soak
from chaos.workloads import WORKLOADS

START_TIMEOUT_S: Final = 40.0
START_STATUS_TIMEOUT_S: Final = 5.0
MONITOR_INTERVAL_S: Final = 0.2
ROUND: Final = "round-"
"""The prefix of the directory that holds a round's histories."""
ROUND_S: Final = 120.0
"""The length of a round, whose histories are kept in memory until they are checked."""


@dataclass(frozen=True, slots=True)
class Options:
    program: Program
    seed: int
    seconds: float
    members: int
    faults: tuple[str, ...]
    """Groups, as in `plan.DESCRIPTIONS`."""
    workloads: tuple[str, ...]
    directory: Path
    """For data, logs and histories. Must be empty."""
    plain: bool = False
    """Disable TLS and authentication."""
    keep: bool = False
    """Write the histories of all rounds, not only of one that failed."""
    compose: ComposeCluster | None = None
    """The running cluster to use. None: start one."""
    soak: bool = False
    """Enable all features, and look for leaks."""


Log = Callable[[str], None]
Publish = Callable[[Report], None]
"""Called with the report after each round."""


def new_report(options: Options) -> Report:
    report = Report(options.program.subject, options.program.version, options.seed, options.seconds, options.members)
    report.started = datetime.now(UTC).strftime("%Y-%m-%d %H:%M UTC")
    return report


async def run(options: Options, log: Log, report: Report, publish: Publish) -> None:
    """Fills the report. Raises CannotRunError if a run is not possible here."""
    if (compose := options.compose) is not None:
        config = _cluster_config(options, (), options.members)
        access = compose.access
        report.security = f"{'TLS' if access.ca else 'plaintext'}, {'as ' + access.user if access.user else 'no login'}"
        await _Run(options, compose, compose.links, config, log, report).execute(publish)
        return
    namespace = hosts.namespace_prefix(options.directory)
    toxiproxy = await asyncio.to_thread(toxiproxy_server.find, log)
    slots = [Member(number, options.directory) for number in range(1, options.members + 2)]  # one is spare
    cluster = Cluster(slots, options.members)
    config = _cluster_config(options, namespace, len(cluster.slots))
    if config.authority is not None:
        report.security = f"TLS, users with {'signed' if config.token_keys else 'simple'} tokens"
    peer_ports = {slot.number: slot.peer_port for slot in slots}
    server = LocalToxiproxy(toxiproxy, options.directory / "toxiproxy.log", free_port(), options.seed, peer_ports)
    links = Links({slot.number: slot.name for slot in slots}, server.api_port, server.restart, log)
    try:
        await asyncio.to_thread(server.restart)
        cluster.start(config)
        await _Run(options, cluster, links, config, log, report).execute(publish)
    finally:
        # Not in a thread: a second Ctrl-C could interrupt that, and leave processes running.
        cluster.stop()
        server.stop()


def _cluster_config(options: Options, namespace: tuple[str, ...], slots: int) -> ClusterConfig:
    token = f"chaos-{options.seed}"
    if options.plain:
        return ClusterConfig(options.program, namespace, token, slots)
    authority = Authority(options.directory / "pki")
    signed = random.Random(f"{options.seed}/tokens").random() < 0.5
    keys = authority.token_keys() if signed else None
    config = ClusterConfig(options.program, namespace, token, slots, authority, keys)
    if options.soak:
        program = options.program._replace(settings=settings.shared_flags(options.seconds))
        return replace(config, program=program, own_flags=settings.audit_flags)
    return config


class _Run:
    """The part of a run between the start and the stop of the members."""

    def __init__(
        self, options: Options, cluster: Cluster, links: Links, config: ClusterConfig, log: Log, report: Report
    ) -> None:
        self._options = options
        self._cluster = cluster
        self._config = config
        self._log = log
        self._report = report
        self._started_s = monotonic()
        self._fair = FairClock()
        root = self._access(ROOT)
        endpoints = [slot.endpoint for slot in cluster.slots]
        self._admin = Admin(root.client(endpoints, TIMEOUT_S), self._fair.now_s)
        self._observer = without_tls(config, root).client(endpoints, TIMEOUT_S)
        self._nemesis = Nemesis(cluster, links, self._clock, self._log_timed, self._observer, self._fair.active_s)
        self._needed: Callable[[], int] = lambda: 0
        context = Context(
            cluster,
            config,
            self._admin,
            options.members,
            self._nemesis.lock,
            options.directory,
            root,
            lambda: self._needed(),
            self._fair.now_s,
        )
        self._operator = Operator(context, self._nemesis, self._clock, self._log_timed)
        self._soak = Soak(context, options.seconds, self._clock) if options.soak else None

    def _access(self, user: str) -> Access:
        """A run adds no users to a Compose cluster."""
        compose = self._options.compose
        return compose.access if compose else access_of(self._config, user)

    def _clock(self) -> float:
        return monotonic() - self._started_s

    def _log_timed(self, text: str) -> None:
        self._log(f"{self._clock():6.1f} s  {text}")

    async def execute(self, publish: Publish) -> None:
        monitoring = asyncio.create_task(self._monitor())
        try:
            await self._wait_serving()
            if self._config.authority is not None:
                await make_users(self._admin)
            if self._soak is not None:
                await self._soak.start()
            self._started_s = monotonic()
            self._report.timeline = self._nemesis.timeline
            observers = [asyncio.create_task(self._record_leaders())]
            if self._soak is not None:
                observers.append(asyncio.create_task(self._soak.observe()))
            try:
                await self._rounds(publish)
            finally:
                for task in observers:
                    task.cancel()
            for task in observers:
                if task.done():
                    task.result()  # a bug of the harness, which must not pass for a complete run
            if self._soak is not None:
                self._log_timed("restoring the last backup, and looking for leaks")
                await self._soak.finish(self._report)
                publish(self._report)
            elif "backup" in self._options.faults and self._options.program.subject != "etcd" and self._report.passed:
                await self._restore_twice()
                publish(self._report)
        except GaveUpError as error:
            raise CannotRunError(f"cannot set up the cluster: {error}") from error
        finally:
            if self._soak is not None:
                self._soak.stop()
            self._report.took_s = self._clock()
            self._report.waited_s = self._fair.waited_s
            monitoring.cancel()
            await self._observer.close()
            await self._admin.client.close()

    async def _rounds(self, publish: Publish) -> None:
        """Stops after the first violation, because later ones would probably follow from it."""
        left_s = self._options.seconds
        number = 0
        harness = Harness(
            self._cluster,
            self._nemesis,
            None if self._options.compose else self._operator,
            self._admin,
            connector(self._cluster, self._config, self._access(CLIENT)),
            connector(self._cluster, self._config, self._access(ROOT)),
            None if self._options.plain else connector(self._cluster, self._config, self._access(VISITOR)),
            self._clock,
            self._fair.now_s,
            self._log_timed,
            self._options.compose.prefix if self._options.compose else "",
            [*(WORKLOADS[name] for name in self._options.workloads), *([self._soak.churn] if self._soak else [])],
            settings.PACE if self._soak else Pace(),
        )
        while left_s > 0 and not self._report.failed:
            duration_s = left_s if left_s < 1.5 * ROUND_S else ROUND_S
            left_s -= duration_s
            current = Round(harness, f"{self._options.seed}.{number}", number)
            self._needed = current.needed
            verdicts = await current.run(duration_s, self._options.faults, self._report)
            self._cluster.detect_crashes()
            crashes = verdict(
                "cluster", "no member crashes", f"{len(self._cluster.names)} members", self._cluster.crashes
            )
            self._report.add_verdicts([crashes, *verdicts])
            self._report.rounds += 1
            self._report.forget_old_events()
            self._report.took_s = self._clock()
            self._report.waited_s = self._fair.waited_s
            if self._options.keep or not self._report.passed:
                current.write(self._options.directory / f"{ROUND}{number + 1}")
            publish(self._report)
            number += 1
            if left_s > 0:
                state = "stopping after a violation" if self._report.failed else "no violations so far"
                self._log_timed(f"round {number} finished, {left_s / 60:.0f} minutes to go: {state}")
                if self._soak is not None:
                    self._log_timed(self._soak.save_progress())

    async def _restore_twice(self) -> None:
        """Not for etcd, which gives out revisions again."""
        connect = connector(self._cluster, self._config, self._access(ROOT))
        self._report.add_verdicts(await Restores(self._operator.context, connect, self._log_timed).run())

    async def _monitor(self) -> None:
        while True:
            self._cluster.detect_crashes()
            running = [member for member in self._cluster.members if member.state is State.RUNNING]
            self._fair.sample(member.pid for member in running)
            await asyncio.sleep(MONITOR_INTERVAL_S)

    async def _record_leaders(self) -> None:
        while True:
            self._report.add_leader(leader_of(await self._nemesis.statuses()), self._clock())
            await asyncio.sleep(MONITOR_INTERVAL_S)

    async def _wait_serving(self) -> None:
        """Returns when every member responds and all report the same leader. Raises CannotRunError."""
        give_up = self._fair.now_s() + START_TIMEOUT_S
        while self._fair.now_s() < give_up and not self._cluster.crashes:
            statuses = await self._nemesis.statuses(START_STATUS_TIMEOUT_S)
            leaders = {status.leader for status in statuses.values()}
            if len(statuses) == len(self._cluster.members) and len(leaders) == 1 and 0 not in leaders:
                return
            await asyncio.sleep(MONITOR_INTERVAL_S)
        tails = self._cluster.crashes or [f"{member.name}:\n{member.log_tail()}" for member in self._cluster.members]
        raise CannotRunError(
            f"the members of {self._options.program.subject} did not form a cluster within {START_TIMEOUT_S:g} s,"
            f" before any fault. Their logs are in {self._options.directory}\n" + "\n".join(tails)
        )
