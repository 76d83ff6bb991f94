"""A change that takes more than one turn of the loop: until it is complete, readers see the state before it."""

from __future__ import annotations

from pathlib import Path

import lmdb
import pytest

from raftkv.storage.backend import Backend, BackendError, TooManyPinsError
from tests.unit.storage.backend.support import Stores, checkpoint, content, fill

BEFORE = {b"a": b"1"}
AFTER = {b"a": b"2", b"b": b"2"}


@pytest.fixture
def backend(stores: Stores, tmp_path: Path) -> Backend:
    """Half of the change is written."""
    backend = stores.open(tmp_path)
    fill(backend, BEFORE)
    backend.begin_write().put(b"a", b"1", db=backend.tables.current)
    backend.hold().put(b"a", b"2", db=backend.tables.current)
    return backend


def finish(backend: Backend) -> None:
    assert backend._held is not None
    backend._held.put(b"b", b"2", db=backend.tables.current)
    backend.release()


def shown(backend: Backend) -> dict[bytes, bytes]:
    return dict(backend.read().cursor(db=backend.tables.current))


def test_it_is_seen_when_it_is_whole(backend: Backend) -> None:
    assert shown(backend) == BEFORE
    backend.commit()
    assert shown(backend) == content(backend) == BEFORE
    finish(backend)
    assert shown(backend) == AFTER
    assert content(backend) == BEFORE, "it is open like any batch"
    backend.commit()
    assert content(backend) == AFTER


def test_pins_and_copies_have_the_state_before(backend: Backend, stores: Stores, tmp_path: Path) -> None:
    pin, copy = backend.pin(), backend.begin_snapshot()
    finish(backend)
    backend.commit()
    assert dict(pin.txn.cursor(db=backend.tables.current)) == BEFORE
    pin.close()
    path = tmp_path / "copy"
    with path.open("wb") as file:
        copy.write_to(file.fileno())
    copy.close()
    with lmdb.open(str(path), subdir=False, readonly=True, lock=False, max_dbs=99) as env, env.begin() as txn:
        assert dict(txn.cursor(db=env.open_db(b"current", txn, create=False))) == BEFORE


def test_a_checkpoint_has_nothing_of_it(backend: Backend, stores: Stores, tmp_path: Path) -> None:
    checkpoint(backend)
    stores.drop(backend)
    assert shown(stores.open(tmp_path)) == BEFORE


def test_closing_drops_it(backend: Backend, stores: Stores, tmp_path: Path) -> None:
    stores.close(backend)
    again = stores.open(tmp_path)
    assert not again.recovered.rolled_back
    assert shown(again) == BEFORE


def test_what_is_torn_does_not_outlive_the_process(stores: Stores, tmp_path: Path) -> None:
    """A part of an entry is committed for readers, but the consistent index does not include it."""
    backend = stores.open(tmp_path)
    fill(backend, BEFORE)
    checkpoint(backend)
    fill(backend, AFTER)
    backend.hold(partially_applied=True)
    assert shown(backend) == AFTER
    assert backend.begin_checkpoint() is None
    with pytest.raises(TooManyPinsError):
        backend.begin_snapshot()
    stores.close(backend)
    assert shown(stores.open(tmp_path)) == BEFORE


def test_what_was_torn_is_whole_in_the_end(stores: Stores, tmp_path: Path) -> None:
    backend = stores.open(tmp_path)
    backend.hold(partially_applied=True).put(b"a", b"1", db=backend.tables.current)
    backend.release()
    backend.begin_snapshot().close()
    stores.close(backend)
    assert shown(stores.open(tmp_path)) == BEFORE


def test_undone_it_leaves_nothing(backend: Backend) -> None:
    backend.abort()
    assert not backend.is_held
    assert shown(backend) == BEFORE
    fill(backend, AFTER)
    assert content(backend) == AFTER


def test_the_store_is_not_rewritten_meanwhile(backend: Backend) -> None:
    with pytest.raises(BackendError, match="half done"):
        backend.begin_defragment()
