"""The Maintenance service by rule (contract section 6); alarms and the quota are in `test_alarm`.

Rules that need several members (MT-40, MT-43) or no leader (MT-02, MT-27) are tested in tests/cluster.
"""

import hashlib
import re
from random import randbytes

import pytest

from raftkv.pb import rpc_pb2
from tests.contract.support import Client, Code, Connected, StartServer, put_op, rejected
from tests.support.patience import PATIENCE_S
from tests.support.waiting import wait_until

pytestmark = pytest.mark.all_rpc_servers

VALIDATE, ENABLE, CANCEL = (
    rpc_pb2.DowngradeRequest.VALIDATE,
    rpc_pb2.DowngradeRequest.ENABLE,
    rpc_pb2.DowngradeRequest.CANCEL,
)


def hash_of(client: Client) -> rpc_pb2.HashResponse:
    response = client.calls.Maintenance.Hash(rpc_pb2.HashRequest(), timeout=PATIENCE_S)
    assert isinstance(response, rpc_pb2.HashResponse)
    return response


def defragment(client: Client) -> rpc_pb2.DefragmentResponse:
    response = client.calls.Maintenance.Defragment(rpc_pb2.DefragmentRequest(), timeout=PATIENCE_S)
    assert isinstance(response, rpc_pb2.DefragmentResponse)
    return response


def downgrade(client: Client, action: int, version: str = "") -> rpc_pb2.DowngradeResponse:
    request = rpc_pb2.DowngradeRequest(version=version)
    request.action = action
    response = client.calls.Maintenance.Downgrade(request, timeout=PATIENCE_S)
    assert isinstance(response, rpc_pb2.DowngradeResponse)
    return response


def move_leader(client: Client, target: int) -> rpc_pb2.MoveLeaderResponse:
    response = client.calls.Maintenance.MoveLeader(rpc_pb2.MoveLeaderRequest(targetID=target), timeout=PATIENCE_S)
    assert isinstance(response, rpc_pb2.MoveLeaderResponse)
    return response


# --- status ---------------------------------------------------------------------------------------------------------


def test_the_indices_of_status(client: Client, prefix: bytes) -> None:
    """MT-01, MT-03."""
    before = client.status()
    assert re.fullmatch(r"\d+\.\d+\.\d+", before.version)
    assert before.raftTerm == before.header.raft_term
    revision = client.put(prefix).header.revision
    after = client.status()
    assert after.header.revision == revision
    assert after.raftIndex == after.raftAppliedIndex == before.raftIndex + 1
    assert after.leader == after.header.member_id
    assert 0 < after.dbSizeInUse <= after.dbSize
    assert not after.isLearner
    assert list(after.errors) == []


def _wait_for_free_pages(client: Client) -> None:
    """etcd counts them when it next commits something."""

    def counted() -> bool:
        client.put(b"kept", b"value")
        return client.status().dbSizeInUse < 2_000_000

    wait_until("pages are free", counted)


@pytest.mark.beyond_etcd("dbSizeQuota is new in 3.6")
def test_negative_quota_disables_the_quota(start_server: StartServer, connected: Connected) -> None:
    """MT-04, AL-20."""
    client = connected(start_server("--quota-backend-bytes=-1"))
    client.put(b"k", bytes(1 << 20))
    assert (client.status().dbSizeQuota, client.alarms()) == (-1, [])


@pytest.mark.beyond_etcd("storageVersion and downgradeInfo are new in 3.6")
def test_the_versions_of_status(client: Client) -> None:
    """MT-04."""
    wait_until("the storage version is known", lambda: client.status().storageVersion == "3.7.0")
    status = client.status()
    assert status.dbSizeQuota == 2 << 30
    assert status.HasField("downgradeInfo")
    assert (status.downgradeInfo.enabled, status.downgradeInfo.targetVersion) == (False, "")


# --- snapshot -------------------------------------------------------------------------------------------------------


def test_a_snapshot(client: Client, prefix: bytes) -> None:
    """MT-10, MT-11, G-16."""
    client.put(prefix, randbytes(300_000))  # zeros would be compressed
    *parts, trailer = client.calls.Maintenance.Snapshot(rpc_pb2.SnapshotRequest(), timeout=PATIENCE_S)
    assert len(parts) > 5
    total, seen = sum(len(part.blob) for part in parts), 0
    assert total % 512 == 0
    digest = hashlib.sha256()
    for part in parts:
        assert 0 < len(part.blob) <= 32 << 10
        seen += len(part.blob)
        assert part.remaining_bytes == total - seen
        digest.update(part.blob)
    assert (trailer.blob, trailer.remaining_bytes) == (digest.digest(), 0)
    assert not any(part.HasField("header") for part in [*parts, trailer])


@pytest.mark.beyond_etcd("the version is new in 3.6")
def test_the_version_of_a_snapshot(client: Client) -> None:
    """MT-12: in every message."""
    wait_until("the storage version is known", lambda: client.status().storageVersion)
    parts = list(client.calls.Maintenance.Snapshot(rpc_pb2.SnapshotRequest(), timeout=PATIENCE_S))
    assert {part.version for part in parts} == {"3.7.0"}


def test_writes_continue_during_a_snapshot(client: Client, slow_client: Client, prefix: bytes) -> None:
    """MT-13."""
    for number in range(4):
        client.put(prefix + b"%d" % number, randbytes(1 << 20))
    stream = slow_client.calls.Maintenance.Snapshot(rpc_pb2.SnapshotRequest(), timeout=PATIENCE_S)
    first = next(stream)
    for number in range(4):
        client.put(prefix + b"%d" % number, b"later")
    *rest, trailer = stream
    digest = hashlib.sha256(b"".join(part.blob for part in [first, *rest]))
    assert trailer.blob == digest.digest()
    assert client.only(prefix + b"3").value == b"later"


# --- hashes ---------------------------------------------------------------------------------------------------------


@pytest.mark.beyond_etcd("MT-21: 3.5.1 hashes what it has not removed yet")
def test_the_progress_of_a_compaction_does_not_change_the_hash(start_server: StartServer, connected: Connected) -> None:
    """MT-21: two unrelated members with the same history. One compacts immediately, the other very slowly."""
    hashes = set()
    for flags in ((), ("--compaction-batch-limit=1", "--compaction-sleep-interval=1h")):
        client = connected(start_server(*flags))
        client.put(b"leased", lease=client.grant(600, 7).ID)
        client.txn(success=[put_op(b"a"), put_op(b"b")])
        for number in range(50):
            client.put(b"%d" % (number % 9), b"%d" % number)
        client.delete(b"1")
        revision = client.put(b"last").header.revision
        client.compact(revision - 1)
        response = client.hash_kv()
        hashes.add((response.hash, response.compact_revision, response.header.revision))
    assert len(hashes) == 1


def test_hash_covers_the_whole_backend(start_server: StartServer, connected: Connected) -> None:
    """MT-25: it is stable while nothing changes, even across a defragmentation, and covers more than HashKV."""
    server = start_server()
    client = connected(server)
    client.put(b"k")
    first = hash_of(client)
    assert first.header.revision == client.revision()
    client.alarm()  # a Raft entry that changes nothing
    assert hash_of(client).hash == first.hash
    revision_hash = client.hash_kv().hash
    client.grant(600, 7)
    with_lease = hash_of(client).hash
    assert with_lease != first.hash
    assert client.hash_kv().hash == revision_hash
    client.put(b"k")
    last = hash_of(client).hash
    assert len({first.hash, with_lease, last}) == 3
    defragment(client)
    assert hash_of(client).hash == last


# --- defragmentation ------------------------------------------------------------------------------------------------


def test_defragmentation(start_server: StartServer, connected: Connected) -> None:
    """MT-30, MT-31, CMP-09, G-16. Compacted pages count in dbSize, but not in dbSizeInUse."""
    client = connected(start_server())
    for number in range(32):
        client.put(b"%d" % number, randbytes(200_000))  # zeros would be compressed
    hash_of(client)  # commits, which updates the sizes
    wait_until("the store has grown", lambda: client.status().dbSizeInUse > 6_000_000)
    client.compact(client.delete(b"0", b"9" * 3).header.revision, physical=True)
    _wait_for_free_pages(client)
    assert client.status().dbSize > 6_000_000
    with client.watch() as stream:
        stream.create(b"kept")
        assert not defragment(client).HasField("header")
        after = client.status()
        assert after.dbSize < 2_000_000
        assert client.only(b"kept").value == b"value"
        client.put(b"kept", b"more")
        assert stream.events(1)[0].kv.value == b"more"
        defragment(client)
        assert client.only(b"kept").value == b"more"


# --- leadership -----------------------------------------------------------------------------------------------------


def test_move_leader_to_itself_is_a_no_op(client: Client, prefix: bytes) -> None:
    """MT-42, G-16."""
    status = client.status()
    assert not move_leader(client, status.leader).HasField("header")
    client.put(prefix)
    assert client.status().raftTerm == status.raftTerm


@pytest.mark.parametrize("target", [0, 0x7777], ids=["zero", "unknown"])
def test_unknown_transferee_is_rejected(client: Client, target: int) -> None:
    """MT-41."""
    with rejected((Code.FAILED_PRECONDITION, "etcdserver: bad leader transferee")):
        move_leader(client, target)


# --- downgrade ------------------------------------------------------------------------------------------------------

WRONG_FORMAT = (Code.INVALID_ARGUMENT, "etcdserver: wrong downgrade target version format")
INVALID_TARGET = (Code.INVALID_ARGUMENT, "etcdserver: invalid downgrade target version")


@pytest.mark.parametrize("action", [VALIDATE, ENABLE])
@pytest.mark.parametrize(
    "version", ["", "3", "x.y", "v3.5", "3.5.", ".5", "-3.5", "3.5-rc.1", "3.5\n", "9" * 20 + ".5"]
)
def test_malformed_downgrade_target_is_rejected(client: Client, action: int, version: str) -> None:
    """MT-51."""
    with rejected(WRONG_FORMAT):
        downgrade(client, action, version)


@pytest.mark.parametrize("action", [VALIDATE, ENABLE])
@pytest.mark.parametrize("version", ["3.7", "3.8.0", "3.3", "2.9", "4.0", "03.03", "3.3.21-rc.1+build.7"])
def test_invalid_downgrade_target_is_rejected(client: Client, action: int, version: str) -> None:
    """MT-52."""
    with rejected(INVALID_TARGET):
        downgrade(client, action, version)


@pytest.mark.beyond_etcd("MT-58: etcd has an older storage format, raftkv has one")
@pytest.mark.parametrize("action", [VALIDATE, ENABLE])
def test_downgrade_to_previous_minor_is_rejected(client: Client, action: int) -> None:
    """MT-58: so a downgrade is never in progress."""
    with rejected(INVALID_TARGET):
        downgrade(client, action, "3.6.0")
    assert not client.status().downgradeInfo.enabled


@pytest.mark.beyond_etcd("MT-56: 3.5 rejects it")
def test_cancel_without_a_downgrade_succeeds(client: Client) -> None:
    """MT-55, MT-56."""
    response = downgrade(client, CANCEL)
    assert response.version == "3.7"
    assert response.header.revision == client.revision()
