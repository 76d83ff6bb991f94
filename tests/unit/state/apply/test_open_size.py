"""A long transaction is measured. It then reserves less and commits later, and still never outgrows its reservation."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from random import Random

import pytest

from raftkv.pb import auth_pb2, rpc_pb2
from raftkv.state.apply.batch import Kind
from raftkv.state.mvcc.blocks import Blocks
from raftkv.state.mvcc.compaction import PAGES_PER_EVENT
from raftkv.storage.backend.space import reservation
from tests.unit.state.apply.support import Machine, Request, compact, delete, grant, put, raw, revoke
from tests.unit.state.apply.test_reserved import apply as apply_entry

KEYS = [b"%040d" % number for number in range(4000)]
BATCH = 20


@pytest.fixture(autouse=True)
def measured_after_each_batch(monkeypatch: pytest.MonkeyPatch, machine: Machine) -> None:
    monkeypatch.setattr(reservation, "MEASURE_PAGES", 1)
    machine.store.blocks = Blocks(machine.backend.tables)  # as large as in a member


def apply(machine: Machine, requests: Iterable[Request]) -> None:
    """Applies small batches as a member does, but commits none."""
    requests = list(requests)
    for at in range(0, len(requests), BATCH):
        apply_entry(machine, *requests[at : at + BATCH])


def fill(machine: Machine, requests: Iterable[Request]) -> None:
    """Leaves full pages, which the first new record splits, and no free ones, so that each new page grows the file."""
    apply(machine, requests)
    job = machine.backend.begin_defragment()
    job.run()
    machine.backend.finish_defragment(job)
    machine.applier.load()


def commit(machine: Machine) -> tuple[int, int]:
    """(bytes that the transaction has taken, bytes that were reserved for its pages). Without the space for values and
    common pages, which would hide a wrong measurement in so small a store."""
    backend = machine.backend
    backend.reserve_batch(0, 1)
    before_bytes, reserved_bytes = backend.size_bytes, backend._space._changed_bytes(0)
    backend.commit()
    return backend.size_bytes - before_bytes, reserved_bytes


def shuffled(keys: list[bytes]) -> list[bytes]:
    return Random(1).sample(keys, len(keys))


def short_leases() -> Iterable[Request]:
    for lease in range(10, 15):
        yield from (grant(lease), *(put(key, b"", lease=lease) for key in KEYS[::8]), revoke(lease))


WORKLOADS: dict[str, Callable[[], Iterable[Request]]] = {
    "updates": lambda: (put(key, b"") for key in shuffled(KEYS)),
    "a split of each page": lambda: (put(key + b"x", b"") for key in shuffled(KEYS[::10])),
    "deletes": lambda: (delete(key) for key in shuffled(KEYS)),
    "short leases": short_leases,
}


@pytest.mark.parametrize("workload", WORKLOADS)
def test_measured_transaction_stays_within_its_reservation(machine: Machine, workload: str) -> None:
    fill(machine, (put(key, bytes(300)) for key in KEYS))
    apply(machine, WORKLOADS[workload]())
    assert machine.backend._space._overcounted_bytes
    taken_bytes, reserved_bytes = commit(machine)
    assert taken_bytes <= reserved_bytes


def test_a_measurement_ends_with_its_transaction(machine: Machine) -> None:
    fill(machine, (put(key, b"") for key in KEYS))
    apply(machine, (put(KEYS[0], b"") for _ in KEYS))
    assert machine.backend._space._overcounted_bytes
    machine.backend.commit()
    apply_entry(machine, *(put(key, b"") for key in KEYS[::20]))
    taken_bytes, reserved_bytes = commit(machine)
    assert 0 < taken_bytes <= reserved_bytes


def test_pages_that_are_freed_again_stay_reserved(machine: Machine) -> None:
    """Each put allocates pages for the long key in `lease_keys`, and frees others. That table does not grow."""
    fill(machine, [grant(1), grant(2)])
    apply(machine, (put(b"k" * 9000, b"", lease=1 + number % 2) for number in range(300)))
    reserved_bytes = machine.backend._space._growth(0, 0)
    assert commit(machine)[0] <= reserved_bytes


def growing_role() -> Iterable[Request]:
    yield Kind.ROLE_ADD, raw(rpc_pb2.AuthRoleAddRequest(name="role"))
    for number in range(100):
        permission = auth_pb2.Permission(key=b"%02000d" % number)
        yield Kind.ROLE_GRANT_PERMISSION, raw(rpc_pb2.AuthRoleGrantPermissionRequest(name="role", perm=permission))


@pytest.mark.parametrize("store_mb", [0, 8])
def test_pages_that_a_growing_record_leaves_behind_are_reserved(machine: Machine, store_mb: int) -> None:
    """Without free pages, LMDB reuses none of them before the commit."""
    fill(machine, (put(key, Random(0).randbytes(1 << 20)) for key in KEYS[:store_mb]))
    apply(machine, growing_role())
    machine.backend.reserve_batch(0, 1)
    reserved_bytes = machine.backend._space._growth(0, 0)
    assert 4 << 20 < commit(machine)[0] <= reserved_bytes


def test_roots_that_are_freed_are_counted(machine: Machine) -> None:
    """When a tree becomes lower."""
    fill(machine, (put(key, Random(0).randbytes(1 << 20)) for key in KEYS[:8]))
    machine.backend._space.index_bytes = None  # with that limit, some of them count among the values
    for lease in range(1, 300):
        apply(machine, [grant(lease), *(put(b"%0400d" % each, lease=lease) for each in range(9)), revoke(lease)])
    taken_bytes, reserved_bytes = commit(machine)
    assert taken_bytes <= reserved_bytes


@pytest.mark.slow
@pytest.mark.parametrize(("keys", "before", "more"), [(300, 160, 10), (1, 1, 20_000)], ids=["moved", "added"])
def test_pages_of_keys_with_many_revisions_are_counted(machine: Machine, keys: int, before: int, more: int) -> None:
    """At about 165, the revisions of a key move into a tree of their own. LMDB must count that as part of `history`."""
    puts = [put(b"%04d" % number, b"") for number in range(keys)]
    fill(machine, puts * before)
    apply(machine, puts * more)
    taken_bytes, reserved_bytes = commit(machine)
    assert taken_bytes <= reserved_bytes


def test_pages_that_a_compaction_copies_are_counted(machine: Machine) -> None:
    """It deletes an event from each page of `events`, which are most of the store."""
    fill(machine, (put(key, Random(0).randbytes(900)) for key in KEYS))
    apply(machine, (put(key, b"") for key in KEYS[::4]))
    apply(machine, [compact(machine.store.current_revision)])
    while machine.store.compaction.pending:
        machine.backend.reserve_batch(0, PAGES_PER_EVENT * BATCH, deletes_events=True)
        machine.store.compaction.remove_batch(machine.backend.begin_write(), BATCH)
    taken_bytes, reserved_bytes = commit(machine)
    assert machine.backend.tables.events.size_bytes(machine.backend.read()) / 2 < taken_bytes <= reserved_bytes
    assert not machine.backend.tables.events.hidden_pages, "the next transaction starts anew"


def test_updates_of_small_keys_reserve_the_index_and_not_the_store(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(machine, (put(key, Random(0).randbytes(1800)) for key in KEYS))
    store_bytes = machine.backend.size_bytes
    monkeypatch.setattr(reservation, "MAX_OPEN_PAGES", store_bytes // machine.backend.page_size // 2)
    monkeypatch.setattr(reservation, "MAX_OPEN_BYTES", 64 << 10)
    apply(machine, (put(key, b"") for key in shuffled(KEYS)))
    assert not machine.backend.commit_due
    apply(machine, (put(key, b"") for _ in range(8) for key in KEYS))
    assert machine.backend.commit_due


def test_large_values_are_committed_soon(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reservation, "MAX_OPEN_BYTES", 1 << 20)
    apply(machine, (put(key, Random(0).randbytes(30_000)) for key in KEYS[:BATCH]))
    assert machine.backend.commit_due


def test_the_quota_sees_what_small_keys_really_add(machine: Machine) -> None:
    """That is several times the size of their requests."""
    before_bytes = machine.backend.in_use_bytes
    apply(machine, (put(b"%04d" % number, b"") for number in range(4000)))
    open_bytes = machine.backend.open_bytes
    machine.backend.commit()
    assert open_bytes == pytest.approx(machine.backend.in_use_bytes - before_bytes, rel=0.1)


def test_a_checkpoint_frees_the_pages_that_it_has_replaced(machine: Machine) -> None:
    backend = machine.backend
    fill(machine, (put(key, b"") for key in KEYS))
    index_bytes = backend.tables.current.size_bytes(backend.read())
    apply(machine, (put(key, b"") for key in KEYS[::20]))
    backend.make_durable()
    assert backend.replaced_bytes >= index_bytes
    apply(machine, (put(key, b"") for key in KEYS[::20]))
    assert commit(machine)[0] < index_bytes / 4


def test_a_checkpoint_of_a_hot_key_costs_nothing(machine: Machine) -> None:
    fill(machine, (put(key, b"") for key in KEYS))
    apply(machine, (put(key, b"") for key in KEYS[::20]))
    machine.backend.make_durable()
    apply(machine, (put(KEYS[0], b"") for _ in KEYS))
    machine.backend.make_durable()
    assert machine.backend.replaced_bytes == 0
