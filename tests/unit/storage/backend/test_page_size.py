"""New stores have pages of 4 KiB on every machine, and existing ones keep theirs."""

import mmap

import pytest

from raftkv.storage.backend import environment
from raftkv.storage.backend.lmdb_file import empty_file
from raftkv.storage.backend.snapshot.new_store import NewStore
from tests.unit.storage.backend.support import content, fill
from tests.unit.storage.backend.test_defragmentation import defragment


def test_an_empty_file_is_what_lmdb_writes(tmp_path):
    environment.open_file(tmp_path / "own", 1 << 20, readonly=False).close()
    expected = bytearray((tmp_path / "own").read_bytes())
    for at in (32, mmap.PAGESIZE + 32):
        expected[at : at + 8] = bytes(8)  # the size of the map, which every open sets
    assert empty_file(mmap.PAGESIZE) == expected


@pytest.fixture(params=[4096, 16384])
def page_size(request, monkeypatch):
    """New files get this size instead of 4 KiB. One of the two differs from the kernel's."""

    def replaced(size):
        assert size == 4096
        return empty_file(request.param)

    monkeypatch.setattr(environment, "empty_file", replaced)
    return request.param


def test_a_store_keeps_its_pages_through_a_restart_and_a_defragmentation(tmp_path, stores, page_size, monkeypatch):
    backend = stores.open(tmp_path)
    monkeypatch.undo()
    values = {b"%04d" % number: bytes(number * 37) for number in range(300)}
    fill(backend, values)
    defragment(backend)
    stores.close(backend)
    backend = stores.open(tmp_path)
    assert (backend.page_size, content(backend)) == (page_size, values)


def test_a_restored_store_does_not_take_the_kernels_pages(tmp_path, page_size):
    store = NewStore(tmp_path / "new", 1 << 20)
    store.finish()
    with environment.open_file(store.path, store.path.stat().st_size) as env:
        assert env.stat()["psize"] == page_size
