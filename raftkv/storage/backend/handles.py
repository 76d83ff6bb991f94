"""Type names for LMDB's objects, so that other packages need not import lmdb.

They are LMDB's own objects. Other packages only pass them to the methods of a `Table`.
"""

from __future__ import annotations

from typing import TypeAlias

import lmdb

Db: TypeAlias = lmdb._Database  # noqa: SLF001 - the public stub has no other name for a table handle
"""Handle of a table. Valid until the environment is reopened (`finish_defragment`, `install`)."""

ReadTxn: TypeAlias = "lmdb.Transaction[bytes]"
"""A read-only transaction: one snapshot. Values are returned as `bytes`."""

ViewTxn: TypeAlias = "lmdb.Transaction[memoryview]"
"""A read-only transaction whose values are views of LMDB's pages. They are valid until it ends."""

WriteTxn: TypeAlias = "lmdb.Transaction[bytes]"
"""The write transaction; there is only one at a time. It reads its own writes, so it also serves as a `ReadTxn`."""

Cursor: TypeAlias = "lmdb.Cursor[bytes]"
"""A position in one table. Valid until its transaction ends."""
