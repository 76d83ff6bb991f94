"""Quotas by prefix: usage and rejections match a plain dict, across restarts, snapshots and long entries."""

from __future__ import annotations

import random
from collections.abc import Iterable

import pytest

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.raft.types import Entry
from raftkv.state.apply import prefix_quotas
from raftkv.state.apply.applier import Policy
from raftkv.state.apply.batch import (
    COMPRESSED_VALUES,
    ENFORCED_QUOTAS,
    LOCAL_RESPONSES,
    QUOTA_MARGINS,
    Kind,
    encode_batch,
)
from raftkv.state.apply.errors import QuotaExceeded, QuotaNotFound, QuotasUnsupported, TooManyQuotas
from raftkv.state.apply.results import Response
from raftkv.state.apply.store_hash import hash_store
from raftkv.state.lease.errors import LeaseNotFound
from raftkv.state.mvcc.errors import KeyNotFoundError
from raftkv.state.mvcc.prefix_quotas import MAX_PREFIX_BYTES, MAX_QUOTAS
from raftkv.steps import run_to_end
from raftkv.storage.backend.errors import SchemaError
from raftkv.storage.backend.schema import Meta
from raftkv.version import PROTOCOL_VERSION, QUOTAS_VERSION
from tests.unit.state.apply.support import (
    MEMBER_ID,
    TERM,
    Machine,
    Request,
    delete,
    grant,
    put,
    raw,
    remove_quota,
    revoke,
    set_quota,
    txn,
)

PREFIXES = (b"a", b"a/", b"a/b/", b"a/c", b"b/", b"\xff")
KEYS = (b"a", b"a/1", b"a/b/1", b"a/b/2", b"a/c", b"a0", b"b", b"b/1", b"b/" + b"l" * 600, b"c", b"\xff\xff")
LEASES = (1, 2)

Operation = rpc_pb2.PutRequest | rpc_pb2.DeleteRangeRequest
Usage = dict[bytes, tuple[int, int]]
"""Prefix -> (bytes, keys)."""


def version(number: str) -> Request:
    return Kind.CLUSTER_VERSION, number.encode()


def txn_of(*operations: Operation) -> Request:
    ops = [
        rpc_pb2.RequestOp(request_put=each)
        if isinstance(each, rpc_pb2.PutRequest)
        else rpc_pb2.RequestOp(request_delete_range=each)
        for each in operations
    ]
    return txn(rpc_pb2.TxnRequest(success=ops))


def next_entry(machine: Machine, requests: Iterable[Request], batch_format: int = ENFORCED_QUOTAS) -> Entry:
    return Entry(TERM, machine.applier.index + 1, data=encode_batch(MEMBER_ID, 1, list(requests), batch_format))


def apply(
    machine: Machine, *requests: Request, batch_format: int = ENFORCED_QUOTAS, max_work: int | None = None
) -> list[type]:
    """Returns the classes of the results."""
    progress = machine.applier.apply([next_entry(machine, requests, batch_format)], Policy(max_work))
    applied = progress.applied[0] if progress.long_entry is None else run_to_end(progress.long_entry).applied
    return [type(each) for each in applied.results]


def usage(machine: Machine) -> Usage:
    return {each.prefix: (each.used_bytes, each.used_keys) for each in machine.store.all_quotas}


def restart(machine: Machine) -> None:
    machine.backend.commit()
    machine.die()


@pytest.fixture(autouse=True)
def _upgraded(machine: Machine) -> None:
    apply(machine, version(QUOTAS_VERSION))


class Model:
    """Applies a write to a copy, and counts again."""

    def __init__(self) -> None:
        self.keys: dict[bytes, tuple[bytes, int]] = {}
        """Key -> (value, lease)."""
        self.limits: Usage = {}
        self.leases: set[int] = set()

    def usage(self, keys: dict[bytes, tuple[bytes, int]]) -> Usage:
        sizes = {
            prefix: [len(key) + len(value) for key, (value, _) in keys.items() if key.startswith(prefix)]
            for prefix in self.limits
        }
        return {prefix: (sum(each), len(each)) for prefix, each in sizes.items()}

    def write(self, operations: list[Operation]) -> type:
        keys = dict(self.keys)
        for each in operations:
            if isinstance(each, rpc_pb2.DeleteRangeRequest):
                end = {b"": each.key + b"\0", b"\0": b"\xff" * 3}.get(each.range_end, each.range_end)
                keys = {key: held for key, held in keys.items() if not each.key <= key < end}
            elif each.lease and each.lease not in self.leases:
                return LeaseNotFound
            elif each.ignore_value and each.key not in keys:
                return KeyNotFoundError
            else:
                keys[each.key] = keys[each.key][0] if each.ignore_value else each.value, each.lease
        before, after = self.usage(self.keys), self.usage(keys)
        for prefix, limits in self.limits.items():
            if any(
                limit and new > max(old, limit)
                for old, new, limit in zip(before[prefix], after[prefix], limits, strict=True)
            ):
                return QuotaExceeded
        self.keys = keys
        return Response

    def draw(self, rng: random.Random) -> tuple[Request, type]:
        """A random request, which is applied here, and the class of its result."""
        roll, prefix, lease = rng.random(), rng.choice(PREFIXES), rng.choice(LEASES)
        if roll < 0.1:
            self.limits[prefix] = rng.choice(((0, 1), (0, 3), (40, 0), (700, 4), (9000, 0)))
            return set_quota(prefix, *self.limits[prefix]), Response
        if roll < 0.15:
            return remove_quota(prefix), Response if self.limits.pop(prefix, None) else QuotaNotFound
        if roll < 0.25:
            self.leases ^= {lease}
            if lease in self.leases:
                return grant(lease), Response
            self.keys = {key: held for key, held in self.keys.items() if held[1] != lease}
            return rng.choice(
                (revoke(lease), (Kind.LEASE_EXPIRE, raw(peer_pb2.LeaseExpiry(ID=lease, term=TERM))))
            ), Response
        if roll < 0.6:
            one = draw_operation(rng, may_keep_value=True)
            return (Kind.PUT if isinstance(one, rpc_pb2.PutRequest) else Kind.DELETE_RANGE, raw(one)), self.write([one])
        # Overlaps that validation rejects are included. Only a value that was just deleted cannot be kept.
        operations = [draw_operation(rng, may_keep_value=not at) for at in range(rng.randint(1, 5))]
        return txn_of(*operations), self.write(operations)


def draw_operation(rng: random.Random, *, may_keep_value: bool) -> Operation:
    key, lease = rng.choice(KEYS), rng.choice((0, 0, 0, *LEASES))
    if rng.random() < 0.2:
        return rpc_pb2.DeleteRangeRequest(key=key, range_end=rng.choice((b"", b"", b"\0", *rng.sample(KEYS, 3))))
    if may_keep_value and rng.random() < 0.15:
        return rpc_pb2.PutRequest(key=key, lease=lease, ignore_value=True)
    return rpc_pb2.PutRequest(key=key, lease=lease, value=b"v" * rng.choice((0, 5, 30, 4000)))  # the last is compressed


@pytest.mark.parametrize("seed", range(6))
def test_usage_and_rejections_match_a_dict(machine: Machine, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    monkeypatch.setattr(prefix_quotas, "STEP_WORK", 2)
    rng, model = random.Random(seed), Model()
    seen: set[type] = set()
    for step in range(250):
        requests, expected = zip(*(model.draw(rng) for _ in range(rng.randint(1, 4))), strict=True)
        assert apply(machine, *requests, max_work=rng.choice((None, 0, 4, 12))) == list(expected)
        seen.update(expected)
        if step % 50 == 25:
            restart(machine)
        assert usage(machine) == model.usage(model.keys)
        assert {kv.key: (kv.value, kv.lease) for kv in machine.read(b"\0", b"\0").kvs} == model.keys
    assert {Response, QuotaExceeded, KeyNotFoundError} <= seen


def test_a_snapshot_brings_its_quotas(machine: Machine) -> None:
    other = Machine()
    try:
        apply(other, version(QUOTAS_VERSION), set_quota(b"a/", max_keys=1), put(b"a/1"))
        apply(machine, set_quota(b"b/", max_keys=1))
        machine.install_snapshot_of(other)
    finally:
        other.close()
    assert usage(machine) == {b"a/": (4, 1)}
    assert apply(machine, put(b"a/2")) == [QuotaExceeded]


@pytest.mark.parametrize(
    ("request_", "after"),
    [
        (set_quota(b"a", max_keys=1), {b"a": (2_000_100, 20), b"a/": (2_000_100, 20)}),
        (delete(b"a/", b"a0"), {b"a/": (0, 0)}),
        (revoke(1), {b"a/": (0, 0)}),
    ],
)
def test_large_values_are_counted_in_steps_and_unseen(machine: Machine, request_: Request, after: Usage) -> None:
    puts = [put(b"a/%03d" % number, bytes(100_000), lease=1) for number in range(20)]
    apply(machine, grant(1), set_quota(b"a/", max_keys=100), *puts)
    before = usage(machine)
    long_entry = machine.applier.apply([next_entry(machine, [request_])], Policy(max_work=500)).long_entry
    assert long_entry is not None, "20 keys are within the budget, but their values are not"
    steps = 0
    for _ in long_entry:
        steps += 1
        assert usage(machine) == before
    assert steps >= 1
    assert usage(machine) == after


def test_a_crash_in_a_long_entry_leaves_the_usage_of_the_checkpoint(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(prefix_quotas, "STEP_WORK", 1)
    apply(machine, set_quota(b"a/", max_keys=9), put(b"a/1"), put(b"a/2"))
    restart(machine)
    requests = (put(b"a/3"), delete(b"a/1", b"a/3"))
    long_entry = machine.applier.apply([next_entry(machine, requests)], Policy(max_work=3)).long_entry
    assert long_entry is not None
    next(long_entry)
    machine.crash()
    assert usage(machine) == {b"a/": (8, 2)}
    apply(machine, *requests)
    assert usage(machine) == {b"a/": (4, 1)}


def test_the_number_of_quotas_is_limited(machine: Machine) -> None:
    prefixes = [b"%03d" % number + bytes(MAX_PREFIX_BYTES - 3) for number in range(MAX_QUOTAS)]
    assert set(apply(machine, *(set_quota(each, max_keys=1) for each in prefixes))) == {Response}
    restart(machine)
    assert apply(machine, set_quota(b"x", max_keys=1), set_quota(prefixes[0], max_keys=2)) == [TooManyQuotas, Response]
    assert list(usage(machine)) == prefixes


def test_removing_the_last_quota_leaves_no_trace(machine: Machine) -> None:
    apply(machine, set_quota(b"a/", max_keys=1))
    restart(machine)
    apply(machine, remove_quota(b"a/"))
    assert machine.store.quotas is None
    assert not [key for key, _ in machine.content()["meta"] if key.startswith(b"quota")]


@pytest.mark.parametrize("record", [Meta.QUOTA_LIMITS, Meta.QUOTA_USAGE])
def test_a_truncated_record_is_reported(machine: Machine, record: bytes) -> None:
    apply(machine, set_quota(b"a/", max_keys=1))
    machine.backend.commit()
    machine.backend.tables.meta.put(machine.backend.begin_write(), record, machine.stored(record)[:-1])
    with pytest.raises(SchemaError, match="the quotas"):
        machine.applier.load()


# --- the margins of a byte quota --------------------------------------------------------------------------------------

LIMIT = 100_000


def grow(machine: Machine, added_bytes: int, batch_format: int = QUOTA_MARGINS) -> bool:
    """Updates the only key, as Kubernetes does."""
    size_bytes = usage(machine)[b"a/"][0] - len(b"a/1") + added_bytes
    update = txn_of(rpc_pb2.PutRequest(key=b"a/1", value=bytes(size_bytes)))
    return apply(machine, update, batch_format=batch_format) == [Response]


def test_an_object_can_be_deleted_above_the_byte_quota(machine: Machine) -> None:
    apply(machine, put(b"a/1", bytes(LIMIT + 5000)), set_quota(b"a/", max_bytes=LIMIT))
    deletion_timestamp, status, finalizer_removed = 40, 3000, -20
    assert all(grow(machine, each) for each in (deletion_timestamp, status, finalizer_removed))
    assert not grow(machine, 17 << 10)
    assert apply(machine, put(b"a/2"), delete(b"a/1"), batch_format=QUOTA_MARGINS) == [QuotaExceeded, Response]


@pytest.mark.slow
def test_the_margins_are_bounded_and_the_last_is_for_marks(machine: Machine) -> None:
    apply(machine, put(b"a/1"), set_quota(b"a/", max_bytes=LIMIT))
    for added_bytes, ceiling in ((20_000, LIMIT), (16_000, 2 * LIMIT), (256, 4 * LIMIT)):
        for _ in range(ceiling // added_bytes + 1):
            if not grow(machine, added_bytes):
                break
        assert ceiling - added_bytes < usage(machine)[b"a/"][0] <= ceiling


@pytest.mark.parametrize("batch_format", [ENFORCED_QUOTAS, COMPRESSED_VALUES])
def test_entries_of_earlier_formats_have_no_margin(machine: Machine, batch_format: int) -> None:
    apply(machine, version(PROTOCOL_VERSION), put(b"a/1", bytes(LIMIT)), set_quota(b"a/", max_bytes=LIMIT))
    assert not grow(machine, 1, batch_format)


def test_margins_do_not_turn_compression_on() -> None:
    request = put(b"a/1", bytes(10_000))
    assert len(encode_batch(MEMBER_ID, 1, [request], QUOTA_MARGINS, compress=False)) > 10_000
    assert len(encode_batch(MEMBER_ID, 1, [request], QUOTA_MARGINS)) < 1000


# --- older releases ---------------------------------------------------------------------------------------------------


def test_quotas_need_the_cluster_version_and_end_with_it(machine: Machine) -> None:
    apply(machine, set_quota(b"a/", max_keys=1), version("3.7.1"))
    assert apply(machine, set_quota(b"b/", max_keys=1)) == [QuotasUnsupported]
    apply(machine, version(QUOTAS_VERSION))
    restart(machine)
    assert usage(machine) == {}


def test_quotas_that_an_older_release_left_behind_do_not_return(machine: Machine) -> None:
    apply(machine, set_quota(b"a/", max_keys=1))
    machine.backend.tables.meta.put(machine.backend.begin_write(), Meta.CLUSTER_VERSION, b"3.7.0")
    restart(machine)
    assert usage(machine) == {}
    apply(machine, version(QUOTAS_VERSION))
    restart(machine)
    assert usage(machine) == {}


def test_entries_that_an_older_release_reads_are_counted_but_not_rejected(machine: Machine) -> None:
    apply(machine, set_quota(b"a/", max_keys=1))
    assert apply(machine, put(b"a/1"), put(b"a/2"), batch_format=LOCAL_RESPONSES) == [Response, Response]
    assert usage(machine) == {b"a/": (8, 2)}


def test_usage_is_recounted_after_an_older_release_has_written(machine: Machine) -> None:
    apply(machine, set_quota(b"a/", max_keys=5), put(b"a/1"))
    restart(machine)
    machine.store.quotas = None
    apply(machine, put(b"a/2", b"long"), put(b"b"), delete(b"a/1"))
    restart(machine)
    assert usage(machine) == {b"a/": (7, 1)}


def test_the_hash_of_a_store_covers_its_quotas(machine: Machine) -> None:
    machine.apply(version(QUOTAS_VERSION))
    hashes = []
    for max_keys in (1, 2, 1):
        machine.apply(set_quota(b"a", max_keys=max_keys))
        machine.backend.commit()
        hashes.append(run_to_end(hash_store(machine.backend.read(), machine.backend.tables)))
    assert hashes[0] == hashes[2] != hashes[1]
