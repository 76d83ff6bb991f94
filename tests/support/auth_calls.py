"""Wrappers for the Auth service, and channels that send a user's token."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import grpc

from raftkv.pb import auth_pb2, rpc_pb2
from tests.support.grpc_calls import Calls
from tests.support.patience import PATIENCE_S


class ChannelWithMetadata:
    """A channel that adds this metadata to every call."""

    def __init__(self, channel: grpc.Channel, metadata: tuple[tuple[str, str], ...]) -> None:
        self._channel = channel
        self._metadata = metadata

    def __getattr__(self, arity: str) -> Callable[..., Any]:
        def make(*arguments: Any, **options: Any) -> Callable[..., Any]:
            call = getattr(self._channel, arity)(*arguments, **options)

            def send(request: Any, timeout: float | None = None, metadata: Any = ()) -> Any:
                return call(request, timeout=timeout, metadata=(*metadata, *self._metadata))

            return send

        return make


class AuthCalls:
    """The Auth service, with one method per call."""

    def __init__(self, calls: Calls) -> None:
        self._auth = calls.Auth

    def _call(self, method: str, request: Any) -> Any:
        return getattr(self._auth, method)(request, timeout=PATIENCE_S)

    def enable(self) -> Any:
        return self._call("AuthEnable", rpc_pb2.AuthEnableRequest())

    def disable(self) -> Any:
        return self._call("AuthDisable", rpc_pb2.AuthDisableRequest())

    def status(self) -> Any:
        return self._call("AuthStatus", rpc_pb2.AuthStatusRequest())

    def revision(self) -> int:
        """The authRevision."""
        return int(self.status().authRevision)

    def token(self, name: str, password: str) -> str:
        return str(self._call("Authenticate", rpc_pb2.AuthenticateRequest(name=name, password=password)).token)

    def add_user(self, name: str, password: str = "", **fields: Any) -> Any:
        return self._call("UserAdd", rpc_pb2.AuthUserAddRequest(name=name, password=password, **fields))

    def user(self, name: str) -> Any:
        return self._call("UserGet", rpc_pb2.AuthUserGetRequest(name=name))

    def users(self) -> list[str]:
        return list(self._call("UserList", rpc_pb2.AuthUserListRequest()).users)

    def delete_user(self, name: str) -> Any:
        return self._call("UserDelete", rpc_pb2.AuthUserDeleteRequest(name=name))

    def change_password(self, name: str, password: str = "", **fields: Any) -> Any:
        request = rpc_pb2.AuthUserChangePasswordRequest(name=name, password=password, **fields)
        return self._call("UserChangePassword", request)

    def grant_role(self, user: str, role: str) -> Any:
        return self._call("UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user=user, role=role))

    def revoke_role(self, user: str, role: str) -> Any:
        return self._call("UserRevokeRole", rpc_pb2.AuthUserRevokeRoleRequest(name=user, role=role))

    def add_role(self, name: str) -> Any:
        return self._call("RoleAdd", rpc_pb2.AuthRoleAddRequest(name=name))

    def permissions(self, role: str) -> list[tuple[int, bytes, bytes]]:
        response = self._call("RoleGet", rpc_pb2.AuthRoleGetRequest(role=role))
        return [(each.permType, each.key, each.range_end) for each in response.perm]

    def roles(self) -> list[str]:
        return list(self._call("RoleList", rpc_pb2.AuthRoleListRequest()).roles)

    def delete_role(self, name: str) -> Any:
        return self._call("RoleDelete", rpc_pb2.AuthRoleDeleteRequest(role=name))

    def permit(self, role: str, kind: Any, key: bytes, range_end: bytes = b"") -> Any:
        permission = auth_pb2.Permission(permType=kind, key=key, range_end=range_end)
        return self._call("RoleGrantPermission", rpc_pb2.AuthRoleGrantPermissionRequest(name=role, perm=permission))

    def forbid(self, role: str, key: bytes, range_end: bytes = b"") -> Any:
        request = rpc_pb2.AuthRoleRevokePermissionRequest(role=role, key=key, range_end=range_end)
        return self._call("RoleRevokePermission", request)
