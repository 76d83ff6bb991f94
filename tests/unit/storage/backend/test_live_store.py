"""Opening a store that another process commits to."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from raftkv.storage.backend.errors import BackendError
from raftkv.storage.backend.snapshot import live_store


def open_store(directory: Path, monkeypatch: pytest.MonkeyPatch, txns: list[Mock]) -> live_store.LiveStore:
    """LMDB begins these transactions, and its last commit is number 7."""
    env = Mock(begin=Mock(side_effect=txns), info=lambda: {"last_txnid": 7})
    monkeypatch.setattr(live_store, "open_file", lambda *_, **__: env)
    monkeypatch.setattr(live_store, "OpenTables", Mock())
    monkeypatch.setattr(live_store, "_TRIES", 3)
    with (directory / "data.mdb").open("wb") as file:
        return live_store.LiveStore(file.fileno())


def test_a_commit_while_opening_causes_a_retry(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """One comes after both transactions have begun, and one between them."""
    txns = [Mock(id=Mock(return_value=number)) for number in (5, 5, 6, 7, 7, 7)]
    store = open_store(tmp_path, monkeypatch, txns)
    assert [store.txn_id, store.txn, store.views] == [7, *txns[4:]]
    live_store.OpenTables.return_value.load_digests.assert_called_once_with(store.txn)
    assert [each.abort.call_count for each in txns] == [1, 1, 1, 1, 0, 0]


def test_retries_are_limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    txns = [Mock(id=Mock(return_value=number)) for number in range(6)]
    with pytest.raises(BackendError, match="changes too fast"):
        open_store(tmp_path, monkeypatch, txns)
    assert all(each.abort.called for each in txns)
