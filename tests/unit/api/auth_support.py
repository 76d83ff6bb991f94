"""A fake node with auth enabled, users, and tokens that the test controls."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from typing import Any

from raftkv.api.admission import Admission
from raftkv.api.grpc.auth import Auth
from raftkv.api.grpc.cluster import Cluster
from raftkv.api.grpc.downgrade import Downgrade
from raftkv.api.grpc.hash import Hashes
from raftkv.api.grpc.maintenance import Maintenance
from raftkv.api.grpc.snapshot import Snapshots
from raftkv.api.grpc.status import status
from raftkv.pb import auth_pb2, rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.state.apply.batch import Kind, encode_as_user
from raftkv.state.apply.results import Response
from raftkv.state.auth.errors import InvalidAuthToken
from raftkv.state.auth.identity import Identity
from tests.support.fakes import FakeCall
from tests.unit.api.support import FakeNode, raw

EMPTY = (Code.INVALID_ARGUMENT, "etcdserver: user name is empty")
DENIED = (Code.PERMISSION_DENIED, "etcdserver: permission denied")
INVALID = (Code.UNAUTHENTICATED, "etcdserver: invalid auth token")
OLD = (Code.INVALID_ARGUMENT, "etcdserver: revision of auth store is old")

READ, WRITE, BOTH = auth_pb2.Permission.READ, auth_pb2.Permission.WRITE, auth_pb2.Permission.READWRITE


class Tokens:
    """A fake authenticator: a user's token is its name. Tokens in `slow` are resolved only by `resume`."""

    def __init__(self, node: FakeNode) -> None:
        self._node = node
        self.requested: list[str] = []
        self.slow: set[str] = set()
        self.fixed: dict[str, Identity] = {}
        """Tokens that carry their own auth revision, as signed ones do."""
        self.waiting: list[tuple[str, Callable[[Any, Any], None], Any]] = []

    def identify(self, token: str, found: Callable[[Any, Any], None], context: Any, _caller: Any = None) -> None:
        self.requested.append(token)
        if token in self.slow:
            self.waiting.append((token, found, context))
        else:
            found(context, self._result(token))

    def _result(self, token: str) -> Identity | Exception:
        if token in self.fixed:
            return self.fixed[token]
        known = self._node.auth.user(token) is not None
        return Identity(token, self._node.auth.revision) if known else InvalidAuthToken()

    def resume(self) -> None:
        """Resolve the waiting tokens."""
        waiting, self.waiting = self.waiting, []
        for token, found, context in waiting:
            found(context, self._result(token))


class Guarded:
    """All services, with admission. `alice` may read [a, c) and write [b, d); `bob` has no role; auth is on."""

    def __init__(self, node: FakeNode) -> None:
        self.node: Any = node
        node.put(b"a", b"b", b"c", b"x")
        self.tokens = Tokens(node)
        self.node.authenticator = self.tokens
        self.forwarded: list[tuple[int, bytes, Any, Any]] = []
        self.node.leader_calls = SimpleNamespace(call=lambda *call, **_: self.forwarded.append(call))
        self.node.now = lambda: 1.0
        self.context = context = node.context()
        services = (
            node.kv(context),
            node.watches(context, max_response_bytes=300),
            node.leases(context),
            Cluster(context),
            Maintenance(context),
            Hashes(context),
            Snapshots(self.node),
            Downgrade(context, node.applier, context.linearizable),
            Auth(context),
        )
        handlers = [each.handlers() for each in services]
        status_handler = {"etcdserverpb.Maintenance/Status": partial(status, context)}
        self.routes = Admission(context, status_handler, *handlers).routes()
        self._make_users()

    def _make_users(self) -> None:
        self.must(Kind.USER_ADD, rpc_pb2.AuthUserAddRequest(name="root", hashedPassword="cm9vdA=="))
        self.must(Kind.USER_GRANT_ROLE, rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root"))
        for name in ("alice", "bob"):
            self.must(Kind.USER_ADD, rpc_pb2.AuthUserAddRequest(name=name, hashedPassword="cm9vdA=="))
        self.must(Kind.ROLE_ADD, rpc_pb2.AuthRoleAddRequest(name="r"))
        self.grant(READ, b"a", b"c")
        self.grant(WRITE, b"b", b"d")
        self.must(Kind.USER_GRANT_ROLE, rpc_pb2.AuthUserGrantRoleRequest(user="alice", role="r"))
        self.must(Kind.AUTH_ENABLE, rpc_pb2.AuthEnableRequest())

    def must(self, kind: int, request: Any) -> None:
        """Apply a change as root."""
        if self.node.auth.enabled:
            request = encode_as_user(Identity("root", self.node.auth.revision), kind, raw(request))
            (result,) = self.node.apply((Kind.AS_USER, request))
        else:
            (result,) = self.node.apply((kind, raw(request)))
        assert type(result) is Response, result

    def grant(self, kind: Any, key: bytes, range_end: bytes = b"") -> None:
        permission = auth_pb2.Permission(permType=kind, key=key, range_end=range_end)
        self.must(Kind.ROLE_GRANT_PERMISSION, rpc_pb2.AuthRoleGrantPermissionRequest(name="r", perm=permission))

    def bump_auth_revision(self) -> None:
        """Advance the auth revision without changing any permission."""
        self.must(Kind.ROLE_ADD, rpc_pb2.AuthRoleAddRequest(name=f"other{self.node.auth.revision}"))

    def disable_auth(self) -> None:
        self.must(Kind.AUTH_DISABLE, rpc_pb2.AuthDisableRequest())

    def call(self, path: str, request: Any, user: str | None = None, **metadata: str) -> Any:
        """Run a unary call until it completes or blocks."""
        if user is not None:
            metadata["token"] = user
        call: Any = FakeCall(**metadata)
        self.routes[b"/etcdserverpb." + path.encode()].handler(call, raw(request))
        return call

    def open(self, path: str, user: str | None = None) -> tuple[Any, Any]:
        """A stream: (call, receiver)."""
        call: Any = FakeCall(**({} if user is None else {"token": user}))
        return call, self.routes[b"/etcdserverpb." + path.encode()].handler(call)
