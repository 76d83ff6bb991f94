"""Stores and snapshots from kernels with 16 and 64 KiB pages, as on some arm64 machines."""

import tarfile
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.storage.backend.lmdb_file import parse_metas, read_metas
from tests.e2e.platforms.make_stores import FILE_PAGE_BYTES, VALUES, archive_of
from tests.support.archives import extract
from tests.support.cli import run_cli
from tests.support.processes import RAFTKV, Server

STORE = "data/member/snap/data.mdb"


@pytest.fixture(params=FILE_PAGE_BYTES)
def files(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    with tarfile.open(archive_of(request.param)) as archive:
        extract(archive, tmp_path)
    for name in (STORE, "saved.db"):
        assert parse_metas((tmp_path / name).read_bytes()).newest.page_size == FILE_PAGE_BYTES[request.param]
    return tmp_path


def succeed(files: Path, line: str) -> None:
    done = run_cli(line.split(), cwd=files)
    assert done.returncode == 0, done.stdout + done.stderr


def check_serves_everything(files: Path, name: str) -> None:
    server = Server(RAFTKV, files, data_dir=files / name).start()
    try:
        with Client(server.endpoint, timeout=60) as client:
            assert {key: client.get(key).value for key in VALUES} == VALUES
            client.put("new", "value")
            succeed(files, f"defrag --endpoints={server.endpoint} --command-timeout=120s")
        assert server.terminate() == 0
        succeed(files, f"check {name}")
    finally:
        server.stop()


def test_a_store_is_verified_and_started(files: Path) -> None:
    succeed(files, "check data")
    check_serves_everything(files, "data")


def test_a_snapshot_is_verified_and_restored(files: Path) -> None:
    succeed(files, "check saved.db")
    succeed(files, "snapshot restore saved.db --data-dir=restored")
    check_serves_everything(files, "restored")


def test_a_flipped_bit_is_found_and_salvaged_from_a_snapshot(files: Path) -> None:
    value = VALUES[b"key/0200"]
    (files / STORE).write_bytes((files / STORE).read_bytes().replace(value, b"1" + value[1:]))
    assert run_cli(["check", "data"], cwd=files).returncode == 1
    succeed(files, "salvage data saved.db --data-dir=salvaged")
    check_serves_everything(files, "salvaged")


def test_a_snapshot_without_its_first_meta_page_is_salvaged(files: Path) -> None:
    with (files / "saved.db").open("r+b") as file:
        metas = read_metas(file.fileno(), files)
        file.write(bytes(metas.newest.page_size) + metas.newest_raw)  # the second page has the last commit
    succeed(files, "salvage saved.db --data-dir=salvaged")
    check_serves_everything(files, "salvaged")
