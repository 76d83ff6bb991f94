"""A change that spans several loop iterations: until it is complete, readers see the state before it."""

from __future__ import annotations

from pathlib import Path

import pytest

from raftkv.steps import run_to_end
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.errors import BackendError, TooManyPinsError
from raftkv.storage.backend.snapshot.saved_store import SavedStore
from tests.unit.storage.backend.support import Stores, checkpoint, content, fill

BEFORE = {b"a": b"1"}
AFTER = {b"a": b"2", b"b": b"2"}


@pytest.fixture
def backend(stores: Stores, tmp_path: Path) -> Backend:
    """Half of the change is written."""
    backend = stores.open(tmp_path)
    fill(backend, BEFORE)
    backend.tables.current.put(backend.begin_write(), b"a", b"1")
    backend.tables.current.put(backend.hold(), b"a", b"2")
    return backend


def finish(backend: Backend) -> None:
    assert backend._held is not None
    backend.tables.current.put(backend._held, b"b", b"2")
    backend.release()


def visible(backend: Backend) -> dict[bytes, bytes]:
    return dict(backend.tables.current.items(backend.read()))


def test_held_change_is_visible_once_released(backend: Backend) -> None:
    assert visible(backend) == BEFORE
    backend.commit()
    assert visible(backend) == content(backend) == BEFORE
    finish(backend)
    assert visible(backend) == AFTER
    assert content(backend) == BEFORE, "it stays uncommitted like any batch"
    backend.commit()
    assert content(backend) == AFTER


def test_pins_and_snapshots_see_the_state_before_it(backend: Backend, stores: Stores, tmp_path: Path) -> None:
    pin, copy = backend.pin(), backend.begin_snapshot()
    finish(backend)
    backend.commit()
    assert dict(backend.tables.current.items(pin.txn)) == BEFORE
    pin.close()
    path = tmp_path / "copy"
    with path.open("wb") as file:
        copy.write_to(file.write)
    copy.close()
    with SavedStore(path) as saved:
        assert dict(saved.tables.current.items(saved.txn)) == BEFORE


def test_checkpoint_excludes_the_held_change(backend: Backend, stores: Stores, tmp_path: Path) -> None:
    checkpoint(backend)
    stores.drop(backend)
    assert visible(stores.open(tmp_path)) == BEFORE


def test_close_discards_the_held_change(backend: Backend, stores: Stores, tmp_path: Path) -> None:
    stores.close(backend)
    again = stores.open(tmp_path)
    assert not again.recovered.rolled_back
    assert visible(again) == BEFORE


def test_partially_applied_entry_does_not_survive_a_restart(stores: Stores, tmp_path: Path) -> None:
    """A part of an entry is committed for readers, but the consistent index does not include it."""
    backend = stores.open(tmp_path)
    fill(backend, BEFORE)
    checkpoint(backend)
    fill(backend, AFTER)
    backend.hold(partially_applied=True)
    assert visible(backend) == AFTER
    assert backend.begin_checkpoint() is None
    with pytest.raises(TooManyPinsError):
        backend.begin_snapshot()
    stores.close(backend)
    assert visible(stores.open(tmp_path)) == BEFORE


def test_partially_applied_entry_is_durable_once_released(stores: Stores, tmp_path: Path) -> None:
    backend = stores.open(tmp_path)
    backend.tables.current.put(backend.hold(partially_applied=True), b"a", b"1")
    backend.release()
    backend.begin_snapshot().close()
    stores.close(backend)
    assert visible(stores.open(tmp_path)) == BEFORE


def test_abort_discards_the_held_change(backend: Backend) -> None:
    backend.abort()
    assert not backend.is_held
    assert visible(backend) == BEFORE
    fill(backend, AFTER)
    assert content(backend) == AFTER


def test_store_is_not_replaced_during_a_hold(backend: Backend) -> None:
    job = backend.begin_defragment()
    run_to_end(job.steps())
    job.sync()
    with pytest.raises(BackendError, match="partially applied"):
        backend.finish_defragment(job)
