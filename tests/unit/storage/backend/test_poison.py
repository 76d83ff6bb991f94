"""After a failure in the open transaction: nothing of it, and nothing after it, may reach the disk.

The state in memory is ahead of the disk then. A later commit would store its consistent index without its data, and the
log would not replay that data.
"""

from pathlib import Path

import pytest

from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.errors import BackendError
from raftkv.storage.backend.schema import Meta, pack_consistent_index


def _put(backend: Backend, key: bytes) -> None:
    backend.tables.current.put(backend.begin_write(), key, b"v")


def _committed(directory: Path) -> list[bytes]:
    backend = Backend.open(directory, map_size_bytes=1 << 26, reserve_step_bytes=1 << 20)
    keys = [key for key, _ in backend.tables.current.items(backend.read())]
    backend.close()
    return keys


@pytest.fixture
def backend(tmp_path: Path) -> Backend:
    backend = Backend.open(tmp_path, map_size_bytes=1 << 26, reserve_step_bytes=1 << 20)
    _put(backend, b"committed")
    backend.make_durable()
    _put(backend, b"open")
    return backend


def test_poisoned_backend_rejects_all_writes(backend: Backend, tmp_path: Path) -> None:
    reported: list[Exception] = []
    backend.failed.add_done_callback(lambda failed: reported.append(failed.result()))
    failure = RuntimeError("a bug")
    backend.poison(failure)
    assert reported == [failure]
    for write in (backend.begin_write, backend.commit, backend.pin, backend.begin_checkpoint, backend.begin_snapshot):
        with pytest.raises(BackendError, match="restart this member"):
            write()
    backend.close()
    assert _committed(tmp_path) == [b"committed"]


def test_any_failed_commit_poisons_the_backend(backend: Backend, tmp_path: Path) -> None:
    """A long read commits to get its snapshot. Besides its own error, all further writes must fail."""
    reported: list[Exception] = []
    backend.failed.add_done_callback(lambda failed: reported.append(failed.result()))
    backend.before_commit = lambda _: (_ for _ in ()).throw(MemoryError("no pages"))
    with pytest.raises(BackendError, match="commit failed"):
        backend.pin()
    assert len(reported) == 1
    backend.before_commit = lambda txn: backend.tables.meta.put(txn, Meta.CONSISTENT_INDEX, pack_consistent_index(9, 1))
    with pytest.raises(BackendError):
        backend.commit()
    backend.close()
    assert _committed(tmp_path) == [b"committed"]


def test_the_first_failure_stays_the_cause(backend: Backend) -> None:
    first = RuntimeError("a bug")
    backend.poison(first)
    backend.poison(RuntimeError("its consequence"))
    with pytest.raises(BackendError) as raised:
        backend.commit()
    assert raised.value.__cause__ is backend.failed.result() is first
    backend.close()
