"""Scheduled restore drills: the service runs `verify --full` on its own backup.

A child process does the work, so that replaying never holds up the backup, and a corrupt store cannot crash it.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from pathlib import Path
from typing import TYPE_CHECKING, Final

from raftkv.storage.backend.errors import BackendError
from raftkv.storage.backend.snapshot.child_process import start_child, wait_for_child
from raftkv.storage.encryption import EncryptionError, Identities
from raftkv.system.scratch import scratch_directory
from raftkv.tools.backup.catalog import read_restorable
from raftkv.tools.backup.errors import BackupError
from raftkv.tools.backup.targets import open_target
from raftkv.tools.backup.verify import verify

if TYPE_CHECKING:
    from collections.abc import Sequence

    from raftkv.tools.backup.health import Health

_log = logging.getLogger(__name__)

RETRY_S: Final = 3600.0
"""A drill that failed is retried after this time at the latest."""
_NICENESS: Final = 10


async def run_drills(location: str, health: Health, work_dir: Path | None, identity_files: Sequence[str] = ()) -> None:
    """Run a drill every `health.verify_every_s`. `location`: the target, as `open_target` takes it."""
    every_s = health.verify_every_s
    pause_s = health.verified_s + every_s - time.time()
    while True:
        await asyncio.sleep(min(pause_s, every_s))  # longer if the clock was set back
        started_s = time.time()
        try:
            await _drill(location, work_dir, identity_files)
        except (BackendError, OSError) as failure:
            health.verify_failed, pause_s = True, RETRY_S
            _log.error("restore drill failed", extra={"kv": {"reason": str(failure)}})
        else:
            health.verify_failed, health.verified_s, pause_s = False, int(started_s), started_s + every_s - time.time()
            _log.info("restore drill succeeded", extra={"kv": {"took_s": round(time.time() - started_s)}})


async def _drill(location: str, work_dir: Path | None, identity_files: Sequence[str]) -> None:
    # The parent owns the directory, so it is removed however the child exits.
    with scratch_directory("drill", work_dir) as scratch:
        child = start_child(verify_fully, location, str(scratch), *identity_files)
        try:
            await asyncio.to_thread(wait_for_child, "the restore drill", child)
        finally:
            child.kill()


def verify_fully(location: str, work_dir: str, *identity_files: str) -> None:
    """Runs in the child. Raises BackendError and OSError, which reach the parent."""
    os.nice(_NICENESS)
    try:
        target, identities = open_target(location), Identities(identity_files)
        verified = verify(target, read_restorable(target), full=True, work_dir=Path(work_dir), identities=identities)
        if not verified.restored:
            raise BackupError(f"{target} has no complete backup")
    except (BackupError, EncryptionError) as failure:
        raise BackendError(failure.text) from failure
