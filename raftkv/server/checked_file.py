"""Small JSON files with a checksum. They are on the same disk as the data whose corruption they deal with."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

import google_crc32c

from raftkv.system.paths import write_durably

if TYPE_CHECKING:
    from pathlib import Path


def read_checked(path: Path) -> Any:
    """None if the file is missing, unreadable or corrupt."""
    try:
        body, _, checksum = path.read_bytes().partition(b"\n")
    except OSError:
        return None
    return json.loads(body) if body and checksum == _checksum(body) else None


def write_checked(path: Path, value: object) -> None:
    """Blocks until the file is durable. Raises OSError."""
    body = json.dumps(value).encode()
    write_durably(path, body + b"\n" + _checksum(body))


def _checksum(body: bytes) -> bytes:
    return b"%08x\n" % google_crc32c.value(body)
