import logging

import pytest

from raftkv.state.mvcc import scan


@pytest.fixture(autouse=True)
def _warm_store(monkeypatch: pytest.MonkeyPatch) -> None:
    """Tests count the steps of scans, so the machine's page cache must not end one early."""
    monkeypatch.setattr(scan, "has_waited_for_disk", lambda: False)


@pytest.fixture(autouse=True)
def _default_log_level() -> None:
    """A level that an earlier test has left on the root logger would hide warnings from `caplog`."""
    logging.getLogger().setLevel(logging.WARNING)
