"""Builders of backup files and services, for tests that need no member."""

from __future__ import annotations

import json
from functools import reduce
from hashlib import sha256
from typing import Any

from raftkv.pb import backup_pb2
from raftkv.state.apply.lineage import TermStart
from raftkv.tools.backup import logfile
from raftkv.tools.backup import service as service_module
from raftkv.tools.backup.catalog import Base, Generation, LogName, link_continuations
from raftkv.tools.backup.expiry import expired
from raftkv.tools.backup.health import Health
from raftkv.tools.backup.position import Position, position_after
from raftkv.tools.backup.service import Schedule, Service
from raftkv.tools.backup.targets import Target

DAY_S = 86400
GENERATION = "20261221T000000Z-00000000"
TERMS = (TermStart(1, 3, 1, 77),)
"""Those of a cluster that has had one leader."""
_DIGEST = sha256(b"store").hexdigest()


def put_base(target: Target, index: int, taken_s: int = 1, generation: str = GENERATION, **more: Any) -> None:
    """A base snapshot of 5 bytes, with its manifest."""
    name = f"{generation}/base-{index:020}-00000000"
    fields = {"format": 2, "cluster_id": "c", "last_index": index, "term": 3, "revision": 7, "time": 1}
    fields |= {"taken": taken_s, "state_hash": 0, "origin": 0, "encrypted_to": "", "terms": TERMS} | more
    target.put(f"{name}.db", b"store")
    target.put(f"{name}.json", json.dumps(fields | {"size_bytes": 5, "sha256": _DIGEST}).encode())


def log_name(first: int, last: int, generation: str = GENERATION) -> str:
    """The name of the log file with these entries."""
    return f"{generation}/log-{first:020}-{last:020}"


def waiting_chunk(chunk: backup_pb2.LogPiece, generation: str = GENERATION) -> service_module._Chunk:
    summary = logfile.Summary(0, Position(chunk.index, chunk.term), position_after(chunk), chunk.revision, chunk.time)
    return service_module._Chunk(generation, summary, chunk)


def encode_log(chunks: list[backup_pb2.LogPiece]) -> bytes:
    return logfile.encode(reduce(logfile.Summary.followed_by, (waiting_chunk(each).summary for each in chunks)), chunks)


def make_service(target: Any, write_every_s: float = 1) -> Service:
    """A service without a client."""
    client: Any = None
    return Service(client, target, Schedule(write_every_s, 1, 1), Health())


def make_generation(number: int, *bases: tuple[int, int], logs: tuple[tuple[int, int], ...] = ()) -> Generation:
    """bases: (last index, day on which it was taken). The revision is the index."""
    name = f"202612{number:02}T000000Z-00000000"
    made = Generation(name, logs=[LogName(*each, f"{name}/log-{each[0]}-{each[1]}") for each in logs])
    for index, day in bases:
        file = f"{name}/base-{index}.db"
        made.bases.append(Base(2, "c", index, 1, index, day * DAY_S, day * DAY_S, 5, _DIGEST, file, terms=TERMS))
        made.stores.append((index, file))
    return made


def expired_names(generations: list[Generation], before_s: int, own: Generation | None = None) -> list[str]:
    """`own`: the generation of the service; by default the last."""
    link_continuations(generations)
    return [name for names in expired(generations, (own or generations[-1]).name, before_s).values() for name in names]
