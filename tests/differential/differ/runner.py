"""Runs a script on both servers in lockstep, and stops at the first unexplained difference.

The runner decides when members and watchers must have caught up, and cleans up afterwards. `compare` finds differences,
and `known` decides whether they are expected.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from typing import Any, Final

from tests.differential.differ import checks, known, streams
from tests.differential.differ.client import METHODS, Reply, ScriptState, Target
from tests.differential.differ.compare import Finding, compare_replies, reply_text
from tests.differential.differ.ops import (
    Acquire,
    AddedMember,
    Call,
    Expire,
    Fields,
    GrantedLease,
    KeepAlive,
    MemberId,
    MoveLeader,
    Observe,
    Op,
    Rev,
    Script,
    Settle,
    Snapshot,
    WatchCancel,
    WatchCreate,
    WatchEmpty,
    WatchOpen,
    WatchProgress,
    describe,
)
from tests.differential.differ.strategies.auth import ROOT, ROOT_PASSWORD
from tests.differential.differ.watch_driver import WatchDriver
from tests.support.patience import PATIENCE_S

_RECENT: Final = 8
TESTER: Final = "(the tester)"
"""The root user, with a token that is separate from the script's."""

# Served from the member's local state, so in a cluster it must first catch up with its peers.
LOCAL_METHODS: Final = frozenset(
    {
        "Lease.LeaseTimeToLive", "Lease.LeaseLeases", "Cluster.MemberList", "Maintenance.Status", "Maintenance.Hash",
        "Maintenance.HashKV", "Maintenance.Downgrade", "Maintenance.MoveLeader", "Auth.AuthStatus", "Auth.UserGet",
        "Auth.UserList", "Auth.RoleGet", "Auth.RoleList", "Auth.Authenticate", "KV.Range", "KV.Txn",
    }
)  # fmt: skip


class UnexplainedDifference(Exception):
    """The two servers differed, and no known difference explains it."""

    def __init__(self, finding: Finding) -> None:
        super().__init__(finding.signature)
        self.finding = finding


class Diverged(Exception):
    """A known difference has made the two stores diverge, so the pair must be replaced."""


@dataclass(slots=True)
class Outcome:
    """The result of a script. `finding` is the unexplained difference."""

    finding: Finding | None = None
    executed: int = 0
    diverged: bool = False
    known: dict[str, int] = field(default_factory=dict)

    @property
    def pair_is_usable(self) -> bool:
        return self.finding is None and not self.diverged


_REVOKING: Final = frozenset(
    f"Auth.{name}"
    for name in ("UserDelete", "UserRevokeRole", "RoleDelete", "RoleGrantPermission", "RoleRevokePermission")
)


class Runner:
    """Runs scripts on one pair of servers. Revisions carry over from one script to the next."""

    def __init__(self, etcd: Target, raftkv: Target, absent: frozenset[str] = frozenset()) -> None:
        """`absent`: calls that raftkv does not implement, which the cleanup skips."""
        self._absent = absent
        self.targets = (etcd, raftkv)
        self.state = ScriptState()
        self.etcd_version = tuple(int(part) for part in etcd.version.split("."))
        self.hash_tainted = False
        """A key had a server-chosen lease id, so the hashes differ until that history is compacted."""
        self._compactions: set[int] = set()
        """All revisions that were compacted."""
        self._tainted_compactions: set[int] = set()
        """Revisions that were compacted while the hash was tainted. Both servers cache their hashes of these."""
        self.watches = WatchDriver(self)
        self.op: Op = Call("KV.Range")
        self.place = -1
        self._outcome = Outcome()
        self.recent: deque[tuple[int, Call, list[str]]] = deque(maxlen=_RECENT)
        """The latest calls and their responses, in case a finding cannot be reproduced."""

    async def run(self, script: Script) -> Outcome:
        """Run the script and clean up. Server behaviour never raises: it is reported in the outcome."""
        self._outcome = outcome = Outcome()
        self.state.start = self.state.now
        self.state.leading.clear()
        self.state.alarmed = False
        for target in self.targets:
            target.start_script()
        try:
            for self.place, self.op in enumerate(script.ops):
                skipped_by = known.avoided(self.op, self.etcd_version, self.state, self.targets[0].size)
                if skipped_by is not None:
                    self._count(skipped_by)
                    continue
                await _HANDLERS[type(self.op)](self, self.op)
                outcome.executed += 1
            self.place = -1
            await self._clean_up(script.compact_at_end)
        except UnexplainedDifference as different:
            outcome.finding = different.finding
        except Diverged:
            outcome.diverged = True
        finally:
            await self.watches.abandon()
        return outcome

    def has(self, method: str) -> bool:
        return method not in self._absent

    # --- differences --------------------------------------------------------------------------------------------------

    def check_finding(self, finding: Finding) -> None:
        """Count the known differences, and raise UnexplainedDifference for any others."""
        if not finding.differences:
            return
        finding.facts.setdefault("auth_on", self.auth_on)
        finding.facts.setdefault("members", self.targets[0].size)
        verdict = known.explain(finding, self.etcd_version)
        for name in verdict.rows:
            self._count(name)
        if verdict.unexplained:
            finding.differences = verdict.unexplained
            finding.recent = [
                f"{place}: {describe(op)}\n     etcd   {etcd}\n     raftkv {raftkv}"
                for place, op, (etcd, raftkv) in self.recent
            ]
            raise UnexplainedDifference(finding)
        if verdict.diverges:
            raise Diverged

    def _count(self, row: str) -> None:
        self._outcome.known[row] = self._outcome.known.get(row, 0) + 1

    def without_lost_tombstones(self, etcd: list[Any], raftkv: list[Any]) -> list[Any]:
        kept = known.without_lost_tombstones(etcd, raftkv, self.state.compacted, self.etcd_version)
        if len(kept) < len(raftkv):
            self._count(known.TOMBSTONE_ROW.name)
        return kept

    def finding(self, where: str, differences: list[Any], etcd: str = "", raftkv: str = "", **facts: Any) -> Finding:
        return Finding(self.op, self.place, where, differences, etcd, raftkv, facts=facts)

    # --- calls --------------------------------------------------------------------------------------------------------

    async def run_call(self, op: Call) -> None:
        if op.method == "KV.Compact" and not await self.watches.settle():
            return  # a compaction would race with watchers that have undelivered events
        if op.method == "Auth.AuthEnable" or (op.method in _REVOKING and self.auth_on):
            await self.watches.settle()
            await self.watches.abandon()  # only raftkv would end those that lose their permission (W-25)
        if op.method == "Maintenance.HashKV":
            revision = op.fields.get("revision", 0)
            requested = self.state.revision(revision) if isinstance(revision, Rev) else revision
            if self.hash_tainted or requested in self._tainted_compactions:
                return
            await checks.await_hash(self, op)
        await self.call(op, where="response")

    async def call(self, op: Call, where: str, timeout_s: float = PATIENCE_S) -> tuple[Reply, Reply]:
        """Make one call on both targets and compare the responses. Returns etcd's and raftkv's."""
        if op.method in LOCAL_METHODS or self.auth_on:
            await self.catch_up()
        if op.method in known.NEWLY_GUARDED and self.etcd_checks_fewer_permissions:
            self._count(known.GUARD_ROW.name)
            op = replace(op, user=await self.as_root())
        bodies = [target.encode(op.method, op.fields, self.state) + op.tail for target in self.targets]
        replies = await self.send(op, bodies, timeout_s)
        requests = [METHODS[op.method].request.FromString(body) for body in bodies]
        for target, reply in zip(self.targets, replies, strict=True):
            target.learn_reply(op.method, op.fields, reply)
        facts = {"method": op.method, "request": requests[0], "replies": replies, "call": op, "now": self.state.now}
        facts["compactions"] = self._compactions
        self._learn(op, requests[0], replies[0])
        if op.method in ("Auth.AuthEnable", "Auth.AuthDisable"):
            await self.catch_up()  # a member that has not applied it yet would check permissions differently
        texts = [reply_text(reply) for reply in replies]
        self.recent.append((self.place, op, texts))
        differences = compare_replies(op.method, (requests[0], requests[1]), replies, self.targets)
        self.check_finding(self.finding(where, differences, *texts, **facts))
        return replies

    async def send(self, op: Call, bodies: list[bytes], timeout_s: float = PATIENCE_S) -> tuple[Reply, Reply]:
        op = replace(op, user=self.user_of_call(op.user))
        etcd, raftkv = await asyncio.gather(
            *(
                target.unary(op.method, body, op.member, target.metadata(op.user) + op.metadata, timeout_s)
                for target, body in zip(self.targets, bodies, strict=True)
            )
        )
        return etcd, raftkv

    @property
    def auth_on(self) -> bool:
        return self.state.auth_on

    @property
    def etcd_checks_fewer_permissions(self) -> bool:
        return self.auth_on and self.etcd_version < known.GUARDED

    def user_of_call(self, user: str) -> str:
        """The user with whose token a call is made."""
        if user and not self.auth_on and self.etcd_version < known.TOKENS_IGNORED:
            self._count(known.TOKEN_ROW.name)
            return ""
        return user

    def _learn(self, op: Call, request: Any, reply: Reply) -> None:
        """Update the script state from etcd's response."""
        if reply.message is None:
            return
        if "header" in reply.message.DESCRIPTOR.fields_by_name:
            self.state.now = max(self.state.now, reply.message.header.revision)
        if op.method == "KV.Compact":
            self.state.compacted = max(self.state.compacted, request.revision)
            self._compactions.add(request.revision)
            if self.hash_tainted:
                self._tainted_compactions.add(request.revision)
        elif op.method == "Auth.AuthEnable":
            self.state.auth_on = True
        elif op.method == "Auth.AuthDisable":
            self.state.auth_on = False
        elif op.method == "Maintenance.Alarm" and request.action == 1:
            self.state.alarmed = True
        if self.targets[0].leases:
            self.hash_tainted = True

    async def catch_up(self) -> None:
        """Wait until all members of both clusters have applied every acknowledged request."""
        if self.targets[0].size > 1:
            request = self.targets[0].encode("KV.Range", {"key": b"\0", "count_only": True}, self.state)
            await asyncio.gather(
                *(target.unary("KV.Range", request, member) for target in self.targets for member in range(target.size))
            )

    async def as_root(self) -> str:
        """The user for the tester's own calls: root with a fresh token while authentication is enabled."""
        if not self.auth_on:
            return ""
        login = Call("Auth.Authenticate", {"name": ROOT, "password": ROOT_PASSWORD})
        of_the_script = [target.tokens.get(ROOT) for target in self.targets]
        await self.call(login, "logging in as root")
        for target, token in zip(self.targets, of_the_script, strict=True):
            target.tokens[TESTER] = target.tokens.pop(ROOT, "")
            if token is not None:
                target.tokens[ROOT] = token
        return TESTER

    # --- the end of a script ------------------------------------------------------------------------------------------

    async def _clean_up(self, compact: bool) -> None:
        """Compare the whole state, then delete everything. Each cleanup call is compared too."""
        user = await self._disable_auth_and_alarms()
        # One more write, because etcd handles a hash at the compacted revision differently (MT-20).
        self.op = Call("KV.Put", {"key": b"the end", "value": b"of the script"}, user=user)
        await self.call(self.op, "clean-up")
        await self.watches.settle()
        await checks.compare_state(self, user)
        await self.watches.close_all()
        await self._delete_objects(user)
        self.op = Call("KV.DeleteRange", {"key": b"\0", "range_end": b"\0", "prev_kv": True}, user=user)
        await self.call(self.op, "clean-up")
        if compact or self.hash_tainted:
            await self.call(Call("KV.Compact", {"revision": self.state.now, "physical": True}, user=user), "clean-up")
            self.hash_tainted = False

    async def _disable_auth_and_alarms(self) -> str:
        user = await self.as_root()
        if user:
            self.op = Call("Auth.AuthDisable", user=user)
            await self.call(self.op, "clean-up")
            user = await self.as_root()
        alarms, _ = await self.call(Call("Maintenance.Alarm", {"action": 0}), "clean-up: alarms")
        for alarm in alarms.message.alarms if alarms.message else ():
            fields = {"action": 2, "memberID": self._as_placeholder(alarm.memberID), "alarm": alarm.alarm}
            await self.call(Call("Maintenance.Alarm", fields), "clean-up: disarm")
        return user

    def _as_placeholder(self, member_id: int) -> Any:
        """Convert one of etcd's member ids to the placeholder that works on both targets."""
        ids = self.targets[0].member_ids
        return MemberId(ids.index(member_id)) if member_id in ids else member_id

    async def _delete_objects(self, user: str) -> None:
        leases, _ = await self.call(Call("Lease.LeaseLeases", user=user), "clean-up: leases")
        chosen = self.targets[0].leases
        for lease in sorted(each.ID for each in leases.message.leases):
            ref = GrantedLease(chosen[lease]) if lease in chosen else lease
            await self.call(Call("Lease.LeaseRevoke", {"ID": ref}, user=user), "clean-up: revoke")
        if self.targets[0].added:
            members, _ = await self.send_fields("Cluster.MemberList", {"linearizable": True})
            present = {member.ID for member in members.message.members}
            for member_id, number in self.targets[0].added.items():
                if member_id in present:
                    await self.call(Call("Cluster.MemberRemove", {"ID": AddedMember(number)}), "clean-up: member")
        if not self.has("Auth.UserList"):
            return
        await self._delete_named(user, "Auth.UserList", "users", "Auth.UserDelete", "name")
        await self._delete_named(user, "Auth.RoleList", "roles", "Auth.RoleDelete", "role")

    async def _delete_named(self, user: str, list_method: str, names: str, delete_method: str, name_field: str) -> None:
        listed, _ = await self.call(Call(list_method, user=user), "clean-up")
        if listed.message is not None:
            for name in getattr(listed.message, names):
                await self.call(Call(delete_method, {name_field: name}, user=user), "clean-up")

    async def send_fields(self, method: str, fields: Fields, member: int = 0, user: str = "") -> tuple[Reply, Reply]:
        """Call both targets without comparing."""
        bodies = [target.encode(method, fields, self.state) for target in self.targets]
        return await self.send(Call(method, fields, member, user), bodies)


_HANDLERS: Final[dict[type, Callable[[Runner, Any], Awaitable[None]]]] = {
    Call: Runner.run_call,
    WatchOpen: lambda runner, op: runner.watches.open(op),
    WatchCreate: lambda runner, op: runner.watches.create(op),
    WatchCancel: lambda runner, op: runner.watches.cancel(op),
    WatchProgress: lambda runner, op: runner.watches.progress(op),
    WatchEmpty: lambda runner, op: runner.watches.send_empty(op),
    Settle: lambda runner, op: runner.watches.settle_op(op),
    KeepAlive: streams.keep_alive,
    Expire: streams.expire,
    MoveLeader: streams.move_leader,
    Snapshot: streams.snapshot,
    Acquire: streams.acquire,
    Observe: streams.observe,
}
