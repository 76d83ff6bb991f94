"""Finds and removes what a test has left in the store."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from raftkv.client import Client, NotFound
from raftkv.pb import quota_pb2
from raftkv.testing._member import Member, peer_url
from raftkv.testing._sandbox import ROOT


def clear_store(client: Client) -> None:
    """Deletes all keys, leases and quotas."""
    client.delete(prefix="")
    for lease in client.leases.list():
        with suppress(NotFound):  # it has expired in the meantime
            client.leases.revoke(lease)
    listed = client.call(
        "raftkvpb.Quota/List", quota_pb2.QuotaListRequest(), quota_pb2.QuotaListResponse, repeatable=True
    )
    for quota in listed.quotas:
        request = quota_pb2.QuotaRemoveRequest(prefix=quota.prefix)
        client.call("raftkvpb.Quota/Remove", request, quota_pb2.QuotaRemoveResponse)


def needs_new_store(client: Client, has_auth: bool, members: Iterable[Member]) -> bool:
    """Whether a test has changed the members, authentication or alarms.

    A compaction does not count: a new store breaks the watches and tokens of clients that outlive the test.
    Raises EtcdError, also if root's password was changed.
    """
    return _has_other_members(client, members) or _has_other_auth(client, has_auth) or bool(client.maintenance.alarms())


def _has_other_members(client: Client, members: Iterable[Member]) -> bool:
    expected = {(each.name, (peer_url(each.name),)) for each in members}
    return {(each.name, each.peer_urls) for each in client.members.list()} != expected


def _has_other_auth(client: Client, has_auth: bool) -> bool:
    users = (ROOT,) if has_auth else ()
    return (client.auth.is_enabled(), client.auth.users(), client.auth.roles()) != (has_auth, users, ())
