"""A huge response costs memory only on the member that serves it."""

import grpc
import pytest

from raftkv.pb.rpc_pb2 import PutRequest, RangeRequest, RequestOp, TxnRequest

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
