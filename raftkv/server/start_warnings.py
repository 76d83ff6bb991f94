"""Warns of mistakes that a member serves with, and that would otherwise show too late."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from raftkv.storage.backend.space.volume import is_container_layer, mount_of

if TYPE_CHECKING:
    from raftkv.config.model import Config

_log = logging.getLogger(__name__)


def warn_at_start(config: Config) -> None:
    """Logs what applies."""
    for flag, directory in (("--data-dir", config.data_dir), ("--wal-dir", config.wal_dir)):
        if is_container_layer(mount_of(place := directory.resolve())):
            advice = f"mount a volume at this directory, or set {flag} to a directory on a volume"
            _log.warning(
                "the data is on the container's own layer, and will be deleted with the container",
                extra={"kv": {"directory": str(place), "advice": advice}},
            )
            break  # the WAL is usually inside the data directory
