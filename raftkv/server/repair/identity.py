"""A copy of the member's ids and of its peers' URLs. A repair needs them when the store or the WAL cannot be read.

The file also has what members recognise each other by (`server/transport/callers.py`). Without it they call each other
back again, which needs the network in both directions, and a process that listens.
"""

from __future__ import annotations

import asyncio
import logging
import os
from shlex import quote
from typing import TYPE_CHECKING, Any, NamedTuple

from raftkv.raft.types import NOBODY
from raftkv.server.bootstrap.data_dir import Ids
from raftkv.server.bootstrap.peer_check import reject_older_peers
from raftkv.server.checked_file import read_checked, write_checked
from raftkv.server.transport.callers import Callers, new_secret
from raftkv.server.transport.protocol import Identity
from raftkv.state.membership.members import Member
from raftkv.storage.backend.errors import SchemaError
from raftkv.storage.backend.integrity.check import salvage_table
from raftkv.storage.backend.schema import Meta, unpack_u64
from raftkv.system.member_paths import MemberPaths
from raftkv.version import RAFTKV_VERSION

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    from raftkv.config.model import Config
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.bootstrap.data_dir import Booted
    from raftkv.server.lifecycle import Lifecycle

_log = logging.getLogger(__name__)


class SavedIdentity(NamedTuple):
    ids: Ids
    wal_location: str
    """Distinguishes a lost WAL from a wrong --wal-dir. See `wal_location`."""
    peer_urls: tuple[str, ...]
    """The URLs of all other members."""
    secret: str = ""
    """`Identity.secret`, in hex. Releases up to 0.7.0 wrote neither this field nor the later ones."""
    digests: tuple[tuple[int, str], ...] = ()
    """`Callers.digests`."""
    vacated: tuple[tuple[int, tuple[str, ...]], ...] = ()
    """`Members.vacated`."""
    release: str = ""
    """The last one that has run on this data."""

    @property
    def for_calls(self) -> Identity:
        return Identity(self.ids.cluster_id, self.ids.member_id, self.ids.data_id, bytes.fromhex(self.secret))


def wal_location(data_dir: Path, wal_dir: Path) -> str:
    """Empty for the default, which moves with the data directory."""
    path = os.path.abspath(wal_dir)
    return "" if path == os.path.abspath(MemberPaths(data_dir).default_wal) else path


def directory_flags(config: Config) -> str:
    """The flags with which a command finds this member's files, quoted for a shell."""
    location = wal_location(config.data_dir, config.wal_dir)
    return f"--data-dir {quote(str(config.data_dir))}" + (f" --wal-dir {quote(location)}" if location else "")


def other_urls(members: Iterable[Member], own_id: int) -> tuple[str, ...]:
    return tuple(url for each in members if each.id != own_id for url in each.peer_urls)


def read_identity(data_dir: Path) -> SavedIdentity | None:
    """None if it is missing or corrupt. Earlier releases did not write it."""
    saved = read_checked(MemberPaths(data_dir).identity)
    return None if saved is None else SavedIdentity(Ids(*saved[0]), *_tuples(saved[1:]))


def _tuples(value: Any) -> Any:
    """JSON has only lists."""
    return tuple(map(_tuples, value)) if isinstance(value, list) else value


def own_identity(saved: SavedIdentity | None, ids: Ids) -> SavedIdentity:
    """`saved` if it is this member's, with a new secret if there is none."""
    if saved is None or saved.ids[:2] != ids[:2]:
        saved = SavedIdentity(ids, "", ())
    return saved._replace(ids=ids, secret=saved.secret or new_secret().hex())


def salvage_identity(data_dir: Path) -> SavedIdentity | None:
    """The same from the store's last checkpoint, if those tables are intact. The store does not know where the WAL is,
    and has the data id only once the member has published it."""
    meta, members = salvage_table(MemberPaths(data_dir).store, "meta"), salvage_members(data_dir)
    try:
        member_id, cluster_id = (unpack_u64(meta.get(key, b"")) for key in (Meta.MEMBER_ID, Meta.CLUSTER_ID))
    except SchemaError:
        return None
    data_id = next((each.data_id for each in members if each.id == member_id), 0)
    return SavedIdentity(Ids(member_id, cluster_id, data_id), "", other_urls(members, member_id)) if members else None


def salvage_members(data_dir: Path) -> list[Member]:
    """As of the store's last checkpoint. Empty if that table is corrupt."""
    try:
        return [Member.from_bytes(raw) for raw in salvage_table(MemberPaths(data_dir).store, "members").values()]
    except SchemaError:
        return []


def known_peer_urls(data_dir: Path) -> list[tuple[str, ...]]:
    """According to each source that is intact. The saved copy comes first: it is at least as recent as the store."""
    return [each.peer_urls for each in (read_identity(data_dir), salvage_identity(data_dir)) if each]


async def reject_skipped_release(data_dir: Path, tls: Tls | None) -> None:
    """Raises StartError if a running peer is too old. Only until this release has run on the data: afterwards an old
    peer must not keep the member down."""
    saved = read_identity(data_dir) or salvage_identity(data_dir)
    if saved is not None and saved.release != RAFTKV_VERSION:
        # Without a secret, this data has only met peers that ask for none.
        identity = saved.for_calls if saved.secret else Identity(saved.ids.cluster_id, NOBODY, 0)
        peers = [each.to_record() for each in salvage_members(data_dir) if each.id != saved.ids.member_id]
        await reject_older_peers(identity, peers, tls)


def write_identity(data_dir: Path, identity: SavedIdentity) -> None:
    """Blocks until it is durable. Raises OSError."""
    write_checked(MemberPaths(data_dir).identity, identity)


class IdentityKeeper:
    """Restores what was saved, and keeps the file up to date while the member runs."""

    def __init__(self, config: Config, booted: Booted, lifecycle: Lifecycle, tls: Tls | None) -> None:
        """`tls`: for calling members over https."""
        self._saved = read_identity(config.data_dir)
        own = own_identity(self._saved, Ids(booted.member_id, booted.cluster_id, booted.data_id))
        self._own = own._replace(wal_location=wal_location(config.data_dir, config.wal_dir), release=RAFTKV_VERSION)
        self.identity = own.for_calls
        self.callers = Callers(booted.cluster_id, tls, own.digests)
        self.callers.changed.subscribe(self.update)
        self._data_dir = config.data_dir
        self._members = booted.members
        self._members.vacated |= own.vacated
        self._lifecycle = lifecycle
        self._writer: asyncio.Task[None] | None = None

    def update(self) -> None:
        """Call this when the members may have changed."""
        if self._writer is None and self._current() != self._saved and not self._lifecycle.stopped.done():
            self._writer = self._lifecycle.spawn(self._write())

    async def settled(self) -> None:
        if self._writer is not None:
            await asyncio.wait((self._writer,))

    def _current(self) -> SavedIdentity:
        return self._own._replace(
            peer_urls=other_urls(self._members, self.identity.member_id),
            digests=tuple(self.callers.digests.items()),
            vacated=tuple(self._members.vacated.items()),
        )

    async def _write(self) -> None:
        loop = asyncio.get_running_loop()
        try:
            while (current := self._current()) != self._saved and not self._lifecycle.failed:
                await loop.run_in_executor(None, write_identity, self._data_dir, current)
                self._saved = current
        except OSError as failure:  # only a repair needs the file, and it has other sources
            _log.warning("failed to save the peer URLs for repairs", extra={"kv": {"reason": str(failure)}})
        finally:
            self._writer = None
