"""Disk space is reserved for everything that entries may add, before anything is written."""

from __future__ import annotations

import errno
import os
from random import Random
from typing import Any

import pytest

from raftkv.pb import rpc_pb2
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.growth import batch_growth
from raftkv.state.mvcc.blocks import Blocks
from tests.unit.state.apply.support import Machine, Request, delete, grant, put, raw, revoke, txn


@pytest.mark.slow
@pytest.mark.parametrize("key_bytes", [8, 300], ids=["short keys", "long keys"])
def test_writes_stay_within_the_reserved_space(machine: Machine, key_bytes: int) -> None:
    """A page outside of it may kill the process. Many requests share one transaction, and all that they add is new."""
    machine.store.blocks = Blocks(machine.backend.tables)  # as large as in a member
    keys = [b"%08d" % number + b"k" * (key_bytes - 8) for number in range(10_000)]
    for at in range(0, len(keys), 500):
        apply(machine, *(put(key, b"") for key in keys[at : at + 500]))
    machine.backend.commit()
    assert machine.backend.size_bytes <= machine.backend._reservation.reserved_bytes
    apply(machine, delete(b"0", b"\x00"))
    machine.backend.commit()
    assert machine.backend.size_bytes <= machine.backend._reservation.reserved_bytes


@pytest.mark.slow
@pytest.mark.parametrize("lease", [0, 1])
@pytest.mark.parametrize("key_bytes", [100, 300, 480, 481, 900, 100_000])
def test_keys_stay_within_the_reserved_space(machine: Machine, key_bytes: int, lease: int) -> None:
    """In random order, which leaves the most space in the pages. The keys of a lease are stored once more."""
    random = Random(1)
    apply(machine, grant(1))
    for _ in range(5):
        keys = [random.randbytes(key_bytes) for _ in range(300_000 // key_bytes)]
        apply(machine, *(put(key, b"", lease=lease) for key in keys))
    machine.backend.commit()
    assert machine.backend.size_bytes <= machine.backend._reservation.reserved_bytes


KEEP = rpc_pb2.PutRequest(key=b"k", ignore_value=True)


@pytest.mark.parametrize(
    "request_",
    [(Kind.PUT, raw(KEEP)), txn(rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=KEEP)]))],
    ids=["put", "txn"],
)
def test_space_is_reserved_for_a_value_that_a_put_keeps(machine: Machine, request_: Request) -> None:
    """The request is small, but it stores the whole value again."""
    apply(machine, put(b"k", bytes(1_000_000)))
    for _ in range(4):
        apply(machine, request_)
    machine.backend.commit()
    assert machine.backend.size_bytes <= machine.backend._reservation.reserved_bytes


@pytest.mark.slow
@pytest.mark.parametrize("key_bytes", [8, 100, 300])
def test_delete_fits_in_the_estimated_space(machine: Machine, monkeypatch: pytest.MonkeyPatch, key_bytes: int) -> None:
    """The disk grants the estimate and not one block more. If that were too little, the member would have to stop."""
    machine.store.blocks = Blocks(machine.backend.tables)  # as large as in a member
    machine.backend._space._reservation._step_bytes = 0
    keys = [b"%08d" % number + b"k" * (key_bytes - 8) for number in range(10_000)]
    for at in range(0, len(keys), 500):
        apply(machine, *(put(key, b"") for key in keys[at : at + 500]))
    machine.backend.commit()
    entry = machine.entry(delete(b"0", b"\x00"))
    machine.check_space([entry])
    with monkeypatch.context() as full:
        full.setattr(os, "posix_fallocate", _no_space)
        apply(machine, delete(b"0", b"\x00"))
    assert machine.store.live_keys == 0


def test_lease_revocation_fits_in_the_estimated_space(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its keys are longer than the others in the store."""
    machine.store.blocks = Blocks(machine.backend.tables)  # as large as in a member
    machine.backend._space._reservation._step_bytes = 0
    apply(machine, grant(1))
    for at in range(0, 4000, 500):
        apply(machine, *(put(b"%08d" % number, b"") for number in range(at, at + 500)))
    for at in range(0, 500, 50):
        apply(machine, *(put(b"long%03d" % number + b"k" * 400, b"", lease=1) for number in range(at, at + 50)))
        machine.backend.commit()
    entry = machine.entry(revoke(1))
    machine.check_space([entry])
    with monkeypatch.context() as full:
        full.setattr(os, "posix_fallocate", _no_space)
        apply(machine, revoke(1))
    assert machine.store.live_keys == 4000


@pytest.mark.parametrize("in_txn", [False, True])
@pytest.mark.parametrize(
    "puts",
    [
        [{"key": b"%03d" % number + b"k" * 300} for number in range(500)],
        [{"key": b"%03d" % number + b"k" * 60, "lease": 1} for number in range(500)],
        [{"key": b"%03d" % number + b"k" * 900, "lease": 1} for number in range(100)],
        [{"key": b"old", "ignore_value": True, "lease": 1}] * 3,
        [{"key": b"new", "value": bytes(1_000_000)}, *[{"key": b"new", "ignore_value": True}] * 3],
    ],
    ids=["long keys", "lease", "long keys and lease", "value kept", "new value kept"],
)
def test_puts_fit_in_the_estimated_space(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, puts: list[dict[str, Any]], in_txn: bool
) -> None:
    machine.backend._space._reservation._step_bytes = 0
    apply(machine, grant(1), put(b"old", bytes(1_000_000)))
    requests = [rpc_pb2.PutRequest(**fields) for fields in puts]
    entry = machine.entry(
        *(
            txn(rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=each)])) if in_txn else (Kind.PUT, raw(each))
            for each in requests
        )
    )
    machine.check_space([entry])
    monkeypatch.setattr(os, "posix_fallocate", _no_space)
    machine.backend.reserve_batch(*batch_growth([entry]))
    assert not any(isinstance(each, Exception) for each in machine.applier.apply([entry]).applied[0].results)


def _no_space(*_: int) -> None:
    raise OSError(errno.ENOSPC, "no space left")


def apply(machine: Machine, *requests: Request) -> None:
    """Apply entries as a member does."""
    entry = machine.entry(*requests)
    machine.backend.reserve_batch(*batch_growth([entry]))
    machine.applier.apply([entry])
