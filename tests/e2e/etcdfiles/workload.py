"""The requests that produced the etcd archives. `first_part` is in the database, `second_part` only in the WAL."""

from __future__ import annotations

from typing import Final

from raftkv.pb import auth_pb2, rpc_pb2
from tests.support.auth_calls import AuthCalls, ChannelWithMetadata
from tests.support.grpc_calls import Calls
from tests.support.member_client import MemberClient

LONG: Final = b"long/" + b"x" * 600
LEASES: Final = (7, 77)
_DECADES_S: Final = 10**9
ROOT: Final = ("root", "r00t")


def first_part(client: MemberClient) -> None:
    for lease in LEASES:
        client.grant(_DECADES_S, lease=lease)
    for round_number in range(3):
        for number in range(round_number, 12):
            client.put(
                b"key/%02d" % number, b"%d of %d" % (round_number, number), lease=LEASES[0] if number == 9 else 0
            )
    client.delete(b"key/00")
    client.put(b"text", b"a large value " * 300)
    client.put(LONG, b"1")
    client.put(LONG, b"2", lease=LEASES[1])
    client.compact(client.revision() - 9)
    client.delete(b"key/01", b"key/04")
    client.put(b"key/01", b"born again")
    auth = AuthCalls(client.calls)
    auth.add_role("reader")
    auth.permit("reader", auth_pb2.Permission.READ, b"key/", b"key0")
    auth.add_user("ann", "secret")
    auth.grant_role("ann", "reader")


def second_part(client: MemberClient) -> None:
    """One request of each kind, some of which fail. Ends with authentication enabled."""
    client.put(b"key/04", b"after the start")
    client.put(b"gone")
    client.delete(b"gone")
    client.grant(_DECADES_S, lease=777)
    client.put(b"leased", b"away", lease=777)
    client.revoke(777)
    client.put(LONG, b"3", lease=LEASES[0])
    _compare(client, b"key/04", b"after the start")
    _compare(client, b"key/04", b"something else")
    client.compact(client.revision() - 4)
    client.arm(client.status().header.member_id, rpc_pb2.NOSPACE)
    client.disarm(client.status().header.member_id, rpc_pb2.NOSPACE)
    auth = AuthCalls(client.calls)
    auth.add_role("root")
    auth.add_role("writer")
    auth.add_role("gone")
    auth.permit("writer", auth_pb2.Permission.READWRITE, b"key/", b"key0")
    auth.permit("writer", auth_pb2.Permission.WRITE, b"text")
    auth.forbid("writer", b"text")
    auth.add_user(*ROOT)
    auth.add_user("bob", "hidden")
    auth.add_user("cat", "purr")
    auth.change_password("ann", "more secret")
    auth.grant_role("root", "root")
    auth.grant_role("bob", "writer")
    auth.grant_role("bob", "gone")
    auth.delete_role("gone")
    auth.revoke_role("ann", "reader")
    auth.delete_user("cat")
    auth.enable()
    log_in(client, "bob", "hidden")
    client.put(b"key/05", b"by bob")
    log_in(client, *ROOT)
    client.put(b"text", b"by root")


def log_in(client: MemberClient, name: str, password: str) -> None:
    """From now on the client sends a token of this user."""
    token = AuthCalls(Calls(client.channel)).token(name, password)
    client.calls = Calls(ChannelWithMetadata(client.channel, (("token", token),)))


def disable_auth(client: MemberClient) -> None:
    """So that the state can be dumped without a token."""
    log_in(client, *ROOT)
    AuthCalls(client.calls).disable()
    client.calls = Calls(client.channel)


def _compare(client: MemberClient, key: bytes, value: bytes) -> None:
    compare = rpc_pb2.Compare(key=key, target=rpc_pb2.Compare.VALUE, value=value)
    both = [rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"together/%d" % each)) for each in range(3)]
    other = rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=b"together/1"))
    client.txn(rpc_pb2.TxnRequest(compare=[compare], success=both, failure=[other]))
