"""Calls to a member's peer URL by somebody who is no member."""

import threading

import grpc

from raftkv.pb import peer_pb2
from raftkv.server.transport import protocol
from raftkv.server.transport.protocol import Identity
from tests.support.patience import PATIENCE_S


def call(member, method, metadata=(), request=b""):
    """The response, or the error."""
    done = threading.Event()

    def requests():
        yield request
        if method == "Messages":  # otherwise the member would just finish the stream
            done.wait()

    with grpc.insecure_channel(member.peer_url.partition("//")[2], [("grpc.enable_http_proxy", 0)]) as channel:
        try:
            path = f"/{protocol.SERVICE}/{method}"
            return next(channel.stream_stream(path)(requests(), PATIENCE_S, metadata))
        except grpc.RpcError as error:
            return error
        finally:
            done.set()


def claim(cluster, caller, callee):
    """All that a stranger can find out, without a key."""
    view = peer_pb2.MembersResponse.FromString(call(callee, "Members"))
    return Identity(view.cluster_id, caller.id, 0).metadata(callee.id, [each.peer_url for each in cluster.members])
