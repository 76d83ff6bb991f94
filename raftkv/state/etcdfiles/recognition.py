"""Detects etcd data directories. This runs at every startup, so it imports very little."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Final

from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import is_directory, is_file

DATABASE: Final = Path("member", "snap", "db")
LOG: Final = Path("member", "wal")
STORE: Final = MemberPaths(Path()).store / "data.mdb"
"""raftkv's data file."""
CONVERTED_NOTE: Final = (
    b"raftkv has converted this data directory. This note takes the place of etcd's database, so that etcd fails to\n"
    b"start here. etcd's files, without any later write, are in the subdirectories `etcd` here and beside the log.\n"
)
"""Never change it: stored directories are recognised by it."""
LOG_FILE: Final = re.compile(r"([0-9a-f]{16})-([0-9a-f]{16})\.wal")
"""Its sequence and the index of its first entry."""
_SEGMENT_START: Final = re.compile(rb".\x00{6}.\x08\x04", re.DOTALL)
"""Each of etcd's WAL segments starts with the length of a short record (7 bytes), its padding, and its type, 4.
The type alone would not do: raftkv's segments have a checksum there."""


def is_etcd_directory(data_dir: Path) -> bool:
    """Whether it has etcd's database or WAL, and was not converted. False if it cannot be read."""
    try:
        if is_converted(data_dir):
            return False
        # An etcd that is started on raftkv's directory creates an empty database before it fails on the WAL.
        return is_etcd_log(data_dir / LOG) or (is_file(data_dir / DATABASE) and not is_file(data_dir / STORE))
    except OSError:
        return False


def is_converted(data_dir: Path) -> bool:
    """Whether the note has replaced etcd's database. False if it cannot be read."""
    try:
        with (data_dir / DATABASE).open("rb") as file:
            return file.read(len(CONVERTED_NOTE)) == CONVERTED_NOTE
    except OSError:
        return False


def is_etcd_log(wal_dir: Path) -> bool:
    """Whether etcd wrote the WAL in this directory. False if it cannot be read."""
    try:
        if not has_log(wal_dir):
            return False
        first = min(path for path in wal_dir.iterdir() if path.suffix == ".wal")
        with first.open("rb") as file:
            return _SEGMENT_START.match(file.read(10)) is not None
    except OSError:
        return False


def has_log(directory: Path) -> bool:
    """Whether there are files named like etcd's WAL segments."""
    return is_directory(directory) and any(LOG_FILE.fullmatch(name) for name in os.listdir(directory))
