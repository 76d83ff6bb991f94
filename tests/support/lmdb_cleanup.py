"""Closes the stores that a test has left open, as a member does that fails.

LMDB's lock belongs to the thread that took it. The garbage collector may end an open transaction in any thread. Then
the next commit to any other store of this process can crash it.
"""

import weakref
from collections.abc import Iterator
from typing import Any

import lmdb
import pytest


@pytest.fixture(autouse=True)
def _left_stores() -> Iterator[None]:
    opened: list[weakref.ref[lmdb.Environment]] = []
    lmdb_open = lmdb.open

    def noted(*arguments: Any, **named: Any) -> lmdb.Environment:
        env = lmdb_open(*arguments, **named)
        opened.append(weakref.ref(env))
        return env

    # Not with the fixture `monkeypatch`: a test's own changes would last until its other fixtures have ended.
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(lmdb, "open", noted)
        yield
    for each in opened:
        env = each()
        if env is not None:
            env.close()
