"""Verifies a snapshot or a data file completely (check.py), reading its pages without LMDB (pages.py)."""

from __future__ import annotations

from raftkv.storage.backend.integrity.check import (
    Checked,
    check_directory,
    check_file,
    check_store,
    salvage_table,
)

__all__ = ["Checked", "check_directory", "check_file", "check_store", "salvage_table"]
