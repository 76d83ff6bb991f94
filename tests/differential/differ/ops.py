"""Scripts: operations as plain data, with placeholders for values that are known only at run time."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

Fields = dict[str, Any]
"""Request fields by name: values, nested dicts and lists, and placeholders."""


class Rev(NamedTuple):
    """A revision at `offset` from the script's start ("start"), the current one ("now") or the compacted one."""

    base: str
    offset: int

    def __repr__(self) -> str:
        return f"<{self.base}{self.offset:+d}>" if self.offset else f"<{self.base}>"


class GrantedLease(NamedTuple):
    """The id of the script's n-th lease with a server-chosen id, or 0x7777 if there is none."""

    number: int

    def __repr__(self) -> str:
        return f"<lease {self.number}>"


class LeaseKey(NamedTuple):
    """`name/` and the id of a lease in hexadecimal: the key of a lock or a campaign (LK-01)."""

    name: bytes
    lease: Any

    def __repr__(self) -> str:
        return f"<{self.name!r}/{self.lease!r}>"


class LeaderRev(NamedTuple):
    """The create revision with which the campaign for this name, with this lease, was last won; 0 if it was not."""

    name: bytes
    lease: Any

    def __repr__(self) -> str:
        return f"<revision of {self.name!r}/{self.lease!r}>"


class MemberId(NamedTuple):
    """The id of a member by rank. Rank 0 is the leader."""

    rank: int

    def __repr__(self) -> str:
        return f"<member {self.rank}>"


class AddedMember(NamedTuple):
    """The id of the n-th member that the script added."""

    number: int

    def __repr__(self) -> str:
        return f"<added member {self.number}>"


class PeerUrl(NamedTuple):
    """The peer URL of a member by rank."""

    rank: int

    def __repr__(self) -> str:
        return f"<peer URL {self.rank}>"


class ClusterVersion(NamedTuple):
    """The cluster version with `minor` added to its minor number."""

    minor: int

    def __repr__(self) -> str:
        return f"<cluster version {self.minor:+d}>"


class Blob(NamedTuple):
    """A large value that is printed in short form: one letter, repeated."""

    size: int
    letter: bytes = b"x"

    def __repr__(self) -> str:
        return f"<{self.size} x {self.letter!r}>"


# --- operations -------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Call:
    """A unary call. `method` is "KV.Put"; `tail` is appended to the encoded request."""

    method: str
    fields: Fields = field(default_factory=dict)
    member: int = 0
    user: str = ""
    tail: bytes = b""
    metadata: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class WatchOpen:
    """Open a watch stream in this slot, closing the previous one."""

    slot: int
    member: int = 0
    user: str = ""


@dataclass(frozen=True, slots=True)
class WatchCreate:
    slot: int
    fields: Fields


@dataclass(frozen=True, slots=True)
class WatchCancel:
    """If `settled`, wait until all earlier events are delivered. Otherwise the cancel races with them."""

    slot: int
    watch_id: int
    settled: bool = True


@dataclass(frozen=True, slots=True)
class WatchProgress:
    slot: int


@dataclass(frozen=True, slots=True)
class WatchEmpty:
    """A WatchRequest in which nothing is set (W-33)."""

    slot: int


@dataclass(frozen=True, slots=True)
class Settle:
    """Write to a key of every watcher, wait until all have delivered it, and compare their events."""


@dataclass(frozen=True, slots=True)
class KeepAlive:
    """One stream, one request for each of these leases, half-close."""

    leases: tuple[Any, ...]
    member: int = 0
    user: str = ""


@dataclass(frozen=True, slots=True)
class Expire:
    """Grant a lease with the minimum TTL, attach these keys, and wait until it has expired on both servers."""

    lease: int
    keys: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class MoveLeader:
    """Make the member of this rank the leader."""

    rank: int


@dataclass(frozen=True, slots=True)
class Snapshot:
    """Read a whole snapshot. The structure of the stream is compared, but not its bytes."""

    member: int = 0
    user: str = ""


@dataclass(frozen=True, slots=True)
class Observe:
    """Observe an election that has a leader and read the first response, then proclaim and read the next."""

    name: bytes
    proclaim: Fields | None = None
    member: int = 0
    user: str = ""


@dataclass(frozen=True, slots=True)
class Acquire:
    """Lock.Lock or Election.Campaign. If the name is held, check that the call waits, then delete the holder's key."""

    method: str
    fields: Fields
    member: int = 0
    user: str = ""


Op = (
    Call
    | WatchOpen
    | WatchCreate
    | WatchCancel
    | WatchProgress
    | WatchEmpty
    | Settle
    | KeepAlive
    | Expire
    | MoveLeader
    | Snapshot
    | Observe
    | Acquire
)


@dataclass(frozen=True, slots=True)
class Script:
    """`compact_at_end`: whether the cleanup also compacts, or leaves the history for the next script."""

    seed: int
    ops: tuple[Op, ...]
    compact_at_end: bool = True


# --- printing ---------------------------------------------------------------------------------------------------------

_SHOWN_BYTES: Final = 80


def describe(op: Op) -> str:
    """One line: the operation as it could be typed."""
    if isinstance(op, Call):
        words = [_fields_text(op.fields)] if op.fields else []
        words += [f"raw_tail={op.tail!r}"] if op.tail else []
        text = f"{op.method}({', '.join(words)})"
        text += f" as {op.user}" if op.user else ""
        text += f" with {dict(op.metadata)}" if op.metadata else ""
        return text + (f" on member {op.member}" if op.member else "")
    names = [name for name in type(op).__slots__ if getattr(op, name) not in ("", ())]
    return f"{type(op).__name__}({', '.join(f'{name}={_value_text(getattr(op, name))}' for name in names)})"


def _fields_text(fields: Fields) -> str:
    return ", ".join(f"{name}={_value_text(value)}" for name, value in fields.items())


def _value_text(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + _fields_text(value) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(_value_text(each) for each in value) + "]"
    if isinstance(value, bytes) and len(value) > _SHOWN_BYTES:
        return f"<{len(value)} bytes {value[:16]!r}...{value[-4:]!r}>"
    return repr(value)
