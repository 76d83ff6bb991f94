"""Starting with a torn or corrupt WAL, and starting a second process on a data directory.

The tests locate the end of the WAL with raftkv's own reader, so they cannot run against etcd.
"""

import re
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from raftkv.pb import rpc_pb2
from raftkv.storage.wal.reader import SegmentReport, verify
from tests.cluster.load import History, Load, check_nothing_lost, check_watch_replays_history
from tests.support.grpc_calls import Calls, connect
from tests.support.patience import PATIENCE_S
from tests.support.processes import Program, Server, ServerNotServingError

pytestmark = [pytest.mark.crash, pytest.mark.slow]


@pytest.fixture(autouse=True)
def _only_raftkv(subject_program: Program) -> None:
    if subject_program.kind != "raftkv":
        pytest.skip("corrupts raftkv's own WAL format")


def _killed_after_load(server: Server, puts: int = 300, *, with_store: bool = False) -> tuple[History, SegmentReport]:
    """Kill the server under load. Returns the history and the last WAL segment.

    The database may lag behind the WAL, unless `with_store` is set.
    """
    history = History()
    load = Load(server.endpoint, "first", history, threads=2)
    load.start()
    load.wait_acknowledged(puts)
    if with_store:
        load.stop()
        with connect(server.endpoint) as channel:  # HashKV commits the open transaction first
            Calls(channel).Maintenance.HashKV(rpc_pb2.HashKVRequest(), timeout=PATIENCE_S)
    server.kill9()
    load.stop()
    *_, last = verify(server.data_dir / "member" / "wal")
    return history, last


def _write_at(path: Path, offset: int, data: bytes) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)


def _half_a_record(path: Path, end: int) -> None:
    """Append the first half of a valid record, as an interrupted write would."""
    content = path.read_bytes()
    start = content.rindex(b"rkvF", 0, end)
    _write_at(path, end, content[start : start + (end - start) // 2])


def _file_ends_early(path: Path, end: int) -> None:
    _half_a_record(path, end)
    with path.open("r+b") as file:
        file.truncate(end + 10)


@pytest.mark.parametrize("tear", [_half_a_record, _file_ends_early])
def test_torn_tail_is_truncated_and_logged(raftkv_server: Server, tear: Callable[[Path, int], None]) -> None:
    history, last = _killed_after_load(raftkv_server)
    tear(last.file, last.end_offset)
    raftkv_server.start()
    raftkv_server.wait_logged(last.file.name)
    raftkv_server.wait_logged(str(last.end_offset))
    check_nothing_lost(raftkv_server.endpoint, history)
    _load_again(raftkv_server, history)
    raftkv_server.kill9()
    raftkv_server.start()
    check_nothing_lost(raftkv_server.endpoint, history)
    check_watch_replays_history(raftkv_server.endpoint, history)


def test_corruption_in_the_middle_fails_the_start(raftkv_server: Server, tmp_path: Path) -> None:
    """The store is put back to before the load: if a checkpoint had the corrupt entry, the WAL would be replaced."""
    store = raftkv_server.data_dir / "member" / "snap"
    raftkv_server.kill9()
    earlier = shutil.copytree(store, tmp_path / "earlier store")
    history, last = _killed_after_load(raftkv_server.start())
    shutil.rmtree(store)
    shutil.move(earlier, store)
    before = last.file.read_bytes()
    place = before.index(b"load/", last.end_offset // 2)  # in a put: a frame without entries could be salvaged
    _write_at(last.file, place, bytes([before[place] ^ 0x01]))
    corrupted = last.file.read_bytes()
    with pytest.raises(ServerNotServingError, match=r"exit code [1-9]"):
        raftkv_server.start()
    reported = re.search(rf"{re.escape(str(last.file))} at offset (\d+)", raftkv_server.log_text())
    assert reported is not None, raftkv_server.log_tail()
    assert int(reported[1]) <= place
    assert corrupted == last.file.read_bytes(), "the failed start changed the WAL"
    last.file.write_bytes(before)
    raftkv_server.start()
    check_nothing_lost(raftkv_server.endpoint, history)


def test_wal_that_ends_before_the_database_is_not_mistaken_for_a_torn_tail(raftkv_server: Server) -> None:
    """The last record was acknowledged and applied; a new entry at its index would never be applied."""
    history, last = _killed_after_load(raftkv_server, with_store=True)
    with last.file.open("r+b") as file:
        size_bytes = file.seek(0, 2)
        start = last.file.read_bytes().rindex(b"rkvF", 0, last.end_offset)
        file.truncate(start + 20)
        file.truncate(size_bytes)
    try:
        raftkv_server.start()
    except ServerNotServingError:
        assert str(last.file.parent) in raftkv_server.log_text(), raftkv_server.log_tail()
        return
    _load_again(raftkv_server, history)
    raftkv_server.kill9()
    raftkv_server.start()
    check_nothing_lost(raftkv_server.endpoint, history)


def test_second_process_on_a_data_directory_is_rejected(raftkv_server: Server, tmp_path: Path) -> None:
    second = Server(raftkv_server.program, tmp_path, data_dir=raftkv_server.data_dir)
    try:
        with pytest.raises(ServerNotServingError, match=r"exit code [1-9]"):
            second.start()
    finally:
        if second.is_running():
            second.kill9()
    assert str(raftkv_server.data_dir) in second.log_text()
    history = History()
    _load_again(raftkv_server, history)
    check_nothing_lost(raftkv_server.endpoint, history)
    raftkv_server.kill9()
    raftkv_server.start()
    check_nothing_lost(raftkv_server.endpoint, history)


def _load_again(server: Server, history: History) -> None:
    load = Load(server.endpoint, "again", history, threads=2)
    load.start()
    load.wait_acknowledged(len(history.acknowledged) + 50)
    load.stop()
