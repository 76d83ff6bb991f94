"""The member records, in memory and after a restart: CL-01 to CL-06, CL-21, CL-30, CL-40, CL-41, RF-72."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.state.membership.errors import MemberExists, MemberNotFound, MemberNotLearner, MemberRemoved, PeerURLExists
from raftkv.state.membership.members import Member, Members
from raftkv.storage.backend.errors import SchemaError
from raftkv.storage.backend.schema import pack_u64
from tests.support.tables import open_tables

ONE = Member(1, ("http://one:2380",))
TWO = Member(2, ("http://two:2380", "http://two:2382"), "two", ("http://two:2379",), data_id=22)
HUGE = Member(2**64 - 1, ("http://huge:2380",), is_learner=True)


class Disk:
    """The tables, and the members in them."""

    def __init__(self, directory: Path) -> None:
        self.env, opened = open_tables(directory)
        self.tables = opened.tables
        self.members = self.load()

    def load(self) -> Members:
        """The members that a restart finds."""
        self.members = Members(self.tables)
        with self.env.begin() as txn:
            self.members.load(txn)
        return self.members

    def add(self, *members: Member) -> None:
        with self.env.begin(write=True) as txn:
            for member in members:
                self.members.add(txn, member)

    def change(self, change: Callable[..., None], *arguments: Any) -> None:
        """Make a change and commit it. A rejected change commits nothing."""
        with self.env.begin(write=True) as txn:
            change(txn, *arguments)

    def both(self) -> Iterator[Members]:
        """The members in memory, and those that a restart finds."""
        yield self.members
        yield self.load()

    def put(self, table: str, key: bytes, value: bytes) -> None:
        with self.env.begin(write=True) as txn:
            getattr(self.tables, table).put(txn, key, value)
        self.load()


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Disk]:
    disk = Disk(tmp_path)
    yield disk
    disk.env.close()


def test_members_are_in_order_of_their_unsigned_ids(disk: Disk) -> None:
    """CL-03, also after a restart."""
    disk.add(HUGE, ONE, Member(256, ("http://mid:2380",)))
    for members in (disk.members, disk.load()):
        assert [member.id for member in members] == [1, 256, 2**64 - 1]
        assert len(members) == 3
        assert members.get(2**64 - 1) == HUGE
        assert members.get(3) is None


# --- removal ----------------------------------------------------------------------------------------------------------


def test_members_can_be_removed_while_iterating(disk: Disk) -> None:
    disk.add(ONE, TWO, HUGE)
    for each in disk.members:
        disk.change(disk.members.remove, each.id)
    assert len(disk.members) == len(disk.load()) == 0


def test_keep_only_makes_the_member_a_voter(disk: Disk) -> None:
    """--force-new-cluster. The member may have been a learner."""
    disk.add(ONE, TWO, HUGE)
    disk.change(disk.members.remove, 1)
    disk.change(disk.members.keep_only, HUGE.id)
    for members in disk.both():
        assert list(members) == [Member(HUGE.id, HUGE.peer_urls, is_learner=False)]
        assert members.removed == [1, 2]


def test_keep_only_with_an_unknown_member_removes_no_other(disk: Disk) -> None:
    disk.add(ONE, TWO)
    with pytest.raises(MemberNotFound):
        disk.change(disk.members.keep_only, 3)
    for members in disk.both():
        assert list(members) == [ONE, TWO]
        assert members.removed == []


# --- promotion and update ---------------------------------------------------------------------------------------------


def test_peer_url_of_another_member_is_rejected(disk: Disk) -> None:
    """CL-40."""
    disk.add(ONE, TWO)
    with pytest.raises(PeerURLExists):
        disk.change(disk.members.update, 1, ["http://one:2380", "http://two:2382"])
    for members in disk.both():
        assert list(members) == [ONE, TWO]


@pytest.mark.parametrize(
    ("change", "argument", "outcome"),
    [
        ("add", TWO, None),
        ("add", Member(1, ("http://new:2380",)), MemberExists),
        ("add", Member(3, ("http://new:2380", *ONE.peer_urls)), PeerURLExists),
        ("add", Member(66, ("http://new:2380",)), MemberRemoved),
        ("remove", 1, None),
        ("remove", 66, MemberNotFound),
        ("remove", 67, MemberNotFound),
        ("promote", HUGE.id, None),
        ("promote", 1, MemberNotLearner),
        ("promote", 66, MemberNotFound),
        ("promote", 67, MemberNotFound),
    ],
)
def test_checks_raise_the_same_errors_as_the_changes(
    disk: Disk, change: str, argument: Any, outcome: type[Exception] | None
) -> None:
    disk.add(ONE, HUGE)
    disk.put("members_removed", pack_u64(66), b"")
    before = list(disk.members)
    assert _rejection(getattr(disk.members, f"check_{change}"), argument) is outcome
    assert list(disk.members) == before
    assert _rejection(disk.change, getattr(disk.members, change), argument) is outcome
    assert (list(disk.members) == before) is (outcome is not None)


def _rejection(call: Callable[..., None], *arguments: Any) -> type[Exception] | None:
    try:
        call(*arguments)
    except Exception as rejection:
        return type(rejection)
    return None


# --- on disk ----------------------------------------------------------------------------------------------------------


def test_stored_record_and_member_message_can_be_read_as_each_other() -> None:
    """The first raftkv versions stored the message that clients get."""
    member = Member(7, ("http://p:1", "http://q:1"), "seven", ("http://c:1",), is_learner=True)
    old = member.to_message().SerializeToString()
    assert old == member.to_record().SerializeToString()
    assert Member.from_bytes(old) == member
    newer = Member(7, member.peer_urls, "seven", ("http://c:1",), True, data_id=5).to_record()
    as_client_sees_it = rpc_pb2.Member.FromString(newer.SerializeToString())
    as_client_sees_it.DiscardUnknownFields()
    assert as_client_sees_it == member.to_message()


def test_record_has_the_same_fields_as_the_member_message() -> None:
    """protos/peer.proto promises that each can be read as the other."""
    fields = {each.name: each for each in peer_pb2.MemberRecord.DESCRIPTOR.fields}
    for each in rpc_pb2.Member.DESCRIPTOR.fields:
        twin = fields[each.name]
        assert (twin.number, twin.type, twin.is_repeated) == (each.number, each.type, each.is_repeated)


def test_error_for_a_corrupt_record_names_the_table(disk: Disk) -> None:
    with pytest.raises(SchemaError, match="members: a record of 2 bytes"):
        disk.put("members", pack_u64(1), b"\xff\xff")
