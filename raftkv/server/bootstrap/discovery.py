"""Finds the members of a new cluster at startup: through another etcd cluster, or from SRV records.

This is etcd's v3 discovery protocol. Under the token, the key `_config/size` holds the number of members. Each member
writes `members/<its id>` and waits until that many have registered; the first ones form the cluster. Any etcd or raftkv
can be the registry. The result is a configuration as if --initial-cluster had been given; nothing is written to disk.
"""

from __future__ import annotations

import asyncio
import dataclasses
import logging
from collections.abc import Mapping
from contextlib import closing
from typing import TYPE_CHECKING, Final, TypeVar

from google.protobuf.message import DecodeError

from raftkv.config.bootstrap import verify_bootstrap
from raftkv.config.compound import parse_initial_cluster
from raftkv.config.urls import Url
from raftkv.errors import ConfigError, StartError
from raftkv.pb import rpc_pb2
from raftkv.rpc.channel import CHANNEL_LIMITS, Channel
from raftkv.rpc.codes import Code, RpcError
from raftkv.server.bootstrap.srv_records import members_by_srv
from raftkv.server.security.tls import to_discovery
from raftkv.state.membership.ids import member_id
from raftkv.system.systemd import READY, notify

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from raftkv.config.model import Config, Discovery

_log = logging.getLogger(__name__)

REGISTRY: Final = "/_etcd/registry"
POLL_INTERVAL_S: Final = 1.0
"""How often the registrations are read while waiting for more."""
RETRY_FIRST_S: Final = 1.0
RETRY_MAX_S: Final = 10.0
MAX_MEMBERS: Final = 1000
"""Limit on the registrations that are read. Far more than any cluster has."""

_RANGE: Final = b"/etcdserverpb.KV/Range"
_PUT: Final = b"/etcdserverpb.KV/Put"
_AUTHENTICATE: Final = b"/etcdserverpb.Auth/Authenticate"
_PERMANENT: Final = frozenset(
    {
        Code.INVALID_ARGUMENT,
        Code.PERMISSION_DENIED,
        Code.UNAUTHENTICATED,
        Code.FAILED_PRECONDITION,
        Code.UNIMPLEMENTED,
    }
)
"""Errors that are not worth retrying."""
_AUTH_IS_OFF: Final = "etcdserver: authentication is not enabled"
_AUTH_HAS_CHANGED: Final = "etcdserver: revision of auth store is old"

Members = Mapping[str, tuple[Url, ...]]


async def discovered(config: Config) -> Config:
    """Return the configuration with the discovered members, or unchanged if discovery is off. Waits indefinitely for
    the other members.

    Raises StartError for a permanent error.
    """
    if config.discovery is not None:
        token = config.discovery.token
        members = await _by_registry(config, config.discovery)
    elif config.discovery_srv:
        token = config.initial_cluster_token
        members = await asyncio.get_running_loop().run_in_executor(None, members_by_srv, config)
    else:
        return config
    fields = {name: [str(url) for url in urls] for name, urls in members.items()}
    _log.info("discovered cluster members", extra={"kv": {"members": fields}})
    found = dataclasses.replace(config, initial_cluster=members, initial_cluster_token=token)
    verify_bootstrap(found)
    return found


async def _by_registry(config: Config, settings: Discovery) -> Members:
    urls = [str(url) for url in config.initial_advertise_peer_urls]
    own_id = f"{member_id(urls, settings.token):x}"
    with closing(_EtcdClient(settings)) as client:
        registry = _Registry(client, settings.token)
        entries = await registry.join(own_id, ",".join(f"{config.name}={url}" for url in urls))
    return _as_members(entries)


def _as_members(entries: Mapping[str, str]) -> Members:
    """Raises StartError for registrations that do not form a cluster."""
    members: dict[str, tuple[Url, ...]] = {}
    for hex_id, text in entries.items():
        try:
            parsed = parse_initial_cluster(text)
        except ConfigError:
            parsed = {}
        if len(parsed) != 1:
            raise StartError(
                f"discovery: member {hex_id} has registered as {text!r}, which is not name=URL",
                "Delete that key in the discovery service, or start again with a new token",
            )
        ((name, urls),) = parsed.items()
        taken = {url for others in members.values() for url in others}
        if name in members or not taken.isdisjoint(urls):
            raise StartError(
                f"discovery: member {hex_id} has registered as {text!r}, and another one has the same name or URL",
                "Give every member a unique --name and unique URLs, and start again with a new token",
            )
        members[name] = urls
    return members


_Response = TypeVar("_Response", rpc_pb2.RangeResponse, rpc_pb2.PutResponse)


class _Registry:
    """The registrations under one token."""

    def __init__(self, client: _EtcdClient, token: str) -> None:
        self._client = client
        self._token = token
        self._prefix = f"{REGISTRY}/{token}/members/"

    async def join(self, own_id: str, registration: str) -> Mapping[str, str]:
        """Register as `own_id` and wait for the others. Returns member id -> registration. Raises StartError."""
        size = await self._size()
        logged, registered = -1, False
        while True:
            entries = await self._entries()
            first = list(entries)[:size]
            if len(first) == size and own_id not in first:
                raise StartError(
                    f"discovery: cluster is full: {size} members have registered with token {self._token!r}, and this "
                    "one is not among them",
                    "Add it to the running cluster (raftkv member add) and start it with "
                    "--initial-cluster-state=existing, or give it the token of another cluster",
                )
            if entries.get(own_id) != registration:
                if registered and own_id in entries:
                    raise StartError(
                        f"discovery: another member has registered with the same peer URLs, as {entries[own_id]!r}",
                        "Give every member unique --initial-advertise-peer-urls",
                    )
                registered = True
                request = rpc_pb2.PutRequest(key=f"{self._prefix}{own_id}".encode(), value=registration.encode())
                await self._client.call(_PUT, request, rpc_pb2.PutResponse)
                continue
            if len(first) == size:
                return {each: entries[each] for each in first}
            if logged < 0:
                # Report readiness, because the service manager may start the other members after this one.
                notify(f"{READY}\nSTATUS=Waiting for the other members to register")
            if len(first) != logged:
                logged = len(first)
                fields = {"registered": logged, "size": size, "token": self._token}
                _log.info("waiting for the other members to register", extra={"kv": fields})
            await asyncio.sleep(POLL_INTERVAL_S)

    async def _size(self) -> int:
        key = f"{REGISTRY}/{self._token}/_config/size"
        response = await self._client.call(_RANGE, rpc_pb2.RangeRequest(key=key.encode()), rpc_pb2.RangeResponse)
        hint = f"Store the cluster size in the discovery service: raftkv put {key} 3"
        if not response.kvs:
            raise StartError(f"discovery: size key not found: there is no {key}", hint)
        text = response.kvs[0].value.decode("ascii", "replace")
        if not (text.isascii() and text.isdigit() and 0 < int(text[:9]) <= MAX_MEMBERS):
            raise StartError(f"discovery: size key is bad: {key} is {text[:40]!r}", hint)
        return int(text)

    async def _entries(self) -> Mapping[str, str]:
        """Member id -> registration, in the order of their creation."""
        prefix = self._prefix.encode()
        request = rpc_pb2.RangeRequest(
            key=prefix,
            range_end=prefix[:-1] + b"0",
            limit=MAX_MEMBERS,
            sort_order=rpc_pb2.RangeRequest.ASCEND,
            sort_target=rpc_pb2.RangeRequest.CREATE,
        )
        response = await self._client.call(_RANGE, request, rpc_pb2.RangeResponse)
        return {_text(kv.key[len(prefix) :]): _text(kv.value) for kv in response.kvs}


def _text(raw: bytes) -> str:
    return raw.decode("utf-8", "replace")


class _EtcdClient:
    """Calls the first endpoint that responds, and retries while none does."""

    def __init__(self, settings: Discovery) -> None:
        loop = asyncio.get_running_loop()
        tls = to_discovery(settings) if any(url.is_tls for url in settings.endpoints) else None
        limits = CHANNEL_LIMITS._replace(
            keepalive_interval_s=settings.keepalive_time_s, keepalive_timeout_s=settings.keepalive_timeout_s
        )
        self._settings = settings
        self._channels = [
            Channel(
                loop,
                url.host,
                url.port,
                path=url.path,
                tls=tls if url.is_tls else None,
                user_agent="raftkv-discovery",
                limits=limits,
                connect_timeout_s=settings.dial_timeout_s,
            )
            for url in settings.endpoints
        ]
        self._token = ""

    def close(self) -> None:
        for channel in self._channels:
            channel.close()

    async def call(self, path: bytes, request: Message, kind: type[_Response]) -> _Response:
        """Raises StartError for a permanent error."""
        pause_s = RETRY_FIRST_S
        while True:
            reasons: list[str] = []
            for url, channel in zip(self._settings.endpoints, self._channels, strict=True):
                try:
                    return await self._call_endpoint(channel, path, request, kind)
                except RpcError as failure:
                    if failure.code in _PERMANENT:
                        raise StartError(
                            f"the discovery service at {url} rejected the request: {failure.text}",
                            "Check --discovery-endpoints, --discovery-user and the TLS settings for discovery",
                        ) from None
                    reasons.append(f"{url}: {failure.text}")
                except DecodeError:
                    raise StartError(
                        f"the server at {url} is not an etcd server",
                        "Correct --discovery-endpoints: it takes client URLs",
                    ) from None
            fields = {"reasons": reasons, "again_in_s": pause_s}
            _log.warning("discovery service unavailable, retrying", extra={"kv": fields})
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, RETRY_MAX_S)

    async def _call_endpoint(self, channel: Channel, path: bytes, request: Message, kind: type[_Response]) -> _Response:
        settings = self._settings
        if settings.user and not self._token:
            login = rpc_pb2.AuthenticateRequest(name=settings.user, password=settings.password)
            try:
                response = await channel.unary_future(
                    _AUTHENTICATE, login.SerializeToString(), settings.request_timeout_s
                )
                self._token = rpc_pb2.AuthenticateResponse.FromString(response).token
            except RpcError as failure:
                if failure.text != _AUTH_IS_OFF:
                    raise
        metadata = (("token", self._token),) if self._token else ()
        call = channel.unary_future(path, request.SerializeToString(), settings.request_timeout_s, metadata)
        try:
            return kind.FromString(await call)
        except RpcError as failure:
            # A simple token expires when its server restarts, or after five minutes without use. A JWT expires when a
            # user or role changes.
            has_expired = failure.code is Code.UNAUTHENTICATED or failure.text == _AUTH_HAS_CHANGED
            if not has_expired or not self._token:
                raise
            self._token = ""
            raise RpcError(Code.UNAVAILABLE, failure.text) from None
