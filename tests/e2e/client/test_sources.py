"""The blocking client is generated from the asyncio client."""

import runpy
from pathlib import Path

import pytest

import raftkv.client

pytestmark = pytest.mark.sources

PACKAGE = Path(raftkv.client.__file__).parent


def test_the_generated_modules_are_current(tmp_path: Path) -> None:
    """If not: `make client`."""
    runpy.run_path(str(PACKAGE / "_make_sync.py"))["generate"](tmp_path)
    made = {path.name: path.read_text() for path in tmp_path.glob("*.py")}
    assert made == {path.name: path.read_text() for path in (PACKAGE / "_sync").glob("*.py")}
