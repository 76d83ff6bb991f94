"""The results of applying requests and log entries."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple, TypeAlias

if TYPE_CHECKING:
    from raftkv.raft.types import ConfChange


class Response(NamedTuple):
    """The result of a request that succeeded."""

    revision: int
    """For the response header."""
    body: bytes = b""
    """The encoded response without its header. Empty on members where no client waits for it."""


Result: TypeAlias = Response | Exception
"""A response, or the error with which the request was rejected."""


class Applied(NamedTuple):
    """The results of an entry. An entry without requests has proposer 0 and number 0."""

    proposer: int
    number: int
    results: list[Result]
    change: ConfChange | None = None
    """A change of Raft's configuration, for `RawNode.apply_conf_change`. None if there is none or it was rejected."""
