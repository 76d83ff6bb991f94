"""Distinguishes corruption from the other reasons for which the store may fail."""

from __future__ import annotations

from typing import Final

import lmdb

from raftkv.storage.backend.errors import CorruptionError, NewerFormatError, PackError, SchemaError

_CORRUPTION: Final = (
    CorruptionError,
    SchemaError,
    lmdb.BadTxnError,
    lmdb.CorruptedError,
    lmdb.PageNotFoundError,
    lmdb.InvalidError,
)


def corruption_in(error: BaseException | None) -> str:
    """The corruption that this error or its cause reports, without a remedy. Empty for any other error."""
    while error is not None and not isinstance(error, _CORRUPTION):
        error = error.__cause__
    if error is None or isinstance(error, NewerFormatError | PackError):
        return ""
    found = f"{error.path}: {error.found}" if isinstance(error, CorruptionError) else error
    return f"the store is corrupt: {found}"
