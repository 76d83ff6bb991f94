"""Checks after the faults are over: every member accepts writes again soon, and all members have the same data.

The checks call members like any other client.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from time import monotonic
from typing import Final, NamedTuple

from chaos.checkers.verdict import Result, Verdict, verdict
from chaos.workloads.base import TIMEOUT_S, Connect
from raftkv.client import AsyncClient, EtcdError

RECOVERY_TIMEOUT_S: Final = 20.0
"""Time for a restart, for reconnecting with back-off, and for one or two elections."""
HASH_TIMEOUT_S: Final = 15.0
_RETRY_INTERVAL_S: Final = 0.1


class Aftermath(NamedTuple):
    alive: tuple[str, ...]
    """Members that accept writes."""
    took: str
    """How long each of them needed."""
    verdict: Verdict


async def writes_again(
    members: Sequence[str],
    connect: Connect,
    within_s: float = RECOVERY_TIMEOUT_S,
    now_s: Callable[[], float] = monotonic,
    prefix: str = "",
) -> Aftermath:
    """Writes through every member until it succeeds. `now_s` is a fair clock."""

    async def until_written(member: str) -> tuple[str, float | None, str]:
        started_s = now_s()
        last_error = ""
        async with connect(member, TIMEOUT_S) as client:
            while now_s() - started_s < within_s:
                try:
                    await client.put(f"{prefix}after/{member}", "healed")
                    return member, max(0.0, now_s() - started_s), ""
                except EtcdError as error:
                    last_error = str(error)
                    await asyncio.sleep(_RETRY_INTERVAL_S)
        return member, None, last_error

    responses = await asyncio.gather(*(until_written(member) for member in members))
    violations = [
        f"{member} accepted no write within {within_s:g} s after the faults; last error: {last_error}"
        for member, took_s, last_error in responses
        if took_s is None
    ]
    took = {member: took_s for member, took_s, _ in responses if took_s is not None}
    checked = ", ".join(f"{member} {took_s:.1f} s" for member, took_s in took.items())
    law = f"every member accepts writes within {within_s:g} s after the faults"
    return Aftermath(tuple(took), checked, verdict("cluster", law, f"{len(members)} members", violations))


async def same_hashes(
    members: Sequence[str],
    connect: Connect,
    within_s: float = HASH_TIMEOUT_S,
    now_s: Callable[[], float] = monotonic,
) -> Verdict:
    """Compares the HashKV of one revision on all members. No client may write meanwhile."""
    law = "all members have the same HashKV"
    clients = {member: connect(member, TIMEOUT_S) for member in members}
    give_up = now_s() + within_s
    last_error = ""
    try:
        while now_s() < give_up:
            try:
                revision, hashes = await _hashes(clients)
            except EtcdError as error:
                last_error = str(error)
                await asyncio.sleep(_RETRY_INTERVAL_S)
                continue
            listed = ", ".join(f"{member} {found}" for member, found in hashes.items())
            differ = [] if len(set(hashes.values())) == 1 else [f"at revision {revision}: {listed}"]
            return verdict("cluster", law, f"{len(hashes)} hashes", differ)
    finally:
        for client in clients.values():
            await client.close()
    return Verdict("cluster", law, Result.UNDECIDED, "nothing", (f"not every member responded: {last_error}",))


async def _hashes(clients: Mapping[str, AsyncClient]) -> tuple[int, dict[str, str]]:
    # After a linearizable read through each member, all have applied at least the revision of the first response.
    revision = min([(await client.range("after/hash")).revision for client in clients.values()])
    hashes = {}
    for member, client in clients.items():
        found = await client.maintenance.hash_kv(revision)
        hashes[member] = f"{found.hash:#010x} (compacted at {found.compact_revision})"
    return revision, hashes
