"""Finds corruption that no read has met.

pages.py   the structure of a data file, read without LMDB
check.py   verifies a snapshot or a data file completely
scrub.py   verifies the open store in steps, while it changes
"""

from __future__ import annotations

from raftkv.storage.backend.integrity.check import (
    Checked,
    check_directory,
    check_file,
    check_store,
    directory_bytes,
    salvage_table,
)
from raftkv.storage.backend.integrity.scrub import Scrub

__all__ = ["Checked", "Scrub", "check_directory", "check_file", "check_store", "directory_bytes", "salvage_table"]
