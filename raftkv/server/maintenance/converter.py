"""Converts a store of an earlier format to the current one in the background, in steps between apply batches."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from raftkv.server.maintenance.background_writer import BackgroundWriter
from raftkv.storage.backend import NoSpaceError

if TYPE_CHECKING:
    from raftkv.scheduler import Job, Scheduler
    from raftkv.state.mvcc import Store
    from raftkv.storage.backend import Backend

_log = logging.getLogger(__name__)

PAUSE_S: Final = 0.005
"""Between steps, so that clients have most of the loop."""
RETRY_S: Final = 5.0
"""After the disk was full."""
PAGES_PER_STEP: Final = 1500
"""Each record may copy a leaf page; large values need pages for their bytes too."""


class Converter(BackgroundWriter):
    """`wake` starts it: at member startup, and after a snapshot was installed."""

    __slots__ = ("_scheduler", "_store", "_working")

    def __init__(self, scheduler: Scheduler, backend: Backend, store: Store) -> None:
        super().__init__(backend)
        self._scheduler = scheduler
        self._store = store
        self._working = False

    def wake(self) -> None:
        if self._store.conversion.pending and not self._working:
            self._working = True
            _log.info("converting store to the current format in the background")
            self._scheduler.add(self._convert())

    def resume(self) -> None:
        super().resume()
        self.wake()

    def _convert(self) -> Job:
        while True:
            yield from self._wait_for_store()
            conversion = self._store.conversion
            try:
                self._write(PAGES_PER_STEP, conversion.convert_batch)
                if self._backend.commit_due or not conversion.pending:
                    self._backend.commit()
            except NoSpaceError as failure:
                _log.warning("store conversion is waiting for disk space", extra={"kv": {"error": str(failure)}})
                yield RETRY_S
                continue
            if not conversion.pending:
                break
            yield PAUSE_S
        self._working = False
        _log.info("finished converting store", extra={"kv": {"size_bytes": self._backend.size_bytes}})
