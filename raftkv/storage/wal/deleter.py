"""Deletes the WAL's old files in the background. Freeing blocks can take seconds, and no write may wait for it."""

from __future__ import annotations

import logging
import os
import threading
from pathlib import Path

from raftkv.storage.wal.errors import is_no_space

_log = logging.getLogger(__name__)


class Deleter:
    """Deletes files in order, each in a thread of its own. Only one thread at a time may call it."""

    __slots__ = ("_count", "_thread")

    def __init__(self) -> None:
        self._count = 0
        self._thread: threading.Thread | None = None
        """The thread that deletes the last file. Each thread waits for the one before."""

    def delete(self, path: Path) -> None:
        """Remove the file's name now, and its blocks later. After a crash a `.tmp` file may be left. Raises OSError."""
        self._count += 1
        renamed = path.with_name(f"deleted-{self._count}.tmp")
        try:
            os.rename(path, renamed)
        except OSError as error:
            if not is_no_space(error):
                raise
            path.unlink()  # a new name may need a block
            return
        thread = threading.Thread(target=_unlink, args=(renamed, self._thread), name="wal-delete", daemon=True)
        try:
            thread.start()
        except RuntimeError:  # the system allows no further thread
            renamed.unlink()
        else:
            self._thread = thread

    def wait(self) -> bool:
        """Block until all files are deleted. Returns whether there were any since the last call."""
        thread = self._thread
        if thread is None:
            return False
        thread.join()
        self._thread = None
        return True


def _unlink(path: Path, previous: threading.Thread | None) -> None:
    if previous is not None:
        previous.join()
    try:
        path.unlink(missing_ok=True)
    except OSError as error:
        fields = {"file": str(path), "error": str(error)}
        _log.warning("failed to delete an old WAL file, the next start will retry", extra={"kv": fields})
