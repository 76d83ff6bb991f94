"""Corrupts a file of one member, and waits until the member has come back by itself.

It is scheduled among the membership changes, one at a time: a cluster survives only while a majority has its data.
"""

from __future__ import annotations

import asyncio
import random
from typing import Final

from chaos.faults import disk
from chaos.faults.operations import Context, settle
from chaos.faults.plan import Step
from chaos.harness.admin import TIMEOUT_S
from chaos.harness.member import Member, State
from raftkv.client import EtcdError

_WRITING_S: Final = 0.5
"""A lost write is one of this period."""
_POLL_S: Final = 0.3


async def corrupt(context: Context, step: Step, victim: Member) -> str:
    """Never gives up on the member. If it does not recover, it stays in `context.corrupt`, which fails the run."""
    await settle(context)
    if context.size < 3 or not victim.joined or context.corrupt:
        return "skipped: it would not be a minority"
    rng = random.Random(step.strength)
    moment = rng.choice(list(disk.Moment))
    async with context.processes:
        with victim.frozen():
            earlier = disk.read_image(victim.directory)
    await asyncio.sleep(_WRITING_S)
    async with context.processes:
        if moment is not disk.Moment.RUNNING:
            await _stop(victim, cleanly=moment is disk.Moment.STOPPED)
        victim.detect_crash()
        with victim.frozen():
            damage = disk.corrupt(rng, victim.directory, earlier, moment)
        if damage is not None:
            victim.exits = []
            context.corrupt[victim.name] = f"{damage}, {moment}"
        if victim.state is State.DOWN:
            victim.start()
    if damage is None:
        return "skipped: it has no files yet"
    if moment is disk.Moment.RUNNING:
        # Only a start reads some of the files, and the corruption must not stay hidden until another member's turn.
        await asyncio.sleep(step.lasts_s)
        async with context.processes:
            await _stop(victim, cleanly=False)
            victim.start()
    while not await _has_recovered(context, victim):
        await asyncio.sleep(_POLL_S)
    exits, victim.exits = victim.exits, None
    context.recovered.append(victim.name)
    return context.corrupt.pop(victim.name) + (f"; restarted after the exit codes {exits}" if exits else "")


async def _stop(member: Member, *, cleanly: bool) -> None:
    member.detect_crash()
    member.state = State.DOWN
    await asyncio.to_thread(member.process.stop if cleanly else member.process.kill)


async def _has_recovered(context: Context, member: Member) -> bool:
    """Whether it serves linearizable reads from an intact database."""
    async with context.processes:
        member.restart_if_exited()
    try:
        async with context.access.client(member.endpoint, TIMEOUT_S) as client:
            await client.get("any")
    except EtcdError:
        return False
    if context.config.program.subject == "etcd":
        return True
    async with context.processes:
        with member.frozen():
            return not disk.offline_check(member.directory)
