# Generated from _aio/auth.py by _make_sync.py: edit that file instead.
"""Users, roles and permissions."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.client._interval import Data, interval
from raftkv.client._methods import (
    AUTH_DISABLE,
    AUTH_ENABLE,
    AUTH_STATUS,
    ROLE_ADD,
    ROLE_DELETE,
    ROLE_GET,
    ROLE_GRANT,
    ROLE_LIST,
    ROLE_REVOKE,
    USER_ADD,
    USER_CHANGE_PASSWORD,
    USER_DELETE,
    USER_GET,
    USER_GRANT_ROLE,
    USER_LIST,
    USER_REVOKE_ROLE,
)
from raftkv.client._values import Access, Permission
from raftkv.pb import auth_pb2, rpc_pb2

if TYPE_CHECKING:
    from raftkv.client._sync.calls import Calls

_KINDS: Final[dict[Access, auth_pb2.Permission.Type.ValueType]] = {
    "read": auth_pb2.Permission.READ,
    "write": auth_pb2.Permission.WRITE,
    "readwrite": auth_pb2.Permission.READWRITE,
}
_NAMES: Final = {number: name for name, number in _KINDS.items()}


class Auth:
    """Users, roles and permissions. Available as `client.auth`.

    >>> client.auth.add_user("root", "secret")
    >>> client.auth.grant_role("root", "root")
    >>> client.auth.enable()
    """

    def __init__(self, calls: Calls) -> None:
        self._calls = calls

    def enable(self) -> None:
        """Enable authentication. The user `root` with the role `root` must exist."""
        self._calls.call(AUTH_ENABLE, rpc_pb2.AuthEnableRequest())

    def disable(self) -> None:
        """Disable authentication."""
        self._calls.call(AUTH_DISABLE, rpc_pb2.AuthDisableRequest())

    def is_enabled(self) -> bool:
        """Whether authentication is enabled."""
        return self._calls.call(AUTH_STATUS, rpc_pb2.AuthStatusRequest()).enabled

    # --- users

    def add_user(self, name: str, password: str | None = None) -> None:
        """Create a user. Without a `password`, the user can log in only with a certificate."""
        options = auth_pb2.UserAddOptions(no_password=password is None)
        request = rpc_pb2.AuthUserAddRequest(name=name, password=password or "", options=options)
        self._calls.call(USER_ADD, request)

    def delete_user(self, name: str) -> None:
        """Delete a user."""
        self._calls.call(USER_DELETE, rpc_pb2.AuthUserDeleteRequest(name=name))

    def change_password(self, name: str, password: str) -> None:
        """Set a user's password."""
        request = rpc_pb2.AuthUserChangePasswordRequest(name=name, password=password)
        self._calls.call(USER_CHANGE_PASSWORD, request)

    def users(self) -> tuple[str, ...]:
        """The names of all users."""
        return tuple(self._calls.call(USER_LIST, rpc_pb2.AuthUserListRequest()).users)

    def roles_of(self, user: str) -> tuple[str, ...]:
        """The roles of a user."""
        return tuple(self._calls.call(USER_GET, rpc_pb2.AuthUserGetRequest(name=user)).roles)

    def grant_role(self, user: str, role: str) -> None:
        """Grant a role to a user."""
        self._calls.call(USER_GRANT_ROLE, rpc_pb2.AuthUserGrantRoleRequest(user=user, role=role))

    def revoke_role(self, user: str, role: str) -> None:
        """Revoke a role from a user."""
        self._calls.call(USER_REVOKE_ROLE, rpc_pb2.AuthUserRevokeRoleRequest(name=user, role=role))

    # --- roles

    def add_role(self, name: str) -> None:
        """Create a role."""
        self._calls.call(ROLE_ADD, rpc_pb2.AuthRoleAddRequest(name=name))

    def delete_role(self, name: str) -> None:
        """Delete a role."""
        self._calls.call(ROLE_DELETE, rpc_pb2.AuthRoleDeleteRequest(role=name))

    def roles(self) -> tuple[str, ...]:
        """The names of all roles."""
        return tuple(self._calls.call(ROLE_LIST, rpc_pb2.AuthRoleListRequest()).roles)

    def permissions_of(self, role: str) -> tuple[Permission, ...]:
        """The permissions of a role."""
        response = self._calls.call(ROLE_GET, rpc_pb2.AuthRoleGetRequest(role=role))
        return tuple(Permission(_NAMES[each.permType], each.key, each.range_end) for each in response.perm)

    def grant_permission(
        self,
        role: str,
        access: Access,
        key: Data | None = None,
        *,
        prefix: Data | None = None,
        start: Data | None = None,
        end: Data | None = None,
    ) -> None:
        """Grant a role "read", "write" or "readwrite" access to a key or a range.

        >>> client.auth.grant_permission("reports", "read", prefix="reports/")
        """
        if access not in _KINDS:
            raise ValueError(f"access is {access!r}; it must be one of {', '.join(_KINDS)}")
        first, last = interval(key, prefix, start, end)
        permission = auth_pb2.Permission(permType=_KINDS[access], key=first, range_end=last)
        self._calls.call(ROLE_GRANT, rpc_pb2.AuthRoleGrantPermissionRequest(name=role, perm=permission))

    def revoke_permission(
        self,
        role: str,
        key: Data | None = None,
        *,
        prefix: Data | None = None,
        start: Data | None = None,
        end: Data | None = None,
    ) -> None:
        """Revoke a permission. The key or range must match the one that was granted."""
        first, last = interval(key, prefix, start, end)
        request = rpc_pb2.AuthRoleRevokePermissionRequest(role=role, key=first, range_end=last)
        self._calls.call(ROLE_REVOKE, request)
