"""Copies of the store, from which a restore begins."""

from __future__ import annotations

import secrets
from hashlib import file_digest, sha256
from typing import TYPE_CHECKING

from raftkv.backend import DamagedError, Meta, store_facts
from raftkv.backend.copies.saved_store import SavedStore
from raftkv.backend.schema import unpack_u64
from raftkv.backup.catalog import FORMAT, Base
from raftkv.backup.errors import DamagedBackup
from raftkv.mvcc import Store, times

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from raftkv.backup.targets import Target
    from raftkv.client import AsyncClient


async def take_store(client: AsyncClient, path: Path) -> None:
    """Save the store of a member in raftkv's own format. Raises EtcdError, OSError."""
    await client.maintenance.snapshot(path, own_format=True)


def describe(path: Path, generation: str, taken_s: int) -> Base:
    """What a snapshot contains. Raises DamagedError, SchemaError, OSError."""
    facts = store_facts(path)
    if facts.cluster_id is None:
        raise DamagedError(path, "it does not name its cluster", "take it again")
    with SavedStore(path) as saved:
        store = Store(saved.tables)
        store.load(saved.txn)
        span = None if saved.tables.times is None else times.span_s(saved.txn, saved.tables)
        revision = store.current_revision
        state_hash = unpack_u64(saved.txn.get(Meta.STATE_HASH, bytes(8), saved.tables.meta))
    return Base(
        format=FORMAT,
        cluster_id=f"{facts.cluster_id:x}",
        last_index=facts.consistent_index,
        term=facts.term,
        revision=revision,
        time=0 if span is None else span[1],
        taken=taken_s,
        size_bytes=path.stat().st_size,
        sha256=_sha256(path),
        name=f"{generation}/base-{facts.consistent_index:020}-{secrets.token_hex(4)}.db",
        state_hash=state_hash,
    )


def fetch(target: Target, base: Base, path: Path, hint: str = "") -> None:
    """Copy a store from the backup to `path`. `hint`: what to do if it is damaged.

    Raises DamagedBackup, TargetError, and OSError if there is no room."""
    with path.open("wb") as file:
        for piece in pieces(target, base, hint):
            file.write(piece)


def pieces(target: Target, base: Base, hint: str = "") -> Iterator[bytes]:
    """A store in the backup. Raises DamagedBackup behind the last piece, and TargetError."""
    digest = sha256()
    for piece in target.pieces(base.name):
        digest.update(piece)
        yield piece
    if digest.hexdigest() != base.sha256:
        raise DamagedBackup(f"{base.name} is damaged: its SHA-256 does not match", hint)


def _sha256(path: Path) -> str:
    with path.open("rb") as file:
        return file_digest(file, "sha256").hexdigest()
