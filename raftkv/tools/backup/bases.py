"""Base snapshots, from which a restore starts."""

from __future__ import annotations

import asyncio
import secrets
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing
from hashlib import file_digest, sha256
from typing import TYPE_CHECKING

from raftkv.state.apply.lineage import Lineage, TermStart
from raftkv.state.mvcc import times
from raftkv.state.mvcc.store import Store
from raftkv.storage.backend.errors import CorruptionError
from raftkv.storage.backend.schema import Meta, unpack_u64
from raftkv.storage.backend.snapshot.snapshot_file import SnapshotWriter, file_chunks
from raftkv.storage.encryption import NO_IDENTITIES, CorruptCiphertext, EncryptionError, Identities, Recipients, encrypt
from raftkv.storage.upgrade.old_store import open_saved
from raftkv.tools.backup.catalog import FORMAT, Base
from raftkv.tools.backup.errors import CorruptBackup

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from raftkv.client import AsyncClient
    from raftkv.tools.backup.targets import Target


async def take_store(client: AsyncClient, path: Path) -> None:
    """Write a member's snapshot, in raftkv's own format, to a file that may be unnamed and so cannot be renamed.

    Raises EtcdError, CorruptionError, OSError."""
    # A slow disk must not block the event loop, which backs up the log. The thread ends before the file is closed.
    loop = asyncio.get_running_loop()
    with path.open("wb") as file, ThreadPoolExecutor(1) as thread:
        writer = SnapshotWriter(file.fileno())
        async with aclosing(client.maintenance.snapshot_chunks(own_format=True)) as chunks:
            async for chunk in chunks:
                await loop.run_in_executor(thread, writer.write, chunk.blob)
        await loop.run_in_executor(thread, writer.verify)


def describe(path: Path, generation: str, taken_s: int) -> Base:
    """The manifest of a snapshot. Raises CorruptionError, SchemaError, OSError."""
    with open_saved(path) as saved:
        info = saved.info()
        if info.cluster_id is None:
            raise CorruptionError(path, "it does not name its cluster", "take a new one")
        store = Store(saved.tables)
        store.load(saved.txn)
        span = None if saved.tables.times is None else times.span_s(saved.txn, saved.tables)
        revision = store.current_revision
        state_hash = unpack_u64(saved.tables.meta.get(saved.txn, Meta.STATE_HASH) or bytes(8))
    return Base(
        format=FORMAT,
        cluster_id=f"{info.cluster_id:x}",
        last_index=info.consistent_index,
        term=info.term,
        revision=revision,
        time=0 if span is None else span[1],
        taken=taken_s,
        size_bytes=path.stat().st_size,
        sha256=_sha256(path),
        name=f"{generation}/base-{info.consistent_index:020}-{secrets.token_hex(4)}.db",
        state_hash=state_hash,
        terms=terms_of(path),
    )


def terms_of(path: Path) -> tuple[TermStart, ...]:
    """Those of a snapshot. Raises CorruptionError, OSError."""
    with open_saved(path) as saved:
        return tuple(Lineage.load(saved.info().lineage).starts())


def encrypted(base: Base, path: Path, destination: Path, recipients: Recipients) -> Base:
    """Encrypt the snapshot in `path`, and describe the result. Raises OSError."""
    with destination.open("wb") as file:
        encrypt(file_chunks(path), file.write, recipients)
    size_bytes = destination.stat().st_size
    return base._replace(size_bytes=size_bytes, sha256=_sha256(destination), encrypted_to=" ".join(recipients))


def fetch(target: Target, base: Base, path: Path, identities: Identities = NO_IDENTITIES) -> None:
    """Download a base snapshot to `path`, decrypted.

    Raises CorruptBackup, TargetError, EncryptionError, and OSError if the disk is full."""
    with path.open("wb") as file:
        if not base.recipients:
            file.writelines(_chunks(target, base))
            return
        identities.require(base.recipients, base.name)
        try:
            identities.decrypt(_chunks(target, base), file.write, base.name)
        except (CorruptCiphertext, EncryptionError) as error:  # the key is right, so a mismatch is a corrupt header
            raise CorruptBackup(f"{base.name} is corrupt: it cannot be decrypted with its key") from error


def _chunks(target: Target, base: Base) -> Iterator[bytes]:
    """The content of a base snapshot. Raises TargetError, and CorruptBackup after the last chunk."""
    digest = sha256()
    for chunk in target.chunks(base.name):
        digest.update(chunk)
        yield chunk
    if digest.hexdigest() != base.sha256:
        raise CorruptBackup(f"{base.name} is corrupt: its SHA-256 does not match")


def read_back(target: Target, base: Base) -> int:
    """Read all of a stored base, and return its size. It needs no key. Raises CorruptBackup, TargetError."""
    return sum(map(len, _chunks(target, base)))


def _sha256(path: Path) -> str:
    with path.open("rb") as file:
        return file_digest(file, "sha256").hexdigest()
