"""Masks the parts of a response that may differ between two servers with the same history, and nothing else.

Replaced by placeholders: cluster, member and server-chosen lease ids, addresses, names, program versions, Raft terms
and indexes, file sizes, tokens, and the hash of a whole file. Tolerated: the order of ties in a sort (RNG-16), of
attached keys and of leases, and a drift of three seconds in a lease's TTL. Everything else is compared: codes,
messages, keys, values, revisions, versions, counts, hashes, flags, and the presence of fields.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from itertools import groupby
from typing import Any, Final

from tests.differential.differ.client import Target

Flat = dict[str, Any]
"""Field path ("responses[0].response_put.header.revision") -> value. Unset fields are omitted."""

PRESENT: Final = "(present)"
"""Value of a message field's own path."""

_TTL_SLACK_S: Final = 3
_TOKEN: Final = re.compile(r"[A-Za-z]{16}\.\d+")
_NUMBER: Final = re.compile(r"\d{6,}")
_HEX_TAIL: Final = re.compile(rb"/([0-9a-f]{1,16})$")

RANGE, TXN = "KV.Range", "KV.Txn"
_KEY, _VERSION, _CREATE, _MOD, _VALUE = range(5)
_SORT_FIELDS: Final = {_VERSION: "version", _CREATE: "create_revision", _MOD: "mod_revision", _VALUE: "value"}


def normalise_header(message: Any, target: Target) -> None:
    """Replace the header's ids and term with canonical numbers. The revision is kept."""
    if not message.HasField("header"):
        return
    header = message.header
    if header.cluster_id == target.cluster_id:
        header.cluster_id = 1
    if header.member_id in target.member_ids:
        header.member_id = target.member_ids.index(header.member_id) + 1
    if header.raft_term:
        header.raft_term = 1


def flat_response(method: str, request: Any, message: Any, target: Target) -> Flat:
    """Flatten a response into comparable fields. Modifies the message."""
    if method == RANGE:
        _normalise_ties(request, message)
    elif method == TXN:
        _normalise_ties_in_txn(request, message)
    return flat(message, target)


def flat(message: Any, target: Target) -> Flat:
    leaves: Flat = {}
    _flatten(message, "", target, leaves)
    return leaves


def _flatten(message: Any, prefix: str, target: Target, leaves: Flat) -> None:
    rewrite_message = _MESSAGES.get(message.DESCRIPTOR.full_name)
    if rewrite_message is not None:
        rewrite_message(target, message)
    for descriptor, value in message.ListFields():
        path = prefix + descriptor.name
        rewrite = _LEAVES.get(descriptor.full_name)
        if descriptor.is_repeated:
            _flatten_list(descriptor, value, path, target, leaves, rewrite)
        elif descriptor.message_type is not None:
            leaves[path] = PRESENT
            _flatten(value, path + ".", target, leaves)
        else:
            leaves[path] = rewrite(target, value) if rewrite is not None else value


def _flatten_list(
    descriptor: Any, values: Any, path: str, target: Target, leaves: Flat, rewrite: _Rewrite | None
) -> None:
    if descriptor.message_type is None:
        items = [rewrite(target, value) if rewrite is not None else value for value in values]
        if descriptor.full_name in _UNORDERED:
            items.sort()
        leaves.update((f"{path}[{number}]", item) for number, item in enumerate(items))
        return
    parts: list[Flat] = []
    for value in values:
        part: Flat = {}
        _flatten(value, "", target, part)
        parts.append(part)
    if descriptor.full_name in _UNORDERED:
        parts.sort(key=lambda part: sorted((name, repr(leaf)) for name, leaf in part.items()))
    for number, part in enumerate(parts):
        leaves[f"{path}[{number}]"] = PRESENT
        leaves.update((f"{path}[{number}].{name}", leaf) for name, leaf in part.items())


# --- leaves -----------------------------------------------------------------------------------------------------------

_Rewrite = Callable[[Target, Any], Any]


def _cluster(target: Target, value: int) -> Any:
    return "<cluster>" if value in (target.cluster_id, 1) else value


def _member(target: Target, value: int) -> Any:
    if value in target.member_ids:
        return f"<member {target.member_ids.index(value)}>"
    if value in target.added:
        return f"<added member {target.added[value]}>"
    return f"<member {value - 1}>" if 0 < value <= target.size else value


def _lease(target: Target, value: int) -> Any:
    return f"<lease {target.leases[value]}>" if value in target.leases else value


def _key(target: Target, value: bytes) -> Any:
    """Mask the server-chosen lease id in the key of a lock or campaign."""
    if not target.leases:
        return value
    found = _HEX_TAIL.search(value)
    lease = int(found[1], 16) if found else 0
    return value[: found.start()] + b"/<lease %d>" % target.leases[lease] if found and lease in target.leases else value


def _url(target: Target, value: str) -> str:
    for rank in range(target.size):
        if value == target.peer_url(rank):
            return f"<peer URL {rank}>"
        if value == f"http://{target.endpoint(rank)}":
            return f"<client URL {rank}>"
    return value


def _name(target: Target, value: str) -> str:
    return f"<name {target.names.index(value)}>" if value in target.names else value


def _error_line(target: Target, value: str) -> str:
    """Normalise a line of Status.errors: an alarm with a decimal member id. Some etcd builds use double spaces."""
    return _NUMBER.sub(lambda found: str(_member(target, int(found[0]))), value).replace("  ", " ")


def _token(_target: Target, value: str) -> str:
    return "<token>" if _TOKEN.fullmatch(value) else value


def _version(target: Target, value: str) -> str:
    return "<version>" if value == target.version else value


def _cluster_version(target: Target, value: str) -> str:
    return "<cluster version>" if value == "{}.{}".format(*target.cluster_version) else value


def _some(_target: Target, value: Any) -> Any:
    """For numbers of which only the presence can be compared."""
    return "<some>" if value else value


_HEADER: Final = "etcdserverpb.ResponseHeader."
_STATUS: Final = "etcdserverpb.StatusResponse."
_LEAVES: Final[dict[str, _Rewrite]] = {
    _HEADER + "cluster_id": _cluster,
    _HEADER + "member_id": _member,
    _HEADER + "raft_term": _some,
    _STATUS + "version": _version,
    _STATUS + "dbSize": _some,
    _STATUS + "dbSizeInUse": _some,
    _STATUS + "leader": _member,
    _STATUS + "raftIndex": _some,
    _STATUS + "raftTerm": _some,
    _STATUS + "raftAppliedIndex": _some,
    _STATUS + "errors": _error_line,
    "etcdserverpb.Member.ID": _member,
    "etcdserverpb.Member.name": _name,
    "etcdserverpb.Member.peerURLs": _url,
    "etcdserverpb.Member.clientURLs": _url,
    "etcdserverpb.AlarmMember.memberID": _member,
    "etcdserverpb.HashResponse.hash": _some,
    "etcdserverpb.DowngradeResponse.version": _cluster_version,
    "etcdserverpb.AuthenticateResponse.token": _token,
    "etcdserverpb.LeaseGrantResponse.ID": _lease,
    "etcdserverpb.LeaseKeepAliveResponse.ID": _lease,
    "etcdserverpb.LeaseTimeToLiveResponse.ID": _lease,
    "etcdserverpb.LeaseTimeToLiveResponse.keys": _key,
    "etcdserverpb.LeaseStatus.ID": _lease,
    "mvccpb.KeyValue.lease": _lease,
    "mvccpb.KeyValue.key": _key,
    "v3lockpb.LockResponse.key": _key,
    "v3electionpb.LeaderKey.key": _key,
    "v3electionpb.LeaderKey.lease": _lease,
}

_UNORDERED: Final = frozenset(
    {
        "etcdserverpb.LeaseTimeToLiveResponse.keys",
        "etcdserverpb.LeaseLeasesResponse.leases",
        "etcdserverpb.AlarmResponse.alarms",
        # Sorted by id, which differs between the two (CL-03).
        *(f"etcdserverpb.Member{call}Response.members" for call in ("List", "Add", "Remove", "Update", "Promote")),
    }
)


def _fresh_ttl(target: Target, message: Any) -> None:
    """Ignore the time that may have passed since the lease was granted."""
    if 0 <= message.grantedTTL - message.TTL <= _TTL_SLACK_S + target.seconds_of_script():
        message.TTL = message.grantedTTL


_MESSAGES: Final[dict[str, Callable[[Target, Any], None]]] = {"etcdserverpb.LeaseTimeToLiveResponse": _fresh_ttl}


# --- ties -------------------------------------------------------------------------------------------------------------


def _normalise_ties_in_txn(request: Any, response: Any) -> None:
    branch = request.success if response.succeeded else request.failure
    for op, reply in zip(branch, response.responses, strict=False):
        if op.HasField("request_range") and reply.HasField("response_range"):
            _normalise_ties(op.request_range, reply.response_range)
        elif op.HasField("request_txn") and reply.HasField("response_txn"):
            _normalise_ties_in_txn(op.request_txn, reply.response_txn)


def _normalise_ties(request: Any, response: Any) -> None:
    """Sort ties by key. If the limit may have cut a tie, keep only its count and its sort field."""
    target = request.sort_target
    field = _SORT_FIELDS.get(target)
    if field is None or len(response.kvs) == 0:
        return
    hidden = request.keys_only and target == _VALUE  # the response omits the sort field
    kvs = list(_with_ties_sorted(response.kvs, field, hidden, response.more))
    del response.kvs[:]
    response.kvs.extend(kvs)


def _with_ties_sorted(kvs: Any, field: str, hidden: bool, more: bool) -> Iterator[Any]:
    groups = [
        sorted(group, key=lambda kv: kv.key)
        for _value, group in groupby(kvs, key=(lambda _kv: 0) if hidden else (lambda kv: getattr(kv, field)))
    ]
    if more:
        for kv in groups[-1]:
            _keep_only(kv, "" if hidden else field)
    for group in groups:
        yield from group


def _keep_only(kv: Any, field: str) -> None:
    for descriptor, _value in kv.ListFields():
        if descriptor.name != field:
            kv.ClearField(descriptor.name)
