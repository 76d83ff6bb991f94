"""Functions of the C library that Python does not have."""

from __future__ import annotations

import ctypes
from typing import Any


def find_function(name: str) -> Any:
    """None where the C library has no such function."""
    try:
        return getattr(ctypes.CDLL(None, use_errno=True), name)
    except (OSError, AttributeError):
        return None
