"""Starts both clusters with one size, plays the faults on them, and stops everything that it has started."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path
from time import monotonic
from typing import Final

from chaos.compare.faults import FAULTS, Scene
from chaos.compare.load import Load
from chaos.compare.results import ELECTION_TIMEOUT_S, Row
from chaos.compare.subject import Subject
from chaos.errors import CannotRunError
from chaos.harness import hosts, toxiproxy_server
from chaos.harness.cluster import Cluster
from chaos.harness.config import ClusterConfig
from chaos.harness.links import Links, LocalToxiproxy
from chaos.harness.member import Member, free_port
from chaos.harness.programs import Program

WARM_UP_S: Final = 1.0
AFTERMATH_S: Final = 2 * ELECTION_TIMEOUT_S
"""The load continues after the recovery, in case a member that has returned starts an election."""


async def run(
    programs: Sequence[Program],
    size: int,
    faults: Sequence[str],
    directory: Path,
    log: Callable[[str], None],
    publish: Callable[[Row], None],
) -> None:
    """`programs`: raftkv, then etcd. Raises CannotRunError, or GaveUpError if a cluster crashes or does not recover."""
    directory.mkdir()
    namespace = hosts.namespace_prefix(directory)
    toxiproxy = await asyncio.to_thread(toxiproxy_server.find, log)
    # Toxiproxy's client library supports one server per process, so the second cluster continues the numbers.
    members = [Member(number, directory) for number in range(1, 2 * size + 1)]
    subjects = [
        Subject(program.subject, Cluster(own, size))
        for program, own in zip(programs, (members[:size], members[size:]), strict=True)
    ]
    peer_ports = {member.number: member.peer_port for member in members}
    server = LocalToxiproxy(toxiproxy, directory / "toxiproxy.log", free_port(), 1, peer_ports)
    restarts: list[str] = []
    links = Links({member.number: member.name for member in members}, server.api_port, server.restart, restarts.append)
    try:
        await asyncio.to_thread(server.restart)
        for program, subject in zip(programs, subjects, strict=True):
            subject.cluster.start(ClusterConfig(program._replace(settings=()), namespace, subject.name, len(members)))
        for fault in faults:
            row = await _play(fault, subjects, links)
            if restarts:
                log(f"{restarts[0]}; repeating {fault}")
                restarts.clear()
                row = await _play(fault, subjects, links)
            if restarts:
                raise CannotRunError(restarts[0])
            publish(row)
    finally:
        for member in members:
            member.process.kill()
        server.stop()


async def _play(name: str, subjects: Sequence[Subject], links: Links) -> Row:
    fault = FAULTS[name]
    terms = await asyncio.gather(*(subject.find_leader() for subject in subjects))
    loads = [Load(subject.clients(), f"{name}/") for subject in subjects]
    try:
        await asyncio.gather(*(load.start() for load in loads))
        await asyncio.sleep(WARM_UP_S)
        start_s = monotonic()
        await fault.play(Scene(links, subjects, loads))
        await asyncio.gather(*(subject.recover() for subject in subjects))
        await asyncio.sleep(AFTERMATH_S)
        last_terms = await asyncio.gather(*(subject.find_leader() for subject in subjects))
        end_s = monotonic()
        raftkv, etcd = await asyncio.gather(
            *(
                load.finish(start_s, end_s, last - first)
                for load, first, last in zip(loads, terms, last_terms, strict=True)
            )
        )
    finally:
        for load in loads:
            await load.close()
    return Row(name, len(subjects[0].members), fault.timers, raftkv, etcd)
