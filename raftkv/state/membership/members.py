"""The records of all members, in memory and in the tables `members` and `members_removed`.

Every change is part of the transaction that applies its log entry, so it is stored together with the consistent index.
A rejected change has changed nothing. The `check_` methods raise the same errors in advance, for callers that must
change something else too.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.state.membership.errors import (
    DataDirectoryChanged,
    MemberExists,
    MemberNotFound,
    MemberNotLearner,
    MemberRemoved,
    PeerURLExists,
)
from raftkv.storage.backend.errors import SchemaError
from raftkv.storage.backend.schema import pack_u64, unpack_u64

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from raftkv.storage.backend.handles import ReadTxn, WriteTxn
    from raftkv.storage.backend.schema import Tables


@dataclass(frozen=True, slots=True)
class Member:
    """A member."""

    id: int
    peer_urls: tuple[str, ...]
    """Sorted."""
    name: str = ""
    """Empty until the member has started for the first time and published it."""
    client_urls: tuple[str, ...] = ()
    is_learner: bool = False
    data_id: int = 0
    """Random id of the member's data directory; 0 until the member has published it. Not shown to clients. If it
    changes, the member has lost its data and must not continue."""

    @property
    def started(self) -> bool:
        return bool(self.name)

    def to_message(self) -> rpc_pb2.Member:
        """For clients."""
        return rpc_pb2.Member(
            ID=self.id,
            name=self.name,
            peerURLs=self.peer_urls,
            clientURLs=self.client_urls,
            isLearner=self.is_learner,
        )

    def to_record(self) -> peer_pb2.MemberRecord:
        """For the disk and for other members."""
        return peer_pb2.MemberRecord(
            ID=self.id,
            name=self.name,
            peerURLs=self.peer_urls,
            clientURLs=self.client_urls,
            isLearner=self.is_learner,
            data_id=self.data_id,
        )

    @classmethod
    def from_record(cls, record: peer_pb2.MemberRecord) -> Member:
        return cls(
            id=record.ID,
            peer_urls=tuple(sorted(record.peerURLs)),
            name=record.name,
            client_urls=tuple(record.clientURLs),
            is_learner=record.isLearner,
            data_id=record.data_id,
        )

    @classmethod
    def from_bytes(cls, raw: bytes) -> Member:
        """Reads what `to_record().SerializeToString()` has written, and the etcdserverpb.Member records of the first
        raftkv versions. Raises SchemaError."""
        record = peer_pb2.MemberRecord()
        try:
            record.ParseFromString(raw)
        except Exception as failure:
            raise SchemaError(f"members: a record of {len(raw)} bytes cannot be read") from failure
        return cls.from_record(record)


class Members:
    """All members of the cluster, in order of id."""

    __slots__ = ("_by_id", "_removed", "_tables", "vacated")

    def __init__(self, tables: Tables) -> None:
        self._tables = tables
        self._by_id: dict[int, Member] = {}
        """In order of id. Each change replaces the whole dictionary, so that a loop over it is not disturbed."""
        self._removed: set[int] = set()
        self.vacated: dict[int, tuple[str, ...]] = {}
        """The peer URLs of lost members that were removed in order to be replaced, until a member is added there. They
        are in no table, so apply does not depend on them, and a snapshot does not have them."""

    def load(self, txn: ReadTxn) -> None:
        """Read all records. Raises SchemaError if one is corrupt."""
        members = (Member.from_bytes(raw) for _, raw in self._tables.members.items(txn))
        self._by_id = {member.id: member for member in members}
        self._removed = {unpack_u64(key) for key, _ in self._tables.members_removed.items(txn)}

    def __iter__(self) -> Iterator[Member]:
        return iter(self._by_id.values())

    def __len__(self) -> int:
        return len(self._by_id)

    def get(self, member_id: int) -> Member | None:
        return self._by_id.get(member_id)

    def was_removed(self, member_id: int) -> bool:
        return member_id in self._removed

    @property
    def removed(self) -> list[int]:
        """Ids of removed members, sorted. They are never reused."""
        return sorted(self._removed)

    # --- changes that `raftkv.state.apply` makes together with Raft's own configuration ---

    def check_add(self, member: Member) -> None:
        """Raises MemberRemoved, MemberExists or PeerURLExists."""
        if member.id in self._removed:
            raise MemberRemoved
        if member.id in self._by_id:
            raise MemberExists
        self._reject_known_urls(member)

    def add(self, txn: WriteTxn, member: Member) -> None:
        """Raises MemberRemoved, MemberExists or PeerURLExists."""
        self.check_add(member)
        self._put(txn, replace(member, peer_urls=tuple(sorted(member.peer_urls))))
        self.vacated = {each: urls for each, urls in self.vacated.items() if set(urls).isdisjoint(member.peer_urls)}

    def check_remove(self, member_id: int) -> None:
        """Raises MemberNotFound, also if the member was removed before."""
        self._must_get(member_id)

    def remove(self, txn: WriteTxn, member_id: int, vacated_urls: tuple[str, ...] = ()) -> None:
        """The id can never be reused. `vacated_urls`: where a successor may be added. Raises MemberNotFound, also if
        the member was removed before."""
        self.check_remove(member_id)
        key = pack_u64(member_id)
        self._tables.members.delete(txn, key)
        self._tables.members_removed.put(txn, key, b"")
        self._by_id = {each.id: each for each in self if each.id != member_id}
        self._removed.add(member_id)
        if vacated_urls:
            self.vacated[member_id] = vacated_urls

    def check_promote(self, member_id: int) -> None:
        """Raises MemberNotFound or MemberNotLearner."""
        if not self._must_get(member_id).is_learner:
            raise MemberNotLearner

    def promote(self, txn: WriteTxn, member_id: int) -> None:
        """Make a learner a voter. Raises MemberNotFound or MemberNotLearner."""
        self.check_promote(member_id)
        self._put(txn, replace(self._must_get(member_id), is_learner=False))

    def keep_only(self, txn: WriteTxn, member_id: int) -> None:
        """Make this member a voter and remove all others (--force-new-cluster).

        The caller sets Raft's configuration in the same transaction. Raises MemberNotFound.
        """
        kept = replace(self._must_get(member_id), is_learner=False)
        for other in self:
            if other.id != member_id:
                self.remove(txn, other.id)
        self._put(txn, kept)

    # --- other changes ---

    def update(self, txn: WriteTxn, member_id: int, peer_urls: Iterable[str]) -> None:
        """Change the peer URLs of a member. Raises MemberNotFound or PeerURLExists."""
        moved = replace(self._must_get(member_id), peer_urls=tuple(sorted(peer_urls)))
        self._reject_known_urls(moved)
        self._put(txn, moved)

    def publish(self, txn: WriteTxn, member_id: int, name: str, client_urls: Iterable[str], data_id: int = 0) -> None:
        """A member announces its name, its client URLs, and the id of its data directory; 0 leaves that id as it is.

        Raises MemberNotFound, also for a removed member, or DataDirectoryChanged.
        """
        member = self._must_get(member_id)
        if data_id and member.data_id and data_id != member.data_id:
            raise DataDirectoryChanged(
                f"member {member_id:x} has a new data directory. Its old votes and log are lost, so it cannot continue "
                "under this id. Remove it from the cluster, add it again, and start it with an empty data directory"
            )
        known = replace(member, name=name, client_urls=tuple(client_urls), data_id=data_id or member.data_id)
        self._put(txn, known)

    def _must_get(self, member_id: int) -> Member:
        member = self._by_id.get(member_id)
        if member is None:
            raise MemberNotFound
        return member

    def _reject_known_urls(self, member: Member) -> None:
        """Raises PeerURLExists if another member has one of these URLs."""
        urls = set(member.peer_urls)
        if any(urls.intersection(other.peer_urls) for other in self if other.id != member.id):
            raise PeerURLExists

    def _put(self, txn: WriteTxn, member: Member) -> None:
        self._tables.members.put(txn, pack_u64(member.id), member.to_record().SerializeToString())
        self._by_id = dict(sorted({**self._by_id, member.id: member}.items()))
