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
    from raftkv.client._aio.calls import AsyncCalls

_KINDS: Final[dict[Access, auth_pb2.Permission.Type.ValueType]] = {
    "read": auth_pb2.Permission.READ,
    "write": auth_pb2.Permission.WRITE,
    "readwrite": auth_pb2.Permission.READWRITE,
}
_NAMES: Final = {number: name for name, number in _KINDS.items()}


class AsyncAuth:
    """Users, roles and permissions. Available as `client.auth`.

    >>> await client.auth.add_user("root", "secret")
    >>> await client.auth.grant_role("root", "root")
    >>> await client.auth.enable()
    """

    def __init__(self, calls: AsyncCalls) -> None:
        self._calls = calls

    async def enable(self) -> None:
        """Enable authentication. The user `root` with the role `root` must exist."""
        await self._calls.call(AUTH_ENABLE, rpc_pb2.AuthEnableRequest())

    async def disable(self) -> None:
        """Disable authentication."""
        await self._calls.call(AUTH_DISABLE, rpc_pb2.AuthDisableRequest())

    async def is_enabled(self) -> bool:
        """Whether authentication is enabled."""
        return (await self._calls.call(AUTH_STATUS, rpc_pb2.AuthStatusRequest())).enabled

    # --- users

    async def add_user(self, name: str, password: str | None = None) -> None:
        """Create a user. Without a `password`, the user can log in only with a certificate."""
        options = auth_pb2.UserAddOptions(no_password=password is None)
        request = rpc_pb2.AuthUserAddRequest(name=name, password=password or "", options=options)
        await self._calls.call(USER_ADD, request)

    async def delete_user(self, name: str) -> None:
        """Delete a user."""
        await self._calls.call(USER_DELETE, rpc_pb2.AuthUserDeleteRequest(name=name))

    async def change_password(self, name: str, password: str) -> None:
        """Set a user's password."""
        request = rpc_pb2.AuthUserChangePasswordRequest(name=name, password=password)
        await self._calls.call(USER_CHANGE_PASSWORD, request)

    async def users(self) -> tuple[str, ...]:
        """The names of all users."""
        return tuple((await self._calls.call(USER_LIST, rpc_pb2.AuthUserListRequest())).users)

    async def roles_of(self, user: str) -> tuple[str, ...]:
        """The roles of a user."""
        return tuple((await self._calls.call(USER_GET, rpc_pb2.AuthUserGetRequest(name=user))).roles)

    async def grant_role(self, user: str, role: str) -> None:
        """Grant a role to a user."""
        await self._calls.call(USER_GRANT_ROLE, rpc_pb2.AuthUserGrantRoleRequest(user=user, role=role))

    async def revoke_role(self, user: str, role: str) -> None:
        """Revoke a role from a user."""
        await self._calls.call(USER_REVOKE_ROLE, rpc_pb2.AuthUserRevokeRoleRequest(name=user, role=role))

    # --- roles

    async def add_role(self, name: str) -> None:
        """Create a role."""
        await self._calls.call(ROLE_ADD, rpc_pb2.AuthRoleAddRequest(name=name))

    async def delete_role(self, name: str) -> None:
        """Delete a role."""
        await self._calls.call(ROLE_DELETE, rpc_pb2.AuthRoleDeleteRequest(role=name))

    async def roles(self) -> tuple[str, ...]:
        """The names of all roles."""
        return tuple((await self._calls.call(ROLE_LIST, rpc_pb2.AuthRoleListRequest())).roles)

    async def permissions_of(self, role: str) -> tuple[Permission, ...]:
        """The permissions of a role."""
        response = await self._calls.call(ROLE_GET, rpc_pb2.AuthRoleGetRequest(role=role))
        return tuple(Permission(_NAMES[each.permType], each.key, each.range_end) for each in response.perm)

    async def grant_permission(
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

        >>> await client.auth.grant_permission("reports", "read", prefix="reports/")
        """
        if access not in _KINDS:
            raise ValueError(f"access is {access!r}; it must be one of {', '.join(_KINDS)}")
        first, last = interval(key, prefix, start, end)
        permission = auth_pb2.Permission(permType=_KINDS[access], key=first, range_end=last)
        await self._calls.call(ROLE_GRANT, rpc_pb2.AuthRoleGrantPermissionRequest(name=role, perm=permission))

    async def revoke_permission(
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
        await self._calls.call(ROLE_REVOKE, request)
