"""Alarms and the quota (contract section 6.7)."""

from collections.abc import Callable, Iterator
from random import randbytes
from typing import Any

import grpc
import pytest

from raftkv.pb import rpc_pb2
from raftkv.pb.election_pb2 import LeaderKey
from tests.contract.claims import Locks
from tests.contract.support import (
    CORRUPT,
    NO_SPACE,
    Client,
    Connected,
    StartServer,
    delete_op,
    prefix_end,
    put_op,
    range_op,
    rejected,
    txn_op,
)
from tests.support.patience import PATIENCE_S
from tests.support.processes import Program
from tests.support.waiting import wait_until

pytestmark = pytest.mark.all_rpc_servers

_GET, _ACTIVATE, _DEACTIVATE = (
    rpc_pb2.AlarmRequest.GET,
    rpc_pb2.AlarmRequest.ACTIVATE,
    rpc_pb2.AlarmRequest.DEACTIVATE,
)
_NONE, _NOSPACE_ALARM, _CORRUPT_ALARM = rpc_pb2.NONE, rpc_pb2.NOSPACE, rpc_pb2.CORRUPT


def _listed(response: rpc_pb2.AlarmResponse) -> list[tuple[int, int]]:
    return sorted((each.memberID, each.alarm) for each in response.alarms)


@pytest.fixture
def alarmed(client: Client) -> Iterator[Callable[[int], int]]:
    """`alarmed(type)` raises an alarm of the shared member and returns the member's id; disarmed afterwards."""
    member_id = client.status().header.member_id

    def activate(alarm: int) -> int:
        client.alarm(_ACTIVATE, member_id, alarm)
        return member_id

    yield activate
    for member, alarm in client.alarms():
        client.alarm(_DEACTIVATE, member, alarm)


def test_alarms_are_activated_listed_and_deactivated(client: Client, alarmed: Callable[[int], int]) -> None:
    """AL-01 to AL-04, KV-09."""
    assert client.alarms() == []
    revision = client.revision()
    own = alarmed(_NOSPACE_ALARM)
    assert _listed(client.alarm(_ACTIVATE, own, _NOSPACE_ALARM)) == [(own, _NOSPACE_ALARM)]
    assert _listed(client.alarm(_ACTIVATE, 7, _NONE)) == []
    assert _listed(client.alarm(_ACTIVATE, 7, _CORRUPT_ALARM)) == [(7, _CORRUPT_ALARM)]
    both = sorted([(own, _NOSPACE_ALARM), (7, _CORRUPT_ALARM)])
    assert _listed(client.alarm(_GET)) == both
    assert _listed(client.alarm(_GET, 99)) == both
    assert _listed(client.alarm(_GET, 0, _CORRUPT_ALARM)) == [(7, _CORRUPT_ALARM)]
    for member_id, alarm in ((0, _NONE), (0, _NOSPACE_ALARM), (own, _CORRUPT_ALARM), (own, _NONE)):
        assert _listed(client.alarm(_DEACTIVATE, member_id, alarm)) == []
    assert _listed(client.alarm(_GET)) == both
    assert _listed(client.alarm(_DEACTIVATE, own, _NOSPACE_ALARM)) == [(own, _NOSPACE_ALARM)]
    assert _listed(client.alarm(_DEACTIVATE, 7, _CORRUPT_ALARM)) == [(7, _CORRUPT_ALARM)]
    assert _listed(client.alarm(_GET)) == []
    assert client.revision() == revision


def test_status_lists_alarms(client: Client, alarmed: Callable[[int], int]) -> None:
    """MT-05."""
    own = alarmed(_NOSPACE_ALARM)
    assert list(client.status().errors) == [f"memberID:{own} alarm:NOSPACE"]
    client.alarm(_ACTIVATE, 0, _CORRUPT_ALARM)
    assert sorted(client.status().errors) == ["alarm:CORRUPT", f"memberID:{own} alarm:NOSPACE"]


@pytest.mark.parametrize("member_id", [None, 4711], ids=["own alarm", "AL-06: of another member"])
def test_nospace_rejects_writes_that_add_data(
    client: Client, prefix: bytes, alarmed: Callable[[int], int], member_id: int | None
) -> None:
    """AL-25, AL-21: no revision is used up."""
    lease = client.grant(60).ID
    client.put(prefix + b"old", b"1", lease=lease)
    if member_id is None:
        alarmed(_NOSPACE_ALARM)
    else:
        client.alarm(_ACTIVATE, member_id, _NOSPACE_ALARM)
    before = client.revision()
    put = put_op(prefix)
    calls: list[Callable[[], Any]] = [
        lambda: client.put(prefix),
        lambda: client.put(prefix + b"old", b"", ignore_value=True),
        lambda: client.txn(success=[put]),
        lambda: client.txn(failure=[put]),
        lambda: client.grant(60),
        lambda: client.grant(9_000_000_001),  # before L-03
    ]
    for call in calls:
        with rejected(NO_SPACE):
            call()
    assert client.revision() == before
    client.alarm(_DEACTIVATE, member_id or client.status().header.member_id, _NOSPACE_ALARM)
    assert client.put(prefix).header.revision == before + 1
    client.revoke(lease)


@pytest.mark.beyond_etcd("AL-21: 3.5.1 does not count the puts of nested transactions")
def test_no_space_rejects_nested_puts(client: Client, prefix: bytes, alarmed: Callable[[int], int]) -> None:
    """AL-21, AL-25: wherever they are, and whether or not their branch is taken."""
    alarmed(_NOSPACE_ALARM)
    nested = txn_op([], [], [txn_op([], [put_op(prefix)])])
    for branches in ({"success": [delete_op(prefix + b"x"), nested]}, {"failure": [nested]}):
        with rejected(NO_SPACE):
            client.txn(**branches)


@pytest.mark.beyond_etcd("3.5.1 returns UNKNOWN")
def test_nospace_rejects_locks_and_proclamations(client: Client, prefix: bytes, alarmed: Callable[[int], int]) -> None:
    """AL-25, EL-04: a claim is a put like any other, and a call without a lease needs a grant."""
    locks = Locks(client, prefix)
    lease = locks.lease()
    alarmed(_NOSPACE_ALARM)
    for call in (locks.lock, lambda: locks.lock(lease), lambda: locks.proclaim(LeaderKey(key=prefix), b"v")):
        with rejected(NO_SPACE):
            call()


def test_nospace_allows_reads_deletes_and_maintenance(
    client: Client, prefix: bytes, alarmed: Callable[[int], int]
) -> None:
    """AL-26, DEL-05, CMP-11, L-17, RNG-22."""
    lease = client.grant(60).ID
    for tail in (b"a", b"b", b"c"):
        client.put(prefix + tail)
    client.put(prefix + b"d", lease=lease)
    alarmed(_NOSPACE_ALARM)
    with client.watch() as watch, client.keep_alive() as keep_alive:
        watch.create(prefix, prefix_end(prefix))
        assert client.range(prefix, prefix_end(prefix)).count == 4
        assert client.delete(prefix + b"a").deleted == 1
        response = client.txn(success=[delete_op(prefix + b"b"), txn_op([], [range_op(prefix + b"c")])])
        assert response.responses[1].response_txn.responses[0].response_range.count == 1
        keep_alive.send(rpc_pb2.LeaseKeepAliveRequest(ID=lease))
        assert keep_alive.next().TTL == 60
        revision = client.revoke(lease).header.revision
        client.compact(revision, physical=True)
        assert client.members().members
        assert client.hash_kv().hash
        assert [event.kv.key for event in watch.events(3)] == [prefix + b"a", prefix + b"b", prefix + b"d"]
    assert [kv.key for kv in client.range(prefix, prefix_end(prefix)).kvs] == [prefix + b"c"]


def test_corrupt_alarm_rejects_writes_but_allows_reads(
    client: Client, prefix: bytes, alarmed: Callable[[int], int]
) -> None:
    """AL-10, L-17, CMP-11."""
    lease = client.grant(60).ID
    client.put(prefix, lease=lease)
    before = client.revision()
    own = alarmed(_CORRUPT_ALARM)
    calls: list[Callable[[], Any]] = [
        lambda: client.put(prefix),
        lambda: client.delete(prefix),
        lambda: client.txn(success=[put_op(prefix)]),
        lambda: client.txn(success=[delete_op(prefix)]),
        lambda: client.compact(before),
        lambda: client.grant(60),
        lambda: client.revoke(lease),
    ]
    for call in calls:
        with rejected(CORRUPT):
            call()
    assert client.range(prefix).count == 1
    assert client.txn(success=[range_op(prefix)]).responses[0].response_range.count == 1
    assert client.time_to_live(lease, keys=True).keys == [prefix]
    assert client.members().members
    with client.watch() as stream:
        stream.create(prefix, start_revision=before)
        assert len(stream.events(1)) == 1
    assert list(client.status().errors) == [f"memberID:{own} alarm:CORRUPT"]
    client.alarm(_DEACTIVATE, own, _CORRUPT_ALARM)
    assert client.revoke(lease).header.revision == before + 1


def test_alarms_survive_a_restart(start_server: StartServer, connected: Connected) -> None:
    """AL-05."""
    server = start_server()
    connected(server).alarm(_ACTIVATE, 7, _NOSPACE_ALARM)
    server.kill9()
    server.start()
    client = connected(server)
    assert client.alarms() == [(7, _NOSPACE_ALARM)]
    with rejected(NO_SPACE):
        client.put(b"k")
    client.alarm(_DEACTIVATE, 7, _NOSPACE_ALARM)
    client.put(b"k")


# --- the quota ----------------------------------------------------------------------------------------------


def _fill(client: Client) -> list[bytes]:
    """Put until the quota is reached. Returns the keys that were acknowledged."""
    value = randbytes(256 << 10)  # zeros would be compressed
    keys: list[bytes] = []
    while True:
        key = b"fill/%04d" % len(keys)
        try:
            client.put(key, value)
        except grpc.RpcError as rejection:
            error: Any = rejection
            assert (error.code(), error.details()) == NO_SPACE
            return keys
        keys.append(key)
        assert len(keys) < 1000, "the quota was never reached"


@pytest.fixture
def until_disarmed(subject_program: Program) -> list[str]:
    """The flag with which an alarm stays until it is disarmed, as it always does with etcd."""
    return [] if subject_program.kind == "etcd" else ["--auto-disarm=false"]


def test_quota_raises_nospace_until_disarmed(
    start_server: StartServer, connected: Connected, until_disarmed: list[str]
) -> None:
    """AL-20 to AL-28, PUT-09."""
    quota = 8 << 20
    client = connected(start_server(f"--quota-backend-bytes={quota}", *until_disarmed))
    own = client.status().header.member_id
    keys = _fill(client)
    wait_until("the alarm is raised", client.alarms)
    assert client.alarms() == [(own, _NOSPACE_ALARM)]
    assert quota // 2 < client.status().dbSize < 2 * quota
    revision = client.revision()
    assert client.range(b"fill/", b"fill0", count_only=True).count == len(keys)
    assert len(client.only(keys[-1]).value) == 256 << 10
    # Disarmed while the store is still over the quota, the alarm is raised again (AL-28).
    client.alarm(_DEACTIVATE, own, _NOSPACE_ALARM)
    with rejected(NO_SPACE):
        client.put(b"large", bytes(1 << 20))
    wait_until("the alarm is raised again", client.alarms)

    # A write that exceeds the quota is rejected before any other check (AL-23); a smaller one by the alarm (AL-25).
    large = bytes(1 << 20)
    for call in (
        lambda: client.put(b"", large),
        lambda: client.txn(success=[put_op(b"", large), put_op(b"")]),
        lambda: client.put(b"small"),
        lambda: client.txn(success=[put_op(b"small")]),
        lambda: client.grant(60),
    ):
        with rejected(NO_SPACE):
            call()
    assert client.revision() == revision
    assert client.delete(b"fill/", b"fill0").deleted == len(keys)
    assert client.compact(revision + 1, physical=True).header.revision == revision + 1
    client.calls.Maintenance.Defragment(rpc_pb2.DefragmentRequest(), timeout=PATIENCE_S)
    assert client.status().dbSize < quota // 2
    # Freeing space does not clear the alarm (AL-27).
    with rejected(NO_SPACE):
        client.put(b"small")
    assert client.alarms() == [(own, _NOSPACE_ALARM)]
    client.alarm(_DEACTIVATE, own, _NOSPACE_ALARM)
    assert client.put(b"small").header.revision == revision + 2


@pytest.mark.beyond_etcd("a store that was full needs a defragmentation and a disarm")
def test_emptied_store_accepts_writes_again(start_server: StartServer, connected: Connected) -> None:
    """AL-22, AL-27: free pages do not count, and the alarm clears itself."""
    quota = 8 << 20
    client = connected(start_server(f"--quota-backend-bytes={quota}"))
    keys = _fill(client)
    client.delete(b"fill/", b"fill0")
    client.compact(client.revision(), physical=True)
    wait_until("the alarm is cleared", lambda: not client.alarms())
    status = client.status()
    assert status.dbSizeInUse < quota // 2 < status.dbSize
    assert status.dbSizeQuota == quota
    assert len(_fill(client)) > len(keys) // 2


@pytest.mark.parametrize("alarm", [rpc_pb2.NOSPACE, rpc_pb2.CORRUPT], ids=["NOSPACE", "CORRUPT"])
def test_lease_grant_is_replicated_and_obeys_alarms(client: Client, alarm: int) -> None:
    """L-06, L-07, AL-10, AL-25: and it creates no revision."""
    own, before = client.status().header.member_id, client.status()
    lease = client.grant(60)
    assert client.status().raftAppliedIndex > before.raftAppliedIndex
    assert lease.header.revision == before.header.revision
    client.alarm(_ACTIVATE, own, alarm)
    try:
        with rejected(NO_SPACE if alarm == rpc_pb2.NOSPACE else CORRUPT):
            client.grant(60, lease.ID + 1)
    finally:
        client.alarm(_DEACTIVATE, own, alarm)
    assert lease.ID + 1 not in client.leases()
    client.revoke(lease.ID)
