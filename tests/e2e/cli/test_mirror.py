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
from tests.support.processes import Server


def test_large_values_are_copied_in_requests_that_a_member_takes(member: Server) -> None:
    with Client(member.endpoint, timeout=30) as client:
        for number in range(50):
            client.put(f"from/{number}", bytes(100_000))
        _Copy(client, b"from/", b"to/", 128).store(client)
        assert client.count(prefix="to/") == 50


def test_a_mirror_without_a_reader_promises_no_more_than_it_does(monkeypatch: pytest.MonkeyPatch) -> None:
    """A new start does not know which keys were deleted since the last one."""

    def find_no_reader(*_: object) -> None:
        raise BrokenPipeError

    monkeypatch.setattr(mirror, "end_at_interrupt", lambda: None)
    monkeypatch.setattr(mirror, "failing_together", nullcontext)
    monkeypatch.setattr(mirror, "new_prefix_of", lambda _session: b"")
    monkeypatch.setattr(mirror, "_destination", find_no_reader)
    session: Any = SimpleNamespace(one_argument=lambda _what: "unused", flag=lambda _name: "")
    with pytest.raises(CommandError) as failure:
        mirror.make_mirror(session)
    assert "deleted meanwhile stays" in failure.value.hint
