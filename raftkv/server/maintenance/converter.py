"""Converts a store of format 1 or 2 to the current format in the background, by defragmenting it.

It waits until every member can read the new format. Until then the store can be sent to any of them as a snapshot.
"""

from __future__ import annotations

import logging
import math
from typing import TYPE_CHECKING, Final

from raftkv.server.errors import Stopped
from raftkv.server.maintenance.defragment import DefragmentRejected
from raftkv.storage.backend import BackendError, NoSpaceError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from raftkv.server.lifecycle import Lifecycle
    from raftkv.state.apply.versions import Versions
    from raftkv.storage.backend import Backend

_log = logging.getLogger(__name__)

MIN_RETRY_S: Final = 1.0
MAX_RETRY_S: Final = 600.0
"""The wait doubles after each failure, because an attempt may copy the whole store."""


class Converter:
    def __init__(
        self, backend: Backend, versions: Versions, convert: Callable[[], Awaitable[None]], lifecycle: Lifecycle
    ) -> None:
        self._backend = backend
        self._versions = versions
        self._convert = convert
        self._lifecycle = lifecycle
        self._wait_s = 0.0
        self._due_s: float | None = None
        """None: `_wait_s` after the next tick."""
        self._lacked_space = False

    @property
    def lacks_space(self) -> bool:
        """The last attempt has failed for that reason, and no snapshot has brought the current format since."""
        return self._lacked_space and not self._backend.has_checksums

    def on_tick(self, now: float) -> None:
        if self._backend.has_checksums:
            return
        if self._due_s is None:
            self._due_s = now + self._wait_s
        if now >= self._due_s:
            self._due_s = math.inf
            self._lifecycle.spawn(self._run())

    async def _run(self) -> None:
        _log.info("converting store to the current format in the background")
        try:
            await self._convert()
        except Stopped:  # it has found corruption
            return
        except (DefragmentRejected, BackendError, OSError) as failure:
            self._lacked_space = isinstance(failure, NoSpaceError)
            self._wait_s = min(max(2 * self._wait_s, MIN_RETRY_S), MAX_RETRY_S)
            if not self._lifecycle.stopped.done():
                fields = {"error": str(failure), "retry_in_s": self._wait_s}
                _log.warning("store conversion failed, so the store has no checksums yet", extra={"kv": fields})
        else:
            self._wait_s = 0.0
            _log.info("finished converting store", extra={"kv": {"size_bytes": self._backend.size_bytes}})
        self._due_s = None
