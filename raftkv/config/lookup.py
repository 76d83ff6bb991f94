"""Resolves the host of a Url."""

from __future__ import annotations

import os
import socket
from typing import Any


def look_up(host: str, port: int | None = None) -> list[tuple[Any, ...]]:
    """The result of `socket.getaddrinfo`. Raises OSError, also for names that cannot exist."""
    # Passed as bytes: a str would load the IDNA tables, and no Url has an international name.
    return list(socket.getaddrinfo(os.fsencode(host), port, type=socket.SOCK_STREAM))
