"""Access to C library functions that Python does not expose."""

from __future__ import annotations

import ctypes
from typing import Any


def find_function(name: str) -> Any:
    """None if the C library has no such function."""
    try:
        return getattr(ctypes.CDLL(None, use_errno=True), name)
    except (OSError, AttributeError):
        return None
