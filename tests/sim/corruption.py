"""Corrupts the files of members, and checks that they find it and repair themselves.

Either anything is corrupted on a minority, or records on all of them, or on the only one. The workloads' checks then
show that no intact live key is lost.

All members share one process with the real LMDB, which may abort on a corrupt page. So a corruption that LMDB could
crash on is delivered together with that crash. Whatever leaves the pages well-formed is left to the running member.
"""

from __future__ import annotations

import asyncio
from functools import partial
from itertools import pairwise
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Final

from chaos.faults.corruption import SECTOR_BYTES, Kind, Patch, corrupt, nonzero_sectors
from chaos.workloads.base import Workload
from raftkv.server.conditions import Condition
from raftkv.server.errors import Cause, Corrupt
from raftkv.server.repair.identity import read_identity
from raftkv.storage.backend.checksums import EVENT_TRAILER_BYTES
from raftkv.storage.backend.durability.datadir import load_checkpoint
from raftkv.storage.backend.errors import CorruptionError
from raftkv.storage.backend.integrity.check import check_file
from raftkv.storage.backend.lmdb_file import MetaPages, parse_metas
from raftkv.storage.backend.table import Record
from raftkv.storage.wal import records, synced_mark
from raftkv.system.member_paths import MemberPaths
from tests.sim.invariants import InvariantViolation
from tests.sim.store_pages import Layout, has_outdated_records, read_layout, records_in

if TYPE_CHECKING:
    from tests.sim.machine import Machine
    from tests.sim.simulation import Simulation

DATA: Final = "member/snap/data.mdb"
WAL: Final = "member/wal"
MARK: Final = f"{WAL}/{synced_mark.MARK_NAME}"

FOUND_WITHIN_S: Final = 20.0
"""After the faults: for the next scrub, and for the repair."""
POLL_S: Final = 0.25
HELD_RETRY_S: Final = 0.01
NEWEST_EVENTS: Final = 5
"""Clients are most likely to read these."""
LAST_BYTES: Final = 2
INDEXES: Final = ("current", "current", "history", "blocks", "lease_keys")
AIMED: Final = 0.9
"""The other corruptions of a stopped member's store may also hit free pages."""


class Corrupter:
    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._world = simulation.world
        self._victims: list[Machine] = []
        self._max_victims = (simulation.scenario.members - 1) // 2
        self._hit_events: set[bytes] = set()
        self._count = 0
        self._stopped = False

    def stop(self) -> None:
        """Cancel the corruptions that still wait for their moment."""
        self._stopped = True

    def victim(self, wanted: Machine) -> Machine:
        """`wanted`, unless the corrupt members would no longer be a minority."""
        if wanted not in self._victims and len(self._victims) < self._max_victims:
            self._victims.append(wanted)
        return wanted if wanted in self._victims else self._victims[0]

    def corrupt(self, machine: Machine, state: str, kind: str, target: str) -> None:
        """`machine` is a `victim`. See `faults.draw_corruptions` for the other arguments."""
        if target == "WAL" and machine is not self._victims[0]:
            target = "store"  # a WAL is repaired only while all other members respond
        self._deliver(machine, state, Kind(kind), target)

    def corrupt_any(self, machine: Machine, state: str, target: str) -> None:
        """See `faults.draw_widespread`."""
        if machine not in self._victims:
            self._victims.append(machine)
        self._deliver(machine, state, Kind.FLIPPED_BITS, target)

    def corrupt_all(self, case: str, special: Machine) -> None:
        """See `Nemesis.corrupt_all`. The stores stay intact, as after a fault of the memory."""
        for machine in self._simulation.voters():
            if (node := machine.node) is None:
                continue
            if machine not in self._victims:
                self._victims.append(machine)
            machine.has_bad_disk = True
            if machine is special and case == "vote":
                self._deliver(machine, "power cut", Kind.FLIPPED_BITS, "last vote")
                continue
            machine.has_diverged = machine is special and case == "diverged"
            found = Corrupt("a simulated finding", Cause.DIVERGED if machine.has_diverged else Cause.DAMAGED)
            node.loop.call_soon(node.lifecycle.end, found)

    def _deliver(self, machine: Machine, state: str, kind: Kind, target: str) -> None:
        self._count += 1
        rng = self._world.rng(f"corruption {self._count}")
        hit = _Hit(machine, rng, kind, target, self._hit_events, self._simulation.workloads)
        if state == "running" and machine.process is not None and machine.runs:
            machine.process.loop.call_soon(self._while_running, hit)
            return
        if state == "power cut":
            hit.persist_mark()
            machine.cut_power()
        else:
            machine.stop()
        machine.when_down(partial(self._while_down, hit))

    def _while_down(self, hit: _Hit) -> None:
        if not self._stopped:
            hit.apply(is_running=False)

    def _while_running(self, hit: _Hit) -> None:
        """Runs in the member's event loop."""
        machine, node = hit.machine, hit.machine.node
        if self._stopped:
            return
        if node is None or node.stopped.done() or Condition.VERIFYING in node.conditions:  # or repairing
            machine.when_down(partial(self._while_down, hit))
            machine.kill()
        elif node.backend.is_held:
            node.loop.call_later(HELD_RETRY_S, self._while_running, hit)
        else:
            node.backend.commit()  # the pages of an open transaction cannot be found without LMDB
            with self._world.outside():
                may_crash = hit.apply(is_running=True)
            if may_crash:
                machine.kill()

    # --- after the faults ---------------------------------------------------------------------------------------------

    async def await_repairs(self) -> None:
        """All stores must become intact by themselves. Other files are only read at a start, so that follows."""
        if not self._victims:
            return
        until_s = self._world.now_s + FOUND_WITHIN_S
        while wrong := next(filter(None, map(_what_is_wrong, self._simulation.voters())), ""):
            if self._world.now_s > until_s:
                raise InvariantViolation(f"{FOUND_WITHIN_S:g} s after the faults, {wrong}")
            await asyncio.sleep(POLL_S)
        for machine in self._victims:
            process = machine.process
            machine.stop()
            while process is not None and not process.ended:
                await asyncio.sleep(POLL_S)


def _what_is_wrong(machine: Machine) -> str:
    if machine.node is None or machine.node.stopped.done():
        return f"{machine.name} has not come back"
    try:
        check_file(machine.disk.root / DATA)
    except CorruptionError as error:
        return f"{machine.name} has not noticed that its store is corrupt: {error.found}"
    return ""


class _Hit:
    """One corruption."""

    def __init__(
        self, machine: Machine, rng: Random, kind: Kind, target: str, hit_events: set[bytes], workloads: list[Workload]
    ) -> None:
        self.machine = machine
        self._workloads = workloads
        self._hit_events = hit_events
        self._disk = machine.disk
        self._rng = rng
        self._kind = kind
        self._target = target

    def apply(self, *, is_running: bool) -> bool:
        """Returns whether a running member has to crash."""
        files = self._disk.read_files()
        if not self.machine.has_data:
            return False
        if self._target == "old entry":
            self._corrupt_first_write(files)
            return False
        if self._target == "last vote":
            self._corrupt_last_vote(files)
            return False
        if self._target == "WAL":
            self._corrupt_wal(files)
            return False
        if self._target != "other":
            return DATA in files and self._corrupt_store(files, is_running=is_running)
        # Without the mark, a corrupt last write looks like a torn one. And one intact file must have the ids.
        spared = (DATA, MARK, str(MemberPaths(Path()).identity)) if self.machine.has_corrupt_wal else (DATA,)
        names = [name for name in files if name not in spared and not _is_segment(name) and files[name].strip(b"\0")]
        if not names:
            return False
        name = self._rng.choice(names)
        self._write(name, self._patch(files, name, files[name]))
        return ".mdb" in name  # the reader table, or a future data file

    def _patch(self, files: dict[str, bytes], name: str, content: bytes, pages: range | None = None) -> Patch | None:
        sectors = [at for at in nonzero_sectors(content) if pages is None or at in pages]
        # Other files of LMDB and the lock have process ids, which differ from run to run.
        others = [data for other, data in files.items() if other != name and "lock" not in other]
        return corrupt(self._rng, self._kind, content, sectors, others=others)

    def _write(self, name: str, patch: Patch | None) -> None:
        if patch is not None:
            self.machine.has_bad_disk = True
            self._disk.overwrite(name, *patch)

    # --- the WAL ------------------------------------------------------------------------------------------------------

    def persist_mark(self) -> None:
        """The kernel writes the mark back within seconds. Until then a power cut may lose it, and a corrupt last write
        then looks like a torn one: that is a known limit, so only what the mark covers is corrupted."""
        self._disk.persist(MARK)

    def _corrupt_first_write(self, files: dict[str, bytes]) -> None:
        name = min(filter(_is_segment, files))
        at = files[name].index(records.MAGIC, 1) + records.FRAME_HEADER.size
        self.machine.has_corrupt_wal = True
        self._write(name, Patch(at, bytes([files[name][at] ^ 1])))

    def _corrupt_last_vote(self, files: dict[str, bytes]) -> None:
        """The last write has only a hard state. The frame still parses afterwards, so no entry seems to be lost."""
        name = max(filter(_is_segment, files))
        start = files[name].rindex(records.MAGIC)
        at = start + records.FRAME_HEADER.size + records.FRAME_HEADER.unpack_from(files[name], start)[6] - 1
        self.machine.has_corrupt_wal = True
        self._write(name, Patch(at, bytes([files[name][at] ^ 1])))

    def _corrupt_wal(self, files: dict[str, bytes]) -> None:
        self.persist_mark()
        segments = sorted(filter(_is_segment, files))
        if not segments or read_identity(self._disk.root) is None:
            return
        raw = files.get(MARK, b"")
        mark = synced_mark.read_mark(self._disk.root / WAL, int.from_bytes(raw[:4], "big"))
        name = self._rng.choice(segments)
        content = files[name]
        if name == segments[-1]:
            if mark is None or mark[0] != int(Path(name).name.partition("-")[0], 16):
                return
            content = content[: mark[1]]
        self.machine.has_corrupt_wal = True
        self._write(name, self._patch(files, name, content))

    # --- the store ----------------------------------------------------------------------------------------------------

    def _corrupt_store(self, files: dict[str, bytes], *, is_running: bool) -> bool:
        path, content = self._disk.root / DATA, files[DATA]
        metas = parse_metas(content) if is_running else self._checkpoint(path)
        before = None if metas is None else read_layout(path, metas)
        if self._target in ("index", "old event", "own event"):
            if metas is None or before is None:
                return False
        elif metas is None or before is None or not (is_running or self._rng.random() < AIMED):
            self._write(DATA, self._patch(files, DATA, content))
            return True
        page_bytes = metas.newest.page_size
        if self._target == "store":
            start = self._rng.choice(before.pages) * page_bytes
            patch = self._patch(files, DATA, content[: metas.size_bytes], range(start, start + page_bytes))
        else:
            patch = self._flip_in_record(content, before, page_bytes)
        self._write(DATA, patch)
        if patch is None or not is_running:
            return False
        after = None if patch.offset < 2 * page_bytes else read_layout(path, metas)
        # Only a digest reveals outdated records, so they may be served until the next scrub: a known limit.
        return after is None or has_outdated_records(before, after)

    @staticmethod
    def _checkpoint(path: Path) -> MetaPages | None:
        """The commit that the next start uses."""
        try:
            record = load_checkpoint(path.parent)
        except CorruptionError:
            return None
        return None if record is None else record.metas

    def _flip_in_record(self, content: bytes, layout: Layout, page_bytes: int) -> Patch | None:
        rng, target = self._rng, self._target
        filled = [name for name, table in layout.tables.items() if records_in(table)]
        name = rng.choice(filled) if target == "record" else {"key": "current", "value": "events"}.get(target, target)
        if target in ("index", "old event", "own event"):
            name = rng.choice(INDEXES) if target == "index" else "events"
        if name not in filled:
            return None
        table = layout.tables[name]
        chosen = records_in(table)[-NEWEST_EVENTS if target == "value" else 0 :]
        if target == "old event":
            superseded = self._expendable(layout.tables["history"].records)
            chosen = [each for each in chosen if each[0] in superseded][:1]
        elif target == "own event":
            chosen = [each for each in chosen if each[0] not in self._hit_events]
        if not chosen:
            return None
        key, raw = rng.choice(chosen)
        self._hit_events.add(key)
        whole = raw if name == "history" else key + raw  # its values are not next to their key
        start, end = 0, len(key if target == "key" else whole)
        if target == "value":  # an event ends with it
            end -= EVENT_TRAILER_BYTES
        if target in ("value", "history"):  # the revisions of a key stay in order
            start = end - LAST_BYTES
        for page in table.pages:
            if (at := content.find(whole, page * page_bytes, (page + 1) * page_bytes)) >= 0:
                patch = corrupt(rng, Kind.FLIPPED_BITS, whole[start:end][-SECTOR_BYTES:], [0])
                return patch and Patch(at + end - len(patch.data), patch.data)
        return None  # a large value, which has pages of its own

    def _expendable(self, history: list[Record]) -> set[bytes]:
        """The events that a compaction may drop by now. The loss of another one would fail a workload's checks."""
        needed = min(each.needed() for each in self._workloads)
        return {
            revision
            for (key, revision), (next_key, successor) in pairwise(history)
            if key == next_key and int.from_bytes(successor[:8]) < needed
        }


def _is_segment(name: str) -> bool:
    return name.endswith(".wal") and str(Path(name).parent) == WAL
