"""A test's entry in the table of clients: name, version, features used, and why it was skipped.

The entries are record_property("client", {...}); the table is built from pytest's report.
"""

from __future__ import annotations

import importlib.metadata
from collections.abc import Callable
from typing import NoReturn

import pytest


class RecordClient:
    """One entry of the table; its result is the test's."""

    def __init__(self, record_property: Callable[[str, object], None]) -> None:
        self._record_property = record_property
        self._entry: dict[str, str] = {}

    def __call__(self, name: str, version: str, what: str) -> None:
        """what: the client features that the test uses, in a few words."""
        self._entry = {"name": name, "version": version, "what": what}
        self._record_property("client", self._entry)

    def package(self, package: str, name: str, what: str) -> None:
        """A Python client, by its package name."""
        try:
            version = importlib.metadata.version(package)
        except importlib.metadata.PackageNotFoundError:
            version = ""
        self(name, version, what)

    def note(self, text: str) -> None:
        """Added to the result in the table: why the test is skipped."""
        self._entry["note"] = text

    def skip(self, why: str) -> NoReturn:
        """Skip the test, and say why in the table too."""
        self.note(why)
        pytest.skip(f"{self._entry['name']}: {why}")
