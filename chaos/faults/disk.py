"""Corrupts a file in the data directory of raftkv or etcd, usually in the bytes that are in use.

Most of a data directory is preallocated zeros and free pages, so a uniformly random offset would rarely hit anything.
"""

from __future__ import annotations

import random
import struct
from collections.abc import Mapping
from enum import StrEnum
from pathlib import Path
from typing import Final, NamedTuple

from chaos.faults import corruption
from chaos.faults.corruption import SECTOR_BYTES, Kind
from raftkv.storage.backend import lmdb_file
from raftkv.storage.backend.durability.datadir import load_checkpoint
from raftkv.storage.backend.errors import CorruptionError
from raftkv.storage.backend.integrity import check as integrity

AIMED_FRACTION: Final = 0.9
"""The other corruptions may also hit free pages, and the zeros after the content."""
_CHUNK_BYTES: Final = 1 << 20
_TAIL_BYTES: Final = 16 << 10
_BOLT_NAME: Final = "db"

Image = Mapping[Path, bytes]
"""The content of each file, by its path in the data directory."""


class Moment(StrEnum):
    RUNNING = "while running"
    STOPPED = "after a clean stop"
    KILLED = "after kill -9"


class Part(StrEnum):
    DATABASE = "database"
    WAL = "WAL"
    OTHER = "other files"


_WEIGHTS: Final = {Part.DATABASE: 60, Part.WAL: 30, Part.OTHER: 10}


class Damage(NamedTuple):
    kind: Kind
    part: Part
    file: str
    offset: int
    size: int
    in_use: bool
    """It changed a sector that was not all zeros and, in a database, not in a free page."""

    def __str__(self) -> str:
        return f"{self.kind} in {self.file} at {self.offset}+{self.size}{'' if self.in_use else ' (not in use)'}"


def read_image(directory: Path) -> Image:
    """The files that are not empty, without most of their preallocated zeros. The member must not be writing."""
    paths = sorted(path for pattern in ("*", "snap/*", "wal/*") for path in (directory / "member").glob(pattern))
    return {path.relative_to(directory): _read(path) for path in paths if path.is_file() and path.stat().st_size}


def read_database(directory: Path) -> bytes:
    """The member must not be writing."""
    paths = (path for path in (directory / "member" / "snap").iterdir() if _part_of(path) is Part.DATABASE)
    return b"".join(map(_read, paths))


def _read(path: Path) -> bytes:
    chunks = []
    with path.open("rb") as file:
        while chunk := file.read(_CHUNK_BYTES):
            chunks.append(chunk)
            if chunk == bytes(len(chunk)):
                break
    content = b"".join(chunks)
    end = len(content)
    while end > 0 and content.endswith(bytes(_TAIL_BYTES), 0, end):
        end -= _TAIL_BYTES
    return content[: end + _TAIL_BYTES]


def corrupt(rng: random.Random, directory: Path, earlier: Image, moment: Moment) -> Damage | None:
    """Corrupts one file. None if there is none. The member must not be writing.

    `earlier` is the content to which a lost write reverts.
    """
    kinds = rng.sample(list(Kind), len(Kind))
    parts = sorted(Part, key=lambda part: rng.expovariate(_WEIGHTS[part]))
    is_aimed = rng.random() < AIMED_FRACTION
    image = read_image(directory)
    # The first choice may be impossible: a file that has not changed has no write to lose.
    for kind, part in ((kind, part) for kind in kinds for part in parts):
        paths = [path for path in image if _part_of(path) is part]
        for path in rng.sample(paths, len(paths)):
            content = image[path]
            used = _sectors_in_use(directory / path, content, moment)
            sectors = used if is_aimed else range(0, len(content), SECTOR_BYTES)
            others = [data for other, data in image.items() if other != path]
            patch = corruption.corrupt(rng, kind, content, sectors, earlier.get(path, b""), others)
            if patch is not None:
                with (directory / path).open("r+b") as file:
                    file.seek(patch.offset)
                    file.write(patch.data)
                in_use = any(
                    not content.startswith(patch.data[at - patch.offset :][:SECTOR_BYTES], at)
                    for at in used
                    if 0 <= at - patch.offset < len(patch.data)
                )
                return Damage(kind, part, str(path), patch.offset, len(patch.data), in_use)
    return None


def _part_of(path: Path) -> Part:
    if path.name in (lmdb_file.DATA_NAME, _BOLT_NAME):
        return Part.DATABASE
    return Part.WAL if path.suffix == ".wal" else Part.OTHER


def _sectors_in_use(path: Path, content: bytes, moment: Moment) -> list[int]:
    sectors = corruption.nonzero_sectors(content)
    if _part_of(path) is not Part.DATABASE:
        return sectors
    try:
        page_bytes, pages = _bolt_pages(content) if path.name == _BOLT_NAME else _lmdb_pages(path, moment)
    except (CorruptionError, struct.error):
        return sectors  # the member was killed while it created the file
    return [at for at in sectors if at // page_bytes in pages]


def _lmdb_pages(path: Path, moment: Moment) -> tuple[int, set[int]]:
    """The page size, and the pages of the newest commit. After kill -9 raftkv uses its last checkpoint instead."""
    checkpoint = load_checkpoint(path.parent) if moment is Moment.KILLED else None
    with path.open("rb") as file:
        meta = (checkpoint.metas if checkpoint else lmdb_file.read_metas(file.fileno(), path)).newest
        return meta.page_size, set(range(meta.last_page + 1)) - set(lmdb_file.free_pages(file.fileno(), meta, path))


def _bolt_pages(content: bytes) -> tuple[int, set[int]]:
    """The page size, and the pages of the newest commit. etcd stores no free list, so this walks the trees."""
    (page_bytes,) = struct.unpack_from("<24xI", content)
    metas = [struct.unpack_from("<32xQ24xQ", content, at) for at in (0, page_bytes)]
    root, _ = max(metas, key=lambda meta: meta[1])
    pages, todo = {0, 1}, [root]
    while todo:
        number = todo.pop()
        if number in pages:  # 0 is the root of a bucket that is stored inside its parent
            continue
        start = number * page_bytes
        flags, count, overflow = struct.unpack_from("<8xHHI", content, start)
        pages.update(range(number, number + overflow + 1))
        for at in range(start + 16, start + 16 + 16 * count, 16):
            if flags & 1:  # a branch
                todo += struct.unpack_from("<8xQ", content, at)
                continue
            is_bucket, key_at, key_bytes = struct.unpack_from("<III", content, at)
            if is_bucket:
                todo += struct.unpack_from("<Q", content, at + key_at + key_bytes)
    return page_bytes, pages


def offline_check(directory: Path) -> str:
    """The corruption in raftkv's database, or an empty string. The member must not be writing."""
    try:
        integrity.check_file(directory / "member" / "snap" / lmdb_file.DATA_NAME)
    except (CorruptionError, OSError) as error:
        return str(error)
    return ""
