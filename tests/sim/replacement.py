"""Patches functions, constants and modules for the duration of a simulation."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any

Replacement = tuple[Any, str, object]
"""A module or class, the name of one of its attributes, and the new value."""


@contextmanager
def replaced(replacements: Iterable[Replacement]) -> Iterator[None]:
    """Raises KeyError if an attribute no longer exists, because patching it would have no effect."""
    before: list[Replacement] = []
    try:
        for owner, name, value in replacements:
            before.append((owner, name, vars(owner)[name]))
            setattr(owner, name, value)
        yield
    finally:
        for owner, name, value in reversed(before):
            setattr(owner, name, value)
