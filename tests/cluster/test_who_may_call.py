"""Who may call each method and route while authentication is on. A new one fails here until it has an entry.

The methods of the peer port are in test_peer_port.py.
"""

from __future__ import annotations

import ast
import base64
import http.client
import importlib
import json
import pkgutil
import re
from collections.abc import Callable, Iterator
from contextlib import closing
from enum import IntEnum
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, NamedTuple

import grpc
import pytest
from google.protobuf import json_format, message_factory

import raftkv.pb
from raftkv.api.gateway.paths import BINDINGS
from raftkv.api.http.health import HealthPages
from raftkv.api.http.router import Pages
from raftkv.api.methods import method_rows
from raftkv.client import Client
from raftkv.rpc.http_guard import Guard
from raftkv.tools.link import control
from tests.contract.auth import CHEAP_HASHES
from tests.e2e.testing.support import served_link
from tests.support.grpc_calls import connect
from tests.support.health_node import HealthNode
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Server, free_port


class Who(IntEnum):
    """Each may do all that the earlier ones may."""

    ANYONE = 0
    USER = 1
    """Any user, even one without a role."""
    PERMITTED = 2
    """A user with a permission for the keys of the request, or for those of its lease."""
    ROOT = 3


ANYONE, USER, PERMITTED, ROOT = Who


class Entry(NamedTuple):
    who: Who
    paths: str
    """Its routes in the JSON gateway, below /v3/."""
    request: dict[str, Any] = {}  # noqa: RUF012
    """A valid one. Where root's call would do harm, it names something that does not exist."""


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


SECRET_NAME, SECRET_VALUE, SECRET_USER = "app/hidden-name", "hidden-value", "hidden-user"
LEASE, ABSENT = 7, 12345
KEY, ALL = {"key": b64("app/key")}, {"key": b64("app/"), "range_end": b64("app0")}
ELECTION = {"name": b64("app/election")}
LEADER = {"leader": ELECTION | {"key": b64("app/election/0"), "rev": 1, "lease": LEASE}}

METHODS = {
    "etcdserverpb.KV/Range": Entry(PERMITTED, "kv/range", ALL),
    "etcdserverpb.KV/RangeStream": Entry(PERMITTED, "", ALL),
    "etcdserverpb.KV/Put": Entry(PERMITTED, "kv/put", KEY),
    "etcdserverpb.KV/DeleteRange": Entry(PERMITTED, "kv/deleterange", {"key": b64("app/absent")}),
    "etcdserverpb.KV/Txn": Entry(PERMITTED, "kv/txn", {"success": [{"request_range": ALL}]}),
    "etcdserverpb.KV/Compact": Entry(ROOT, "kv/compaction", {"revision": ABSENT}),
    "etcdserverpb.Watch/Watch": Entry(PERMITTED, "watch", {"create_request": ALL}),
    "etcdserverpb.Lease/LeaseGrant": Entry(USER, "lease/grant", {"TTL": 3600}),
    "etcdserverpb.Lease/LeaseRevoke": Entry(PERMITTED, "lease/revoke kv/lease/revoke", {"ID": LEASE}),
    "etcdserverpb.Lease/LeaseKeepAlive": Entry(PERMITTED, "lease/keepalive", {"ID": LEASE}),
    "etcdserverpb.Lease/LeaseTimeToLive": Entry(
        PERMITTED, "lease/timetolive kv/lease/timetolive", {"ID": LEASE, "keys": True}
    ),
    "etcdserverpb.Lease/LeaseLeases": Entry(PERMITTED, "lease/leases kv/lease/leases"),
    "etcdserverpb.Cluster/MemberList": Entry(USER, "cluster/member/list"),
    "etcdserverpb.Cluster/MemberAdd": Entry(ROOT, "cluster/member/add", {"peerURLs": ["PEER_URL"]}),
    "etcdserverpb.Cluster/MemberRemove": Entry(ROOT, "cluster/member/remove", {"ID": ABSENT}),
    "etcdserverpb.Cluster/MemberUpdate": Entry(ROOT, "cluster/member/update", {"ID": ABSENT, "peerURLs": ["PEER_URL"]}),
    "etcdserverpb.Cluster/MemberPromote": Entry(ROOT, "cluster/member/promote", {"ID": ABSENT}),
    "etcdserverpb.Maintenance/Status": Entry(USER, "maintenance/status"),
    "etcdserverpb.Maintenance/Alarm": Entry(USER, "maintenance/alarm"),
    "etcdserverpb.Maintenance/Defragment": Entry(ROOT, "maintenance/defragment"),
    "etcdserverpb.Maintenance/Hash": Entry(ROOT, "maintenance/hash"),
    "etcdserverpb.Maintenance/HashKV": Entry(ROOT, "maintenance/hashkv"),
    "etcdserverpb.Maintenance/Snapshot": Entry(ROOT, "maintenance/snapshot"),
    "etcdserverpb.Maintenance/MoveLeader": Entry(ROOT, "maintenance/transfer-leadership", {"targetID": ABSENT}),
    "etcdserverpb.Maintenance/Downgrade": Entry(ROOT, "maintenance/downgrade", {"version": "3.6"}),
    "etcdserverpb.Auth/Authenticate": Entry(ANYONE, "auth/authenticate", {"name": "USER", "password": "secret"}),
    "etcdserverpb.Auth/AuthEnable": Entry(ROOT, "auth/enable"),
    "etcdserverpb.Auth/AuthDisable": Entry(ROOT, "auth/disable"),
    "etcdserverpb.Auth/AuthStatus": Entry(ANYONE, "auth/status"),
    "etcdserverpb.Auth/UserAdd": Entry(ROOT, "auth/user/add", {"name": "root", "password": "other"}),
    "etcdserverpb.Auth/UserGet": Entry(ROOT, "auth/user/get", {"name": "root"}),  # and a user itself
    "etcdserverpb.Auth/UserList": Entry(ROOT, "auth/user/list"),
    "etcdserverpb.Auth/UserDelete": Entry(ROOT, "auth/user/delete", {"name": "absent"}),
    "etcdserverpb.Auth/UserChangePassword": Entry(ROOT, "auth/user/changepw", {"name": "absent", "password": "other"}),
    "etcdserverpb.Auth/UserGrantRole": Entry(ROOT, "auth/user/grant", {"user": "absent", "role": "root"}),
    "etcdserverpb.Auth/UserRevokeRole": Entry(ROOT, "auth/user/revoke", {"name": "absent", "role": "root"}),
    "etcdserverpb.Auth/RoleAdd": Entry(ROOT, "auth/role/add", {"name": "app"}),
    "etcdserverpb.Auth/RoleGet": Entry(ROOT, "auth/role/get", {"role": "absent"}),  # and a user who has it
    "etcdserverpb.Auth/RoleList": Entry(ROOT, "auth/role/list"),
    "etcdserverpb.Auth/RoleDelete": Entry(ROOT, "auth/role/delete", {"role": "absent"}),
    "etcdserverpb.Auth/RoleGrantPermission": Entry(ROOT, "auth/role/grant", {"name": "absent", "perm": KEY}),
    "etcdserverpb.Auth/RoleRevokePermission": Entry(ROOT, "auth/role/revoke", {"role": "absent"} | KEY),
    "v3lockpb.Lock/Lock": Entry(PERMITTED, "lock/lock", {"name": b64("app/lock"), "lease": LEASE}),
    "v3lockpb.Lock/Unlock": Entry(PERMITTED, "lock/unlock", {"key": b64("app/lock/0")}),
    "v3electionpb.Election/Campaign": Entry(PERMITTED, "election/campaign", ELECTION | {"lease": LEASE}),
    "v3electionpb.Election/Proclaim": Entry(PERMITTED, "election/proclaim", LEADER),
    "v3electionpb.Election/Leader": Entry(PERMITTED, "election/leader", ELECTION),
    "v3electionpb.Election/Observe": Entry(PERMITTED, "election/observe", ELECTION),
    "v3electionpb.Election/Resign": Entry(PERMITTED, "election/resign", LEADER),
    "raftkvpb.History/RevisionAt": Entry(USER, "history/revisionat", {"time": 1}),
    "raftkvpb.History/TimeOf": Entry(USER, "history/timeof", {"revision": 2}),
    "raftkvpb.Quota/Set": Entry(ROOT, "quota/set", {"prefix": b64("other/"), "max_keys": 1}),
    "raftkvpb.Quota/Remove": Entry(ROOT, "quota/remove", {"prefix": b64("other/")}),
    "raftkvpb.Quota/List": Entry(ROOT, "quota/list"),
    "raftkvpb.Inspect/Cluster": Entry(ROOT, "inspect/cluster"),
    "raftkvpb.Inspect/Samples": Entry(ROOT, "inspect/samples"),
    "raftkvpb.Inspect/Settings": Entry(USER, "inspect/settings"),
    "raftkvpb.Inspect/Usage": Entry(ROOT, "inspect/usage"),
    "raftkvpb.Inspect/Watchers": Entry(ROOT, "inspect/watchers"),
    "raftkvpb.Inspect/Requests": Entry(ROOT, "inspect/requests", {"seconds": 0.01}),
    "raftkvpb.Inspect/Authors": Entry(ROOT, "inspect/authors", KEY),
    "raftkvpb.Inspect/Children": Entry(PERMITTED, "inspect/children", {"prefix": b64("app/")}),
    "raftkvpb.Inspect/Find": Entry(PERMITTED, "inspect/find", {"text": b64("name")}),
    "raftkvpb.Inspect/Changes": Entry(PERMITTED, "inspect/changes", KEY),
    "raftkvpb.Inspect/Value": Entry(PERMITTED, "inspect/value", KEY),
    "raftkvpb.Backup/Entries": Entry(ROOT, ""),
    "grpc.health.v1.Health/Check": Entry(ANYONE, ""),
    "grpc.health.v1.Health/List": Entry(ANYONE, ""),
    "grpc.health.v1.Health/Watch": Entry(ANYONE, ""),
    "grpc.reflection.v1.ServerReflection/ServerReflectionInfo": Entry(ANYONE, "", {"list_services": "*"}),
    "grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo": Entry(ANYONE, "", {"list_services": "*"}),
}
"""On the client URLs. The routes move to --listen-client-http-urls if that is set."""
OTHER_REQUESTS = [
    ("etcdserverpb.KV/Txn", ANYONE, {}),
    ("etcdserverpb.Lease/LeaseRevoke", USER, {"ID": ABSENT}),
    ("etcdserverpb.Lease/LeaseKeepAlive", USER, {"ID": ABSENT}),
    ("etcdserverpb.Lease/LeaseTimeToLive", USER, {"ID": LEASE}),
    ("etcdserverpb.Maintenance/Alarm", ROOT, {"action": "DEACTIVATE", "alarm": "NOSPACE", "memberID": ABSENT}),
    ("etcdserverpb.Maintenance/Alarm", ROOT, {"action": "ACTIVATE", "alarm": "NONE", "memberID": ABSENT}),
]
"""Requests that need more, or less because they concern no key."""
ROUTES = {f"/v3/{path}": name for name, entry in METHODS.items() for path in entry.paths.split()}

PROBES = dict.fromkeys(("/health", "/livez", "/livez/*", "/readyz", "/readyz/*", "/metrics", "/raftkv/member"), ANYONE)
CLIENT_PAGES = PROBES | dict.fromkeys(("/version", "/debug/vars", "/", "/console", "/console/*"), ANYONE)
PEER_PAGES = dict.fromkeys(("/members", "/version"), ANYONE)
PAGES = {"client": CLIENT_PAGES, "client-http": CLIENT_PAGES, "metrics": PROBES, "peer": PEER_PAGES}
"""By port, the paths that serve GET. They cannot identify a caller, so they must show nothing of the store."""

LINK = dict.fromkeys(("/status", "/cut", "/delay", "/drop-responses", "/heal", "/reset"), ANYONE)
"""On the control port of `raftkv link`."""


# --- a member with authentication -------------------------------------------------------------------------------------


class Member(NamedTuple):
    server: Server
    ports: dict[str, int]

    def client(self, user: str | None = "root") -> Client:
        return Client(self.server.endpoint, user=user, password=user and "secret", timeout=PATIENCE_S)

    def prepare(self) -> None:
        """Brings back what a call may have removed."""
        with self.client() as root:
            root.auth.enable()
            over_grpc(self, "etcdserverpb.Lease/LeaseGrant", {"ID": LEASE, "TTL": 3600}, self.token(ROOT))
            for key in ("app/key", "app/election/7", SECRET_NAME):
                root.put(key, SECRET_VALUE, lease=LEASE)

    def token(self, who: Who) -> dict[str, str]:
        if who is ANYONE:
            return {}
        login = {"name": "root" if who is ROOT else who.name, "password": "secret"}
        _, response = over_grpc(self, "etcdserverpb.Auth/Authenticate", login, {})
        return {"authorization": json.loads(response)["token"]}


def started(directory: Path, *purposes: str) -> Iterator[Member]:
    ports = {purpose: free_port() for purpose in purposes}
    urls = [f"--listen-{purpose}-urls=http://127.0.0.1:{port}" for purpose, port in ports.items()]
    server = Server(RAFTKV, directory, [CHEAP_HASHES, "--enable-grpc-reflection", *urls])
    try:
        member = Member(server.start(), ports | {"client": server.client_port, "peer": server.peer_port})
        with member.client(None) as client:
            for user in ("root", USER.name, PERMITTED.name, SECRET_USER):
                client.auth.add_user(user, "secret")
            client.auth.add_role("app")
            client.auth.grant_permission("app", "readwrite", prefix="app/")
            client.auth.grant_role(PERMITTED.name, "app")
            client.auth.grant_role("root", "root")
        member.prepare()
        yield member
    finally:
        server.stop()


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Member]:
    yield from started(tmp_path_factory.mktemp("member"), "metrics")


@pytest.fixture(scope="module")
def split(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Member]:
    """It has a port for HTTP alone."""
    yield from started(tmp_path_factory.mktemp("split"), "client-http")


# --- calls ------------------------------------------------------------------------------------------------------------

_DENIAL = re.compile("user name is empty|permission denied")
_DESCRIPTORS = {
    f"{service.full_name}/{method.name}": method
    for module in pkgutil.iter_modules(raftkv.pb.__path__, "raftkv.pb.")
    if module.name.endswith("_pb2")
    for service in importlib.import_module(module.name).DESCRIPTOR.services_by_name.values()
    for method in service.methods
}


def over_grpc(
    member: Member, name: str, request: Any, metadata: dict[str, str], port: str = "client"
) -> tuple[Any, str]:
    """The status, and the first response as JSON or the text of the error."""
    method = _DESCRIPTORS[name.replace("v1alpha", "v1")]
    message = json_format.ParseDict(request, message_factory.GetMessageClass(method.input_type)())
    with connect(f"127.0.0.1:{member.ports[port]}") as channel:
        call = channel.stream_stream(f"/{name}")
        try:
            first = next(call(iter([message.SerializeToString()]), PATIENCE_S, tuple(metadata.items())))
        except grpc.RpcError as error:
            if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
                raise
            return error.code(), error.details()
    return grpc.StatusCode.OK, json_format.MessageToJson(
        message_factory.GetMessageClass(method.output_type).FromString(first)
    )


def over_http(port: int, method: str, path: str, request: Any = None, **headers: str) -> tuple[int, str]:
    """The status and the body. Of a stream, only the first line."""
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S)) as connection:
        connection.request(method, path, None if request is None else json.dumps(request), headers)
        response = connection.getresponse()
        return response.status, (response.readline() if response.chunked else response.read()).decode()


def request_of(member: Member, name: str) -> Any:
    return json.loads(json.dumps(METHODS[name].request).replace("PEER_URL", member.server.peer_url))


def shows_a_secret(text: str) -> bool:
    return any(each in text or b64(each) in text for each in (SECRET_NAME, SECRET_VALUE, SECRET_USER))


def check_callers(member: Member, least: Who, call: Callable[[dict[str, str]], str]) -> None:
    """`call` sends the request with this metadata, and returns the response or the error."""
    member.prepare()
    served = []
    for who in Who:
        response = call(member.token(who))
        assert who >= PERMITTED or not shows_a_secret(response), (who, response)
        if not _DENIAL.search(response):
            served.append(who)
    assert served == [who for who in Who if who >= least]


# --- tests ------------------------------------------------------------------------------------------------------------


def test_every_method_and_route_has_an_entry() -> None:
    assert set(METHODS) == set(method_rows(max_txn_ops=1))
    assert {path: binding.path.decode()[1:] for path, binding in BINDINGS.items()} == ROUTES
    assert set(LINK) == set(control._PARAMETERS)


@pytest.mark.parametrize("name", ["etcdserverpb.KV/Range", "raftkvpb.Inspect/Children", "raftkvpb.Inspect/Find"])
def test_a_secret_in_a_response_is_noticed(member: Member, name: str) -> None:
    member.prepare()
    assert shows_a_secret(over_grpc(member, name, request_of(member, name), member.token(PERMITTED))[1])


@pytest.mark.parametrize("name", METHODS)
def test_a_method(member: Member, name: str) -> None:
    def call(metadata: dict[str, str]) -> str:
        code, response = over_grpc(member, name, request_of(member, name), metadata)
        assert code is not grpc.StatusCode.UNIMPLEMENTED
        return response

    check_callers(member, METHODS[name].who, call)


@pytest.mark.parametrize(("name", "who", "message"), OTHER_REQUESTS)
def test_another_request(member: Member, name: str, who: Who, message: dict[str, Any]) -> None:
    check_callers(member, who, lambda metadata: over_grpc(member, name, message, metadata)[1])


@pytest.mark.slow
@pytest.mark.parametrize("port", ["client", "client-http"])
@pytest.mark.parametrize("path", ROUTES)
def test_a_route(member: Member, split: Member, port: str, path: str) -> None:
    asked = split if port == "client-http" else member

    def call(headers: dict[str, str]) -> str:
        _, response = over_http(asked.ports[port], "POST", path, request_of(asked, ROUTES[path]), **headers)
        assert '"Not Found"' not in response
        return response

    check_callers(asked, METHODS[ROUTES[path]].who, call)


@pytest.mark.parametrize("port", PAGES)
def test_a_port_serves_no_other_method(member: Member, split: Member, port: str) -> None:
    asked = split if port == "client-http" else member
    served = {"client": METHODS, "peer": [name for name in _DESCRIPTORS if name.startswith("raftkvpb.Peer/")]}
    for name in set(_DESCRIPTORS) - set(served.get(port, ())):
        assert over_grpc(asked, name, {}, {}, port)[0] is grpc.StatusCode.UNIMPLEMENTED, name


@pytest.mark.parametrize("port", ["metrics", "peer"])
def test_a_port_has_no_gateway(member: Member, port: str) -> None:
    assert {over_http(member.ports[port], "POST", path, {})[0] for path in ROUTES} == {404}


def candidate_pages() -> set[str]:
    """A member cannot list its pages. These are the router's, and every path that is written out near it."""
    node: Any = HealthNode()
    found = set(Pages(node, Guard(), HealthPages(node).pages())._pages)
    package = Path(raftkv.__file__).parent
    for file in (package / "daemon.py", *(package / "api").rglob("*.py")):
        texts = (each.value for each in ast.walk(ast.parse(file.read_text())) if isinstance(each, ast.Constant))
        found |= {text for text in texts if isinstance(text, str) and re.fullmatch(r"/[\w./-]*", text)}
    return {path for path in found if not path.startswith(("/v3/", "/v3beta/"))}


@pytest.mark.parametrize("port", PAGES)
def test_the_pages(member: Member, split: Member, port: str) -> None:
    asked, served = split if port == "client-http" else member, set()
    asked.prepare()
    as_browser = {"accept": "text/html", "upgrade-insecure-requests": "1"}
    for path in candidate_pages():
        status, page = over_http(asked.ports[port], "GET", path, **as_browser)
        if status != 404:
            assert status < 400, path
            assert not shows_a_secret(page), path
            served.add(next((pattern for pattern in PAGES[port] if fnmatchcase(path, pattern)), path))
        assert over_http(asked.ports[port], "POST", path)[0] in (404, 405), path
    assert dict.fromkeys(served, ANYONE) == PAGES[port]


@pytest.mark.slow
def test_the_control_port_of_a_link(member: Member) -> None:
    with served_link(member.server.endpoint) as link:
        for path in LINK:
            line = {"/status": "GET /status", "/delay": "POST /delay?time=1ms"}.get(path, f"POST {path}")
            status, response = link.request(line)
            assert (status, shows_a_secret(json.dumps(response))) == (200, False), path
