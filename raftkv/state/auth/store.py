"""Users, roles and their permissions, in memory and in their tables. Also whether authentication is enabled.

Every change is part of the transaction that applies its log entry, so it is stored together with the consistent index.
A rejected change has changed nothing. If a transaction that was passed in is aborted, call `load` again.

The permissions of a user are computed at the first check and kept until any user or role changes. So a check takes two
dictionary lookups and a bisect.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Collection, Iterator
from operator import attrgetter
from typing import TYPE_CHECKING, Final, TypeVar

from google.protobuf.message import DecodeError

from raftkv.pb import auth_pb2
from raftkv.state.auth.errors import (
    AuthFailed,
    AuthNotEnabled,
    AuthOldRevision,
    InvalidAuthManagement,
    PermissionDenied,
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
from raftkv.state.auth.permissions import TO_THE_END, Permissions, is_interval, merge_permissions
from raftkv.state.auth.tokens import SimpleTokens
from raftkv.storage.backend.errors import PackError, SchemaError
from raftkv.storage.backend.schema import Meta, pack_u64, short_key, unpack_u64

if TYPE_CHECKING:
    from raftkv.state.auth.identity import Identity
    from raftkv.storage.backend.handles import ReadTxn, WriteTxn
    from raftkv.storage.backend.schema import Tables
    from raftkv.storage.backend.table import Table

ROOT: Final = "root"
"""Name of the user that must exist while authentication is enabled, and of the role that allows everything."""

FIRST_REVISION: Final = 1

_CHANGES_TO_REPLACE_USER: Final = 3
"""Delete it, add it, and grant it a role."""

_ON: Final = b"\x01"
_key_of = attrgetter("key")


class AuthStore:
    """Callers must not modify the messages that its methods return."""

    def __init__(self, tables: Tables, before_write: Callable[[int], None] | None = None) -> None:
        """`before_write` is called with the size of each record, to reserve disk space."""
        self._before_write = before_write
        self._tables = tables
        self._users: dict[str, auth_pb2.User] = {}
        self._roles: dict[str, auth_pb2.Role] = {}
        """Messages in both dictionaries are replaced, never modified."""
        self._permissions: dict[str, Permissions] = {}
        """Permissions of the users that were checked since the last change."""
        self.enabled = False
        self.revision = FIRST_REVISION
        """The authRevision. Every change of a user or role raises it, and identities of older revisions become
        invalid."""
        self.tokens = SimpleTokens()
        self.revocation_listeners: list[Callable[[Collection[str] | None, Collection[str]], None]] = []
        """listener(users, deleted): these users may have lost permissions, and those among them were deleted. None
        stands for every caller. Called right after the change, in the middle of its entry."""

    def load(self, txn: ReadTxn) -> None:
        """Read everything, at start and after a snapshot was installed. Raises SchemaError.

        Tokens stay valid if the authRevision is the same. Otherwise some may have been removed meanwhile, and it is not
        known which, so all are removed.
        """
        tables, revision, was_enabled, users = self._tables, self.revision, self.enabled, self._users
        self.enabled = _unpack_enabled(tables.meta.get(txn, Meta.AUTH_ENABLED))
        self.revision = _unpack_revision(tables.meta.get(txn, Meta.AUTH_REVISION))
        self._users = {_name_of(each): each for each in _records(txn, tables.auth_users, auth_pb2.User)}
        self._roles = {_name_of(each): each for each in _records(txn, tables.auth_roles, auth_pb2.Role)}
        self._permissions.clear()
        if self.revision != revision or not self.enabled:
            self.tokens.clear()
        if (self.revision, self.enabled) != (revision, was_enabled):
            changes = self.revision - revision
            deleted = {name for name, user in users.items() if self._may_have_been_deleted(user, changes)}
            self._revoked(None, deleted)

    def _may_have_been_deleted(self, earlier: auth_pb2.User, changes: int) -> bool:
        """A snapshot does not show whether a user with a new password is the same one, unless it skips too few changes
        to replace a user."""
        user = self._users.get(_name_of(earlier))
        return user is None or (user.password != earlier.password and changes >= _CHANGES_TO_REPLACE_USER)

    # --- enable and disable -------------------------------------------------------------------------------------------

    def enable(self, txn: WriteTxn) -> None:
        """Does nothing if it is already enabled. Raises RootUserNotExist or RootRoleNotExist."""
        if self.enabled:
            return
        root = self._users.get(ROOT)
        if root is None:
            raise RootUserNotExist
        if ROOT not in root.roles:
            raise RootRoleNotExist
        self._tables.meta.put(txn, Meta.AUTH_ENABLED, _ON)
        self.enabled = True
        self._revoked(None)

    @property
    def is_unused(self) -> bool:
        """There has never been a user or a role."""
        return self.revision == FIRST_REVISION and not self._users and not self._roles

    def enable_with_root(self, txn: WriteTxn, hashed_password: bytes) -> None:
        """Adds the user root with the role root, and enables authentication. Requires `is_unused`."""
        self.role_add(txn, ROOT)
        self.user_add(txn, ROOT, hashed_password, no_password=False)
        self.user_grant_role(txn, ROOT, ROOT)
        self.enable(txn)

    def disable(self, txn: WriteTxn) -> None:
        """Also removes all tokens. Does nothing if it is already disabled."""
        if not self.enabled:
            return
        self._tables.meta.delete(txn, Meta.AUTH_ENABLED)
        self.enabled = False
        self.tokens.clear()
        self._changed(txn)

    # --- users --------------------------------------------------------------------------------------------------------

    def user_add(self, txn: WriteTxn, name: str, hashed_password: bytes, no_password: bool) -> None:
        """hashed_password: the bcrypt hash. If it is empty, no password matches. Ignored with `no_password`. Raises
        UserEmpty or UserExists."""
        if not name:
            raise UserEmpty
        if name in self._users:
            raise UserExists
        options = auth_pb2.UserAddOptions(no_password=no_password)
        password = b"" if no_password else hashed_password
        self._put_user(txn, auth_pb2.User(name=name.encode(), password=password, options=options))
        self._changed(txn)

    def user_delete(self, txn: WriteTxn, name: str) -> None:
        """Raises InvalidAuthManagement or UserNotFound."""
        if self.enabled and name == ROOT:
            raise InvalidAuthManagement
        self._must_get_user(name)
        del self._users[name]
        self._tables.auth_users.delete(txn, _table_key(name))
        self.tokens.drop_user(name)
        self._changed(txn)
        self._revoked((name,), deleted=(name,))

    def user_change_password(self, txn: WriteTxn, name: str, hashed_password: bytes) -> None:
        """hashed_password: as for `user_add`. A user created without a password stays without one. Raises
        UserNotFound."""
        user = _copy_user(self._must_get_user(name))
        user.password = b"" if user.options.no_password else hashed_password
        self._put_user(txn, user)
        self.tokens.drop_user(name)
        self._changed(txn)

    def user_grant_role(self, txn: WriteTxn, name: str, role: str) -> None:
        """Does nothing if the user already has the role. Raises UserNotFound or RoleNotFound."""
        user = self._must_get_user(name)
        if role != ROOT and role not in self._roles:
            raise RoleNotFound
        if role in user.roles:
            return
        self._put_user_with(txn, user, sorted([*user.roles, role]))
        self._changed(txn)

    def user_revoke_role(self, txn: WriteTxn, name: str, role: str) -> None:
        """Raises InvalidAuthManagement, UserNotFound or RoleNotGranted."""
        if self.enabled and name == role == ROOT:
            raise InvalidAuthManagement
        user = self._must_get_user(name)
        if role not in user.roles:
            raise RoleNotGranted
        self._put_user_with(txn, user, [each for each in user.roles if each != role])
        self._changed(txn)
        self._revoked((name,))

    # --- roles --------------------------------------------------------------------------------------------------------

    def role_add(self, txn: WriteTxn, name: str) -> None:
        """Raises RoleEmpty or RoleExists."""
        if not name:
            raise RoleEmpty
        if name in self._roles:
            raise RoleExists
        self._put_role(txn, auth_pb2.Role(name=name.encode()))
        self._changed(txn)

    def role_delete(self, txn: WriteTxn, name: str) -> None:
        """Also removes the role from its users. Raises InvalidAuthManagement or RoleNotFound."""
        if self.enabled and name == ROOT:
            raise InvalidAuthManagement
        self._must_get_role(name)
        del self._roles[name]
        self._tables.auth_roles.delete(txn, _table_key(name))
        holders = self._holders_of(name)
        for user in [self._users[each] for each in holders]:
            self._put_user_with(txn, user, [each for each in user.roles if each != name])
        self._changed(txn)
        self._revoked(holders)

    def role_grant_permission(self, txn: WriteTxn, name: str, permission: auth_pb2.Permission) -> None:
        """Replaces a permission for exactly the same key range. Raises InvalidAuthManagement or RoleNotFound.

        The caller must check that the request has a permission, and else raise PermissionNotGiven.
        """
        if not is_interval(permission.key, permission.range_end):
            raise InvalidAuthManagement
        role = self._must_get_role(name)
        permissions = list(role.keyPermission)
        at = bisect_left(permissions, permission.key, key=_key_of)
        # Permissions with the same key are in the order in which they were granted.
        while at < len(permissions) and permissions[at].key == permission.key:
            if permissions[at].range_end == permission.range_end:
                del permissions[at]
                break
            at += 1
        permissions.insert(at, permission)
        self._put_role(txn, auth_pb2.Role(name=role.name, keyPermission=permissions))
        self._changed(txn)
        if len(permissions) == len(role.keyPermission):  # it has replaced one
            self._revoked(self._holders_of(name))

    def role_revoke_permission(self, txn: WriteTxn, name: str, key: bytes, range_end: bytes) -> None:
        """Removes the permission for exactly this key range. Raises RoleNotFound or PermissionNotGranted."""
        role = self._must_get_role(name)
        interval = (key, range_end)
        others = [each for each in role.keyPermission if (each.key, each.range_end) != interval]
        if len(others) == len(role.keyPermission):
            raise PermissionNotGranted
        self._put_role(txn, auth_pb2.Role(name=role.name, keyPermission=others))
        self._changed(txn)
        self._revoked(self._holders_of(name))

    # --- logging in ---------------------------------------------------------------------------------------------------

    def authenticated(self, name: str, auth_revision: int, nonce: str, index: int) -> str:
        """Log entry `index` says that the user has given the right password at `auth_revision`. Returns the user's new
        simple token, or "" if there is no nonce.

        Raises AuthNotEnabled, AuthFailed, or AuthOldRevision if the password may have changed since.
        """
        if not self.enabled:
            raise AuthNotEnabled
        if auth_revision != self.revision:
            raise AuthOldRevision
        user = self._users.get(name)
        if user is None or user.options.no_password:
            raise AuthFailed
        if not nonce:
            return ""
        token = f"{nonce}.{index}"
        self.tokens.assign(token, name)
        return token

    # --- reading ------------------------------------------------------------------------------------------------------

    def user(self, name: str) -> auth_pb2.User | None:
        """The roles in it are sorted."""
        return self._users.get(name)

    def role(self, name: str) -> auth_pb2.Role | None:
        """The permissions in it are sorted by key. If the root role was added, it shows a permission for all keys."""
        role = self._roles.get(name)
        return _ROOT_ROLE if role is not None and name == ROOT else role

    def user_names(self) -> list[str]:
        """Sorted by name."""
        return sorted(self._users)

    def role_names(self) -> list[str]:
        """Sorted by name."""
        return sorted(self._roles)

    def has_root_role(self, user: str) -> bool:
        """The user exists and has the root role."""
        return user in self._users and self._permissions_of(user).is_root

    # --- checks: each raises an error or returns nothing; with authentication disabled, all pass ---------------------

    def check_identity(self, identity: Identity) -> None:
        """The caller is authenticated, and no user or role has changed since. Does not check whether the user exists.
        Raises UserEmpty or AuthOldRevision, in this order."""
        if not self.enabled:
            return
        user, revision = identity
        if not user:
            raise UserEmpty
        if revision < self.revision:
            raise AuthOldRevision

    def check_authenticated(self, identity: Identity) -> None:
        """The caller is an existing user. Raises like `check_identity`, or PermissionDenied."""
        self.check_identity(identity)
        if self.enabled and identity.user not in self._users:
            raise PermissionDenied

    def check_root(self, identity: Identity) -> None:
        """The caller has the root role now, so the identity may be of an older revision. Raises UserEmpty, UserNotFound
        or PermissionDenied."""
        if not self.enabled:
            return
        user = identity.user
        if not user:
            raise UserEmpty
        if user not in self._users:
            raise UserNotFound
        if not self._permissions_of(user).is_root:
            raise PermissionDenied

    def check_read(self, identity: Identity, key: bytes, range_end: bytes = b"") -> None:
        """Raises UserEmpty, AuthOldRevision or PermissionDenied, in this order."""
        if not self.enabled:
            return
        granted = self.permissions_for(identity)
        if not (granted.is_root or granted.read.cover(key, range_end)):
            raise PermissionDenied

    def check_write(self, identity: Identity, key: bytes, range_end: bytes = b"") -> None:
        """Raises like `check_read`."""
        if not self.enabled:
            return
        granted = self.permissions_for(identity)
        if not (granted.is_root or granted.write.cover(key, range_end)):
            raise PermissionDenied

    def permissions_for(self, identity: Identity) -> Permissions:
        """With authentication enabled. Raises UserEmpty, AuthOldRevision, or PermissionDenied for an unknown user."""
        user, revision = identity
        if not user:
            raise UserEmpty
        if revision < self.revision:
            raise AuthOldRevision
        granted = self._permissions.get(user)
        if granted is None:
            if user not in self._users:
                raise PermissionDenied
            granted = self._permissions_of(user)
        return granted

    def _permissions_of(self, user: str) -> Permissions:
        granted = self._permissions.get(user)
        if granted is None:
            names = self._users[user].roles
            roles = (self._roles[each] for each in names if each in self._roles)
            permissions = (permission for role in roles for permission in role.keyPermission)
            granted = self._permissions[user] = merge_permissions(ROOT in names, permissions)
        return granted

    # --- changing -----------------------------------------------------------------------------------------------------

    def _must_get_user(self, name: str) -> auth_pb2.User:
        user = self._users.get(name)
        if user is None:
            raise UserNotFound
        return user

    def _must_get_role(self, name: str) -> auth_pb2.Role:
        role = self._roles.get(name)
        if role is None:
            raise RoleNotFound
        return role

    def _holders_of(self, role: str) -> list[str]:
        return [name for name, user in self._users.items() if role in user.roles]

    def _put_user_with(self, txn: WriteTxn, user: auth_pb2.User, roles: list[str]) -> None:
        changed = _copy_user(user)
        changed.roles[:] = roles
        self._put_user(txn, changed)

    def _put_user(self, txn: WriteTxn, user: auth_pb2.User) -> None:
        name = _name_of(user)
        self._put(txn, self._tables.auth_users, name, user.SerializeToString())
        self._users[name] = user

    def _put_role(self, txn: WriteTxn, role: auth_pb2.Role) -> None:
        name = _name_of(role)
        self._put(txn, self._tables.auth_roles, name, role.SerializeToString())
        self._roles[name] = role

    def _put(self, txn: WriteTxn, table: Table, name: str, record: bytes) -> None:
        if self._before_write is not None:
            self._before_write(len(record))
        table.put(txn, _table_key(name), record)

    def _changed(self, txn: WriteTxn) -> None:
        """A user or role has changed, so all computed permissions and earlier identities become invalid."""
        self.revision += 1
        self._tables.meta.put(txn, Meta.AUTH_REVISION, pack_u64(self.revision))
        self._permissions.clear()

    def _revoked(self, users: Collection[str] | None, deleted: Collection[str] = ()) -> None:
        for listener in self.revocation_listeners:
            listener(users, deleted)


_ROOT_ROLE: Final = auth_pb2.Role(
    name=ROOT.encode(),
    keyPermission=[auth_pb2.Permission(permType=auth_pb2.Permission.READWRITE, key=b"", range_end=TO_THE_END)],
)


def _table_key(name: str) -> bytes:
    return short_key(name.encode())


def _name_of(record: auth_pb2.User | auth_pb2.Role) -> str:
    return record.name.decode()


def _copy_user(user: auth_pb2.User) -> auth_pb2.User:
    copy = auth_pb2.User()
    copy.CopyFrom(user)
    return copy


# --- reading the tables -----------------------------------------------------------------------------------------------

_Record = TypeVar("_Record", auth_pb2.User, auth_pb2.Role)


def _records(txn: ReadTxn, table: Table, of_type: type[_Record]) -> Iterator[_Record]:
    for key, raw in table.items(txn):
        record = of_type()
        try:
            record.ParseFromString(raw)
            is_named = _table_key(_name_of(record)) == key
        except (DecodeError, UnicodeDecodeError, PackError) as failure:
            raise SchemaError(f"auth: a record of {len(raw)} bytes cannot be read") from failure
        if not is_named:
            raise SchemaError(f"auth: the record of {record.name!r} is stored under another name")
        yield record


def _unpack_enabled(raw: bytes | None) -> bool:
    if raw not in (None, _ON):
        raise SchemaError(f"meta: auth_enabled has the invalid value {raw!r}")
    return raw == _ON


def _unpack_revision(raw: bytes | None) -> int:
    revision = FIRST_REVISION if raw is None else unpack_u64(raw)
    if revision < FIRST_REVISION:
        raise SchemaError("meta: authRevision is less than 1")
    return revision
