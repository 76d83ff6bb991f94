"""Stubs for the whole etcd v3 API on a grpcio channel, built from raftkv's service descriptors.

`Calls(channel).KV.Put` is grpcio's own callable, without any wrapper.
"""

from typing import Any, Final

import grpc
from google.protobuf import message_factory

from raftkv.pb import election_pb2, lock_pb2, rpc_pb2
from tests.support.endpoints import FAST_RECONNECT, open_channel

_FILES: Final = (rpc_pb2, lock_pb2, election_pb2)

# Responses may be large (LIM-04).
CHANNEL_OPTIONS: Final = (
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    *FAST_RECONNECT,
)


class Service:
    """One gRPC service; its methods are attributes under their own names, e.g. `.Put(request, timeout=5)`."""

    def __init__(self, channel: Any, descriptor: Any) -> None:
        for method in descriptor.methods:
            arity = (
                f"{'stream' if method.client_streaming else 'unary'}_{'stream' if method.server_streaming else 'unary'}"
            )
            call = getattr(channel, arity)(
                f"/{descriptor.full_name}/{method.name}",
                request_serializer=message_factory.GetMessageClass(method.input_type).SerializeToString,
                response_deserializer=message_factory.GetMessageClass(method.output_type).FromString,
            )
            setattr(self, method.name, call)

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(f"no method {name} in this service")


class Calls:
    """All services on one channel (grpc.Channel or grpc.aio.Channel)."""

    KV: Service
    Watch: Service
    Lease: Service
    Cluster: Service
    Maintenance: Service
    Auth: Service
    Lock: Service
    Election: Service

    def __init__(self, channel: Any) -> None:
        for file in _FILES:
            for name, descriptor in file.DESCRIPTOR.services_by_name.items():
                setattr(self, name, Service(channel, descriptor))


def connect(endpoint: str) -> grpc.Channel:
    return open_channel(endpoint, CHANNEL_OPTIONS)
