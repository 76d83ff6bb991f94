"""Calls of raftkvpb.Quota."""

from raftkv.client import Client
from raftkv.client._methods import QUOTA_LIST, QUOTA_REMOVE, QUOTA_SET
from raftkv.pb import quota_pb2


def quotas_of(client: Client) -> list[quota_pb2.PrefixQuota]:
    return list(client.call(QUOTA_LIST.name, quota_pb2.QuotaListRequest(), QUOTA_LIST.response).quotas)


def set_quota(client: Client, prefix: bytes, **limits: int) -> None:
    client.call(QUOTA_SET.name, quota_pb2.QuotaSetRequest(prefix=prefix, **limits), QUOTA_SET.response)


def remove_quota(client: Client, prefix: bytes) -> None:
    client.call(QUOTA_REMOVE.name, quota_pb2.QuotaRemoveRequest(prefix=prefix), QUOTA_REMOVE.response)
