"""The requests that produced the archives of earlier releases, and a workload that continues from them.

Tests replay these requests and compare the result with the archives, so `write_before_restart` and `write_before_kill`
must never change what they write. New content needs a new function.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from random import Random
from typing import Any, Final

import grpc

from raftkv.pb import auth_pb2, rpc_pb2
from tests.support.auth_calls import AuthCalls
from tests.support.cluster import when_healthy
from tests.support.member_client import MemberClient
from tests.support.patience import PATIENCE_S

LONG: Final = (b"long/" + b"x" * 476, b"long/" + b"x" * 600, b"long/" + b"x" * 600 + b"y", b"long/" + b"z" * 3000)
"""Keys that exceed LMDB's key size limit. Each but the last is a prefix of the next."""
LARGE: Final = (4, 5, 16, 40, 100)
"""Sizes in KB."""
LEASES: Final = (11, 22)
_DECADES_S: Final = 10**9
_PODS: Final = 40


def pod(number: int) -> bytes:
    return b"/registry/pods/ns-%d/p-%03d" % (number % 7, number)


def text(about: str, size_bytes: int) -> bytes:
    """A value that compresses well, like the JSON of a pod."""
    lines = (b'{"about": "%s", "line": %d, "healthy": true}\n' % (about.encode(), line) for line in range(size_bytes))
    value = b""
    while len(value) < size_bytes:
        value += next(lines)
    return value[:size_bytes]


def noise(seed: int, size_bytes: int) -> bytes:
    """A value that does not compress."""
    return Random(seed).randbytes(size_bytes)


def write_before_restart(client: MemberClient) -> None:
    """The data that is in the database after a clean stop. Ends with a compaction."""
    for lease in LEASES:
        client.grant(_DECADES_S, lease=lease)
    for round_number in range(8):
        for number in range(round_number, _PODS):
            client.put(pod(number), text(f"pod {number}, turn {round_number}", 20 + number * 30))
    for kilobytes in LARGE:
        for round_number in range(2):
            client.put(b"large/text/%03d" % kilobytes, text(f"large {round_number}", kilobytes * 1000))
    client.put(b"large/noise/4", noise(4, 4000))
    client.put(b"large/noise/20", noise(20, 20_000))
    client.put(b"large/noise/4", noise(5, 4000))
    for round_number in range(3):
        for key in LONG:
            client.put(key, b"long key, turn %d" % round_number, lease=LEASES[round_number % 2])
    client.delete(LONG[1])
    client.put(b"\0\xff binary", bytes(range(256)))
    client.put(b"empty", b"")
    client.put(b"leased/a", lease=LEASES[0])
    client.put(b"leased/b", lease=LEASES[1])
    client.put(b"leased/b", lease=LEASES[0])
    client.put(b"leased/no more", lease=LEASES[0])
    client.put(b"leased/no more")
    client.delete(pod(3))
    client.delete(b"/registry/pods/ns-5/", b"/registry/pods/ns-50")
    client.put(pod(3), b"born again")
    _write_together(client, 20)
    _add_users(AuthCalls(client.calls))
    _add_and_remove_a_member(client)
    client.compact(client.revision() - 120, physical=False)


def write_before_kill(client: MemberClient) -> None:
    """The data that is only in the WAL when the member is killed."""
    for number in range(0, _PODS, 3):
        client.put(pod(number), text(f"pod {number}, after a restart", 200))
    client.put(b"large/text/100", text("large after a restart", 100_000))
    client.put(b"large/noise/20", noise(21, 20_000))
    client.put(LONG[2], b"after a restart")
    client.delete(LONG[0])
    client.delete(b"together/03")
    client.put(b"together/03", b"again", lease=LEASES[1])
    client.delete(b"empty")
    _write_together(client, 5)
    client.arm(client.status().header.member_id, rpc_pb2.NOSPACE)


def _write_together(client: MemberClient, count: int) -> None:
    """Write many keys and delete a range in one revision."""
    puts = [rpc_pb2.PutRequest(key=b"together/%02d" % number, value=b"%d" % count) for number in range(count)]
    delete = rpc_pb2.DeleteRangeRequest(key=b"/registry/pods/ns-1/", range_end=b"/registry/pods/ns-10")
    operations = [rpc_pb2.RequestOp(request_put=put) for put in puts]
    client.txn(rpc_pb2.TxnRequest(success=[*operations, rpc_pb2.RequestOp(request_delete_range=delete)]))


def _add_users(auth: AuthCalls) -> None:
    auth.add_role("root")
    auth.add_role("reader")
    auth.permit("reader", auth_pb2.Permission.READ, b"/registry/", b"/registry0")
    auth.permit("reader", auth_pb2.Permission.READWRITE, b"leased/a")
    auth.add_user("root", "r00t")
    auth.add_user("ann", "secret")
    auth.add_user("gone")
    auth.delete_user("gone")
    auth.grant_role("root", "root")
    auth.grant_role("ann", "reader")


def _add_and_remove_a_member(client: MemberClient) -> None:
    with socket.create_server(("127.0.0.1", 0)) as unused_listener:
        url = f"http://127.0.0.1:{unused_listener.getsockname()[1]}"
        learner = when_healthy(lambda: client.add_member(url, learner=True)).member
        client.alarms()  # etcd 3.5.1 may drop a membership change that directly follows another
        when_healthy(lambda: client.remove_member(learner.ID))


def continue_workload(client: MemberClient, crash: Callable[[], None]) -> list[Any]:
    """Modify the existing records in every way. Returns the responses without their headers.

    `crash` is called at several points. It must kill the member and return once it serves again.
    """
    responses: list[Any] = []

    def do(call: Any, request: Any) -> None:
        response = call(request, timeout=PATIENCE_S)
        response.ClearField("header")
        for each in getattr(response, "responses", ()):
            getattr(each, each.WhichOneof("response")).ClearField("header")
        responses.append(response)

    def put(key: bytes, value: bytes = b"", **fields: Any) -> None:
        do(client.calls.KV.Put, rpc_pb2.PutRequest(key=key, value=value, prev_kv=True, **fields))

    def delete(key: bytes, range_end: bytes = b"") -> None:
        do(client.calls.KV.DeleteRange, rpc_pb2.DeleteRangeRequest(key=key, range_end=range_end, prev_kv=True))

    client.disarm(client.status().header.member_id, rpc_pb2.NOSPACE)
    for number in range(0, _PODS, 2):
        put(pod(number), text("overwritten", 300 + number))
    put(b"large/text/016", text("overwritten", 16_000))
    put(b"large/text/040", ignore_value=True, lease=LEASES[0])
    put(LONG[3], b"overwritten", ignore_lease=True)
    delete(b"large/noise/", b"large/noise0")
    delete(LONG[2])
    delete(pod(6))
    put(LONG[1], b"born again")
    for compare in _comparisons(client):
        do(client.calls.KV.Txn, _when(compare))
    _crash_during_put(client, crash)
    client.compact(client.revision() - 30, physical=False)
    crash()
    put(b"large/text/005", text("after the compaction", 5000))
    _crash_during_defragment(client, crash)
    client.revoke(LEASES[1])
    delete(b"together/", b"together0")
    for number in range(_PODS):
        put(pod(number), b"the last")
    crash()
    return responses


def _comparisons(client: MemberClient) -> list[rpc_pb2.Compare]:
    """One comparison of each kind, on old and new records."""
    compare, large = rpc_pb2.Compare, b"large/text/100"
    kv = client.range(large).kvs[0]
    return [
        compare(key=large, target=compare.VALUE, value=kv.value),
        compare(key=large, target=compare.VALUE, result=compare.GREATER, value=b"zzz"),
        compare(key=large, target=compare.MOD, mod_revision=kv.mod_revision),
        compare(key=LONG[3], target=compare.VERSION, result=compare.GREATER, version=2),
        compare(key=LONG[3], target=compare.LEASE, lease=LEASES[0]),
        compare(key=LONG[0], target=compare.CREATE, create_revision=0),
        compare(
            key=b"large/text/", range_end=b"large/text0", target=compare.CREATE, result=compare.LESS, create_revision=9
        ),
        compare(key=b"leased/", range_end=b"leased0", target=compare.VALUE, value=b"v"),
    ]


def _when(compare: rpc_pb2.Compare) -> rpc_pb2.TxnRequest:
    """A transaction whose branches both read and write."""
    read = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"l", range_end=b"m"))
    puts = [
        rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"compared", value=outcome, prev_kv=True))
        for outcome in (b"yes", b"no")
    ]
    return rpc_pb2.TxnRequest(compare=[compare], success=[read, puts[0]], failure=[read, puts[1]])


def _crash_during_defragment(client: MemberClient, crash: Callable[[], None]) -> None:
    """Crash during a defragmentation, and repeat it if it was interrupted."""
    defragment = client.calls.Maintenance.Defragment
    in_flight = defragment.future(rpc_pb2.DefragmentRequest(), timeout=PATIENCE_S)
    crash()
    try:
        in_flight.result()
    except grpc.RpcError:
        defragment(rpc_pb2.DefragmentRequest(), timeout=PATIENCE_S)


def _crash_during_put(client: MemberClient, crash: Callable[[], None]) -> None:
    """Crash during a put, and repeat it if it was lost, so that the history is the same either way."""
    revision = client.revision() + 1
    request = rpc_pb2.PutRequest(key=b"large/text/100", value=text("as it dies", 100_000))
    in_flight = client.calls.KV.Put.future(request, timeout=PATIENCE_S)
    crash()
    try:
        in_flight.result()
    except grpc.RpcError:
        if client.revision() < revision:
            client.calls.KV.Put(request, timeout=PATIENCE_S)
    assert client.revision() == revision
