"""The checkpoint file: it records which snapshot of the data file is durable, and how to roll back to it.

Commits do not sync. A checkpoint makes one snapshot durable later: its pages are synced, then its two meta pages are
saved in this file. LMDB does not change the pages of a pinned snapshot, whatever it commits later. So after a crash the
two saved pages are written back to the start of the data file, and it is exactly that snapshot again, whichever later
pages were lost.

    magic 8 "raftkvCP", format 4, flags 4, consistent index 8, term 8, transaction id 8, boot id 36 (ASCII),
    page bytes 4, then the two pages, then CRC-32C of everything before it 4                      (big endian)

This module owns the format and the order of writes. It does not use LMDB.
"""

from __future__ import annotations

import errno
import os
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

import google_crc32c

from raftkv.storage.backend.errors import REBUILD, CorruptionError, NewerFormatError
from raftkv.storage.backend.files import write_all
from raftkv.storage.backend.lmdb_file import MetaPages, parse_metas
from raftkv.system.paths import sync_directory

CHECKPOINT_NAME: Final = "checkpoint"
CHECKPOINT_TMP_NAME: Final = "checkpoint.tmp"
CHECKPOINT_OLD_NAME: Final = "checkpoint.old"

_HEADER: Final = Struct(">8sIIQQQ36sI")
_CRC: Final = Struct(">I")
_MAGIC: Final = b"raftkvCP"
_FORMAT: Final = 1
_CLEAN: Final = 1

_CANNOT_LINK: Final = frozenset({errno.ENOENT, errno.EPERM, errno.EOPNOTSUPP})
"""There is no checkpoint yet, or the file system has no hard links."""

UNKNOWN_BOOT: Final = "-" * 36
"""Used if the system has no boot id, or it does not matter."""


class CheckpointRecord(NamedTuple):
    """Content of a checkpoint file."""

    metas: MetaPages
    consistent_index: int
    term: int
    clean: bool
    """The store was closed: there is no later commit, so the meta pages need not be written back."""
    boot_id: str = UNKNOWN_BOOT
    """Boot id of the kernel at that time. Only for logging, where it distinguishes a power loss from a killed
    process."""


def read_boot_id() -> str:
    """36 ASCII characters that change with every boot of the kernel; UNKNOWN_BOOT if the system has none."""
    try:
        boot_id = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
    except (OSError, UnicodeDecodeError):
        return UNKNOWN_BOOT
    return boot_id if len(boot_id) == len(UNKNOWN_BOOT) else UNKNOWN_BOOT


def encode_checkpoint(record: CheckpointRecord) -> bytes:
    raw = record.metas.raw
    flags = _CLEAN if record.clean else 0
    txn_id = record.metas.newest.txn_id
    boot_id = record.boot_id.encode("ascii")
    assert len(boot_id) == len(UNKNOWN_BOOT)
    header = _HEADER.pack(_MAGIC, _FORMAT, flags, record.consistent_index, record.term, txn_id, boot_id, len(raw))
    body = header + raw
    return body + _CRC.pack(google_crc32c.value(body))


def read_checkpoint(path: Path) -> CheckpointRecord | None:
    """None if there is no such file. Raises CorruptionError if it is not a complete checkpoint."""
    try:
        raw = path.read_bytes()
    except FileNotFoundError:
        return None
    if len(raw) < _HEADER.size + _CRC.size or raw[: len(_MAGIC)] != _MAGIC:
        raise CorruptionError(path, "this is not a checkpoint file", REBUILD)
    if google_crc32c.value(raw[: -_CRC.size]) != _CRC.unpack(raw[-_CRC.size :])[0]:
        raise CorruptionError(path, "the checksum does not match", REBUILD)
    _, version, flags, index, term, txn_id, boot_id, pages_bytes = _HEADER.unpack_from(raw)
    if version != _FORMAT:
        raise NewerFormatError(path, f"unknown format {version}")
    metas = parse_metas(raw[_HEADER.size : -_CRC.size])
    if metas is None or len(metas.raw) != pages_bytes or metas.newest.txn_id != txn_id:
        raise CorruptionError(path, "the saved pages are not LMDB meta pages", REBUILD)
    return CheckpointRecord(metas, index, term, bool(flags & _CLEAN), boot_id.decode("ascii", "replace"))


def write_checkpoint(directory: Path, record: CheckpointRecord) -> None:
    """Replaces the checkpoint file, and blocks until that is durable. Raises OSError; the old file then stays valid.

    The replaced file becomes the next `checkpoint.tmp`, so that its blocks are reused. That way checkpoints work on a
    full disk too, and with them the reuse of free pages.
    """
    tmp, path, old = (directory / name for name in (CHECKPOINT_TMP_NAME, CHECKPOINT_NAME, CHECKPOINT_OLD_NAME))
    data = encode_checkpoint(record)
    fd = os.open(tmp, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        write_all(fd, data)
        os.ftruncate(fd, len(data))
        # Before the rename. If the name were durable before its content, a crash would leave no complete checkpoint.
        os.fsync(fd)
    finally:
        os.close(fd)
    old.unlink(missing_ok=True)
    try:
        os.link(path, old)
    except OSError as error:
        if error.errno not in _CANNOT_LINK:
            raise
        os.rename(tmp, path)
    else:
        os.rename(tmp, path)
        os.rename(old, tmp)
    try:
        sync_directory(directory)
    except OSError:
        # On disk the old file may still be the checkpoint, so the next one must not be written into its blocks.
        tmp.unlink(missing_ok=True)
        raise
