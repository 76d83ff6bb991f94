"""The restore drill compares a backup with the cluster, and not with a member that the run has corrupted."""

from pathlib import Path
from time import monotonic
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from chaos.faults import drill
from chaos.harness import admin

GOOD, BAD = (SimpleNamespace(hash=each, compact_revision=5) for each in (1, 2))


@pytest.mark.parametrize(("restored", "violations"), [(GOOD, 0), (BAD, 1)])
@pytest.mark.parametrize("during_the_call", [False, True])
async def test_a_corrupt_member_does_not_decide(monkeypatch, restored, violations, during_the_call):
    corrupt = {} if during_the_call else {"m1": "misdirected write"}

    async def hash_kv(_revision, endpoint=None):
        corrupt["m1"] = "misdirected write"
        return BAD if endpoint in (None, "m1") else GOOD

    monkeypatch.setattr(admin, "RETRY_INTERVAL_S", 0)
    monkeypatch.setattr(drill, "_tool", AsyncMock(return_value='{"revision": 9}'))
    monkeypatch.setattr(drill, "_restored", AsyncMock(return_value=restored))
    context = SimpleNamespace(
        admin=admin.Admin(SimpleNamespace(maintenance=SimpleNamespace(hash_kv=hash_kv)), monotonic),
        cluster=SimpleNamespace(members=[SimpleNamespace(name=name, endpoint=name) for name in ("m1", "m2", "m3")]),
        corrupt=corrupt,
        backup_violations=[],
    )
    assert await drill.compare(context, Path("backup.db")) == 9
    assert len(context.backup_violations) == violations
