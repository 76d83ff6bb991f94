"""etcdserverpb.Auth: users, roles, and tokens for passwords.

Changes go through Raft, and the caller's permissions are checked at apply time. Queries are linearizable reads of the
local store. A password is hashed before it is proposed, so that neither the Raft log nor a peer ever sees it.
"""

from __future__ import annotations

from binascii import b2a_base64
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from raftkv.api.errors import for_login, reject, status_of
from raftkv.config.passwords import MAX_PASSWORD_BYTES
from raftkv.pb import rpc_pb2
from raftkv.server.errors import NodeError
from raftkv.state.apply.batch import Kind
from raftkv.state.auth.errors import AuthError, RoleNotFound, UserNotFound
from raftkv.state.auth.identity import Identity

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext, Handler, Handlers
    from raftkv.rpc.service import Call


class Auth:
    def __init__(self, context: ApiContext) -> None:
        self._context = context
        self._node = context.node
        self._auth = context.auth

    def handlers(self) -> Handlers:
        change, query = self._change, self._query
        return {
            "etcdserverpb.Auth/Authenticate": self.authenticate,
            "etcdserverpb.Auth/AuthEnable": change(Kind.AUTH_ENABLE),
            "etcdserverpb.Auth/AuthDisable": change(Kind.AUTH_DISABLE),
            "etcdserverpb.Auth/AuthStatus": query(self._status),
            "etcdserverpb.Auth/UserAdd": self.user_add,
            "etcdserverpb.Auth/UserGet": query(self._user),
            "etcdserverpb.Auth/UserList": query(self._users),
            "etcdserverpb.Auth/UserDelete": change(Kind.USER_DELETE),
            "etcdserverpb.Auth/UserChangePassword": self.user_change_password,
            "etcdserverpb.Auth/UserGrantRole": change(Kind.USER_GRANT_ROLE),
            "etcdserverpb.Auth/UserRevokeRole": change(Kind.USER_REVOKE_ROLE),
            "etcdserverpb.Auth/RoleAdd": change(Kind.ROLE_ADD),
            "etcdserverpb.Auth/RoleGet": query(self._role),
            "etcdserverpb.Auth/RoleList": query(self._roles),
            "etcdserverpb.Auth/RoleDelete": change(Kind.ROLE_DELETE),
            "etcdserverpb.Auth/RoleGrantPermission": change(Kind.ROLE_GRANT_PERMISSION),
            "etcdserverpb.Auth/RoleRevokePermission": change(Kind.ROLE_REVOKE_PERMISSION),
        }

    # --- tokens -------------------------------------------------------------------------------------------------------

    def authenticate(self, call: Call, request: rpc_pb2.AuthenticateRequest, _message: bytes) -> None:
        # A login may wait for long, so it keeps no more of the request than bcrypt reads.
        self._node.spawn(self._authenticate(call, request.name, request.password[:MAX_PASSWORD_BYTES]))

    async def _authenticate(self, call: Call, name: str, password: str) -> None:
        try:
            revision, token = await self._node.authenticator.authenticate(name, password, call)
        except (AuthError, NodeError) as rejection:
            reject(call, for_login(status_of(rejection)))
        else:
            body = rpc_pb2.AuthenticateResponse(token=token).SerializeToString()
            call.reply(self._context.header(revision) + body)

    # --- changes ------------------------------------------------------------------------------------------------------

    def _change(self, kind: Kind) -> Handler:
        def change(call: Call, _request: Any, message: bytes) -> None:
            self._context.propose(call, kind, message)

        return change

    def user_add(self, call: Call, request: rpc_pb2.AuthUserAddRequest, _message: bytes) -> None:
        if request.options.no_password:
            request.ClearField("password")
        self._propose_hashed(call, Kind.USER_ADD, request, needs_hash=not request.options.no_password)

    def user_change_password(self, call: Call, request: rpc_pb2.AuthUserChangePasswordRequest, _message: bytes) -> None:
        # An empty password removes the old one.
        self._propose_hashed(call, Kind.USER_CHANGE_PASSWORD, request, needs_hash=bool(request.password))

    def _propose_hashed(
        self,
        call: Call,
        kind: Kind,
        request: rpc_pb2.AuthUserAddRequest | rpc_pb2.AuthUserChangePasswordRequest,
        *,
        needs_hash: bool,
    ) -> None:
        """A client may send a hash instead of a password. If it sends both, the password wins."""
        if needs_hash and (request.password or not request.hashedPassword):
            self._node.spawn(self._hash(call, kind, request))
        else:
            self._context.propose(call, kind, request.SerializeToString())

    async def _hash(
        self, call: Call, kind: Kind, request: rpc_pb2.AuthUserAddRequest | rpc_pb2.AuthUserChangePasswordRequest
    ) -> None:
        try:
            hashed = await self._node.authenticator.hash(request.password, call)
        except NodeError as rejection:
            reject(call, status_of(rejection))
            return
        request.ClearField("password")
        request.hashedPassword = b2a_base64(hashed, newline=False).decode("ascii")
        self._context.propose(call, kind, request.SerializeToString())

    # --- queries ------------------------------------------------------------------------------------------------------

    def _query(self, respond: Callable[[Identity, Any], bytes]) -> Handler:
        """`respond(identity, request)`: returns the response without its header, or raises AuthError."""

        def query(call: Call, request: Any, _message: bytes) -> None:
            self._context.authorise_up_to_date(call, _allow, reply, (call, request))

        def reply(pending: tuple[Call, Any]) -> None:
            call, request = pending
            try:
                body = respond(self._context.identity(call), request)
            except AuthError as rejection:
                reject(call, status_of(rejection))
            else:
                call.reply(self._context.header_now() + body)

        return query

    def _status(self, _identity: Identity, _request: rpc_pb2.AuthStatusRequest) -> bytes:
        """Needs no permission, so that a client can find out whether it must authenticate."""
        response = rpc_pb2.AuthStatusResponse(enabled=self._auth.enabled, authRevision=self._auth.revision)
        return response.SerializeToString()

    def _users(self, identity: Identity, _request: rpc_pb2.AuthUserListRequest) -> bytes:
        self._auth.check_root(identity)
        return rpc_pb2.AuthUserListResponse(users=self._auth.user_names()).SerializeToString()

    def _roles(self, identity: Identity, _request: rpc_pb2.AuthRoleListRequest) -> bytes:
        self._auth.check_root(identity)
        return rpc_pb2.AuthRoleListResponse(roles=self._auth.role_names()).SerializeToString()

    def _user(self, identity: Identity, request: rpc_pb2.AuthUserGetRequest) -> bytes:
        """Users may see themselves; seeing others requires root."""
        if not identity.user or request.name != identity.user:
            self._auth.check_root(identity)
        user = self._auth.user(request.name)
        if user is None:
            raise UserNotFound
        return rpc_pb2.AuthUserGetResponse(roles=user.roles).SerializeToString()

    def _role(self, identity: Identity, request: rpc_pb2.AuthRoleGetRequest) -> bytes:
        """Users may see their own roles; seeing others requires root."""
        user = self._auth.user(identity.user)
        if user is None or request.role not in user.roles:
            self._auth.check_root(identity)
        role = self._auth.role(request.role)
        if role is None:
            raise RoleNotFound
        return rpc_pb2.AuthRoleGetResponse(perm=role.keyPermission).SerializeToString()


def _allow(_identity: Identity) -> None:
    """`respond` checks the permission that its query needs."""
