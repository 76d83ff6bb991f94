"""An AuthStore with its own tables, and short helpers for permissions."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

from raftkv.pb import auth_pb2
from raftkv.state.auth.errors import PermissionDenied
from raftkv.state.auth.identity import Identity
from raftkv.state.auth.store import ROOT, AuthStore
from tests.support.tables import open_tables

READ, WRITE, READWRITE = auth_pb2.Permission.READ, auth_pb2.Permission.WRITE, auth_pb2.Permission.READWRITE
NEVER_STALE = 1 << 60
"""An authRevision that is never stale."""


class Disk:
    """The tables and an AuthStore. Each change is a transaction, which is undone if the change is rejected."""

    def __init__(self, directory: Path) -> None:
        self.env, opened = open_tables(directory)
        self.tables = opened.tables
        self.auth = self.load()

    def load(self) -> AuthStore:
        """The store that a restart finds."""
        self.auth = AuthStore(self.tables)
        self.load_into(self.auth)
        return self.auth

    def load_into(self, auth: AuthStore) -> None:
        with self.env.begin() as txn:
            auth.load(txn)

    def change(self, change: Callable[..., None], *arguments: Any) -> None:
        with self.env.begin(write=True) as txn:
            change(txn, *arguments)

    def write(self, table: str, key: bytes, value: bytes) -> None:
        """Write a record directly, not through the store."""
        with self.env.begin(write=True) as txn:
            getattr(self.tables, table).put(txn, key, value)

    def content(self) -> list[list[tuple[bytes, bytes]]]:
        with self.env.begin() as txn:
            tables = (self.tables.auth_users, self.tables.auth_roles, self.tables.meta)
            return [list(table.items(txn)) for table in tables]

    # --- the store's own mutations ------------------------------------------------------------------------------------

    def add_user(self, name: str, *roles: str, password: bytes = b"hash", no_password: bool = False) -> None:
        self.change(self.auth.user_add, name, password, no_password)
        for role in roles:
            self.change(self.auth.user_grant_role, name, role)

    def add_role(self, name: str, *permissions: auth_pb2.Permission) -> None:
        self.change(self.auth.role_add, name)
        for each in permissions:
            self.change(self.auth.role_grant_permission, name, each)

    def enable(self) -> None:
        """Create the user root and enable authentication."""
        self.add_user(ROOT, ROOT)
        self.change(self.auth.enable)


def permission(kind: auth_pb2.Permission.Type.ValueType, key: bytes, range_end: bytes = b"") -> auth_pb2.Permission:
    return auth_pb2.Permission(permType=kind, key=key, range_end=range_end)


def listed(role: auth_pb2.Role | None) -> list[tuple[int, bytes, bytes]]:
    assert role is not None
    return [(each.permType, each.key, each.range_end) for each in role.keyPermission]


def by(user: str) -> Identity:
    return Identity(user, NEVER_STALE)


def allows(check: Callable[..., None], *arguments: Any) -> bool:
    """Returns False for PermissionDenied only."""
    try:
        check(*arguments)
    except PermissionDenied:
        return False
    return True
