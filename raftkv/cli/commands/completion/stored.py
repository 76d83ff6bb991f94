"""Fetches keys and ids from the server. The user is waiting, so it must be fast."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from typing import TYPE_CHECKING, Final

from raftkv.cli.framework.connection import connect, endpoints_of, login_of, with_environment
from raftkv.cli.output.native_json import hex_id

if TYPE_CHECKING:
    from raftkv.cli.framework.flags import ParsedArgs
    from raftkv.client import Client

TIMEOUT_S: Final = 1.0
MAX_KEYS: Final = 200

Found = Iterable[tuple[str, str]]


def stored(kind: str, typed: str, args: ParsedArgs) -> Found:
    """Raises EtcdError."""
    args = with_environment(args, os.environ)
    if args["user"] and not args["password"] and ":" not in args["user"]:
        return ()  # it would have to prompt for the password
    with connect(args, endpoints_of(args), login_of(args), waits=False) as client:
        return _KINDS[kind](client.with_timeout(TIMEOUT_S), typed)


def _keys(client: Client, typed: str) -> Found:
    """Completes up to the next slash, as for paths, so that a store with a million keys can be browsed."""
    children = client.children(os.fsencode(typed), serializable=True)
    return [(child.name.decode(errors="surrogateescape"), "") for child in islice(children, MAX_KEYS)]


def _leases(client: Client, _typed: str) -> Found:
    return [(f"{lease & 0xFFFFFFFFFFFFFFFF:016x}", "") for lease in client.leases.list()]


def _members(client: Client, _typed: str) -> Found:
    return [(hex_id(member.id), member.name) for member in client.members.list()]


def _users(client: Client, _typed: str) -> Found:
    return [(name, "") for name in client.auth.users()]


def _roles(client: Client, _typed: str) -> Found:
    return [(name, "") for name in client.auth.roles()]


_KINDS: Final[Mapping[str, Callable[[Client, str], Found]]] = {
    "key": _keys,
    "lease": _leases,
    "member": _members,
    "user": _users,
    "role": _roles,
}
