"""A healthy cluster has one leader and one history, gives the same responses on every member, and survives restarts."""

import signal
from collections.abc import Callable
from functools import partial

from raftkv.pb import rpc_pb2
from tests.cluster.cluster_load import ClusterLoad, check_all_members_have, checked_registers
from tests.support.cluster import Cluster, Member
from tests.support.member_client import COMPACTED, FUTURE, WatchStream, rejected
from tests.support.waiting import wait_until

NewCluster = Callable[..., Cluster]

_CLEAN_EXIT = {"raftkv": 0, "etcd": -signal.SIGTERM}


def test_five_members_agree_on_leader_membership_and_data(new_cluster: NewCluster) -> None:
    """G-10, G-14, G-15, CL-02, CL-03, CL-05, RF-31, RF-57."""
    cluster = new_cluster(5).start()
    leader = cluster.leader()
    cluster_ids, leaders = set(), set()
    for member in cluster.members:
        status = member.client.status()
        cluster_ids.add(status.header.cluster_id)
        leaders.add(status.leader)
        assert status.header.raft_term == status.raftTerm > 0
        assert not status.isLearner
        assert not status.errors
        listed = member.client.members()
        assert (listed.header.member_id, listed.header.revision) == (member.id, 0)
        assert listed.header.cluster_id == status.header.cluster_id
    assert len(cluster_ids) == 1
    assert leaders == {leader.id}
    members = cluster.wait_same_members()
    assert [each.ID for each in members] == sorted(member.id for member in cluster.members)
    by_name = {each.name: each for each in members}
    for member in cluster.members:
        record = by_name[member.name]
        assert (record.ID, record.isLearner) == (member.id, False)
        assert (record.peerURLs, record.clientURLs) == ([member.peer_url], [f"http://{member.endpoint}"])

    _check_any_writes_all_read(cluster)
    cluster.wait_same_hash()


def _check_any_writes_all_read(cluster: Cluster) -> None:
    revision = cluster.members[0].client.revision()
    for writer in cluster.members:
        for reader in cluster.members:
            key, value = b"%s-%s" % (writer.name.encode(), reader.name.encode()), writer.name.encode()
            put = writer.client.put(key, value)
            revision += 1
            assert (put.header.revision, put.header.member_id) == (revision, writer.id)
            # Visible locally right away, to a linearizable read on any member, and afterwards locally there (RF-57).
            assert writer.client.value(key, serializable=True) == value
            read = reader.client.range(key)
            assert (read.header.revision, read.header.member_id) == (revision, reader.id)
            assert [(kv.key, kv.value, kv.mod_revision) for kv in read.kvs] == [(key, value, revision)]
            assert reader.client.value(key, serializable=True) == value


def test_every_kind_of_write_works_through_a_follower(shared_cluster: Cluster) -> None:
    """G-11, G-14, RF-54: the follower itself responds to transactions, deletes and compactions."""
    cluster = shared_cluster
    one, other = cluster.followers()
    put = one.client.put(b"k", b"1").header.revision
    compare = rpc_pb2.Compare(key=b"k", target=rpc_pb2.Compare.VALUE, value=b"1")
    txn = rpc_pb2.TxnRequest(
        compare=[compare],
        success=[
            rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"k", value=b"2")),
            rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"k")),
        ],
    )
    done = other.client.txn(txn)
    assert (done.succeeded, done.header.revision, done.header.member_id) == (True, put + 1, other.id)
    assert done.responses[1].response_range.kvs[0].value == b"2"
    assert not one.client.txn(txn).succeeded
    gone = one.client.delete(b"k")
    assert (gone.deleted, gone.header.revision) == (1, put + 2)
    assert other.client.value(b"k") is None
    one.client.compact(put + 1)
    for member in cluster.members:
        hashed = wait_until(
            f"{member.name} has compacted",
            lambda member=member: _hash_compacted_at(member, put + 1),
        )
        assert hashed.header.revision == put + 2
    cluster.wait_same_hash()


def _hash_compacted_at(member: Member, revision: int) -> rpc_pb2.HashKVResponse | None:
    hashed = member.client.hash_kv()
    return hashed if hashed.compact_revision == revision else None


def test_every_member_rejects_a_transaction_with_an_unreadable_revision(shared_cluster: Cluster) -> None:
    """TXN-42, TXN-47: no member applies the put that accompanies such a range."""
    cluster = shared_cluster
    leader = cluster.leader().client
    compacted = leader.put(b"k").header.revision
    leader.compact(compacted)
    put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"half done"))
    for member in cluster.members:
        for rejection, revision in ((FUTURE, compacted + 1000), (COMPACTED, compacted - 1)):
            read = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"k", revision=revision))
            nested = rpc_pb2.RequestOp(request_txn=rpc_pb2.TxnRequest(success=[read]))
            for success in ([put, read], [put, nested]):
                with rejected(rejection):
                    member.client.txn(rpc_pb2.TxnRequest(success=success))
    assert [member.client.value(b"half done") for member in cluster.members] == [None] * 3
    assert leader.revision() == compacted
    cluster.wait_same_hash()


def test_hashes_are_equal_while_members_compact(shared_cluster: Cluster) -> None:
    """CMP-13, MT-20, MT-21, MT-24: each member compacts at its own pace, which must not affect its hash."""
    cluster = shared_cluster
    leader = cluster.leader().client
    first = leader.revision()
    for number in range(30):
        puts = [rpc_pb2.PutRequest(key=b"k%03d" % key, value=b"%d" % number) for key in range(100)]
        leader.txn(rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=put) for put in puts]))
        leader.delete(b"k%03d" % number)
    last = leader.revision()
    middle = (first + last) // 2
    leader.compact(middle, physical=False)
    seen = set()
    for _round in range(5):
        for member in cluster.members:
            wait_until(f"{member.name} has compacted", partial(_hash_compacted_at, member, middle))
            response = member.client.hash_kv(last)
            seen.add((response.hash, response.compact_revision, response.hash_revision))
    assert len(seen) == 1, "the members differ, or the hash of one of them changed"


def test_watch_on_any_member_sees_the_writes_of_all_members(shared_cluster: Cluster) -> None:
    """W-54 across members: every watcher gets every event once, in revision order."""
    cluster = shared_cluster
    streams = [WatchStream(member.client, b"w/", b"w0").wait_created() for member in cluster.members]
    try:
        revisions = [cluster.members[number % 3].client.put(b"w/%d" % number).header.revision for number in range(30)]
        for stream in streams:
            reported = stream.events_until(revisions[-1])
            assert [each.revision for each in reported] == revisions
            assert [each.key for each in reported] == [b"w/%d" % number for number in range(30)]
    finally:
        for stream in streams:
            stream.close()


def test_restart_of_all_members_changes_nothing(cluster: Cluster) -> None:
    """KV-10, CL-53, F-70: data, history, hash, ids and member list are preserved. Only the term changes."""
    for number in range(60):
        cluster.members[number % 3].client.put(b"k%d" % (number % 7), b"%d" % number)
    cluster.members[1].client.delete(b"k3")
    cluster.members[2].client.compact(20)
    members, revision = cluster.wait_same_members(), cluster.wait_same_hash()
    before = [_inspect(member) for member in cluster.members]
    for number, code in ((signal.SIGKILL, -signal.SIGKILL), (signal.SIGTERM, _CLEAN_EXIT[cluster.program.kind])):
        term = cluster.members[0].client.status().raftTerm
        for member in cluster.members:
            member.send_signal(number)
        assert [member.wait_exit(60) for member in cluster.members] == [code] * 3
        cluster.start()
        assert cluster.wait_same_members() == members
        assert cluster.wait_same_hash() == revision
        assert [_inspect(member) for member in cluster.members] == before
        assert cluster.members[0].client.status().raftTerm > term
    _check_any_writes_all_read(cluster)


def _inspect(member: Member) -> tuple[object, ...]:
    hashed = member.client.hash_kv()
    read = member.client.range(b"\x00", b"\x00")
    ids = read.header.cluster_id, read.header.member_id
    return ids, read.header.revision, list(read.kvs), hashed.hash, hashed.compact_revision


def test_rolling_restart_under_load_loses_nothing(cluster: Cluster) -> None:
    """RF-23, RF-30, RF-31, RF-33, KV-10: the cluster keeps serving, also while the leader restarts."""
    with ClusterLoad(cluster.members, "rolling") as load, checked_registers(cluster.members):
        load.wait_more(50)
        for member in cluster.members:
            code = member.terminate()
            assert code == _CLEAN_EXIT[member.program.kind], member.tail()
            load.wait_more(50)
            cluster.restart(member)
            load.wait_more(50)
    check_all_members_have(cluster, load.history)
