"""Finds and removes what a test has left in the store."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from raftkv.client import Client, Compacted, NotFound
from raftkv.pb import quota_pb2
from raftkv.testing._member import Member, peer_url
from raftkv.testing._sandbox import ROOT


def clear_store(client: Client) -> None:
    """Deletes all keys and leases."""
    client.delete(prefix="")
    for lease in client.leases.list():
        with suppress(NotFound):  # it has expired in the meantime
            client.leases.revoke(lease)


def needs_new_store(client: Client, has_auth: bool, members: Iterable[Member]) -> bool:
    """Whether a test has changed more than keys and leases. Raises EtcdError, also if root's password was changed."""
    return (
        _has_other_members(client, members)
        or _has_other_auth(client, has_auth)
        or bool(client.maintenance.alarms())
        or _has_quotas(client)
        or _is_compacted(client)
    )


def _has_other_members(client: Client, members: Iterable[Member]) -> bool:
    expected = {(each.name, (peer_url(each.name),)) for each in members}
    return {(each.name, each.peer_urls) for each in client.members.list()} != expected


def _has_other_auth(client: Client, has_auth: bool) -> bool:
    users = (ROOT,) if has_auth else ()
    return (client.auth.is_enabled(), client.auth.users(), client.auth.roles()) != (has_auth, users, ())


def _has_quotas(client: Client) -> bool:
    request = quota_pb2.QuotaListRequest()
    return bool(client.call("raftkvpb.Quota/List", request, quota_pb2.QuotaListResponse, repeatable=True).quotas)


def _is_compacted(client: Client) -> bool:
    try:
        client.get("any", revision=1)
    except Compacted:
        return True
    return False
