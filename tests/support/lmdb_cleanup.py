"""Closes the LMDB environments that a test leaves open, as a failed member does.

LMDB's write lock belongs to the thread that took it, but the garbage collector may abort an open transaction in any
thread. The next commit to any other environment could then crash the process.
"""

import weakref
from collections.abc import Iterator
from typing import Any

import lmdb
import pytest


@pytest.fixture(autouse=True)
def _close_lmdb_environments() -> Iterator[None]:
    opened: list[weakref.ref[lmdb.Environment]] = []
    lmdb_open = lmdb.open

    def tracked(*arguments: Any, **named: Any) -> lmdb.Environment:
        env = lmdb_open(*arguments, **named)
        opened.append(weakref.ref(env))
        return env

    # Not the `monkeypatch` fixture: a test's own patches would then outlive its other fixtures.
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(lmdb, "open", tracked)
        yield
    for each in opened:
        env = each()
        if env is not None:
            env.close()
