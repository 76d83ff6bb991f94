"""Repairs a member from what still verifies in its own store, when no peer has an intact snapshot.

Peers that are offline for a repair too exchange the records that they lack, so one intact copy of each is enough. The
result replaces the store only if no live data is lost. History is given up only when nobody can recover it: the cluster
cannot be running without these members, and all of them are stuck.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
from functools import partial
from typing import TYPE_CHECKING, Final

import google_crc32c
from google.protobuf.message import DecodeError

from raftkv.errors import StartError
from raftkv.pb import peer_pb2
from raftkv.raft.types import NOBODY
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.service import Service
from raftkv.server.errors import Cause, Corrupt, CorruptWal
from raftkv.server.repair.marker import read_marker_of
from raftkv.server.repair.salvage_decision import Decision, Facts, decide, distrust
from raftkv.server.repair.threads import run_detached
from raftkv.server.transport import protocol
from raftkv.server.transport.callers import Callers, vouch
from raftkv.server.transport.link import calling
from raftkv.state.salvage.choice import salvage
from raftkv.state.salvage.evidence import other_directory
from raftkv.state.salvage.logs import Log, committed_index
from raftkv.state.salvage.records import Copy, Gaps, Wanted, copies_of, data_ids_in
from raftkv.storage.backend.durability.datadir import SALVAGE_DIR_NAME
from raftkv.storage.backend.errors import BackendError
from raftkv.storage.backend.integrity.check import check_directory
from raftkv.storage.backend.integrity.remains import remains_of_directory
from raftkv.storage.backend.lmdb_file import DATA_NAME
from raftkv.storage.backend.schema import SCHEMA_VERSION, pack_u64
from raftkv.storage.wal.errors import WalError
from raftkv.storage.wal.remains import WalRemains, read_remains
from raftkv.system.remedies import remedy_for

if TYPE_CHECKING:
    from collections.abc import Sequence

    from raftkv.config.model import Config
    from raftkv.rpc.service import Call
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.repair.rebuild import Rebuild
    from raftkv.state.salvage.choice import Salvaged
    from raftkv.state.salvage.replay import Losses

_log = logging.getLogger(__name__)

MAX_REVISIONS: Final = 10_000
"""In one request."""
MAX_RESPONSE_BYTES: Final = 8 << 20
"""The last event may exceed it."""
STATUS_TIMEOUT_S: Final = 2.0
RECORDS_TIMEOUT_S: Final = 900.0
"""The peer may have to read its whole store first."""
GRACE_S: Final = 10.0
"""How long members may take to start or to catch up, before history is given up without their records."""
MAX_NAMED_KEYS: Final = 5


class SelfSalvage:
    def __init__(self, config: Config, rebuild: Rebuild, peer_urls: Sequence[str], tls: Tls | None) -> None:
        self._peer_urls = peer_urls
        self._config = config
        self._rebuild = rebuild
        self._tls = tls
        self._callers = Callers(rebuild.ids.cluster_id, tls, rebuild.saved.digests)
        self._stores: asyncio.Task[list[Gaps]] | None = None
        self._wal: WalRemains | None = None
        self._had: set[int] = set()
        """The peers whose records were not enough."""
        self._is_hopeless = False
        """No records of peers can help."""
        self._grace_until_s: float | None = None
        self._answers: set[asyncio.Task[None]] = set()
        self.decision: Decision | None = None
        """That of the last attempt."""
        self.obstacle = ""
        """Why the last attempt has failed. Empty if there was none since the last new records."""

    async def attempt(self, urls: Sequence[str], stranded: frozenset[int] = frozenset()) -> bool:
        """Whether the member is repaired. `urls`: of the peers that cannot provide a snapshot. `stranded`: the ids of
        those that are running, but need a leader before they can. Raises StartError."""
        try:
            return await self._attempt(urls, stranded)
        except (BackendError, WalError, OSError) as failure:
            raise StartError(f"salvaging it failed: {failure}", remedy_for(failure)) from failure

    async def _attempt(self, urls: Sequence[str], stranded: frozenset[int]) -> bool:
        """Gathers the facts that `decide` asks for, and salvages the store if it says so."""
        responses = await asyncio.gather(*(self._call(url, Wanted([], [])) for url in urls))
        donors = {each.member_id: url for url, each in zip(urls, responses, strict=True) if each is not None}
        stores = await self._open()
        facts = Facts(
            own_id=self._rebuild.ids.member_id,
            cause=self._cause(Corrupt),
            has_peers=bool(urls),
            has_records=bool(stores),
            stored_voters=frozenset(stores[0].conf_state.voters if stores else ()),
            donors=frozenset(donors),
            stranded=stranded,
            are_donors_stuck=all(each.is_stuck for each in responses if each is not None),
        )
        is_only_voter = facts.voters == {facts.own_id}
        if decide(facts) is Decision.READ_WAL:
            self._wal = self._wal or await run_detached(partial(self._read_wal, is_only_voter=is_only_voter))
            facts = facts._replace(has_promises=self._rebuild.has_wal or _has_promises(self._wal, stores[0]))
        if decide(facts) is Decision.FETCH:
            facts = await self._fetch(facts, stores[0], donors)
        decision = self.decision = decide(facts)
        if decision.is_final:
            self._is_hopeless, self.obstacle = True, decision.value
        if decision is not Decision.SALVAGE:
            return False
        assert self._wal is not None
        is_repaired = await self._salvage(stores, self._wal, is_only_voter=is_only_voter)
        self._had |= facts.donors
        return is_repaired

    async def _fetch(self, facts: Facts, gaps: Gaps, donors: dict[int, str]) -> Facts:
        """Asks the donors for the missing records, and returns the facts after that."""
        await run_detached(gaps.wanted)
        for member_id, url in donors.items():
            if member_id not in self._had and not await self._fill(gaps, url):
                return facts._replace(is_donor_silent=True)
        if not gaps.is_whole:
            self._had |= facts.donors
            now_s = asyncio.get_running_loop().time()
            self._grace_until_s = self._grace_until_s or now_s + GRACE_S
            facts = facts._replace(is_in_grace=now_s < self._grace_until_s)
        return facts._replace(is_whole=gaps.is_whole, has_failed=bool(self.obstacle))

    async def _salvage(self, stores: list[Gaps], wal: WalRemains, *, is_only_voter: bool) -> bool:
        scratch = self._rebuild.store_dir / SALVAGE_DIR_NAME

        def build() -> Salvaged:
            shutil.rmtree(scratch, ignore_errors=True)
            scratch.mkdir(mode=0o700)
            log = _committed_log(wal, stores[0].index or 0, is_only_voter=is_only_voter)
            if stores[0].store.may_be_outdated and not wal.entries:
                log = log._replace(is_end_lost=True)
            salvaged = salvage(stores, log, scratch, compress=self._config.value_compression == "zstd")
            check_directory(salvaged.store_dir)
            return salvaged

        _log.warning("no peer has an intact snapshot, salvaging the records that verify")
        try:
            salvaged = await run_detached(build)
            if not salvaged.losses.has_live_data:
                self._rebuild.adopt(salvaged, wal, self._peer_urls)
        except Exception:  # not when cancelled: the thread still uses it, and the next start deletes it
            shutil.rmtree(scratch, ignore_errors=True)
            raise
        shutil.rmtree(scratch, ignore_errors=True)
        if salvaged.losses.has_live_data:
            self.obstacle = f"live data has no intact copy: {_describe(salvaged.losses)}"
            return False
        fields = {"index": salvaged.applied, "lost_history_before": salvaged.losses.history_before}
        _log.warning("salvaged the store; check the disk", extra={"kv": fields})
        return True

    def _cause(self, kind: type[Corrupt]) -> Cause:
        """Without a marker, this start has found the damage."""
        marked = read_marker_of(self._config.data_dir, kind)
        return Cause.DAMAGED if marked is None else marked.cause

    def _read_wal(self, *, is_only_voter: bool) -> WalRemains:
        if self._cause(CorruptWal) is Cause.ABSORBED:
            return WalRemains()
        wal = read_remains(self._config.wal_dir, is_only_voter=is_only_voter) or WalRemains()
        # A WAL that counts as lost although it has no corrupt frame is missing, or ends too early.
        wal.is_end_lost |= not (self._rebuild.has_wal or wal.is_corrupt)
        return wal

    async def _open(self) -> list[Gaps]:
        """Empty if nothing would prove a record right: see `distrust`, or the format has no checksums."""

        def read() -> list[Gaps]:
            if distrust(self._cause(Corrupt), has_peers=bool(self._peer_urls)) is not None:
                return []
            commits = remains_of_directory(self._rebuild.store_dir)
            return [Gaps(each) for each in commits if each.version == SCHEMA_VERSION]

        self._stores = self._stores or asyncio.create_task(run_detached(read))
        return await asyncio.shield(self._stores)

    # --- asking peers -------------------------------------------------------------------------------------------------

    async def _fill(self, gaps: Gaps, url: str) -> bool:
        """False if the peer has stopped responding. It may be about to serve a snapshot."""
        revisions, tables = gaps.wanted()
        if revisions or tables:
            if (members := await self._call(url, Wanted([], ["members"]))) is None:
                return False
            ours = gaps.data_ids | ({ids.member_id: ids.data_id} if (ids := self._rebuild.ids).data_id else {})
            if other_directory(ours, data_ids_in(each.value for each in members.records)):
                _log.warning("ignoring the records of a peer: one of us was restored", extra={"kv": {"url": url}})
                return True
        while revisions or tables:
            asked = Wanted(revisions[:MAX_REVISIONS], tables)
            response = await self._call(url, asked)
            if response is None:
                return False
            before = gaps.wanted()
            gaps.fill(Copy(each.table, each.key, each.value) for each in response.records)
            if gaps.wanted() != before:
                self.obstacle = ""
            is_cut = sum(len(each.value) for each in response.records) >= MAX_RESPONSE_BYTES
            last = response.records[-1].key if is_cut and response.records[-1].table == "events" else None
            revisions = revisions[MAX_REVISIONS:] if last is None else [each for each in revisions if each > last]
            tables = []
        return True

    async def _call(self, url: str, wanted: Wanted) -> peer_pb2.SalvageResponse | None:
        ids = self._rebuild.ids
        metadata = self._rebuild.saved.for_calls.metadata(NOBODY)  # it is not known which member has the URL
        request = peer_pb2.SalvageRequest(revisions=wanted.revisions, tables=wanted.tables).SerializeToString()
        timeout_s = RECORDS_TIMEOUT_S if any(wanted) else STATUS_TIMEOUT_S
        try:
            with calling(url, self._tls) as channel:
                raw = await channel.unary_future(protocol.SALVAGE, request, timeout_s, metadata)
                response = peer_pb2.SalvageResponse.FromString(raw)
        except RpcError:
            return None
        if response.member_id == ids.member_id:
            return None  # this member has taken over the peer's last address
        return response if all(each.checksum == _checksum(each.key, each.value) for each in response.records) else None

    # --- responding to them -------------------------------------------------------------------------------------------

    def service(self) -> Service:
        def on_call(call: Call, message: bytes) -> None:
            if call.metadata(protocol.KEY_CLUSTER) != f"{self._rebuild.ids.cluster_id:x}":
                call.fail(Code.FAILED_PRECONDITION, protocol.TEXT_OTHER_CLUSTER)
            elif protocol.callee_of(call) != NOBODY or protocol.caller_of(call) == NOBODY:
                # Members present the keys for those ids to others.
                call.fail(Code.FAILED_PRECONDITION, protocol.TEXT_WRONG_MEMBER)
            else:  # the member list may be corrupt, so any of the saved URLs will do
                self._callers.check(call, self._peer_urls, partial(on_checked, call, message))

        def on_checked(call: Call, message: bytes, rejection: str | None) -> None:
            if rejection is not None:
                call.fail(Code.FAILED_PRECONDITION, rejection)
                return
            task = asyncio.get_running_loop().create_task(self._respond(call, message))
            self._answers.add(task)
            task.add_done_callback(self._answers.discard)

        secret = self._rebuild.saved.for_calls.secret
        return Service(protocol.SERVICE).unary("Vouch", vouch(secret)).unary("Salvage", on_call)

    def close(self) -> None:
        self._callers.close()
        for task in (*self._answers, *filter(None, [self._stores])):
            task.cancel()

    async def _respond(self, call: Call, message: bytes) -> None:
        ids, caller = self._rebuild.ids, protocol.caller_of(call)
        try:
            request = peer_pb2.SalvageRequest.FromString(message)
            wanted = Wanted(list(request.revisions), list(request.tables))
            stores = await self._open() if any(wanted) else []
            if stores and pack_u64(caller) in stores[0].tables["members_removed"]:
                call.fail(Code.FAILED_PRECONDITION, protocol.TEXT_REMOVED)
                return
            records = await run_detached(partial(_records, stores[0], wanted)) if stores else []
        except (ValueError, DecodeError, BackendError, OSError) as failure:
            call.fail(Code.UNAVAILABLE, str(failure))
            return
        is_stuck = self._is_hopeless or caller in self._had
        response = peer_pb2.SalvageResponse(member_id=ids.member_id, records=records, is_stuck=is_stuck)
        call.reply(response.SerializeToString())


def _committed_log(wal: WalRemains, applied: int, *, is_only_voter: bool) -> Log:
    """The member keeps its place in its cluster, so it may apply only what is known to be committed."""
    committed = committed_index(wal, applied, is_only_voter=is_only_voter)
    is_end_lost = wal.is_end_lost or any(at not in wal.entries for at in range(committed + 1, wal.last_index + 1))
    ends_early = wal.is_corrupt and wal.last_index < applied
    return Log(wal.entries, wal.doubtful, committed, is_end_lost or ends_early)


def _has_promises(wal: WalRemains, gaps: Gaps) -> bool:
    """Whether a corrupt WAL still has all that Raft relies on: the last vote, and every entry that the store lacks."""
    if wal.is_end_lost or wal.is_hard_state_lost or gaps.index is None or gaps.store.path.name != DATA_NAME:
        return False
    return gaps.index <= wal.last_index and all(at in wal.entries for at in range(gaps.index + 1, wal.last_index + 1))


def _records(gaps: Gaps, wanted: Wanted) -> list[peer_pb2.SalvageResponse.Record]:
    records, size_bytes = [], 0
    for table, key, value in copies_of(gaps.store, wanted):
        records.append(
            peer_pb2.SalvageResponse.Record(table=table, key=key, value=value, checksum=_checksum(key, value))
        )
        size_bytes += len(value)
        if size_bytes >= MAX_RESPONSE_BYTES and table == "events":
            break
    return records


def _checksum(key: bytes, value: bytes) -> int:
    return int(google_crc32c.value(key + value))


def _describe(losses: Losses) -> str:
    parts = [f"{losses.entries:,} log entries"] if losses.entries else []
    if losses.keys:
        named = ", ".join(repr(key[:200])[1:] for key in losses.keys[:MAX_NAMED_KEYS])
        more = len(losses.keys) - MAX_NAMED_KEYS
        parts.append(f"the keys {named}" + (f" and {more:,} more" if more > 0 else ""))
    return "; ".join([*parts, *losses.problems])
