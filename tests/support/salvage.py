"""Data directories of stopped members with a random history, and what they must contain."""

from __future__ import annotations

import shutil
from contextlib import closing
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

from raftkv.config.loader import load
from raftkv.config.model import Config
from raftkv.pb import rpc_pb2
from raftkv.raft.types import Entry, HardState
from raftkv.server.bootstrap.data_dir import Booted, Ids, boot
from raftkv.server.repair.identity import SavedIdentity, write_identity
from raftkv.state.apply.batch import COMPRESSED_VALUES, Kind, encode_batch
from raftkv.state.apply.growth import batch_growth
from raftkv.state.mvcc.codec import KeyState

LEASES = (7, 8, 9)
Request = tuple[int, bytes]


def put(key: bytes, value: bytes, **fields: Any) -> Request:
    return Kind.PUT, rpc_pb2.PutRequest(key=key, value=value, **fields).SerializeToString()


def put_if(compare: rpc_pb2.Compare, key: bytes, value: bytes) -> Request:
    success = [rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value))]
    return Kind.TXN, rpc_pb2.TxnRequest(compare=[compare], success=success).SerializeToString()


def settings(data_dir: Path, *flags: str) -> Config:
    return load([f"--data-dir={data_dir}", *flags], {})


class Contents(NamedTuple):
    keys: dict[bytes, KeyState]
    revision: int
    state_hash: int
    events: dict[bytes, bytes]


def contents_of(member: Booted) -> Contents:
    txn = member.backend.read()
    keys = {each.key: each for each in member.store.states(txn, b"\0", b"\0") if each.version}
    events = dict(member.backend.tables.events.items(txn))
    return Contents(keys, member.store.current_revision, member.applier.state_hash, events)


class Writer:
    """The only member of a cluster, without a node."""

    def __init__(self, data_dir: Path, term: int = 1, proposer: int = 1) -> None:
        self.data_dir, self._term, self._proposer = data_dir, term, proposer
        self.member = member = boot(settings(data_dir))
        write_identity(data_dir, SavedIdentity(Ids(member.member_id, member.cluster_id, member.data_id), "", ()))

    def write(self, *requests: Request) -> None:
        member, index = self.member, self.member.applier.index + 1
        entry = Entry(self._term, index, data=encode_batch(self._proposer, index, requests, COMPRESSED_VALUES))
        member.wal.stage(HardState(self._term, member.member_id, index - 1), [entry])
        member.wal.sync()
        member.backend.reserve_batch(*batch_growth([entry]))
        member.applier.apply([entry])

    def write_randomly(self, rng: Random, entries: int) -> None:
        for lease in LEASES:
            self.write((Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=600).SerializeToString()))
        for _ in range(entries):
            self.write(*(self._request(rng) for _ in range(rng.randint(1, 3))))

    def _request(self, rng: Random) -> Request:
        number, draw = rng.randrange(150), rng.random()
        key = b"key/%03d" % number + (b"long" * 300 if number % 25 == 0 else b"")
        value = rng.randbytes(rng.choice((20, 20, 200, 3000))) if draw > 0.05 else rng.randbytes(10) * 900
        if draw > 0.95:
            end = b"key/%03d" % (number + 4)
            return Kind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=key, range_end=end).SerializeToString()
        if draw > 0.75:
            state = self.member.store.get(self.member.backend.read(), key)
            return put_if(rpc_pb2.Compare(key=key, target="MOD", mod_revision=state.mod if state else 0), key, value)
        return put(key, value, lease=rng.choice((0, 0, *LEASES)))

    def compact(self, revision: int) -> None:
        self.write((Kind.COMPACT, rpc_pb2.CompactionRequest(revision=revision).SerializeToString()))
        while self.member.store.compaction.pending:
            self.member.store.compaction.remove_batch(self.member.backend.begin_write())

    def checkpoint(self) -> None:
        self.member.backend.make_durable()

    def crash(self, copy: Path) -> Contents:
        """Leaves in `copy` what `kill -9` would."""
        with closing(self.member):
            shutil.copytree(self.data_dir, copy, copy_function=copy_used)
            return contents_of(self.member)


def copy_used(source: str, target: str) -> None:
    """The files are preallocated, and mostly zeros."""
    with open(source, "rb") as file:
        Path(target).write_bytes(file.read(4 << 20))


def flip(path: Path, marker: bytes) -> None:
    """Changes one bit in every copy of these bytes."""
    data = path.read_bytes()
    assert marker in data
    path.write_bytes(data.replace(marker, bytes([marker[0] ^ 1]) + marker[1:]))


def zero_pages(path: Path, marker: bytes) -> None:
    """Overwrites every page that has these bytes."""
    content = path.read_bytes()
    pages = (content[at : at + 4096] for at in range(0, len(content), 4096))
    path.write_bytes(b"".join(bytes(len(page)) if marker in page else page for page in pages))


def store_file(data_dir: Path) -> Path:
    return data_dir / "member" / "snap" / "data.mdb"


def wal_file(data_dir: Path) -> Path:
    return max((data_dir / "member" / "wal").glob("*.wal"))
