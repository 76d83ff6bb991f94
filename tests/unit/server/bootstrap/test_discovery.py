"""The members of a new cluster, from the registry in another etcd (F-74)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import closing
from typing import Any

import pytest

from raftkv.config.loader import load
from raftkv.errors import StartError
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.rpc.listener import Listener
from raftkv.rpc.service import Service, build_routes
from raftkv.server.bootstrap import discovery as module
from raftkv.server.bootstrap.discovery import _as_members, _Registry, discovered
from tests.unit.server.peers_support import PEER_SERVER_LIMITS, bound_socket

PREFIX = b"/_etcd/registry/t/members/"
SIZE = b"/_etcd/registry/t/_config/size"


class Keys:
    """The keys of a discovery service."""

    def __init__(self, **entries: str) -> None:
        self.values = {PREFIX + name.encode(): text.encode() for name, text in entries.items()}
        self.values[SIZE] = b"3"
        self.puts = 0
        self.closed = False

    async def call(self, path: bytes, request: Any, kind: Any) -> Any:
        await asyncio.sleep(0)
        if path == b"/etcdserverpb.KV/Put":
            self.puts += 1
            self.values[request.key] = request.value
            return rpc_pb2.PutResponse()
        if not request.range_end:
            found = [request.key] if request.key in self.values else []
        else:
            assert (request.sort_order, request.sort_target) == (1, 2), "in order of creation"
            found = [key for key in self.values if request.key <= key < request.range_end]
        return rpc_pb2.RangeResponse(kvs=[{"key": key, "value": self.values[key]} for key in found])

    def close(self) -> None:
        self.closed = True


@pytest.fixture(autouse=True)
def _no_long_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "POLL_INTERVAL_S", 0.001)
    monkeypatch.setattr(module, "RETRY_FIRST_S", 0.01)


def join(keys: Keys, own: str, contents: str = "") -> Any:
    return _Registry(keys, "t").join(own, contents or f"m{own}=http://h{own}:1")


async def test_members_wait_for_each_other_and_find_same_cluster() -> None:
    keys = Keys()
    found = await asyncio.gather(*(join(keys, each) for each in "cab"))
    assert found[0] == found[1] == found[2]
    assert set(found[0]) == {"a", "b", "c"}
    assert found[0]["a"] == "ma=http://ha:1"
    assert keys.puts == 3


async def test_restarted_member_keeps_its_registration() -> None:
    keys = Keys(a="ma=http://ha:1", b="mb=http://hb:1", c="mc=http://hc:1")
    assert set(await join(keys, "b")) == {"a", "b", "c"}
    assert keys.puts == 0
    assert (await join(keys, "b", "new=http://hb:1"))["b"] == "new=http://hb:1"


@pytest.mark.parametrize("others", [3, 5])
async def test_full_cluster_rejects_further_members(others: int) -> None:
    keys = Keys(**{f"{number}": f"m{number}=http://h{number}:1" for number in range(others)})
    with pytest.raises(StartError, match="discovery: cluster is full: 3 members") as rejected:
        await join(keys, "late")
    assert "member add" in str(rejected.value.hint)
    assert keys.puts == 0
    # The first three are the cluster, even if another one registered at the same moment.
    assert list(await join(keys, "1")) == ["0", "1", "2"]


async def test_loser_of_registration_race_is_rejected() -> None:
    keys = Keys(a="ma=http://ha:1", b="mb=http://hb:1")
    results = await asyncio.gather(join(keys, "x"), join(keys, "y"), return_exceptions=True)
    assert sorted(type(each).__name__ for each in results) == ["StartError", "dict"]


async def test_duplicate_peer_urls_are_rejected() -> None:
    class Contested(Keys):
        async def call(self, path: bytes, request: Any, kind: Any) -> Any:
            response = await super().call(path, request, kind)
            if self.puts:
                self.values[PREFIX + b"x"] = b"other=http://hx:1"
            return response

    keys = Contested()
    with pytest.raises(StartError, match="another member has registered with the same peer URLs, as 'other="):
        await join(keys, "x")
    assert keys.puts == 1


@pytest.mark.parametrize("text", [b"", b"0", b"-1", b"three", b"\xff", "\u0663".encode(), b"9" * 5000])
async def test_invalid_size_key_is_rejected(text: bytes) -> None:
    keys = Keys()
    keys.values[SIZE] = text
    with pytest.raises(StartError, match="discovery: size key is bad") as rejected:
        await join(keys, "a")
    assert f"raftkv put {SIZE.decode()} 3" in str(rejected.value.hint)


async def test_missing_size_key_is_rejected() -> None:
    keys = Keys()
    del keys.values[SIZE]
    with pytest.raises(StartError, match="discovery: size key not found"):
        await join(keys, "a")
    assert keys.puts == 0


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", "not name=URL"),
        ("http://h:1", "not name=URL"),
        ("x=http://h:1,y=http://h:2", "not name=URL"),
        ("x=ftp://h", "not name=URL"),
        ("one=http://h:9", "has the same name or URL"),
        ("x=http://h1:1", "has the same name or URL"),
    ],
)
def test_invalid_registrations_are_rejected(text: str, problem: str) -> None:
    with pytest.raises(StartError, match=problem):
        _as_members({"1": "one=http://h1:1,one=http://h1:2", "2": text})


# --- the client of the discovery service ------------------------------------------------------------------------------


class RegistryServer:
    """A discovery service on a real port. It fails as instructed, and requires a token if it has a user."""

    def __init__(self, user: str = "") -> None:
        self._sock = bound_socket()
        self.endpoint = f"127.0.0.1:{self._sock.getsockname()[1]}"
        self.keys = Keys(b="b=http://127.0.0.1:2")
        self.keys.values[SIZE] = b"2"
        self.responses: list[tuple[Code, str] | bytes] = []
        """Returned before any real response."""
        self.user = user
        self.tokens = 0
        self.after_put: Callable[[], None] = lambda: None

    async def open(self) -> Listener:
        kv = Service("etcdserverpb.KV").unary("Range", self._range).unary("Put", self._put)
        auth = Service("etcdserverpb.Auth").unary("Authenticate", self._authenticate)
        listener = Listener(asyncio.get_running_loop(), build_routes((kv, auth)), None, PEER_SERVER_LIMITS)
        await listener.start(self._sock)
        return listener

    def _range(self, call: Any, message: bytes) -> None:
        self._serve(call, b"/etcdserverpb.KV/Range", rpc_pb2.RangeRequest.FromString(message))

    def _put(self, call: Any, message: bytes) -> None:
        self._serve(call, b"/etcdserverpb.KV/Put", rpc_pb2.PutRequest.FromString(message))

    def _serve(self, call: Any, path: bytes, request: Any) -> None:
        if self.responses:
            response = self.responses.pop(0)
            if isinstance(response, bytes):
                call.reply(response)
            else:
                call.fail(*response)
        elif self.user and call.metadata("token") != f"token{self.tokens}":
            call.fail(Code.UNAUTHENTICATED, "etcdserver: invalid auth token")
        else:

            async def respond_later() -> None:
                response = await self.keys.call(path, request, None)
                if isinstance(response, rpc_pb2.PutResponse):
                    self.after_put()
                call.reply(response.SerializeToString())

            self._task = asyncio.ensure_future(respond_later())

    def _authenticate(self, call: Any, message: bytes) -> None:
        if not self.user:
            call.fail(Code.FAILED_PRECONDITION, "etcdserver: authentication is not enabled")
            return
        request = rpc_pb2.AuthenticateRequest.FromString(message)
        if (request.name, request.password) != (self.user, "secret"):
            call.fail(Code.INVALID_ARGUMENT, "etcdserver: authentication failed, invalid user ID or password")
            return
        self.tokens += 1
        call.reply(rpc_pb2.AuthenticateResponse(token=f"token{self.tokens}").SerializeToString())


async def discover(service: RegistryServer, *flags: str) -> Any:
    own = "--initial-advertise-peer-urls=http://127.0.0.1:1"
    endpoints = f"--discovery-endpoints=127.0.0.1:1,{service.endpoint}"
    with closing(await service.open()):
        return await discovered(load(["--name=a", own, endpoints, "--discovery-token=t", *flags], {}))


async def test_first_responding_endpoint_is_used() -> None:
    """F-74, CL-05. The discovery token replaces --initial-cluster-token."""
    found = await discover(RegistryServer())
    members = {name: [str(url) for url in urls] for name, urls in found.initial_cluster.items()}
    assert members == {"b": ["http://127.0.0.1:2"], "a": ["http://127.0.0.1:1"]}
    assert found.initial_cluster_token == "t"


async def test_transient_errors_are_retried(caplog: pytest.LogCaptureFixture) -> None:
    service = RegistryServer()
    service.responses = [(Code.UNAVAILABLE, "etcdserver: no leader"), (Code.DEADLINE_EXCEEDED, "too late")] * 2
    assert set((await discover(service)).initial_cluster) == {"a", "b"}
    assert [each.getMessage() for each in caplog.records].count("discovery service unavailable, retrying") == 4


@pytest.mark.parametrize(
    ("response", "problem"),
    [
        (
            (Code.PERMISSION_DENIED, "etcdserver: permission denied"),
            "rejected the request: etcdserver: permission denied",
        ),
        (
            (Code.INVALID_ARGUMENT, "etcdserver: user name is empty"),
            "rejected the request: etcdserver: user name is empty",
        ),
        ((Code.UNIMPLEMENTED, "unknown service"), "rejected the request: unknown service"),
        (b"\xff\xff\xff", "is not an etcd server"),
    ],
)
async def test_permanent_error_fails_startup(response: Any, problem: str) -> None:
    service = RegistryServer()
    service.responses = [response]
    with pytest.raises(StartError, match=problem) as rejected:
        await discover(service)
    assert "--discovery-endpoints" in str(rejected.value.hint)


@pytest.mark.parametrize(
    "flags", [["--discovery-user=u:secret"], ["--discovery-user=u", "--discovery-password=secret"]]
)
async def test_expired_token_is_renewed(flags: list[str]) -> None:
    service = RegistryServer(user="u")
    service.keys.values[SIZE] = b"3"

    def expire_token_and_register() -> None:
        service.tokens += 1
        service.keys.values[PREFIX + b"c"] = b"c=http://127.0.0.1:3"

    service.after_put = expire_token_and_register
    assert set((await discover(service, *flags)).initial_cluster) == {"a", "b", "c"}
    assert service.tokens == 3, "two were issued, and one expired"


async def test_wrong_password_fails_startup() -> None:
    with pytest.raises(StartError, match="invalid user ID or password"):
        await discover(RegistryServer(user="u"), "--discovery-user=u:wrong")


async def test_credentials_are_ignored_if_auth_is_disabled() -> None:
    assert set((await discover(RegistryServer(), "--discovery-user=u:secret")).initial_cluster) == {"a", "b"}


async def test_token_with_old_auth_revision_is_renewed() -> None:
    service = RegistryServer(user="u")
    service.responses = [(Code.INVALID_ARGUMENT, "etcdserver: revision of auth store is old")]
    assert set((await discover(service, "--discovery-user=u:secret")).initial_cluster) == {"a", "b"}
    assert service.tokens == 2
