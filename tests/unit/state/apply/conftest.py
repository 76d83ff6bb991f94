"""Fixtures of the tests of `apply`."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.unit.state.apply.support import Machine


@pytest.fixture
def machine() -> Iterator[Machine]:
    machine = Machine()
    yield machine
    machine.close()


@pytest.fixture(scope="module")
def shared_machine() -> Iterator[Machine]:
    """One machine for all examples of a test. Each example starts with `reset`, and none may commit."""
    machine = Machine()
    yield machine
    machine.close()
