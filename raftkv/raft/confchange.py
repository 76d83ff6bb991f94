"""Membership changes: how one configuration becomes the next, and how a change is encoded in its log entry.

Nothing here has state: a ConfState goes in, and a new one comes out. A change adds or removes at most one voter, so
every old majority shares a member with every new one (thesis §4.1), and no joint configuration is needed.
"""

from __future__ import annotations

import struct
from typing import Final

from .errors import BadConfChange
from .types import ConfChange, ConfChangeType, ConfState


def apply_change(conf: ConfState, change: ConfChange) -> ConfState:
    """The configuration after the change. Raises BadConfChange if it is impossible."""
    voters, learners = set(conf.voters) - {change.node_id}, set(conf.learners) - {change.node_id}
    if change.node_id and change.type is not ConfChangeType.REMOVE:
        (voters if change.type is ConfChangeType.ADD_VOTER else learners).add(change.node_id)
    if not voters:
        raise BadConfChange("the change would remove every voter")
    return ConfState(tuple(sorted(voters)), tuple(sorted(learners)))


def check(conf: ConfState) -> None:
    """Raises BadConfChange if no sequence of changes leads to this configuration: it was corrupted on disk or in
    transit."""
    for ids in (conf.voters, conf.learners):
        if list(ids) != sorted(set(ids)) or 0 in ids:
            raise BadConfChange(f"member ids must be sorted, unique and not 0: {ids}")
    if set(conf.learners) & set(conf.voters):
        raise BadConfChange("a member is both voter and learner")


# -- encoding --------------------------------------------------------------------------------
#
#     version u8 = 1 | reserved u8 = 0 | count u16 = 1 | type u8 | node id u64 | context: the rest
#
# Big endian. This is not in `raftkv.raft.codec`, because the leader reads the changes that followers forward: it lets
# only valid ones into the log, and only one at a time (thesis §4.1).

_FORMAT: Final = b"\x01\x00\x00\x01"
_HEAD: Final = struct.Struct(">4sBQ")


def encode_conf_change(change: ConfChange) -> bytes:
    return _HEAD.pack(_FORMAT, change.type, change.node_id) + change.context


def decode_conf_change(data: bytes) -> ConfChange:
    """Raises BadConfChange for everything that encode_conf_change does not write."""
    try:
        found, kind, node_id = _HEAD.unpack_from(data)
        if found != _FORMAT:
            raise BadConfChange(f"unknown format {found.hex()}")
        return ConfChange(ConfChangeType(kind), node_id, bytes(data[_HEAD.size :]))
    except (struct.error, ValueError) as e:
        raise BadConfChange(f"not a configuration change: {e}") from e
