"""A request with only default fields, such as lease id 0 or an empty key, never stops a member."""

from contextlib import suppress

import grpc

from raftkv.api.methods import method_rows
from raftkv.rpc.service import MethodKind
from tests.contract.support import Client

CALL_EXPIRES_S = 0.5


def test_member_survives_the_empty_request_of_every_unary_method(fresh: Client) -> None:
    for name, row in method_rows(max_txn_ops=128).items():
        if row.kind is MethodKind.UNARY:
            with suppress(grpc.RpcError):
                fresh.channel.unary_unary(f"/{name}")(b"", timeout=CALL_EXPIRES_S)  # some would wait, as for a lock
            assert fresh.put(b"alive").header.revision, name
