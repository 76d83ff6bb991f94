"""`raftkv make-mirror`. tests/differential/etcdctl compares it with that of etcdctl."""

from __future__ import annotations

from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.cli.commands import mirror
from raftkv.cli.commands.mirror import _Copy
from raftkv.cli.framework.failures import CommandError
from raftkv.client import Client
from tests.support.patience import PATIENCE_S
from tests.support.processes import Server


def test_initial_copy_stays_under_the_request_limit(member: Server) -> None:
    with Client(member.endpoint, timeout=PATIENCE_S) as client:
        for number in range(50):
            client.put(f"from/{number}", bytes(100_000))
        _Copy(client, b"from/", b"to/", 128).copy_existing(client)
        assert client.count(prefix="to/") == 50


def test_closed_output_warns_that_a_restart_misses_deletions(monkeypatch: pytest.MonkeyPatch) -> None:
    """A restart does not know which keys were deleted in between."""

    def find_no_reader(*_: object) -> None:
        raise BrokenPipeError

    monkeypatch.setattr(mirror, "exit_on_interrupt", lambda: None)
    monkeypatch.setattr(mirror, "propagating_thread_errors", nullcontext)
    monkeypatch.setattr(mirror, "new_prefix_of", lambda _session: b"")
    monkeypatch.setattr(mirror, "_destination", find_no_reader)
    session: Any = SimpleNamespace(one_argument=lambda _what: "unused", flag=lambda _name: "")
    with pytest.raises(CommandError) as failure:
        mirror.make_mirror(session)
    assert "deleted in the meantime remain" in failure.value.hint
