"""Positions in the history of a cluster, identified by content.

A cluster that is recreated or restored with the same flags has the same cluster id, and in time entries with the same
indexes and terms. What differs is the state hash, and the number of each batch, which starts at a random value.

None of this is secret: it is stored in the clear, so that the service, `list` and `verify` never read the contents.
"""

from __future__ import annotations

from contextlib import aclosing, suppress
from typing import TYPE_CHECKING, NamedTuple, cast

from raftkv.client import Code, Refused
from raftkv.raft.codec.records import decode_entries
from raftkv.raft.types import EntryType
from raftkv.state.apply.batch import decode_batch
from raftkv.state.apply.errors import MalformedEntry

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator

    from raftkv.client import AsyncClient
    from raftkv.pb import backup_pb2
    from raftkv.raft.types import Entry


class Position(NamedTuple):
    """The position after one entry of the log."""

    last_index: int = 0
    term: int = 0
    state_hash: int = 0
    """0: unknown. A member remembers only its recent hashes, and forgets them at a restart."""
    batch: int = 0
    """The number of the batch in that entry. 0: unknown, or it has none."""

    def contradicts(self, other: Position) -> bool:
        """Whether two positions with the same index are in different histories."""
        return any(own and theirs and own != theirs for own, theirs in zip(self, other, strict=True))


def position_after(chunk: backup_pb2.LogPiece) -> Position:
    """Raises WireError."""
    if not chunk.entries:
        return Position(chunk.index, chunk.term, chunk.state_hash)
    last = decode_entries(chunk.entries)[-1]
    return Position(last.index, last.term, chunk.state_hash, _batch_number(last))


def _batch_number(entry: Entry) -> int:
    if entry.type is EntryType.NORMAL and entry.data:
        with suppress(MalformedEntry):  # a newer member may write a newer format, which is still backed up
            return decode_batch(entry.data).number
    return 0


def open_log(client: AsyncClient, index: int, term: int) -> aclosing[AsyncGenerator[backup_pb2.LogPiece]]:
    """The log after this entry, as a context manager that closes the stream."""
    return aclosing(cast("AsyncGenerator[backup_pb2.LogPiece]", client.maintenance.log(index, term)))


async def has_state(client: AsyncClient, position: Position) -> bool | None:
    """Whether the cluster had this state hash at this index. None: it no longer knows. Raises EtcdError."""
    try:
        async with open_log(client, position.last_index, position.term) as chunks:
            state_hash = (await anext(chunks)).state_hash
    except Refused as rejection:
        return _verdict(rejection)
    return state_hash == position.state_hash if state_hash and position.state_hash else None


async def has_entry(client: AsyncClient, position: Position) -> bool | None:
    """Whether the cluster's log has this batch at this index, which it must have reached. None if unknown.
    Raises EtcdError, WireError."""
    if not position.batch:
        return None
    try:
        # A term begins with an empty entry, so the entry before a batch has the same term.
        async with open_log(client, position.last_index - 1, position.term) as chunks:
            while not (chunk := await anext(chunks)).entries:
                pass
    except Refused as rejection:
        return _verdict(rejection)
    return _batch_number(decode_entries(chunk.entries)[0]) == position.batch


def _verdict(rejection: Refused) -> bool | None:
    if rejection.code is Code.FAILED_PRECONDITION:  # the log has another term there, or ends before
        return False
    if rejection.code is Code.OUT_OF_RANGE:  # the log begins later
        return None
    raise rejection
