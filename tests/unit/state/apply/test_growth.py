"""The space that entries are said to need: never less than they take, and not much more than they can touch."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from random import Random

import pytest

from raftkv.pb import auth_pb2, rpc_pb2
from raftkv.state.apply.applier import Policy
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.growth import batch_growth
from raftkv.state.mvcc.blocks import Blocks
from raftkv.state.mvcc.compaction import PAGES_PER_EVENT
from raftkv.steps import run_to_end
from raftkv.storage.backend.space.reservation import SpaceTracker
from tests.unit.state.apply.support import Machine, Request, compact, delete, grant, put, raw, revoke, set_quota, txn

MIB = 1 << 20
POLICY = Policy(max_work=500)
"""Most large entries are long, and so have a commit in their middle."""


@pytest.fixture(autouse=True)
def _watched(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    """No commit may take more than was reserved for it."""
    note_end = SpaceTracker.note_end

    def checked(tracker: SpaceTracker, size_bytes: int) -> None:
        if tracker._size_bytes and tracker._open_pages:
            assert size_bytes - tracker._size_bytes <= tracker._growth(0, 0)
        note_end(tracker, size_bytes)

    monkeypatch.setattr(SpaceTracker, "note_end", checked)
    machine.store.blocks = Blocks(machine.backend.tables)  # as large as in a member


def apply(machine: Machine, *requests: Request) -> int:
    """Applies one entry on a disk that grants what the check asks for, and not one block more. Returns those bytes."""
    backend, entries = machine.backend, [machine.entry(*requests)]
    reservation = backend._space._reservation
    limit_bytes, reservation._step_bytes, reservation.reserved_bytes = reservation._limit_bytes, 0, backend.size_bytes
    machine.check_space(entries)
    asked_bytes = reservation.reserved_bytes - backend.size_bytes
    reservation._limit_bytes = reservation.reserved_bytes
    backend.reserve_batch(*batch_growth(entries))
    if (long_entry := machine.applier.apply(entries, POLICY).long_entry) is not None:
        run_to_end(long_entry)
    reservation._limit_bytes = limit_bytes
    return asked_bytes


def fill(machine: Machine, requests: Iterable[Request]) -> None:
    """Leaves full pages, which the first new record splits, and no free ones, so that each new page grows the file."""
    requests = list(requests)
    for at in range(0, len(requests), 400):
        machine.backend.reserve_batch(*batch_growth([machine.entry(*requests[at : at + 400])]))
        machine.apply(*requests[at : at + 400])
    job = machine.backend.begin_defragment()
    run_to_end(job.steps())
    job.sync()
    machine.backend.finish_defragment(job)
    machine.applier.load()


def keys(prefix: bytes, count: int, key_bytes: int = 0) -> list[bytes]:
    return [(b"%s%06d" % (prefix, number)).ljust(key_bytes, b"k") for number in range(count)]


def in_txn(*ops: dict[str, dict[str, bytes]]) -> Request:
    return txn(rpc_pb2.TxnRequest(success=ops))


# --- not much more ----------------------------------------------------------------------------------------------------

DELETIONS = {
    "range": delete(b"jobs/", b"jobs0"),
    "transaction": in_txn({"request_delete_range": {"key": b"jobs/", "range_end": b"jobs0"}}),
    "lease": revoke(1),
}


@pytest.mark.parametrize("deletion", DELETIONS)
def test_deleting_small_keys_needs_no_copy_of_large_values(machine: Machine, deletion: str) -> None:
    files = (put(key, Random(0).randbytes(MIB)) for key in keys(b"files/", 16))
    fill(machine, [grant(1), *files, *(put(key, lease=1) for key in keys(b"jobs/", 2000))])
    assert apply(machine, DELETIONS[deletion]) < 2 * MIB
    assert machine.store.live_keys == 16
    machine.backend.commit()


@pytest.mark.slow
@pytest.mark.parametrize("deletion", DELETIONS)
def test_deleting_adjacent_keys_needs_no_copy_of_the_index(machine: Machine, deletion: str) -> None:
    others = [put(key) for key in keys(b"a/", 6000, 300) + keys(b"z/", 6000, 300)]
    fill(machine, [grant(1), *others, *others, *(put(key, lease=1) for key in keys(b"jobs/", 2000))])
    assert apply(machine, DELETIONS[deletion]) < machine.backend._space.index_bytes / 3
    assert machine.store.live_keys == len(others)
    machine.backend.commit()


def test_many_small_puts_need_no_copy_of_large_values(machine: Machine) -> None:
    fill(machine, (put(key, Random(0).randbytes(MIB)) for key in keys(b"files/", 16)))
    requests = (in_txn(*({"request_put": {"key": key}} for key in keys(b"%d/" % each, 100))) for each in range(20))
    assert apply(machine, *requests) < 4 * MIB
    machine.backend.commit()


# --- never less -------------------------------------------------------------------------------------------------------


SHAPES: dict[str, Callable[[], Iterable[Request]]] = {
    "keys that are about to get a tree each": lambda: [put(key) for key in keys(b"k", 150)] * 166,
    "keys with a tree each": lambda: [put(key) for key in keys(b"k", 150)] * 180,
    "long keys": lambda: [put(key, lease=1) for key in keys(b"k", 600, 3000)] * 2,
    "long keys with one prefix": lambda: [put(b"k" * 470 + key, lease=1) for key in keys(b"", 2000, 20)] * 2,
    "short and long keys in turn": lambda: (put(key + end) for key in keys(b"k", 3000) for end in (b"", b"x" * 450)),
}


@pytest.mark.slow
@pytest.mark.parametrize("shape", SHAPES)
def test_a_delete_fits_however_the_keys_are_stored(machine: Machine, shape: str) -> None:
    fill(machine, [grant(1), *(put(key, Random(0).randbytes(MIB)) for key in keys(b"files/", 16)), *SHAPES[shape]()])
    apply(machine, delete(b"k" * 470 + b"000100" if "prefix" in shape else b"k", b"l"))
    assert machine.store.live_keys <= 116
    machine.backend.commit()


@pytest.mark.slow
@pytest.mark.parametrize(("count", "key_bytes"), [(8, 480), (18, 200), (130, 0)])
def test_a_tree_that_keeps_losing_its_root_fits(machine: Machine, count: int, key_bytes: int) -> None:
    """LMDB does not reuse those pages before the commit."""
    fill(machine, (put(key, Random(0).randbytes(MIB)) for key in keys(b"files/", 16)))
    for _ in range(300):
        apply(machine, grant(1), *(put(key, lease=1) for key in keys(b"", count, key_bytes)), revoke(1))
    assert machine.store.live_keys == 16
    machine.backend.commit()


def test_deleting_a_role_of_many_users_fits(machine: Machine) -> None:
    role, users = "r" * 3000, [f"user{number}" for number in range(200)]
    no_password = auth_pb2.UserAddOptions(no_password=True)
    apply(machine, (Kind.ROLE_ADD, raw(rpc_pb2.AuthRoleAddRequest(name=role))))
    for user in users:
        apply(
            machine,
            (Kind.USER_ADD, raw(rpc_pb2.AuthUserAddRequest(name=user + "u" * 3000, options=no_password))),
            (Kind.USER_GRANT_ROLE, raw(rpc_pb2.AuthUserGrantRoleRequest(user=user + "u" * 3000, role=role))),
        )
    fill(machine, ())
    apply(machine, (Kind.ROLE_DELETE, raw(rpc_pb2.AuthRoleDeleteRequest(role=role))))
    assert not machine.auth.user(users[-1] + "u" * 3000).roles
    machine.backend.commit()


def generated(random: Random, names: Sequence[bytes]) -> list[Request]:
    """The requests of one entry."""

    def interval() -> dict[str, bytes]:
        first = random.randrange(len(names))
        return {"key": names[first], "range_end": names[min(first + random.choice((1, 50, 2000)), len(names) - 1)]}

    def some() -> Sequence[bytes]:
        count, first = random.choice((3, 100, 1200)), random.randrange(len(names))
        return random.choice((random.sample(names, count), names[first : first + count], names[first::-1][:count]))

    lease = random.randrange(3)
    kinds: list[Callable[[], Iterable[Request]]] = [
        lambda: (put(key, lease=lease) for key in some()),
        lambda: (put(key + random.randbytes(1), lease=lease) for key in some()),
        lambda: [in_txn(*({"request_put": {"key": key}} for key in some()))],
        lambda: (delete(key) for key in some()),
        lambda: (delete(**interval()) for _ in range(random.choice((1, 20)))),
        lambda: [in_txn(*({"request_delete_range": interval()} for _ in range(3)))],
        lambda: [revoke(lease), grant(lease)],
        lambda: [set_quota(random.choice(names)[:5], max_keys=1 << 30)],
    ]
    return [each for kind in random.choices(kinds, k=random.choice((1, 3))) for each in kind()]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_generated_entries_fit(machine: Machine, seed: int) -> None:
    """Large values make the store much larger than its index, so that its size limits nothing."""
    random, backend = Random(seed), machine.backend
    names = keys(b"k", 4000, (0, 200, 60, 480, 700, 120)[seed % 6])
    files = (put(key, Random(0).randbytes(MIB)) for key in keys(b"files/", 24))
    fill(machine, [grant(1), grant(2), *files, *(put(key, lease=random.randrange(3)) for key in names * (seed % 3))])
    for _ in range(20):
        apply(machine, *generated(random, names))
        if random.random() < 0.1:
            apply(machine, compact(machine.store.current_revision))
        if machine.store.compaction.pending:
            backend.reserve_batch(0, PAGES_PER_EVENT * 1000, deletes_events=True)
            machine.store.compaction.remove_batch(backend.begin_write(), 1000)
        if random.random() < 0.3:
            backend.commit()
    assert machine.content()
