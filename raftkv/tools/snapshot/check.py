"""Verifies the data directory of a stopped member, or a snapshot file. Changes nothing."""

from __future__ import annotations

import fcntl
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

from raftkv.errors import StartError
from raftkv.server.repair.marker import read_marker
from raftkv.storage.backend.errors import CorruptionError, NewerFormatError
from raftkv.storage.backend.integrity.check import check_directory
from raftkv.storage.backend.schema import SCHEMA_VERSION
from raftkv.storage.backend.snapshot.saved_store import check_saved
from raftkv.storage.backend.snapshot.snapshot_file import open_snapshot, verify_snapshot
from raftkv.storage.wal.errors import WalCorruptError, WalFormatError, WalMetadataError, WalMissingError
from raftkv.storage.wal.reader import verify
from raftkv.system.member_paths import LOCK_NAME, MemberPaths
from raftkv.system.paths import is_directory
from raftkv.tools.snapshot.from_etcd import is_of_etcd, open_database, verify_database

if TYPE_CHECKING:
    from raftkv.storage.backend.integrity.check import Checked
    from raftkv.storage.backend.snapshot.snapshot_file import Progress

Status = Literal["verified", "unverified", "corrupt"]
"""Unverified: no checksum fails, but the data may still be wrong."""

_USE_NEWER: Final = "Use the version of raftkv that wrote it"


class Finding(NamedTuple):
    part: str
    status: Status
    detail: str


def check(path: Path, wal_dir: Path | None = None, progress: Progress | None = None) -> list[Finding]:
    """Raises StartError if `path` cannot be checked, OSError."""
    if not is_directory(path):
        if is_of_etcd(path):
            return [_finding("snapshot", partial(_etcd_snapshot, path, progress))]
        return [
            _finding("SHA-256", partial(_digest, path, progress)),
            _finding("store", lambda: _describe(check_saved(path, progress))),
        ]
    member_dir = MemberPaths(path).member
    if not is_directory(member_dir) or is_of_etcd(path):
        raise StartError(f"{path} is not the data directory of a raftkv member", "Pass the member's --data-dir")
    with kept_stopped(member_dir):
        findings = [
            _finding("WAL", partial(_wal, wal_dir or MemberPaths(path).default_wal)),
            _finding("store", partial(_store, MemberPaths(path).store, progress)),
        ]
        # A member that has diverged from its peers has intact checksums, so only this shows it.
        if (marked := read_marker(path)) is not None:
            findings.append(Finding("last run", "unverified", str(marked)))
        return findings


def _finding(part: str, examine: Callable[[], tuple[Status, str]]) -> Finding:
    try:
        return Finding(part, *examine())
    except NewerFormatError as error:
        raise StartError(f"{error.path} cannot be checked: {error.found}", _USE_NEWER) from error
    except WalFormatError as error:
        raise StartError(f"{error.file} cannot be checked: {error.reason}", _USE_NEWER) from error
    except CorruptionError as error:
        return Finding(part, "corrupt", f"{error.path}: {error.found}")
    except (WalCorruptError, WalMetadataError) as error:
        return Finding(part, "corrupt", str(error))


@contextmanager
def kept_stopped(member_dir: Path) -> Iterator[None]:
    """Keeps the member from starting. Unlike its own lock, this works on a read-only volume."""
    try:
        file = (member_dir / LOCK_NAME).open("rb")
    except FileNotFoundError:
        yield
        return
    with file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            hint = "Stop it first. A running member verifies its store by itself: see raftkv status"
            raise StartError(f"a member is using {member_dir.parent}", hint) from None
        yield


def _wal(directory: Path) -> tuple[Status, str]:
    try:
        segments = list(verify(directory))
    except WalMissingError as error:
        raise StartError(
            str(error), "Pass --wal-dir if the member is started with one. Otherwise it is lost"
        ) from error
    torn = "" if segments[-1].torn is None else ", then an unfinished write that the next start removes"
    return "verified", f"up to entry {segments[-1].last_index:,}{torn}"


def _store(directory: Path, progress: Progress | None) -> tuple[Status, str]:
    checked = check_directory(directory, progress)
    return ("corrupt", f"{directory}: there is no store") if checked is None else _describe(checked)


def _describe(checked: Checked) -> tuple[Status, str]:
    content = f"{checked.records:,} records in {checked.size_bytes:,} bytes"
    if checked.version == SCHEMA_VERSION:
        return "verified", content
    return "unverified", f"{content}; the pages are intact, but format {checked.version} has no checksums"


def _digest(path: Path, progress: Progress | None) -> tuple[Status, str]:
    saved = open_snapshot(path)
    if saved.digest is None:
        return "unverified", "there is none, as in a copy of a data file"
    verify_snapshot(saved, progress)
    return "verified", saved.digest.hex()


def _etcd_snapshot(path: Path, progress: Progress | None) -> tuple[Status, str]:
    with open_database(path) as database:
        has_digest = verify_database(path, progress)
        content = f"{database.summary().live_keys:,} keys in etcd's format"
    return ("verified", f"{content}; its SHA-256 matches") if has_digest else ("unverified", f"{content}; no SHA-256")
