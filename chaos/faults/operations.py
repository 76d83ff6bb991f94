"""Administrative operations on a cluster under load.

Faults continue in the meantime, so an operation may fail with GaveUpError. After the faults, `settle` restores the
membership; only that is required to succeed.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from chaos.faults.plan import Step
from chaos.harness.access import Access
from chaos.harness.admin import Admin, GaveUpError
from chaos.harness.cluster import Cluster
from chaos.harness.config import QUOTA_BYTES, ClusterConfig
from chaos.harness.member import Member
from raftkv.client import EtcdError
from raftkv.client import Member as MemberInfo

REQUEST_TIMEOUT_S: Final = 20.0
"""For one request, including retries."""
EXIT_TIMEOUT_S: Final = 8.0
"""A removed member that has not exited by then is killed: a fault may keep it from learning that it was removed."""
REJOIN_TIMEOUT_S: Final = 60.0
FILLER: Final = "filler/"
FILLER_BYTES: Final = 1 << 20
_POLL_S: Final = 0.1


@dataclass(frozen=True, slots=True)
class Context:
    """The things that an operation acts on."""

    cluster: Cluster
    config: ClusterConfig
    admin: Admin
    size: int
    """The initial number of members."""
    processes: asyncio.Lock
    """Held while processes are started or stopped."""
    directory: Path
    access: Access
    """The credentials of root."""
    needed: Callable[[], int]
    """The oldest revision that a client of the run still has to read."""
    now_s: Callable[[], float]
    """A fair clock."""
    drills: list[int] = field(default_factory=list)
    """Revisions of the backups that were restored."""
    backup_violations: list[str] = field(default_factory=list)
    corrupt: dict[str, str] = field(default_factory=dict)
    """A member that has not recovered from a corruption yet -> what was corrupted."""
    recovered: list[str] = field(default_factory=list)
    """A member's name for each corruption from which it recovered."""
    wiped: dict[str, int] = field(default_factory=dict)
    """A member that has not rejoined since it lost its disk -> its id before."""


Operation = Callable[[Context, Step, Member], Awaitable[str]]
"""Returns details for the report. Raises GaveUpError."""


# --- members ----------------------------------------------------------------------------------------------------------


async def replace(context: Context, _step: Step, victim: Member) -> str:
    """A new member joins as a learner, is promoted, and replaces the old one."""
    await _await_rejoined(context)
    slot = await _join(context)
    await _promote(context, slot)
    await _leave(context, victim)
    return f"{slot.name} joined as a learner, was promoted, and {victim.name} was removed"


async def lose(context: Context, _step: Step, victim: Member) -> str:
    """A member loses its disk. It is removed, and rejoins with an empty one."""
    await _await_rejoined(context)
    async with context.processes:
        victim.leaving = True
        victim.kill9()
        victim.reap()
        victim.joined = False
    await _remove(context, victim)
    victim.delete_data()
    slot = await _join(context, victim)
    await _promote(context, slot)
    return f"{victim.name} lost its disk, and rejoined with an empty one"


async def wipe(context: Context, step: Step, victim: Member) -> str:
    """A member loses its disk, and must rejoin without an operator."""
    if context.config.program.subject == "etcd":
        return await lose(context, step, victim)
    await settle(context)  # a member that an earlier operation has left behind might be needed for the quorum
    info = await _member_info(context, victim)
    if info is None or not info.name:
        return "skipped: it is no member, or has not started"
    async with context.processes:
        victim.kill9()
        victim.reap()
        victim.delete_data()
        victim.start()
    context.wiped[victim.name] = info.id
    await _await_rejoined(context)
    return f"{victim.name} lost its disk, and rejoined by itself"


async def _await_rejoined(context: Context) -> None:
    """Waits until each wiped member is a voter under a new id. Raises GaveUpError."""
    give_up_s = context.now_s() + REJOIN_TIMEOUT_S
    for name, lost_id in list(context.wiped.items()):
        member = context.cluster.member(name)
        while (info := await _member_info(context, member)) is None or info.id == lost_id or info.is_learner:
            if context.now_s() > give_up_s:
                raise GaveUpError(f"{name} has not rejoined by itself\n{member.log_tail()}")
            await asyncio.sleep(_POLL_S)
        del context.wiped[name]


async def learn(context: Context, step: Step, _victim: Member) -> str:
    """A learner joins for a while, and is removed without being promoted."""
    slot = await _join(context)
    await asyncio.sleep(step.lasts_s)
    await _leave(context, slot)
    return f"{slot.name} was a learner"


async def _join(context: Context, slot: Member | None = None) -> Member:
    """Adds and starts a learner, by default in any free slot."""
    slot = slot or context.cluster.free_slot()
    if slot is None or await _member_info(context, slot) is not None:
        # An earlier operation gave up. The member that it left behind, perhaps without a disk, must not count as new.
        await settle(context)
        slot = context.cluster.free_slot()
        assert slot is not None, "there is one more slot than members"
    url = context.config.peer_url(slot)
    await context.admin.change_members(
        lambda: context.admin.client.members.add(url, learner=True),
        lambda infos: any(url in each.peer_urls for each in infos),
        REQUEST_TIMEOUT_S,
    )
    async with context.processes:
        slot.delete_data()
        slot.leaving = False
        slot.joined = True
        slot.command = context.config.command(slot, context.cluster.members, new=False)
        slot.start()
    return slot


async def _promote(context: Context, slot: Member) -> None:
    """Retries until the learner has caught up."""
    info = await _member_info(context, slot)
    if info is not None:
        await context.admin.change_members(
            lambda: context.admin.client.members.promote(info.id),
            lambda infos: any(each.id == info.id and not each.is_learner for each in infos),
            REQUEST_TIMEOUT_S,
        )


async def _leave(context: Context, member: Member) -> None:
    """Removes a member. Its process should exit by itself, unless a fault keeps it from learning that it was
    removed."""
    member.leaving = True
    try:
        await _remove(context, member)
    except GaveUpError:
        member.leaving = False
        raise
    give_up_s = context.now_s() + EXIT_TIMEOUT_S
    while member.pid and context.now_s() < give_up_s:
        await asyncio.sleep(_POLL_S)
    async with context.processes:
        member.detect_crash()
        member.kill9()
        member.reap()
        member.joined = False
        member.delete_data()


async def _remove(context: Context, member: Member) -> None:
    info = await _member_info(context, member)
    if info is not None:
        await context.admin.change_members(
            lambda: context.admin.client.members.remove(info.id),
            lambda infos: all(each.id != info.id for each in infos),
            REQUEST_TIMEOUT_S,
        )


async def _member_info(context: Context, member: Member) -> MemberInfo | None:
    url = context.config.peer_url(member)
    return next((each for each in await context.admin.members(REQUEST_TIMEOUT_S) if url in each.peer_urls), None)


async def settle(context: Context) -> str:
    """Completes abandoned operations, so that the cluster has its initial size and no learners. Raises GaveUpError."""
    await _await_rejoined(context)
    infos = {info.peer_urls[0]: info for info in await context.admin.members(REQUEST_TIMEOUT_S)}
    for slot in context.cluster.slots:
        info = infos.get(context.config.peer_url(slot))
        if info is None and slot.joined:
            # It was removed, but the response was lost.
            slot.leaving = True
            await _leave(context, slot)
        elif info is not None and not slot.joined:
            await _leave(context, slot)
        elif info is not None and info.is_learner:
            await _promote(context, slot)
    while len(context.cluster.members) < context.size:
        await _promote(context, await _join(context))
    while len(context.cluster.members) > context.size:
        await _leave(context, context.cluster.members[-1])
    return f"{len(context.cluster.members)} voting members"


# --- maintenance ------------------------------------------------------------------------------------------------------


async def compact(context: Context, _step: Step, _victim: Member) -> str:
    """Compacts all revisions that no client needs any more."""
    revision = min(context.needed() - 1, await context.admin.revision(REQUEST_TIMEOUT_S))
    if revision <= 0:
        return "nothing could be compacted yet"
    await context.admin.compact(revision, REQUEST_TIMEOUT_S)
    return f"up to revision {revision:,}"


async def defragment(context: Context, _step: Step, victim: Member) -> str:
    return await _defragment(context, victim)


async def _defragment(context: Context, member: Member) -> str:
    try:
        await context.admin.client.with_timeout(REQUEST_TIMEOUT_S).maintenance.defragment(member.endpoint)
    except EtcdError as error:
        return f"failed: {error}"
    return ""


async def move_leader(context: Context, _step: Step, victim: Member) -> str:
    """Transfers leadership to another voter."""
    candidates = [each for each in await context.admin.members(REQUEST_TIMEOUT_S) if not each.is_learner]
    candidates = [each for each in candidates if context.config.peer_url(victim) not in each.peer_urls]
    if not candidates:
        return "there was no other member"
    try:
        await context.admin.client.with_timeout(REQUEST_TIMEOUT_S).maintenance.move_leader(
            candidates[0].id, victim.endpoint
        )
    except EtcdError as error:
        return f"failed: {error}"
    return ""


async def renew_certificates(context: Context, _step: Step, _victim: Member) -> str:
    """Replaces the certificates and keys of all members, which must reload them without a restart."""
    if context.config.authority is None:
        return "there are no certificates"
    for slot in context.cluster.slots:
        context.config.authority.issue(slot.number)
    return ""


async def fill(context: Context, _step: Step, _victim: Member) -> str:
    """Fills the quota until writes are rejected, then frees space as etcd's documentation describes."""
    try:
        written = await _fill(context)
    finally:
        await _free_space(context)
    return f"rejected after {written} MiB more; then deleted, compacted and defragmented"


async def _fill(context: Context) -> int:
    for number in range(2 * QUOTA_BYTES // FILLER_BYTES):
        # Random, so that it cannot be compressed.
        put = partial(context.admin.client.put, f"{FILLER}{number:04d}", os.urandom(FILLER_BYTES))
        if await context.admin.until_done(put, REQUEST_TIMEOUT_S, ("database space exceeded",)) is None:
            return number
    raise GaveUpError(f"more than twice the quota of {QUOTA_BYTES:,} bytes was written, and nothing was rejected")


async def _free_space(context: Context) -> None:
    deleted_at = await context.admin.delete_all(FILLER, REQUEST_TIMEOUT_S)
    # Revisions that clients still need must not be compacted, so wait until they are past the deletion.
    give_up_s = context.now_s() + REQUEST_TIMEOUT_S
    while context.needed() <= deleted_at and context.now_s() < give_up_s:
        await asyncio.sleep(_POLL_S)
    revision = min(context.needed() - 1, deleted_at)
    await context.admin.compact(revision, REQUEST_TIMEOUT_S, physical=True)
    for member in context.cluster.members:
        await _defragment(context, member)
    await disarm(context)


async def disarm(context: Context) -> None:
    """Disarms all alarms."""
    await context.admin.until_done(context.admin.client.maintenance.disarm, REQUEST_TIMEOUT_S)
