"""raftkv with the fault that a file names: `faulty_raftkv.py FILE serve ...`.

Only the cause is imitated, or held up if it would pass too quickly. What the member makes of it is its own code.
"""

import asyncio
import sys
import time
from pathlib import Path

from raftkv import daemon
from raftkv.__main__ import main
from raftkv.server import Node
from raftkv.server.cluster.leadership import Leadership
from raftkv.server.errors import Corrupt
from raftkv.server.maintenance.lost_history import LostHistory
from raftkv.server.repair import startup
from raftkv.server.repair.rebuild import Rebuild

FILE = Path(sys.argv.pop(1))


def has(fault: str) -> bool:
    return FILE.read_text() == fault


def hold_up(owner: type, name: str, fault: str) -> None:
    coroutine = getattr(owner, name)

    async def held(*arguments):
        while has(fault):
            await asyncio.sleep(0.05)
        return await coroutine(*arguments)

    setattr(owner, name, held)


def check_directory(path: Path, check=startup.check_directory) -> None:
    while has("verifying"):
        time.sleep(0.05)
    check(path)


def new_node(*arguments, new=daemon.new_node) -> Node:
    node = new(*arguments)
    apply_next, reservation = node.apply_queue.apply_next, node.backend._space._reservation
    limit_bytes, outvoted = reservation._limit_bytes, [False]
    node.apply_queue.apply_next = lambda: not (has("stalled") or has("starting")) and apply_next()
    node.disk_stall.watch("a write", lambda: 1 if has("stalled") else None, limits=0)
    node._lost_history._in_flight = True  # its compaction is never committed

    def on_tick(_now: float) -> None:
        reservation._limit_bytes = node.backend.size_bytes if has("full") else limit_bytes
        if has("full"):
            reservation.reserved_bytes = node.backend.size_bytes
        if has("outvoted") != outvoted[0]:
            outvoted[0] = not outvoted[0]
            node.divergence.outvoted.emit(outvoted[0])
        if has("corrupt"):
            node.lifecycle.fail(Corrupt("a record fails its checksum"))

    node.on_tick(on_tick)
    return node


if __name__ == "__main__":
    daemon.new_node = new_node
    startup.check_directory = check_directory
    startup.SMALL_STORE_BYTES = 0
    LostHistory.is_pending = property(lambda _: has("salvaged"))
    hold_up(Rebuild, "run", "corrupt")
    hold_up(Leadership, "transfer_before_stop", "stopping")
    sys.exit(main())
