"""Verifies pinned snapshots of this member's store while they are being sent."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from raftkv.storage.backend.errors import BackendError, CorruptionError

if TYPE_CHECKING:
    from raftkv.storage.backend.backend import Backend
    from raftkv.storage.backend.snapshot.reader import SnapshotReader


class SnapshotChecks:
    def __init__(self, loop: asyncio.AbstractEventLoop, backend: Backend) -> None:
        self._loop = loop
        self._backend = backend
        self._turn = asyncio.Lock()
        """Each check occupies a thread and a core."""

    def start(self, snapshot: SnapshotReader) -> asyncio.Task[Exception | None]:
        """The task returns what went wrong, if anything. Cancel it before closing the snapshot."""
        return self._loop.create_task(self._check(snapshot))

    async def _check(self, snapshot: SnapshotReader) -> Exception | None:
        async with self._turn:
            try:
                verification = snapshot.verification()
                try:
                    await self._loop.run_in_executor(None, verification.run)
                finally:
                    verification.cancel()
            except (BackendError, OSError) as failure:
                if isinstance(failure, CorruptionError):
                    self._backend.report_corruption(failure)
                return failure
        return None
