"""Real resource limits are never reported as corruption."""

from __future__ import annotations

import errno
import os
import resource
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import lmdb
import pytest

from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.errors import CorruptionError, LimitError, NoSpaceError
from raftkv.storage.backend.snapshot.saved_store import check_saved
from raftkv.storage.backend.space import reservation
from raftkv.storage.backend.space.map_size import DEFAULT_BYTES, MAX_BYTES, choose_map_size
from raftkv.system.remedies import CANNOT_MAP, remedy_for
from tests.unit.storage.backend.support import Stores, checkpoint, content, fill, in_child

GIB = 1 << 30


def limited(limit: int, size: int, work: Callable[[], None]) -> None:
    """Runs `work` in a process with a resource limit."""

    def run() -> None:
        resource.setrlimit(limit, (size, size))
        work()

    assert in_child(run) == 0


def with_address_space(size: int, work: Callable[[], None]) -> None:
    """Limits the address space to `size` above the current use, because earlier tests may have left maps."""
    pages = int(Path("/proc/self/statm").read_text().split()[0])
    limited(resource.RLIMIT_AS, pages * resource.getpagesize() + size, work)


def test_map_size_covers_the_quota_and_free_pages(tmp_path: Path) -> None:
    assert choose_map_size(tmp_path, 2 * GIB, 0) == DEFAULT_BYTES
    assert choose_map_size(tmp_path, 100 * GIB, 0) == 400 * GIB
    assert choose_map_size(tmp_path, 2 * GIB, 100 * GIB) == 400 * GIB  # the quota was lowered
    assert choose_map_size(tmp_path, 33 * GIB + 1, 0) % (1 << 20) == 0


def test_without_a_quota_the_store_may_fill_the_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.storage.backend.space.map_size._disk_bytes", lambda _directory: 700 * GIB)
    assert choose_map_size(tmp_path, None, 0) == 700 * GIB


def test_a_limit_of_address_space_makes_the_map_smaller(tmp_path: Path) -> None:
    def work() -> None:
        backend = Backend.open(tmp_path, quota_bytes=2 * GIB)
        assert backend._env.info()["map_size"] == 16 * GIB
        fill(backend, {b"k": b"v"})
        backend.close()

    with_address_space(28 * GIB, work)


def test_quota_beyond_the_address_space_limit_is_rejected(tmp_path: Path) -> None:
    def work() -> None:
        with pytest.raises(LimitError, match=r"cannot reserve 51 GiB of address space .* raise `ulimit -v`"):
            Backend.open(tmp_path, quota_bytes=40 * GIB)

    with_address_space(28 * GIB, work)


def test_the_map_is_writable_on_an_ordinary_volume(tmp_path: Path, stores: Stores) -> None:
    assert stores.open(tmp_path)._env.flags()["writemap"]


@pytest.mark.parametrize("is_new", [True, False])
@pytest.mark.parametrize(("code", "is_volume"), [(errno.EINVAL, True), (errno.ENODEV, True), (errno.ENOMEM, False)])
def test_the_volume_is_blamed_only_if_it_cannot_map_files(
    tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch, is_new: bool, code: int, is_volume: bool
) -> None:
    def fail(*_: object, **_named: object) -> None:
        error = lmdb.Error(os.strerror(code))
        error.code = code
        raise error

    if not is_new:
        stores.close(stores.open(tmp_path))
    monkeypatch.setattr(lmdb, "open", fail)
    with pytest.raises(OSError) as raised:
        Backend.open(tmp_path)
    assert (CANNOT_MAP in str(raised.value)) == is_volume
    assert ("cache=mmap" in remedy_for(raised.value)) == is_volume


@pytest.mark.parametrize("code", [errno.EINVAL, errno.ENODEV])
def test_the_errors_of_mmap_have_no_remedy_if_another_call_returns_them(code: int) -> None:
    assert remedy_for(OSError(code, os.strerror(code))) == ""


@pytest.mark.slow
def test_under_a_file_size_limit_the_store_grows_up_to_it(tmp_path: Path) -> None:
    """The limit is far below the quota, as on a small volume without sparse files."""

    def work() -> None:
        backend, written = Backend.open(tmp_path, quota_bytes=2 * GIB), {}
        with pytest.raises(NoSpaceError):  # noqa: PT012
            for number in range(32):
                backend.reserve(2 << 20)
                fill(backend, item := {b"%d" % number: os.urandom(1 << 20)})
                written |= item
        assert len(written) > 10
        backend.close()
        assert content(Backend.open(tmp_path, quota_bytes=2 * GIB)) == written

    limited(resource.RLIMIT_FSIZE, 16 << 20, work)


def test_without_sparse_files_the_file_never_gets_the_length_of_the_map(
    tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch
) -> None:
    truncate, allocate, lengths = os.ftruncate, os.posix_fallocate, []

    def allocating(fd: int, size_bytes: int) -> None:
        lengths.append(os.fstat(fd).st_size)  # shows what LMDB has done before
        truncate(fd, size_bytes)
        allocate(fd, 0, size_bytes)

    stores.close(stores.open(tmp_path))
    os.truncate(tmp_path / "data.mdb", 1 << 20)  # without the holes of this volume
    monkeypatch.setattr(os, "ftruncate", allocating)
    monkeypatch.setattr(reservation, "os", SimpleNamespace(fstat=os.fstat, ftruncate=allocating))  # no fallocate
    backend = stores.open(tmp_path, map_size_bytes=GIB)
    fill(backend, {b"k": b"durable"})
    checkpoint(backend)
    fill(backend, {b"k": b"lost"})
    stores.drop(backend)
    assert content(stores.open(tmp_path, map_size_bytes=GIB)) == {b"k": b"durable"}
    assert max(lengths) < GIB // 16


def test_io_error_during_open_is_reported(tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch) -> None:
    stores.close(stores.open(tmp_path))

    def broken(*_: object) -> None:
        raise OSError(errno.EIO, "Input/output error")

    with monkeypatch.context() as patch:
        patch.setattr(os, "ftruncate", broken)
        with pytest.raises(OSError, match="Input/output"):
            stores.open(tmp_path)
    stores.open(tmp_path)


def test_quota_beyond_the_maximum_map_size_is_rejected(tmp_path: Path) -> None:
    """The largest map is tried; the kernel decides whether it is possible."""

    def work() -> None:
        with pytest.raises(LimitError, match=f"{MAX_BYTES // GIB} GiB"):
            choose_map_size(tmp_path, MAX_BYTES, 0)

    with_address_space(MAX_BYTES // 2, work)


def test_failed_mmap_is_not_reported_as_corruption(tmp_path: Path) -> None:
    def work() -> None:
        with pytest.raises(OSError, match="Cannot allocate memory") as raised:
            Backend.open(tmp_path, map_size_bytes=64 * GIB)
        assert raised.value.errno == errno.ENOMEM

    with_address_space(28 * GIB, work)


@pytest.mark.parametrize("spare", range(12))
def test_too_many_open_files_is_not_reported_as_corruption(tmp_path: Path, stores: Stores, spare: int) -> None:
    """At whatever step of the open the limit is reached."""
    stores.close(stores.open(tmp_path))

    def work() -> None:
        with open("/dev/null") as next_free:
            highest = next_free.fileno() + spare
        resource.setrlimit(resource.RLIMIT_NOFILE, (highest, highest))
        code: int | None = errno.EMFILE
        try:
            Backend.open(tmp_path, map_size_bytes=16 << 20)
        except OSError as error:
            code = error.errno
        assert code == errno.EMFILE

    assert in_child(work) == 0


@pytest.mark.slow
def test_out_of_memory_in_the_reader_is_not_reported_as_corruption(tmp_path: Path, stores: Stores) -> None:
    backend = stores.open(tmp_path, map_size_bytes=256 << 20)
    fill(backend, {b"larger than the limit": bytes(70 << 20)})
    stores.close(backend)

    def work() -> None:
        try:
            check_saved(tmp_path / "data.mdb")
        except CorruptionError as error:
            raise AssertionError from error
        except Exception:
            return
        raise AssertionError

    limited(resource.RLIMIT_AS, 24 << 20, work)
