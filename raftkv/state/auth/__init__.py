"""raftkv.state.auth: users, roles and their permissions.

Log entries change them, with the same result on every member. The server hashes passwords and identifies users, because
that needs time and random numbers.
"""

from raftkv.state.auth.errors import (
    AuthError,
    AuthFailed,
    AuthNotEnabled,
    AuthOldRevision,
    InvalidAuthManagement,
    InvalidAuthToken,
    PasswordlessUser,
    PermissionDenied,
    PermissionNotGiven,
    PermissionNotGranted,
    RoleEmpty,
    RoleExists,
    RoleNotFound,
    RoleNotGranted,
    RootRoleNotExist,
    RootUserNotExist,
    UserEmpty,
    UserExists,
    UserNotFound,
)
from raftkv.state.auth.identity import NO_IDENTITY, Identity
from raftkv.state.auth.store import ROOT, AuthStore
from raftkv.state.auth.tokens import DEFAULT_TOKEN_TTL_S, SimpleTokens

__all__ = [
    "DEFAULT_TOKEN_TTL_S",
    "NO_IDENTITY",
    "ROOT",
    "AuthError",
    "AuthFailed",
    "AuthNotEnabled",
    "AuthOldRevision",
    "AuthStore",
    "Identity",
    "InvalidAuthManagement",
    "InvalidAuthToken",
    "PasswordlessUser",
    "PermissionDenied",
    "PermissionNotGiven",
    "PermissionNotGranted",
    "RoleEmpty",
    "RoleExists",
    "RoleNotFound",
    "RoleNotGranted",
    "RootRoleNotExist",
    "RootUserNotExist",
    "SimpleTokens",
    "UserEmpty",
    "UserExists",
    "UserNotFound",
]
