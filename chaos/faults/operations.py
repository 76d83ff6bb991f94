"""What administrators do to a cluster while it is under load: each operation, step by step.

An operation may fail because faults go on meanwhile: it then raises GaveUpError, and `settle` puts the members in order
after the faults. Only that has to work.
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
from chaos.harness.launch import QUOTA_BYTES, Launch
from chaos.harness.member import Member
from raftkv.client import EtcdError
from raftkv.client import Member as Part

WITHIN_S: Final = 20.0
"""For one request, over all of its tries."""
EXIT_WITHIN_S: Final = 8.0
"""A removed member that does not end by then is killed: a fault may keep it from learning that it was removed."""
FILLER: Final = "filler/"
FILLER_BYTES: Final = 1 << 20
_POLL_S: Final = 0.1


@dataclass(frozen=True, slots=True)
class Site:
    """What operations work on."""

    cluster: Cluster
    launch: Launch
    admin: Admin
    size: int
    """Members at the start."""
    processes: asyncio.Lock
    """Held while processes are started or ended."""
    directory: Path
    access: Access
    """Of the user root."""
    needed: Callable[[], int]
    """The oldest revision that a client of the run still has to read."""
    now_s: Callable[[], float]
    """A fair clock."""
    drills: list[int] = field(default_factory=list)
    """Revisions of the backups that were restored."""
    broken: list[str] = field(default_factory=list)
    """Promises about backups that were not kept."""


Operation = Callable[[Site, Step, Member], Awaitable[str]]
"""Returns details for the report. Raises GaveUpError."""


# --- members ----------------------------------------------------------------------------------------------------------


async def replace(site: Site, _step: Step, victim: Member) -> str:
    """A new member joins as a learner, gets its vote, and takes the place of the old one."""
    place = await _join(site)
    await _promote(site, place)
    await _leave(site, victim)
    return f"{place.name} joined as a learner, got its vote, and {victim.name} was removed"


async def lose(site: Site, _step: Step, victim: Member) -> str:
    """A member loses its disk. It is removed, and joins again with an empty one."""
    async with site.processes:
        victim.leaving = True
        victim.kill9()
        victim.reap()
        victim.joined = False
    await _remove(site, victim)
    victim.forget()
    place = await _join(site, victim)
    await _promote(site, place)
    return f"{victim.name} lost its disk, and joined again with an empty one"


async def learn(site: Site, step: Step, _victim: Member) -> str:
    """A learner joins for a while, and leaves without a vote."""
    place = await _join(site)
    await asyncio.sleep(step.lasts_s)
    await _leave(site, place)
    return f"{place.name} was a learner"


async def _join(site: Site, place: Member | None = None) -> Member:
    """A new learner. `place` None: at any free place."""
    place = place or site.cluster.free_place()
    if place is None or await _part(site, place) is not None:
        # An operation was given up. The member that it has left behind, perhaps without a disk, must not count as new.
        await settle(site)
        place = site.cluster.free_place()
        assert place is not None, "there is one more place than members"
    url = site.launch.peer_url(place)
    await site.admin.change_members(
        lambda: site.admin.client.members.add(url, learner=True),
        lambda parts: any(url in each.peer_urls for each in parts),
        WITHIN_S,
    )
    async with site.processes:
        place.forget()
        place.leaving = False
        place.joined = True
        place.prepare(site.launch.command(place, site.cluster.members, new=False))
        place.start()
    return place


async def _promote(site: Site, place: Member) -> None:
    """Repeats the request until the learner has caught up."""
    part = await _part(site, place)
    if part is not None:
        await site.admin.change_members(
            lambda: site.admin.client.members.promote(part.id),
            lambda parts: any(each.id == part.id and not each.is_learner for each in parts),
            WITHIN_S,
        )


async def _leave(site: Site, member: Member) -> None:
    """Removes a member. Its process must end by itself, unless a fault keeps it from learning that it was removed."""
    member.leaving = True
    try:
        await _remove(site, member)
    except GaveUpError:
        member.leaving = False
        raise
    give_up_s = site.now_s() + EXIT_WITHIN_S
    while member.pid and site.now_s() < give_up_s:
        await asyncio.sleep(_POLL_S)
    async with site.processes:
        member.look_after()
        member.kill9()
        member.reap()
        member.joined = False
        member.forget()


async def _remove(site: Site, member: Member) -> None:
    part = await _part(site, member)
    if part is not None:
        await site.admin.change_members(
            lambda: site.admin.client.members.remove(part.id),
            lambda parts: all(each.id != part.id for each in parts),
            WITHIN_S,
        )


async def _part(site: Site, member: Member) -> Part | None:
    url = site.launch.peer_url(member)
    return next((each for each in await site.admin.members(WITHIN_S) if url in each.peer_urls), None)


async def settle(site: Site) -> str:
    """Completes what was given up: as many members as at the start, all with a vote. Raises GaveUpError."""
    parts = {part.peer_urls[0]: part for part in await site.admin.members(WITHIN_S)}
    for place in site.cluster.places:
        part = parts.get(site.launch.peer_url(place))
        if part is None and place.joined:
            # Its removal was done, although its answer did not come.
            place.leaving = True
            await _leave(site, place)
        elif part is not None and not place.joined:
            await _leave(site, place)
        elif part is not None and part.is_learner:
            await _promote(site, place)
    while len(site.cluster.members) < site.size:
        await _promote(site, await _join(site))
    while len(site.cluster.members) > site.size:
        await _leave(site, site.cluster.members[-1])
    return f"{len(site.cluster.members)} members with a vote"


# --- upkeep -----------------------------------------------------------------------------------------------------------


async def compact(site: Site, _step: Step, _victim: Member) -> str:
    """Everything that no client of the run needs any more."""
    revision = min(site.needed() - 1, await site.admin.revision(WITHIN_S))
    if revision <= 0:
        return "nothing could be compacted yet"
    await site.admin.compact(revision, WITHIN_S)
    return f"up to revision {revision:,}"


async def defragment(site: Site, _step: Step, victim: Member) -> str:
    return await _defragment(site, victim)


async def _defragment(site: Site, member: Member) -> str:
    try:
        await site.admin.client.with_timeout(WITHIN_S).maintenance.defragment(member.endpoint)
    except EtcdError as error:
        return f"not done: {error}"
    return ""


async def hand_over(site: Site, _step: Step, victim: Member) -> str:
    """The leader makes another member the leader."""
    heirs = [each for each in await site.admin.members(WITHIN_S) if not each.is_learner]
    heirs = [each for each in heirs if site.launch.peer_url(victim) not in each.peer_urls]
    if not heirs:
        return "there was no other member"
    try:
        await site.admin.client.with_timeout(WITHIN_S).maintenance.move_leader(heirs[0].id, victim.endpoint)
    except EtcdError as error:
        return f"not done: {error}"
    return ""


async def renew_certificates(site: Site, _step: Step, _victim: Member) -> str:
    """New certificates and keys for all members. They find them by themselves."""
    if site.launch.authority is None:
        return "there are no certificates"
    for place in site.cluster.places:
        site.launch.authority.issue(place.number)
    return ""


async def fill(site: Site, _step: Step, _victim: Member) -> str:
    """Fills the quota until writes are refused, then makes room as etcd's documentation says."""
    try:
        written = await _fill(site)
    finally:
        await _make_room(site)
    return f"refused after {written} MiB more; then deleted, compacted and defragmented"


async def _fill(site: Site) -> int:
    for number in range(2 * QUOTA_BYTES // FILLER_BYTES):
        # Random, so that it cannot be compressed.
        put = partial(site.admin.client.put, f"{FILLER}{number:04d}", os.urandom(FILLER_BYTES))
        if await site.admin.until_done(put, WITHIN_S, ("database space exceeded",)) is None:
            return number
    raise GaveUpError(f"more than twice the quota of {QUOTA_BYTES:,} bytes was written, and nothing was refused")


async def _make_room(site: Site) -> None:
    deleted_at = await site.admin.delete_all(FILLER, WITHIN_S)
    # Only what no client still has to read may go, so wait until that is past the filler.
    give_up_s = site.now_s() + WITHIN_S
    while site.needed() <= deleted_at and site.now_s() < give_up_s:
        await asyncio.sleep(_POLL_S)
    revision = min(site.needed() - 1, deleted_at)
    await site.admin.compact(revision, WITHIN_S, physical=True)
    for member in site.cluster.members:
        await _defragment(site, member)
    await disarm(site)


async def disarm(site: Site) -> None:
    """Ends all alarms."""
    await site.admin.until_done(site.admin.client.maintenance.disarm, WITHIN_S)
