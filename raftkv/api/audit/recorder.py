"""Sends audit records to the writer process. If the disk is too slow for them, the audit log says how many are lost."""

from __future__ import annotations

import json
import logging
import os
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Final

from raftkv.api.audit.writer import STDOUT
from raftkv.api.record_sender import Child, RecordSender
from raftkv.errors import StartError
from raftkv.observability.logging.files import backups_of
from raftkv.system.remedies import remedy_for

if TYPE_CHECKING:
    import asyncio

    from raftkv.config.model import AuditConfig

_log = logging.getLogger(__name__)

EXIT_TIMEOUT_S: Final = 5.0
LARGE_BYTES: Final = 1 << 30
"""If nothing deletes rotated files, a warning is logged once they are this large together."""
SIZE_CHECK_S: Final = 3600.0


class AuditRecorder(RecordSender):
    def __init__(self, loop: asyncio.AbstractEventLoop, config: AuditConfig) -> None:
        """Raises StartError if the log cannot be written."""
        self._config = config
        if config.file != STDOUT:
            _check(config.file)
        arguments = config.file, json.dumps(asdict(config.rotation))
        super().__init__(loop, Child("audit log writer", "raftkv.api.audit.writer", arguments, EXIT_TIMEOUT_S))
        if config.file != STDOUT and not (config.rotation.max_backups or config.rotation.max_age_days):
            self._check_size()

    def _check_size(self) -> None:
        if not self._closed:
            self._loop.run_in_executor(None, _warn_if_large, Path(self._config.file).absolute())
            self._loop.call_later(SIZE_CHECK_S, self._check_size)


def _check(file: str) -> None:
    """Fail at startup if the audit log is not writable."""
    try:
        os.close(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600))
    except OSError as failure:
        raise StartError(f"cannot write the audit log {file}: {failure.strerror}", remedy_for(failure)) from failure


def _warn_if_large(path: Path) -> None:
    with suppress(OSError):
        sizes = [each.stat().st_size for each in backups_of(path)]
        if sum(sizes) >= LARGE_BYTES:
            _log.warning(
                "rotated audit logs are never deleted, and may fill the disk. Archive them, or set maxbackups or "
                "maxage in --audit-log-rotation-config-json",
                extra={"kv": {"directory": str(path.parent), "files": len(sizes), "size_bytes": sum(sizes)}},
            )
