"""A node that cannot continue reports the failure and stops, at any stage."""

import asyncio
import errno
import threading
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftkv.api.errors import status_of
from raftkv.config.loader import load
from raftkv.config.model import Config
from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.raft.types import Entry, EntryType, HardState, Ready
from raftkv.server.bootstrap.data_dir import boot
from raftkv.server.conditions import Condition
from raftkv.server.consensus.apply_queue import MAX_WORK
from raftkv.server.errors import Stopped
from raftkv.server.maintenance.compactor import Compactor
from raftkv.server.maintenance.defragment import DefragmentRejected
from raftkv.server.maintenance.lost_history import LostHistory
from raftkv.server.node import Node
from raftkv.state.apply.batch import Kind, decode_batch, encode_batch
from raftkv.state.apply.errors import MalformedEntry
from raftkv.state.apply.growth import PAGES_PER_REQUEST
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.errors import NoSpaceError
from raftkv.storage.backend.snapshot.defragmentation import Defragmentation
from raftkv.storage.wal.errors import WalIoError
from raftkv.storage.wal.kernel_sync import KernelSync
from raftkv.storage.wal.wal import SyncResult, Wal
from tests.support.patience import PATIENCE_S


def _config(directory: Path) -> Config:
    return load([f"--data-dir={directory}", "--unsafe-no-fsync"], {})


async def _start(directory: Path, config: Config | None = None) -> Node:
    config = config or _config(directory)
    node = Node(asyncio.get_running_loop(), config, boot(config), status_of)
    await node.start()
    return node


async def test_entry_that_cannot_be_applied_fails_startup(tmp_path: Path) -> None:
    node = await _start(tmp_path)
    await node.stop()
    wal, contents = Wal.open(_config(tmp_path).wal_dir)
    last = contents.last
    data = encode_batch(node.member_id, 1, [(99, b"")])
    wal.stage(HardState(last.term, node.member_id, last.index + 1), [Entry(last.term, last.index + 1, data=data)])
    wal.sync()
    wal.close()
    with pytest.raises(MalformedEntry, match="upgrade"):
        await asyncio.wait_for(_start(tmp_path), PATIENCE_S)


async def test_restart_reuses_no_batch_number_after_clock_is_set_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """RF-54. Otherwise an entry from before the restart could complete a new proposal."""
    monkeypatch.setattr("time.time", lambda: 1_000_000.0)
    for _ in range(2):
        node = await _start(tmp_path)
        done: asyncio.Future[object] = asyncio.get_running_loop().create_future()
        node.propose(Kind.LEASE_REVOKE, b"\x08\x01", lambda future, result: future.set_result(result), done)
        await done
        await node.stop()
    wal, contents = Wal.open(_config(tmp_path).wal_dir)
    wal.close()
    batches = [each.data for each in contents.entries if each.type is EntryType.NORMAL and each.data]
    numbers = [decode_batch(data).number for data in batches]
    assert len(set(numbers)) == len(numbers) >= 4


@pytest.mark.parametrize("fails", [False, True])
async def test_salvaged_member_waits_before_serving(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fails: bool
) -> None:
    """Until its lost history is compacted."""
    monkeypatch.setattr(LostHistory, "check", lambda *_: None)
    config, publish, published = _config(tmp_path), Node._publish, asyncio.Event()

    async def publish_and_tell(node: Node) -> None:
        await publish(node)
        published.set()

    monkeypatch.setattr(Node, "_publish", publish_and_tell)
    node = Node(asyncio.get_running_loop(), config, boot(config), status_of)
    node.conditions.set(Condition.SALVAGED, True)
    starting = asyncio.create_task(node.start())
    await asyncio.wait_for(published.wait(), PATIENCE_S)
    assert not starting.done()
    assert Condition.STARTING in node.conditions
    if fails:
        node.backend.poison(RuntimeError("a bug"))
        with pytest.raises(RuntimeError, match="a bug"):
            await asyncio.wait_for(starting, PATIENCE_S)
    else:
        node.conditions.set(Condition.SALVAGED, False)
        await asyncio.wait_for(starting, PATIENCE_S)
    assert (Condition.STARTING in node.conditions) == fails
    await node.stop()


async def test_failed_node_accepts_no_requests(tmp_path: Path) -> None:
    node = await _start(tmp_path)
    results: list[object] = []

    def finish(_context: None, result: object) -> None:
        results.append(result)

    failure = RuntimeError("a bug")
    node.backend.poison(failure)
    assert node.stopped.result() is failure
    node.propose(Kind.PUT, b"", finish, None)
    node.linearizable(lambda _context, error: results.append(error), None)
    assert [type(result) for result in results] == [Stopped, Stopped]
    await node.stop()


async def test_sync_failure_during_stop_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """RF-73."""
    kernel = KernelSync.open()
    if kernel is None:
        pytest.skip("this kernel does not sync asynchronously")
    kernel.close()
    finish = KernelSync.finish

    def fail(kernel: KernelSync) -> None:
        finish(kernel)
        raise OSError(errno.EIO, "Input/output error")

    node = await _start(tmp_path, load([f"--data-dir={tmp_path}"], {}))
    syncer, wal = node.log_writer._syncer, node._wal
    while syncer.busy or syncer._thread_jobs:
        await asyncio.sleep(0.001)
    monkeypatch.setattr(KernelSync, "finish", fail)
    wal.stage(None, [Entry(1, wal._staged_last.index + 1)])
    syncer.kick()
    await node.stop()
    assert isinstance(node.stopped.result(), WalIoError)


@pytest.mark.sources
@pytest.mark.parametrize("what", ["staged entries", "the last record", "the store"])
async def test_disk_failure_during_final_writes_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, what: str
) -> None:
    """RF-73."""
    failure = WalIoError("the disk fails")

    def fail(*_: object) -> None:
        raise failure

    node = await _start(tmp_path)
    if what == "staged entries":
        monkeypatch.setattr(node.log_writer, "_staged", [Ready()])
        monkeypatch.setattr(Wal, "sync", fail)
    else:
        monkeypatch.setattr(Wal if what == "the last record" else Backend, "close", fail)
    await node.stop()
    assert node.stopped.result() is failure


async def _lose_next_segment(node: Node) -> None:
    """As if the disk had had no space for it."""
    while node.log_writer._syncer._thread_jobs or node._wal.maintenance_due:
        await asyncio.sleep(0.001)
    pool = node._wal._pool
    pool.close()
    (node.config.wal_dir / "next.tmp").unlink()
    pool.failed = pool._paused = True


async def test_writes_are_rejected_until_next_wal_segment_is_allocated(tmp_path: Path) -> None:
    node = await _start(tmp_path)
    await _lose_next_segment(node)
    node.space.check()
    assert not node.quota.allows(1)
    while node._wal.preallocate_failed:
        await asyncio.sleep(0.001)
    node.space.check()
    assert node.quota.allows(1)
    await node.stop()


async def test_full_wal_disk_is_detected_at_next_sync(tmp_path: Path) -> None:
    """A new WAL has small segments, which could fill up before the next regular check."""
    node = await _start(tmp_path)
    await _lose_next_segment(node)
    node._on_wal_synced(SyncResult(100, 0.0, 0.0))
    assert not node.quota.allows(1)
    await node.stop()


async def test_deletion_without_disk_space_is_rejected_before_proposing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Once in the log it must be applied, and a full disk would kill the process at every start."""

    def full(*_: object, **_options: object) -> None:
        raise NoSpaceError("no space")

    node = await _start(tmp_path)
    everything = rpc_pb2.DeleteRangeRequest(key=b"a", range_end=b"\x00")
    txn = rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_delete_range=everything)])
    requests = (
        (Kind.DELETE_RANGE, everything),
        (Kind.TXN, txn),
        (Kind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=1)),
        (Kind.LEASE_EXPIRE, peer_pb2.LeaseExpiry(ID=1)),
    )
    node.disk._free_bytes = 0
    for has_space in (True, False):
        with monkeypatch.context() as patch:
            if not has_space:
                patch.setattr(type(node.backend), "check_batch", full)
            for kind, request in requests:
                assert node.disk.fits_request(kind, request.SerializeToString()) is has_space
    await node.stop()


async def test_backlog_needs_disk_space_only_for_next_batch(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """After a crash a member has many entries to apply, and no more space than before."""
    requested: list[int] = []

    def full(_backend: Backend, _value_bytes: int, pages: int, **_options: object) -> None:
        requested.append(pages)
        raise NoSpaceError("no space")

    node = await _start(tmp_path)
    monkeypatch.setattr(type(node.backend), "check_batch", full)
    data = encode_batch(1, 1, [(Kind.PUT, b"")] * (MAX_WORK // 5))
    node.apply_queue.add(Ready(committed_entries=[Entry(1, index, data=data) for index in range(1, 101)]))
    assert not node.apply_queue.apply_next()
    assert requested == [PAGES_PER_REQUEST * MAX_WORK, PAGES_PER_REQUEST * MAX_WORK // 5], "then for its first entry"
    await node.stop()


@pytest.mark.parametrize("fails", [False, True])
async def test_writers_paused_by_defragmentation_stay_paused_on_stop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fails: bool
) -> None:
    """A compaction would write to a closed or failed store."""
    copying, ended = threading.Event(), threading.Event()

    def run_slowly(_job: Defragmentation) -> None:
        if node.apply_queue.is_paused:  # only in the last round
            copying.set()
            ended.wait(PATIENCE_S)

    node = await _start(tmp_path)
    monkeypatch.setattr(Defragmentation, "sync", run_slowly)
    defragmenting = asyncio.ensure_future(node.defragment())
    while not copying.is_set():
        await asyncio.sleep(0.001)
    deletions: list[Compactor] = []
    monkeypatch.setattr(Compactor, "_delete", lambda compactor, _events: deletions.append(compactor))
    node.store.compaction.finished = 0  # as if a compaction had begun just now
    node.compactor.wake()
    await asyncio.sleep(0)
    if fails:
        node.lifecycle.fail(RuntimeError("a bug"))
    asyncio.get_running_loop().call_later(0.01, ended.set)
    await node.stop()
    with pytest.raises(DefragmentRejected, match="this member is stopping"):
        await defragmenting
    await asyncio.sleep(0.05)
    assert deletions == []


async def _put_result(node: Node) -> object:
    done: asyncio.Future[object] = asyncio.get_running_loop().create_future()
    node.propose(Kind.PUT, rpc_pb2.PutRequest(key=b"k").SerializeToString(), asyncio.Future.set_result, done)
    return await asyncio.wait_for(done, PATIENCE_S)


async def test_error_after_a_sync_stops_the_node_without_acknowledging(tmp_path: Path) -> None:
    node, failure = await _start(tmp_path), MemoryError()
    node.log_writer.synced.subscribe(Mock(side_effect=failure))
    assert isinstance(await _put_result(node), Exception)
    assert node.stopped.result() is failure
    await node.stop()


async def test_error_in_a_tick_stops_the_node(tmp_path: Path) -> None:
    node, failure = await _start(tmp_path), MemoryError()
    node._ticked.subscribe(Mock(side_effect=failure))
    node._tick()
    assert node.stopped.result() is failure
    await node.stop()
