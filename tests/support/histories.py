"""Random lives of a cluster, with elections, restores and --force-new-cluster, and the files that they leave behind.

The members have real stores and WALs, but no node. A model that shares no code with them says what the keys must be.
"""

from __future__ import annotations

import shutil
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from random import Random
from typing import NamedTuple

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.raft.types import Entry, HardState
from raftkv.server.bootstrap.data_dir import Booted, Ids, boot
from raftkv.server.repair.identity import SavedIdentity, write_identity
from raftkv.state.apply.batch import COMPRESSED_VALUES, Kind, encode_batch
from raftkv.state.apply.growth import batch_growth
from raftkv.storage.wal.records import LogPosition
from raftkv.tools.snapshot.restore import restore
from raftkv.tools.snapshot.save import save_store
from tests.support.salvage import Request, copy_used, put, put_if, settings

KEYS = [b"key/%02d" % number for number in range(60)]


class Key(NamedTuple):
    value: bytes
    mod: int
    lease: int


@dataclass(eq=False)
class Step:
    """An entry, and the state after it. The first step of a history stands for its empty or restored store."""

    previous: Step | None
    entry: Entry
    keys: dict[bytes, Key]
    revision: int
    leases: frozenset[int]
    named: frozenset[bytes] = frozenset()
    """The keys that the entry would write if its compares succeeded."""

    @property
    def values(self) -> dict[bytes, bytes]:
        return {key: each.value for key, each in self.keys.items()}

    def trail(self) -> list[Step]:
        steps = [self]
        while steps[-1].previous is not None:
            steps.append(steps[-1].previous)
        return steps[::-1]


class Left(NamedTuple):
    """A snapshot, or a copy of a data directory."""

    path: Path
    last: Step
    committed: Step


class _Member:
    def __init__(self, booted: Booted, data_dir: Path, flags: list[str], last: Step) -> None:
        self.booted, self.data_dir, self.flags, self.last, self.committed = booted, data_dir, flags, last, last
        write_identity(data_dir, SavedIdentity(Ids(*booted[:3]), "", ()))

    def append(self, last: Step, term: int) -> None:
        own = set(self.last.trail())
        entries = [each.entry for each in last.trail() if each not in own]
        self.booted.wal.stage(HardState(term, 0, self.committed.entry.index), entries)
        self.booted.wal.sync()
        self.last = last

    def apply(self) -> None:
        entries = [each.entry for each in self.last.trail() if each.entry.index > self.booted.applier.index]
        self.booted.backend.reserve_batch(*batch_growth(entries))
        self.booted.applier.apply(entries)
        self.committed = self.last


class Life:
    """`left`: what it has produced, in the order of time."""

    def __init__(self, rng: Random, root: Path) -> None:
        self._rng, self._root, self._names = rng, root, count()
        self._size = rng.choice((1, 3, 3))
        self._members: list[_Member] = []
        self.left: list[Left] = []
        self._begin(None)
        for is_first in (True, False, False)[: rng.choice((1, 2, 2, 3))]:
            if not is_first:
                (self._force if rng.random() < 0.5 else self._restore)()
            for _ in range(rng.choice((3, 40, 90))):
                self._act()
            self._leave_snapshot(rng.choice(self._members))
            for _ in range(rng.choice((0, 1, 20))):
                self._act()
            for member in self._members:
                self._leave_directory(member)
        self._close()

    def _path(self, kind: str) -> Path:
        return self._root / f"{kind}-{next(self._names)}"

    def _close(self) -> None:
        for member in self._members:
            member.booted.close()
            shutil.rmtree(member.data_dir)
        self._members = []

    # --- new histories ------------------------------------------------------------------------------------------------

    def _begin(self, snapshot: Left | None, bump: int = 0) -> None:
        urls = {f"m{number}": f"http://127.0.0.1:{2380 + number}" for number in range(self._size)}
        cluster = ",".join(f"{name}={url}" for name, url in urls.items())
        index = int(snapshot is not None or self._size > 1)
        first = Step(None, Entry(index, index), {}, 1, frozenset())
        if snapshot is not None:
            old = snapshot.last
            first = Step(None, first.entry, old.keys, old.revision + bump, old.leases)
        for name, url in urls.items():
            data_dir = self._path("live")
            flags = [f"--name={name}", f"--initial-cluster={cluster}", f"--initial-advertise-peer-urls={url}"]
            if snapshot is not None:
                restore(settings(data_dir, *flags), snapshot.path, bump=bump)
            self._members.append(_Member(boot(settings(data_dir, *flags)), data_dir, flags, first))
        self._term, self._last = index, first
        self._elect()
        records = [
            peer_pb2.MemberRecord(ID=m.booted.member_id, name="m", data_id=m.booted.data_id) for m in self._members
        ]
        self._commit(self._next([(Kind.PUBLISH, each.SerializeToString()) for each in records]), self._members)

    def _restore(self) -> None:
        """With the usual settings, and so with the same cluster id. One in four starts empty instead."""
        self._close()
        snapshot = self._rng.choice([each for each in self.left if each.path.is_file()])
        self._begin(snapshot if self._rng.random() < 0.75 else None, self._rng.choice((0, 1000)))

    def _force(self) -> None:
        """From the data of one member, while the others go on for a while."""
        rng, survivor = self._rng, self._rng.choice(self._members)
        data_dir, last, term = self._path("live"), survivor.last, self._term
        shutil.copytree(survivor.data_dir, data_dir, copy_function=copy_used)
        for _ in range(rng.choice((0, 1, 20))):
            self._act()
        for member in self._members:
            self._leave_directory(member)
        self._close()
        (data_dir / "member" / "forced").unlink(missing_ok=True)
        booted = boot(settings(data_dir, *survivor.flags, "--force-new-cluster"))
        self._members, self._term, self._last = [_Member(booted, data_dir, survivor.flags, last)], term, last
        self._elect()

    # --- what happens within one --------------------------------------------------------------------------------------

    def _act(self) -> None:
        draw, member = self._rng.random(), self._rng.choice(self._members)
        if draw < 0.04:
            self._elect(deposed=member)
        elif draw < 0.16:
            self._checkpoint(member)
        elif draw < 0.18:
            self._leave_snapshot(member)
        elif draw < 0.2:
            self._leave_directory(member)
        else:
            self._commit(self._write(), self._majority())

    def _majority(self, without: _Member | None = None) -> list[_Member]:
        """The last member lags for long stretches."""
        if len(self._members) > 1 and (without is not None or self._rng.random() < 0.9):
            return [each for each in self._members if each is not (without or self._members[-1])]
        return self._members

    def _commit(self, step: Step, members: list[_Member]) -> None:
        self._last = step
        for member in members:
            member.append(step, self._term)
            member.apply()

    def _elect(self, deposed: _Member | None = None) -> None:
        """`deposed` is left with entries that nobody else has."""
        if deposed is not None and len(self._members) > 1:
            deposed.append(self._write(), self._term)
        self._term += 1
        self._number = self._rng.getrandbits(48)
        self._commit(self._next([]), self._majority(deposed) if deposed is not None else self._members)

    def _checkpoint(self, member: _Member) -> None:
        booted = member.booted
        while booted.store.compaction.pending:
            booted.store.compaction.remove_batch(booted.backend.begin_write())
        booted.backend.make_durable()
        if member.last is member.committed and self._rng.random() < 0.4:  # as when old segments are deleted
            last = member.last.entry
            booted.wal.stage(HardState(self._term, 0, last.index), (), LogPosition(last.index, last.term))
            booted.wal.sync()

    def _leave_snapshot(self, member: _Member) -> None:
        member.booted.backend.commit()
        save_store(member.booted.backend, path := self._path("snapshot"))
        self.left.append(Left(path, member.committed, member.committed))

    def _leave_directory(self, member: _Member) -> None:
        shutil.copytree(member.data_dir, path := self._path("directory"), copy_function=copy_used)
        self.left.append(Left(path, member.last, member.committed))

    # --- requests, and the model --------------------------------------------------------------------------------------

    def _next(self, requests: list[Request]) -> Step:
        last, self._number = self._last, self._number + 1
        data = encode_batch(1, self._number, requests, COMPRESSED_VALUES) if requests else b""
        entry = Entry(self._term, last.entry.index + 1, data=data)
        return Step(last, entry, dict(last.keys), last.revision, last.leases)

    def _write(self) -> Step:
        rng, last = self._rng, self._last
        draw, key = rng.random(), rng.choice(KEYS)
        value, mod = rng.randbytes(rng.choice((20, 200, 200, 3000))), last.keys[key].mod if key in last.keys else 0
        lease = rng.choice((0, 0, 0, *sorted(last.leases)))
        if draw < 0.03:
            return self._next([(Kind.COMPACT, rpc_pb2.CompactionRequest(revision=last.revision).SerializeToString())])
        if draw < 0.06:
            lease = rng.getrandbits(40) + 1
            step = self._next([(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=600).SerializeToString())])
            step.leases |= {lease}
            return step
        if draw < 0.1 and lease:
            step = self._next([(Kind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease).SerializeToString())])
            step.leases -= {lease}
            return _deleted(step, [key for key, each in last.keys.items() if each.lease == lease])
        if draw < 0.17:
            return _deleted(
                self._next([(Kind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=key).SerializeToString())]), [key]
            )
        is_current = rng.random() < 0.9
        compare = rpc_pb2.Compare(key=key, target="MOD", mod_revision=mod if is_current else last.revision + 1)
        if draw < 0.27:
            delete = rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key))
            request = rpc_pb2.TxnRequest(compare=[compare], success=[delete]).SerializeToString()
            step = _deleted(self._next([(Kind.TXN, request)]), [key] if is_current else [])
        elif draw < 0.65:
            step = self._next([put_if(compare, key, value)])
            if is_current:
                step.revision += 1
                step.keys[key] = Key(value, step.revision, 0)
        else:
            step = self._next([put(key, value, lease=lease)])
            step.revision += 1
            step.keys[key] = Key(value, step.revision, lease)
        step.named = frozenset({key})
        return step


def _deleted(step: Step, keys: list[bytes]) -> Step:
    step.revision += any([step.keys.pop(key, None) for key in keys])  # noqa: C419  (all are deleted)
    step.named = frozenset(keys)
    return step
