"""Warns of mistakes that a member serves with, and that would otherwise show too late."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from raftkv.config.root_password import FILE_FLAG, FILE_VARIABLE
from raftkv.storage.backend.space.volume import is_container_layer, mount_of

if TYPE_CHECKING:
    from collections.abc import Sequence

    from raftkv.config import Config

_log = logging.getLogger(__name__)

_ENABLE_AUTH: Final = "raftkv user add root && raftkv user grant-role root root && raftkv auth enable"


def warn_at_start(config: Config, unenforced_password_settings: Sequence[str]) -> None:
    """Logs what applies."""
    _warn_of_unused_password(unenforced_password_settings)
    for flag, directory in (("--data-dir", config.data_dir), ("--wal-dir", config.wal_dir)):
        if is_container_layer(mount_of(place := directory.resolve())):
            advice = f"mount a volume at this directory, or set {flag} to a directory on a volume"
            _log.warning(
                "the data is on the container's own layer, and will be deleted with the container",
                extra={"kv": {"directory": str(place), "advice": advice}},
            )
            break  # the WAL is usually inside the data directory


def _warn_of_unused_password(settings: Sequence[str]) -> None:
    if FILE_FLAG in settings or FILE_VARIABLE in settings:
        advice = (
            "the cluster first started without this setting, or authentication was disabled later. To require a "
            f"password, run raftkv auth enable, or if there is no user root: {_ENABLE_AUTH}"
        )
    else:
        advice = (
            "a member does not read this variable. For a new cluster, use --initial-root-password-file. "
            f"To require a password in this one, run: {_ENABLE_AUTH}"
        )
    for setting in settings:
        _log.warning("%s is set, but authentication is off", setting, extra={"kv": {"advice": advice}})
