"""Members on disk for the backup tests: a WAL and store with a history of requests, and table dumps to compare."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

from google.protobuf.message import Message

from raftkv.config.loader import load
from raftkv.config.model import Config
from raftkv.pb import rpc_pb2
from raftkv.raft.types import Entry, HardState
from raftkv.server.bootstrap.data_dir import boot
from raftkv.state.apply.batch import Kind, encode_batch
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.snapshot.saved_store import SavedStore
from tests.support.stopped_member import close

TERM: Final = 3
LEASE: Final = 0x1EA5E
NAMES: Final = ("m1", "m2", "m3")

Dump = dict[str, list[tuple[bytes, bytes]]]
"""Table -> its records."""


def config(
    directory: Path, name: str = "m1", names: Iterable[str] = ("m1",), token: str = "old", **more: Any
) -> Config:
    urls = {each: f"http://127.0.0.1:{8000 + NAMES.index(each)}" for each in names}
    flags = {
        "data-dir": directory,
        "name": name,
        "initial-advertise-peer-urls": urls[name],
        "initial-cluster": ",".join(f"{each}={url}" for each, url in urls.items()),
        "initial-cluster-token": token,
        "unsafe-no-fsync": "true",
    } | {flag.replace("_", "-"): value for flag, value in more.items()}
    return load([f"--{flag}={value}" for flag, value in flags.items()], {})


def put(number: int, **fields: Any) -> tuple[int, Message]:
    return Kind.PUT, rpc_pb2.PutRequest(key=b"k%03d" % (number % 40), value=b"v%d" % number, **fields)


def requests(count: int) -> list[tuple[int, Message]]:
    """A history: puts that overwrite each other, a lease, a long key, megabytes, a delete, a compaction, an alarm."""
    history: list[tuple[int, Message]] = [put(number) for number in range(count)]
    history += [
        (Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=LEASE, TTL=600)),
        (Kind.PUT, rpc_pb2.PutRequest(key=b"leased", value=b"x", lease=LEASE)),
        (Kind.PUT, rpc_pb2.PutRequest(key=b"long" * 500, value=b"y" * (3 << 20))),
        (Kind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"k007")),
        (Kind.COMPACT, rpc_pb2.CompactionRequest(revision=5)),
        (Kind.ALARM, rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=9, alarm=rpc_pb2.NOSPACE)),
    ]
    return history


def live(
    settings: Config, history: list[tuple[int, Message]], *, applied: int | None = None, commit: int | None = None
) -> None:
    """Create a member whose log has an entry for each request. `applied` of them are in its store, and `commit` are
    known to be committed; by default all."""
    member = boot(settings)
    base = member.applier.index
    log = [
        Entry(TERM, index, data=encode_batch(1, index, [(kind, request.SerializeToString())]))
        for index, (kind, request) in enumerate(history, base + 1)
    ]
    applied = len(log) if applied is None else applied
    commit = len(log) if commit is None else commit
    member.wal.stage(HardState(TERM, member.member_id, base + commit), log)
    member.wal.sync()
    if applied:
        member.applier.apply(log[:applied])
        member.backend.commit()
    close(member)


def dump_file(path: Path) -> Dump:
    """The tables of a snapshot file."""
    with SavedStore(path) as store:
        return {table.name: list(table.items(store.txn)) for table in store.tables}


def dump_backend(backend: Backend) -> Dump:
    txn = backend.read()
    return {table.name: list(table.items(txn)) for table in backend.tables}
