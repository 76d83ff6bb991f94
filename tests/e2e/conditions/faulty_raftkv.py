"""raftkv with the faults that a file names: `faulty_raftkv.py FILE serve ...`.

Only the cause is imitated, or held up if it would pass too quickly. What the member makes of it is its own code.
"""

import asyncio
import os
import signal
import sys
import threading
import time
from pathlib import Path

from raftkv import daemon
from raftkv.__main__ import main
from raftkv.api.grpc import kv
from raftkv.observability.metrics import process
from raftkv.server.cluster.leadership import Leadership
from raftkv.server.consensus.wal_syncer import WalSyncer
from raftkv.server.errors import Corrupt
from raftkv.server.maintenance.lost_history import LostHistory
from raftkv.server.node import Node
from raftkv.server.repair.rebuild import Rebuild
from raftkv.state.mvcc.writer import Writer
from raftkv.storage.backend import device
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.snapshot import child_process, verification

FILE = Path(sys.argv.pop(1))


def has(fault: str) -> bool:
    return fault in FILE.read_text().split()


def hold_up(owner: type, name: str, fault: str) -> None:
    coroutine = getattr(owner, name)

    async def held(*arguments):
        while has(fault):
            await asyncio.sleep(0.05)
        return await coroutine(*arguments)

    setattr(owner, name, held)


def check_store(*arguments, check=verification.check_store) -> None:
    while has("verifying"):
        time.sleep(0.05)
    check(*arguments)


def start_child(*arguments, start=child_process.start_child, **options):
    child = start(*arguments, **options)
    if has("verifying"):
        child.send_signal(signal.SIGSTOP)
    return child


def fdatasync(descriptor: int, sync=os.fdatasync) -> None:
    while has("slow_wal" if threading.current_thread().name == "wal" else "slow_checkpoint"):
        time.sleep(0.05)
    time.sleep(1.1 if has("slow_fsync") else 0)
    sync(descriptor)


def in_flight(syncer: WalSyncer, find=WalSyncer.in_flight) -> int | None:
    """A slow WAL is not stalled, however long the test holds it up."""
    return None if has("slow_wal") else find(syncer)


def note_commit(backend: Backend, note=Backend._note_commit) -> None:
    time.sleep(0.6 if has("page_faults") else 0)
    note(backend)


def read_device(direct: int, start: int, size: int, read=device._read_device) -> bytes | None:
    return None if has("bad_page") and not start else read(direct, start, size)


def check_put(request, check=kv.check_put):
    assert not has("bug")
    return check(request)


def write_locally(node: Node) -> None:
    """As after a bit flip, the store differs from those of the peers."""
    writer = Writer(node.store, node.backend.begin_write(), lambda _size_bytes: None)
    writer.begin()
    writer.put(b"ghost", b"", 0)
    writer.end()
    writer.finish()


def new_node(*arguments, new=daemon.new_node) -> Node:
    node = new(*arguments)
    apply_next, reservation = node.apply_queue.apply_next, node.backend._space._reservation
    limit_bytes, outvoted = reservation._limit_bytes, [False]
    node.apply_queue.apply_next = lambda: not any(map(has, ("stalled", "starting", "lagging"))) and apply_next()
    node.disk_stall.watch("a write", lambda: 1 if has("stalled") else None, limits=0)
    node.log_writer._syncer.thread_only = has("no_kernel_sync")
    node._lost_history._in_flight = True  # its compaction is never committed

    def on_tick(_now: float) -> None:
        reservation._limit_bytes = node.backend.size_bytes if has("full") else limit_bytes
        if has("full"):
            reservation.reserved_bytes = node.backend.size_bytes
        if has("outvoted") != outvoted[0]:
            outvoted[0] = not outvoted[0]
            node.divergence.outvoted.emit(outvoted[0])
        if has("diverged"):
            FILE.write_text("")
            write_locally(node)
        if has("corrupt"):
            node.lifecycle.fail(Corrupt("a record fails its checksum"))

    node.on_tick(on_tick)
    return node


if __name__ == "__main__":
    daemon.new_node = new_node
    verification.check_store, child_process.start_child = check_store, start_child
    os.fdatasync, WalSyncer.in_flight, Backend._note_commit = fdatasync, in_flight, note_commit
    device._read_device = read_device
    kv.check_put = check_put
    process.SAMPLE_S = 0.2
    LostHistory.is_pending = property(lambda _: has("salvaged"))
    hold_up(Rebuild, "run", "corrupt")
    hold_up(Leadership, "transfer_before_stop", "stopping")
    sys.exit(main())
