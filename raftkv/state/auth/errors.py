"""Errors of authentication and authorization.

    AuthError
    ├── UserEmpty              the request has no user name, or the caller is not authenticated
    ├── UserNotFound           there is no such user
    ├── UserExists             the user name is in use
    ├── RoleEmpty              the request has no role name
    ├── RoleNotFound           there is no such role
    ├── RoleExists             the role name is in use
    ├── RoleNotGranted         the user does not have the role
    ├── PermissionNotGiven     the request to grant a permission has none
    ├── PermissionNotGranted   the role does not have exactly this permission
    ├── PermissionDenied       the caller may not do this
    ├── RootUserNotExist       authentication cannot be enabled without the user root
    ├── RootRoleNotExist       authentication cannot be enabled while the user root lacks the role root
    ├── InvalidAuthManagement  an empty key range, or a change that would lock out the administrator
    ├── AuthNotEnabled         authentication is disabled, so no user can log in
    ├── AuthFailed             wrong name or password
    ├── AuthOldRevision        users or roles have changed since the caller was identified
    ├── PasswordlessUser       a password for a user without one, or a hash that is not base64
    │
    │   never a result of a log entry:
    └── InvalidAuthToken       the token is unknown or has expired

`raftkv.api` translates each error into etcd's code and text. Do not rename these classes: the name of a rejection is
part of the state hash (`raftkv.state.apply.state_hash`), so members of two versions would consider each other corrupt.
"""


class AuthError(Exception):
    """A request was rejected and has changed nothing."""


class UserEmpty(AuthError):
    pass


class UserNotFound(AuthError):
    pass


class UserExists(AuthError):
    pass


class RoleEmpty(AuthError):
    pass


class RoleNotFound(AuthError):
    pass


class RoleExists(AuthError):
    pass


class RoleNotGranted(AuthError):
    pass


class PermissionNotGiven(AuthError):
    pass


class PermissionNotGranted(AuthError):
    pass


class PermissionDenied(AuthError):
    pass


class RootUserNotExist(AuthError):
    pass


class RootRoleNotExist(AuthError):
    pass


class InvalidAuthManagement(AuthError):
    pass


class AuthNotEnabled(AuthError):
    pass


class AuthFailed(AuthError):
    pass


class AuthOldRevision(AuthError):
    pass


class PasswordlessUser(AuthError):
    pass


class InvalidAuthToken(AuthError):
    pass
