"""Maps the paths of the JSON gateway to gRPC methods and their message types.

The types come from the service descriptors, so the table only names methods.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from raftkv.api.gateway.forms import BASE64, TEXT, TEXT_OR_BASE64, Form
from raftkv.pb import election_pb2, history_pb2, inspect_pb2, lock_pb2, quota_pb2, rpc_pb2


class Binding(NamedTuple):
    path: bytes
    """Path of the gRPC method, as in the routes."""
    request: type[Message]
    response: type[Message]
    form: Form = BASE64
    """How both messages are written in JSON."""


_METHODS: Final[Mapping[str, tuple[str, Mapping[str, str]]]] = {
    "etcdserverpb.KV": (
        "/v3/kv/",
        {
            "range": "Range",
            "put": "Put",
            "deleterange": "DeleteRange",
            "txn": "Txn",
            "compaction": "Compact",
        },
    ),
    "etcdserverpb.Watch": ("/v3/", {"watch": "Watch"}),
    "etcdserverpb.Lease": (
        "/v3/",
        {
            "lease/grant": "LeaseGrant",
            "lease/revoke": "LeaseRevoke",
            "lease/keepalive": "LeaseKeepAlive",
            "lease/timetolive": "LeaseTimeToLive",
            "lease/leases": "LeaseLeases",
            # Paths that older clients use.
            "kv/lease/revoke": "LeaseRevoke",
            "kv/lease/timetolive": "LeaseTimeToLive",
            "kv/lease/leases": "LeaseLeases",
        },
    ),
    "etcdserverpb.Cluster": (
        "/v3/cluster/member/",
        {
            "add": "MemberAdd",
            "remove": "MemberRemove",
            "update": "MemberUpdate",
            "list": "MemberList",
            "promote": "MemberPromote",
        },
    ),
    "etcdserverpb.Maintenance": (
        "/v3/maintenance/",
        {
            "alarm": "Alarm",
            "status": "Status",
            "defragment": "Defragment",
            "hash": "Hash",
            "hashkv": "HashKV",
            "snapshot": "Snapshot",
            "transfer-leadership": "MoveLeader",
            "downgrade": "Downgrade",
        },
    ),
    "etcdserverpb.Auth": (
        "/v3/auth/",
        {
            "enable": "AuthEnable",
            "disable": "AuthDisable",
            "status": "AuthStatus",
            "authenticate": "Authenticate",
            "user/add": "UserAdd",
            "user/get": "UserGet",
            "user/list": "UserList",
            "user/delete": "UserDelete",
            "user/changepw": "UserChangePassword",
            "user/grant": "UserGrantRole",
            "user/revoke": "UserRevokeRole",
            "role/add": "RoleAdd",
            "role/get": "RoleGet",
            "role/list": "RoleList",
            "role/delete": "RoleDelete",
            "role/grant": "RoleGrantPermission",
            "role/revoke": "RoleRevokePermission",
        },
    ),
    "v3lockpb.Lock": ("/v3/lock/", {"lock": "Lock", "unlock": "Unlock"}),
    "v3electionpb.Election": (
        "/v3/election/",
        {
            "campaign": "Campaign",
            "proclaim": "Proclaim",
            "leader": "Leader",
            "observe": "Observe",
            "resign": "Resign",
        },
    ),
    "raftkvpb.Inspect": (
        "/v3/inspect/",
        {
            "cluster": "Cluster",
            "samples": "Samples",
            "settings": "Settings",
            "usage": "Usage",
            "watchers": "Watchers",
            "requests": "Requests",
            "authors": "Authors",
            "children": "Children",
            "find": "Find",
            "changes": "Changes",
            "value": "Value",
        },
    ),
    "raftkvpb.History": ("/v3/history/", {"revisionat": "RevisionAt", "timeof": "TimeOf"}),
    "raftkvpb.Quota": ("/v3/quota/", {"set": "Set", "remove": "Remove", "list": "List"}),
}
"""Service -> (common path prefix, rest of a path -> method)."""


_WRITES: Final = frozenset(f"/etcdserverpb.KV/{name}".encode() for name in ("Put", "DeleteRange", "Txn"))
"""Writes whose responses may contain keys and values."""


def in_text(binding: Binding) -> Binding:
    """The same binding with keys and values as text."""
    return binding._replace(form=TEXT_OR_BASE64 if binding.path in _WRITES else TEXT)


def _bindings() -> dict[str, Binding]:
    services: dict[str, Any] = {
        service.full_name: service
        for module in (rpc_pb2, lock_pb2, election_pb2, history_pb2, inspect_pb2, quota_pb2)
        for service in module.DESCRIPTOR.services_by_name.values()
    }
    bindings = {}
    for name, (prefix, methods) in _METHODS.items():
        for end, method_name in methods.items():
            method = services[name].methods_by_name[method_name]
            types = GetMessageClass(method.input_type), GetMessageClass(method.output_type)
            bindings[prefix + end] = Binding(f"/{name}/{method_name}".encode(), *types)
    return bindings


BINDINGS: Final[Mapping[str, Binding]] = _bindings()
"""By request path."""
