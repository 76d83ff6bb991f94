"""Detects an etcd data directory before anything is written to it.

Both programs default to `NAME.etcd` and use the same WAL file names, so the mix-up happens easily.
"""

from __future__ import annotations

from pathlib import Path
from shlex import quote
from typing import Final

from raftkv.errors import StartError
from raftkv.state.etcdfiles.recognition import DATABASE, LOG, has_log, is_converted, is_etcd_directory, is_etcd_log
from raftkv.system.paths import exists

STAGING: Final = "converting"
"""The subdirectory in which a conversion builds its files (tools/snapshot/in_place.py)."""


def is_conversion_committed(data_dir: Path) -> bool:
    """Whether a conversion has passed its commit point, and has not put all files in place yet."""
    return is_converted(data_dir) and exists((data_dir / DATABASE).with_name(STAGING))


def reject_etcd_data(data_dir: Path, wal_dir: Path | None = None) -> None:
    """Raises StartError if etcd wrote this directory, or the WAL in `wal_dir`."""
    if is_conversion_committed(data_dir):
        raise StartError(
            f"the conversion of etcd's data in {data_dir} was interrupted",
            "Nothing was changed. Start the member to finish the conversion",
        )
    if is_etcd_directory(data_dir):
        log = f" --etcd-wal-dir={quote(str(wal_dir))}" if wal_dir and not has_log(data_dir / LOG) else ""
        command = f"raftkv snapshot restore {quote(str(data_dir))}{log} --data-dir=NEW"
        raise StartError(
            f"{data_dir} is an etcd data directory, and raftkv uses a different storage format",
            "Nothing was changed. Stop that etcd. Then start with --convert-etcd-data to convert the directory in "
            f"place, or convert it into a new one: {command}",
        )
    if wal_dir is not None and is_etcd_log(wal_dir):
        raise StartError(
            f"{wal_dir} contains an etcd WAL, and raftkv uses a different format",
            "Nothing was changed. Set --wal-dir to a new or empty directory",
        )
