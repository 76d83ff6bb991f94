"""Compares the state at the end of a script: keys, hash, leases, members, alarms, users and roles."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final

from tests.differential.differ.client import OK
from tests.differential.differ.ops import Call, Fields, GrantedLease, Rev

if TYPE_CHECKING:
    from tests.differential.differ.runner import Runner

_SAME_HASHES: Final = 6
"""etcd's hash is considered final once it has been the same this many times."""
_HASH_POLL_S: Final = 0.05


async def compare_state(runner: Runner, user: str) -> None:
    """Compare everything that a client can read, on every member."""
    for member in range(runner.targets[0].size):
        await _compare_call(runner, user, "KV.Range", {"key": b"\0", "range_end": b"\0", "serializable": True}, member)
        await _compare_call(runner, user, "Maintenance.Status", {}, member)
        if not runner.hash_tainted:
            # Pass the revision explicitly: for 0, etcd may return an older hash (MT-20).
            fields = {"revision": Rev("now", 0)}
            await await_hash(runner, Call("Maintenance.HashKV", fields, member, user))
            await _compare_call(runner, user, "Maintenance.HashKV", fields, member)
        leases = await _compare_call(runner, user, "Lease.LeaseLeases", {}, member)
        for lease in sorted(each.ID for each in leases.leases) if leases is not None else ():
            chosen = runner.targets[0].leases.get(lease)
            ref = lease if chosen is None else GrantedLease(chosen)
            await _compare_call(runner, user, "Lease.LeaseTimeToLive", {"ID": ref, "keys": True}, member)
        await _compare_call(runner, user, "Cluster.MemberList", {}, member)
        if runner.has("Auth.UserList"):
            await _compare_auth(runner, user, member)


async def await_hash(runner: Runner, op: Call) -> None:
    """Wait until both return the same HashKV or etcd's is stable. It changes during a compaction (MT-21)."""
    await runner.catch_up()
    seen: list[int] = []
    while len(seen) < _SAME_HASHES or len(set(seen[-_SAME_HASHES:])) > 1:
        responses = await runner.send_fields(op.method, op.fields, op.member, op.user)
        if (
            any(response.code != OK for response in responses)
            or len({response.message.hash for response in responses}) == 1
        ):
            return
        seen.append(responses[0].message.hash)
        await asyncio.sleep(_HASH_POLL_S)


async def _compare_auth(runner: Runner, user: str, member: int) -> None:
    await _compare_call(runner, user, "Auth.AuthStatus", {}, member)
    users = await _compare_call(runner, user, "Auth.UserList", {}, member)
    for name in users.users if users is not None else ():
        await _compare_call(runner, user, "Auth.UserGet", {"name": name}, member)
    roles = await _compare_call(runner, user, "Auth.RoleList", {}, member)
    for name in roles.roles if roles is not None else ():
        await _compare_call(runner, user, "Auth.RoleGet", {"role": name}, member)


async def _compare_call(runner: Runner, user: str, method: str, fields: Fields, member: int) -> Any:
    """Call both and compare. Returns etcd's response, or None if the call was rejected."""
    runner.op = Call(method, fields, member, user)
    etcd, _raftkv = await runner.call(runner.op, "final state")
    return etcd.message
