"""Dumps a member's whole state through its API."""

from __future__ import annotations

import base64
from collections.abc import Callable
from typing import Any, Final

import grpc

from raftkv.pb import kv_pb2
from tests.support.archives import StateDump
from tests.support.auth_calls import AuthCalls
from tests.support.member_client import MemberClient, WatchStream, rejection_of

_ALL: Final = b"\0"
_REVISIONS_BACK: Final = (1, 5, 20, 41, 60, 90)


def dump_state(client: MemberClient) -> StateDump:
    """Keys, history, hashes, members, alarms, leases and auth state."""
    now = client.range(_ALL, _ALL)
    revision = now.header.revision
    newest = client.hash_kv(revision)
    dump: StateDump = {
        "all": _range(now),
        "revision": revision,
        "hash": [newest.hash, newest.compact_revision],
        "compacted": _result_or_error(lambda: client.range(b"a", revision=2) and "served"),
        "events": _events(client, newest.compact_revision + 1, revision),
        "members": [[each.name, each.isLearner, f"{each.ID:x}"] for each in client.members().members],
        "alarms": [[f"{member:x}", alarm] for member, alarm in sorted(client.alarms())],
        "leases": sorted(client.leases()),
    }
    for back in _REVISIONS_BACK:
        past = revision - back
        dump[f"rev-{back}"] = _result_or_error(lambda past=past: _range(client.range(_ALL, _ALL, revision=past)))
        dump[f"hash-{back}"] = _result_or_error(lambda past=past: client.hash_kv(past).hash)
    for lease in client.leases():
        left = client.time_to_live(lease, keys=True)
        dump[f"lease-{lease}"] = [left.grantedTTL, sorted(_text(key) for key in left.keys)]
    return dump | _dump_auth(AuthCalls(client.calls))


def _dump_auth(auth: AuthCalls) -> StateDump:
    return {
        "auth": [auth.status().enabled, auth.revision()],
        "users": [[name, list(auth.user(name).roles)] for name in auth.users()],
        "roles": [
            [role, [[kind, _text(key), _text(end)] for kind, key, end in auth.permissions(role)]]
            for role in auth.roles()
        ],
    }


def _events(client: MemberClient, first: int, last: int) -> list[Any]:
    """All uncompacted events, with their previous values."""
    with WatchStream(client, _ALL, _ALL, start_revision=first, prev_kv=True) as watch:
        watch.events_until(last)
        events: list[kv_pb2.Event] = [event for response in watch.responses for event in response.events]
    return [[event.kv.mod_revision, _text(event.SerializeToString())] for event in events]


def _range(response: Any) -> list[Any]:
    return [_text(kv.SerializeToString()) for kv in response.kvs] + [response.count, response.more]


def _result_or_error(query: Callable[[], Any]) -> Any:
    """The result of a query, or its error message."""
    try:
        return query()
    except grpc.RpcError as rejection:
        return rejection_of(rejection)[1]


def _text(raw: bytes) -> str:
    return base64.b64encode(raw).decode()
