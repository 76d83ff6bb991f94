"""Reads the member list of a stopped etcd member.

Neither the database nor the WAL is enough by itself. The database may still list members of a cluster that it was
restored from, and lacks the newest changes. The WAL also has changes that etcd rejected when it applied them.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final, NamedTuple

from google.protobuf.message import DecodeError

from raftkv.pb.etcdfiles_pb2 import ConfChange, Entry
from raftkv.state.etcdfiles.database import parse_member
from raftkv.state.etcdfiles.wal import USE_SNAPSHOT, EtcdLog
from raftkv.state.membership.members import Member
from raftkv.storage.backend.errors import CorruptionError

if TYPE_CHECKING:
    from raftkv.state.etcdfiles.directory import EtcdDirectory

_BOOTSTRAP_TERM: Final = 1
"""Term of the entries that add the first members. They are never rejected."""


class Membership(NamedTuple):
    members: tuple[Member, ...]
    """Voters and learners, by id, including any whose addition or removal is not known to be committed. A member that
    etcd's files have no record of has only its id."""
    removed: tuple[int, ...]


def read_membership(directory: EtcdDirectory) -> Membership:
    """Raises CorruptionError, OSError."""
    database, log = directory.database, directory.log
    records = {each.id: each for each in database.members()}
    removed = set(database.removed_members())
    if log.configuration is None:  # the last snapshot is recorded in an older file
        log = EtcdLog(log.directory, 0)
    known, state = log.configuration or (directory.applied, None)
    ids = set(records) if state is None else {*state.voters, *state.learners}
    try:
        for entry in log.entries(known + 1, log.last):
            if entry.type != Entry.CONF_CHANGE:
                continue
            change = ConfChange.FromString(entry.data)
            member_id, is_applied = change.node_id, entry.index <= directory.applied
            if change.type == ConfChange.REMOVE_NODE:
                if member_id in ids and entry.index <= directory.committed:
                    ids.remove(member_id)
                    removed.add(member_id)
            elif change.type == ConfChange.UPDATE_NODE:
                if member_id in records and not is_applied:
                    records[member_id] = replace(records[member_id], peer_urls=parse_member(change.context).peer_urls)
            elif member_id in records or not is_applied or entry.term == _BOOTSTRAP_TERM:
                ids.add(member_id)
                if change.context and member_id not in records:
                    records[member_id] = parse_member(change.context)
    except (DecodeError, ValueError) as error:
        raise CorruptionError(log.directory, f"a membership change cannot be read: {error}", USE_SNAPSHOT) from error
    members = tuple(records.get(each, Member(each, ())) for each in sorted(ids))
    return Membership(members, tuple(sorted(removed - ids)))
