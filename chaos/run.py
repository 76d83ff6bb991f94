"""One run: start links and members, and let clients work while faults happen, in one or more rounds.

Stops everything that it has started. Prints only through `say`.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from time import monotonic
from typing import Final

from chaos.checkers.verdict import verdict
from chaos.errors import CannotRunError
from chaos.faults.nemesis import Nemesis, leader_of
from chaos.faults.operations import Site
from chaos.faults.operator import Upkeep
from chaos.harness import names, toxiproxy_server
from chaos.harness.access import access_of, connector, make_users
from chaos.harness.admin import ROOT, TIMEOUT_S, Admin, GaveUpError
from chaos.harness.certificates import Authority
from chaos.harness.cluster import Cluster
from chaos.harness.launch import Launch
from chaos.harness.links import Links
from chaos.harness.machine import FairClock
from chaos.harness.member import State, free_ports
from chaos.harness.programs import Program
from chaos.report.results import Report
from chaos.rounds import Round, Stage

START_WITHIN_S: Final = 40.0
START_ANSWER_S: Final = 5.0
WATCH_OVER_S: Final = 0.2
ROUND: Final = "round-"
"""Followed by its number: the directory with the histories of a round."""
ROUND_S: Final = 120.0
"""The longest part of a run that is judged as one. Its history is kept in memory until then."""


@dataclass(frozen=True, slots=True)
class Options:
    program: Program
    seed: int
    seconds: float
    members: int
    faults: tuple[str, ...]
    """Groups, as in `plan.ABOUT`."""
    workloads: tuple[str, ...]
    directory: Path
    """For data, logs and histories. Must be empty."""
    plain: bool = False
    """Without TLS and users."""
    keep: bool = False
    """Write the histories of all rounds, not only of one that failed."""


Say = Callable[[str], None]
Publish = Callable[[Report], None]
"""Called with the report after each round."""


def new_report(options: Options) -> Report:
    report = Report(options.program.subject, options.program.version, options.seed, options.seconds, options.members)
    report.started = datetime.now(UTC).strftime("%Y-%m-%d %H:%M UTC")
    return report


async def run(options: Options, say: Say, report: Report, publish: Publish) -> None:
    """Fills the report. Raises CannotRunError if a run is not possible here."""
    namespace = names.permitted(options.directory)
    toxiproxy = await asyncio.to_thread(toxiproxy_server.find, say)
    cluster = Cluster(options.members, options.directory, spare=1)
    launch = _launch(options, namespace, len(cluster.places))
    if launch.authority is not None:
        report.security = f"TLS, users with {'signed' if launch.token_keys else 'simple'} tokens"
    links = Links(toxiproxy, options.directory / "toxiproxy.log", free_ports(1)[0], options.seed, say)
    try:
        await asyncio.to_thread(links.start, {place.number: place.peer_port for place in cluster.places})
        cluster.start(launch)
        await _Run(options, cluster, links, launch, say, report).go(publish)
    finally:
        # Not in a thread: a second Ctrl-C could interrupt that, and leave processes running.
        cluster.stop()
        links.stop()


def _launch(options: Options, namespace: tuple[str, ...], places: int) -> Launch:
    token = f"chaos-{options.seed}"
    if options.plain:
        return Launch(options.program, namespace, token, places)
    authority = Authority(options.directory / "pki")
    signed = random.Random(f"{options.seed}/tokens").random() < 0.5
    return Launch(options.program, namespace, token, places, authority, authority.token_keys() if signed else None)


class _Run:
    """The part of a run between the start and the stop of the members."""

    def __init__(
        self, options: Options, cluster: Cluster, links: Links, launch: Launch, say: Say, report: Report
    ) -> None:
        self._options = options
        self._cluster = cluster
        self._launch = launch
        self._say = say
        self._report = report
        self._began = monotonic()
        self._fair = FairClock()
        root = access_of(launch, ROOT)
        endpoints = [place.endpoint for place in cluster.places]
        self._admin = Admin(root.client(endpoints, TIMEOUT_S), self._fair.now_s)
        self._observer = root._replace(ca=None).client(endpoints, TIMEOUT_S)
        self._nemesis = Nemesis(cluster, links, self._clock, self._say_timed, self._observer, self._fair.playing_s)
        self._needed: Callable[[], int] = lambda: 0
        site = Site(
            cluster,
            launch,
            self._admin,
            options.members,
            self._nemesis.turn,
            options.directory,
            root,
            lambda: self._needed(),
            self._fair.now_s,
        )
        self._upkeep = Upkeep(site, self._nemesis, self._clock, self._say_timed)

    def _clock(self) -> float:
        return monotonic() - self._began

    def _say_timed(self, text: str) -> None:
        self._say(f"{self._clock():6.1f} s  {text}")

    async def go(self, publish: Publish) -> None:
        watching_over = asyncio.create_task(self._watch_over())
        try:
            await self._wait_serving()
            if self._launch.authority is not None:
                await make_users(self._admin)
            self._began = monotonic()
            self._report.timeline = self._nemesis.timeline
            noting = asyncio.create_task(self._note_leaders())
            try:
                await self._rounds(publish)
            finally:
                noting.cancel()
        except GaveUpError as error:
            raise CannotRunError(f"no users could be made before the first fault: {error}") from error
        finally:
            self._report.took_s = self._clock()
            self._report.waited_s = self._fair.waited_s
            watching_over.cancel()
            await self._observer.close()
            await self._admin.client.close()

    async def _rounds(self, publish: Publish) -> None:
        """Ends early if a rule was broken: what comes later would follow from that."""
        left_s = self._options.seconds
        number = 0
        stage = Stage(
            self._cluster,
            self._nemesis,
            self._upkeep,
            self._admin,
            connector(self._cluster, self._launch, "client"),
            connector(self._cluster, self._launch, ROOT),
            None if self._options.plain else connector(self._cluster, self._launch, "permission"),
            self._clock,
            self._fair.now_s,
            self._say_timed,
        )
        while left_s > 0 and not self._report.failed:
            lasts_s = left_s if left_s < 1.5 * ROUND_S else ROUND_S
            left_s -= lasts_s
            current = Round(stage, f"{self._options.seed}.{number}", number, self._options.workloads)
            self._needed = current.needed
            verdicts = await current.go(lasts_s, self._options.faults, self._report)
            self._cluster.look_after()
            ends = verdict(
                "cluster", "no member ended by itself", f"{len(self._cluster.names)} members", self._cluster.ends
            )
            self._report.judge([ends, *verdicts])
            self._report.rounds += 1
            self._report.took_s = self._clock()
            self._report.waited_s = self._fair.waited_s
            if self._options.keep or not self._report.passed:
                current.write(self._options.directory / f"{ROUND}{number + 1}")
            publish(self._report)
            number += 1
            if left_s > 0:
                state = "a rule was broken: no further round" if self._report.failed else "no rule was broken so far"
                self._say_timed(f"round {number} is over, {left_s / 60:.0f} minutes to go: {state}")

    async def _watch_over(self) -> None:
        while True:
            self._cluster.look_after()
            running = [member for member in self._cluster.members if member.state is State.RUNNING]
            self._fair.sample(member.pid for member in running)
            await asyncio.sleep(WATCH_OVER_S)

    async def _note_leaders(self) -> None:
        while True:
            self._report.led_by(leader_of(await self._nemesis.statuses()), self._clock())
            await asyncio.sleep(WATCH_OVER_S)

    async def _wait_serving(self) -> None:
        """Returns when every member answers and all report the same leader. Raises CannotRunError."""
        give_up = self._fair.now_s() + START_WITHIN_S
        while self._fair.now_s() < give_up and not self._cluster.ends:
            statuses = await self._nemesis.statuses(START_ANSWER_S)
            leaders = {status.leader for status in statuses.values()}
            if len(statuses) == len(self._cluster.members) and len(leaders) == 1 and 0 not in leaders:
                return
            await asyncio.sleep(WATCH_OVER_S)
        tails = self._cluster.ends or [f"{member.name}:\n{member.log_tail()}" for member in self._cluster.members]
        raise CannotRunError(
            f"the members of {self._options.program.subject} did not form a cluster within {START_WITHIN_S:g} s,"
            f" before any fault. Their logs are in {self._options.directory}\n" + "\n".join(tails)
        )
