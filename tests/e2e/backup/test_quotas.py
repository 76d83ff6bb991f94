"""Replaying a backup sets the same quotas, and rejects the same writes."""

from pathlib import Path

import pytest

from raftkv.client import Client, Refused
from raftkv.state.mvcc.store import Store
from raftkv.storage.backend.snapshot.saved_store import SavedStore
from tests.support.backup_service import Backup
from tests.support.quotas import set_quota


@pytest.mark.slow
def test_replay_restores_quotas(backup: Backup, client: Client, tmp_path: Path) -> None:
    backup.start()
    backup.wait_for(client.put("t/1", "v").revision)
    set_quota(client, b"t/", max_keys=2)
    client.put("t/2", "v")
    with pytest.raises(Refused, match="quota exceeded"):
        client.put("t/3", "v")
    revision = client.put("other", "v").revision
    backup.wait_for(revision)
    backup.kill()
    snapshot = tmp_path / "restored.db"
    backup.hash_at(str(revision), snapshot)
    with SavedStore(snapshot) as saved:
        store = Store(saved.tables)
        store.load(saved.txn)
    assert store.current_revision == revision
    assert [(each.prefix, each.max_keys, each.used_keys) for each in store.all_quotas] == [(b"t/", 2, 2)]
