"""Logs the progress of long work, at intervals."""

from __future__ import annotations

import logging
import time

INTERVAL_S: float = 5.0


class ProgressLog:
    """Call it with (bytes done, total bytes). Work that takes less than INTERVAL_S logs nothing."""

    def __init__(self, log: logging.Logger, message: str) -> None:
        self._log = log
        self._message = message
        self._logged_s = time.monotonic()

    def __call__(self, done_bytes: int, total_bytes: int) -> None:
        if (now_s := time.monotonic()) - self._logged_s >= INTERVAL_S:
            self._logged_s = now_s
            self._log.info(self._message, extra={"kv": {"percent": 100 * done_bytes // total_bytes}})
