"""Runs the scripts in tests/unit/raft/scripts. Each file name says what the script shows.

With RAFTKV_REWRITE=1, the files are rewritten with what really happens. Read the diff before you keep it.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.unit.raft.script import Script

SCRIPTS = sorted((Path(__file__).parent / "scripts").glob("*.txt"))


@pytest.mark.parametrize("path", SCRIPTS, ids=lambda path: path.stem)
def test_script(path: Path) -> None:
    expected = path.read_text()
    actual = Script().rewrite(expected)
    if os.environ.get("RAFTKV_REWRITE"):
        path.write_text(actual)
        return
    assert actual == expected


def test_there_are_scripts() -> None:
    assert len(SCRIPTS) >= 25
