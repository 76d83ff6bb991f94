"""A huge response costs memory only on the member that serves it, and members of different releases still agree."""

from urllib.request import urlopen

import grpc
import pytest

from raftkv.pb.rpc_pb2 import PutRequest, RangeRequest, RequestOp, TxnRequest
from tests.support.old_releases import FORMAT_2
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV
from tests.support.waiting import wait_until

MIB = 1 << 20
LIST = RequestOp(request_range=RangeRequest(key=b"app/", range_end=b"app0"))
WRITE = RequestOp(request_put=PutRequest(key=b"written", value=b"yes", prev_kv=True))


def peak_mib(member):
    with open(f"/proc/{member.pid}/status") as status:
        return next(int(line.split()[1]) for line in status if line.startswith("VmHWM")) // 1024


def test_huge_response_is_rejected_before_anything_changes(new_cluster):
    cluster = new_cluster(3, f"--max-list-bytes-in-flight={64 * MIB}").start()
    queried = cluster.followers()[0]
    for number in range(4):
        queried.client.put(b"app/%d" % number, bytes(MIB))
    lists = [LIST] * 120  # 480 MiB
    for operations in (lists, [RequestOp(request_txn=TxnRequest(success=lists))], [*lists, WRITE]):
        with pytest.raises(grpc.RpcError) as error:
            queried.client.txn(TxnRequest(success=operations))
        assert error.value.code() == grpc.StatusCode.RESOURCE_EXHAUSTED
        assert "the response of this txn would exceed" in error.value.details()
    assert queried.client.txn(TxnRequest(success=[WRITE])).header.revision == 6, "a rejected write was applied"
    cluster.wait_same_hash()
    assert max(map(peak_mib, cluster.members)) < 200
    cluster.kill9(*cluster.members)
    for member in cluster.start().members:
        assert member.client.value(b"written") == b"yes"
        assert peak_mib(member) < 200
    cluster.wait_same_hash()


def test_members_agree_throughout_the_upgrade_that_makes_responses_local(new_cluster, releases):
    cluster = new_cluster(3, program=releases(FORMAT_2)).start()
    cluster.leader().client.put(b"app/1", b"value")

    def query_every_member():
        for member in cluster.members:
            listed, _ = member.client.txn(TxnRequest(success=[LIST, WRITE])).responses
            assert [kv.value for kv in listed.response_range.kvs] == [b"value"]
        cluster.wait_same_hash()
        assert len(cluster.serving()) == 3, cluster.logs()

    def builds_no_responses_of_others(member):
        other = cluster.others(member)[0]
        before = ranges(member)
        revision = other.client.txn(TxnRequest(success=[LIST, WRITE])).header.revision
        wait_until("it has applied the txn", lambda: member.client.status().header.revision >= revision)
        return ranges(member) == before

    for member in cluster.members:
        query_every_member()
        assert member.terminate() == 0, member.tail()
        member.program = RAFTKV
        cluster.restart(member)
        cluster.let_lead(member)
    wait_until("responses are local", lambda: builds_no_responses_of_others(cluster.leader()))
    query_every_member()
    assert {member.client.status().storageVersion for member in cluster.members} == {"3.7.0"}


def ranges(member):
    with urlopen(f"http://{member.endpoint}/metrics", timeout=PATIENCE_S) as page:
        return next(line for line in page.read().splitlines() if line.startswith(b"etcd_mvcc_range_total "))
