"""Changes of users, roles and permissions: cases that tests/unit/state/apply/test_auth_model.py does not cover."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from raftkv.pb import auth_pb2
from raftkv.state.auth.errors import (
    AuthError,
    AuthFailed,
    InvalidAuthManagement,
    PermissionNotGranted,
    RoleEmpty,
    RoleExists,
    RoleNotFound,
    RootRoleNotExist,
    RootUserNotExist,
    UserNotFound,
)
from raftkv.state.auth.store import ROOT, AuthStore
from raftkv.storage.backend.errors import SchemaError
from raftkv.storage.backend.schema import Meta, short_key
from tests.unit.state.auth.support import READ, READWRITE, WRITE, Disk, listed, permission

LONG = "é" * 5000
"""A name that is too long for a table key."""


def assert_rejected(disk: Disk, expected: type[AuthError], change: Callable[..., None], *arguments: Any) -> None:
    """Checks the exact error, and that nothing has changed on disk or in memory."""
    auth = disk.auth
    before = disk.content(), auth.revision, auth.enabled, auth.user_names(), auth.role_names()
    with pytest.raises(AuthError) as rejection:
        disk.change(change, *arguments)
    assert type(rejection.value) is expected
    assert (disk.content(), auth.revision, auth.enabled, auth.user_names(), auth.role_names()) == before


# --- on and off -------------------------------------------------------------------------------------------------------


def test_enabling_needs_the_user_root_with_the_role_root(disk: Disk) -> None:
    """AU-10."""
    assert_rejected(disk, RootUserNotExist, disk.auth.enable)
    disk.add_user(ROOT)
    assert_rejected(disk, RootRoleNotExist, disk.auth.enable)
    disk.change(disk.auth.user_grant_role, ROOT, ROOT)
    disk.change(disk.auth.enable)
    assert disk.auth.enabled
    assert disk.load().enabled


def test_disabling_removes_tokens_and_raises_the_revision(disk: Disk) -> None:
    """AU-03, AU-11."""
    disk.enable()
    token = disk.auth.authenticated(ROOT, disk.auth.revision, "nonce", 9)
    revision = disk.auth.revision
    disk.change(disk.auth.disable)
    assert (disk.auth.enabled, disk.auth.revision) == (False, revision + 1)
    assert disk.auth.tokens.resolve(token, 0.0) is None
    assert (disk.load().enabled, disk.auth.revision) == (False, revision + 1)


# --- users ------------------------------------------------------------------------------------------------------------


def test_deleting_a_user(disk: Disk) -> None:
    """AU-21."""
    assert_rejected(disk, UserNotFound, disk.auth.user_delete, "alice")
    disk.enable()
    disk.add_user("alice")
    token = disk.auth.authenticated("alice", disk.auth.revision, "nonce", 9)
    assert_rejected(disk, InvalidAuthManagement, disk.auth.user_delete, ROOT)
    disk.change(disk.auth.user_delete, "alice")
    assert disk.auth.user("alice") is None
    assert disk.auth.tokens.resolve(token, 0.0) is None
    disk.change(disk.auth.disable)
    disk.change(disk.auth.user_delete, ROOT)
    assert disk.load().user_names() == []


def test_changing_a_password_removes_only_the_tokens_of_that_user(disk: Disk) -> None:
    """AU-22."""
    disk.enable()
    disk.add_user("alice")
    alice, root = (disk.auth.authenticated(user, disk.auth.revision, user, 9) for user in ("alice", ROOT))
    disk.change(disk.auth.user_change_password, "alice", b"new")
    assert (disk.auth.tokens.resolve(alice, 0.0), disk.auth.tokens.resolve(root, 0.0)) == (None, ROOT)


def test_granting_a_role(disk: Disk) -> None:
    """AU-23."""
    assert_rejected(disk, UserNotFound, disk.auth.user_grant_role, "alice", "r")
    disk.add_user("alice")
    assert_rejected(disk, RoleNotFound, disk.auth.user_grant_role, "alice", "r")
    disk.add_role("r")
    disk.add_role("a")
    for role in ("r", ROOT, "a"):
        disk.change(disk.auth.user_grant_role, "alice", role)
    revision = disk.auth.revision
    disk.change(disk.auth.user_grant_role, "alice", "r")
    assert disk.auth.revision == revision
    user = disk.load().user("alice")
    assert user is not None
    assert list(user.roles) == ["a", "r", ROOT]


def test_names_are_sorted_by_their_bytes(disk: Disk) -> None:
    """AU-26, AU-35."""
    names = ["b", "a", LONG, "\U0001f600", "\uffff", "A"]
    for name in names:
        disk.add_user(name)
        disk.add_role(name)
    expected = sorted(names, key=str.encode)
    assert disk.auth.user_names() == disk.auth.role_names() == expected
    assert disk.load().user_names() == disk.auth.role_names() == expected


def test_long_names_with_a_common_prefix_are_distinct(disk: Disk) -> None:
    disk.add_user(LONG)
    disk.add_user(LONG + "x")
    disk.change(disk.auth.user_delete, LONG)
    assert disk.load().user_names() == [LONG + "x"]


# --- roles ------------------------------------------------------------------------------------------------------------


def test_adding_a_role(disk: Disk) -> None:
    """AU-30."""
    assert_rejected(disk, RoleEmpty, disk.auth.role_add, "")
    disk.add_role("r")
    assert_rejected(disk, RoleExists, disk.auth.role_add, "r")
    assert listed(disk.load().role("r")) == []


def test_permission_needs_a_role_and_a_range_that_is_not_empty(disk: Disk) -> None:
    """AU-32."""
    grant = disk.auth.role_grant_permission
    assert_rejected(disk, RoleNotFound, grant, "r", permission(READ, b"a"))
    assert_rejected(disk, InvalidAuthManagement, grant, "r", permission(READ, b""))  # etcd checks the range first
    disk.add_role("r")
    for key, range_end in ((b"", b""), (b"", b"b"), (b"b", b"b"), (b"b", b"a"), (b"", b"\x00")):
        assert_rejected(disk, InvalidAuthManagement, grant, "r", permission(READ, key, range_end))
    for key, range_end in ((b"\x00", b"\x00"), (b"b", b"\x00"), (b"a", b"a\x00")):
        disk.change(grant, "r", permission(READ, key, range_end))


def test_permissions_are_sorted_and_replaced_by_range(disk: Disk) -> None:
    """AU-32."""
    granted = [(b"b", b"z"), (b"a", b""), (b"b", b""), (b"c", b"\x00"), (b"b", b"c")]
    disk.add_role("r", *(permission(READ, *interval) for interval in granted))
    disk.change(disk.auth.role_grant_permission, "r", permission(WRITE, b"b", b""))
    disk.change(disk.auth.role_grant_permission, "r", permission(READWRITE, b"b", b"c"))
    expected = [
        (READ, b"a", b""),
        (READ, b"b", b"z"),
        (WRITE, b"b", b""),
        (READWRITE, b"b", b"c"),
        (READ, b"c", b"\x00"),
    ]
    assert listed(disk.auth.role("r")) == expected
    assert listed(disk.load().role("r")) == expected


def test_revoking_needs_exactly_the_same_range(disk: Disk) -> None:
    """AU-33."""
    revoke = disk.auth.role_revoke_permission
    assert_rejected(disk, RoleNotFound, revoke, "r", b"a", b"")
    disk.add_role("r", permission(READ, b"a", b"c"), permission(WRITE, b"a"))
    for key, range_end in ((b"a", b"b"), (b"b", b"c"), (b"b", b"")):
        assert_rejected(disk, PermissionNotGranted, revoke, "r", key, range_end)
    disk.change(revoke, "r", b"a", b"c")
    assert listed(disk.load().role("r")) == [(WRITE, b"a", b"")]


def test_role_root_shows_a_permission_for_all_keys(disk: Disk) -> None:
    """AU-34."""
    assert disk.auth.role(ROOT) is None
    disk.add_role(ROOT, permission(READ, b"a"))
    assert listed(disk.auth.role(ROOT)) == [(READWRITE, b"", b"\x00")]


# --- logging in -------------------------------------------------------------------------------------------------------


def test_user_without_a_password_cannot_log_in(disk: Disk) -> None:
    """AU-40."""
    disk.enable()
    disk.add_user("cert", no_password=True)
    for user in ("cert", "nobody"):
        with pytest.raises(AuthFailed):
            disk.auth.authenticated(user, disk.auth.revision, "abc", 17)


# --- loading ----------------------------------------------------------------------------------------------------------


def test_load_keeps_tokens_only_if_nothing_has_changed(disk: Disk) -> None:
    disk.enable()
    token = disk.auth.authenticated(ROOT, disk.auth.revision, "abc", 17)
    disk.load_into(disk.auth)
    assert disk.auth.tokens.resolve(token, 0.0) == ROOT
    disk.write("meta", Meta.AUTH_REVISION, (99).to_bytes(8, "big"))
    disk.load_into(disk.auth)
    assert (disk.auth.revision, disk.auth.tokens.resolve(token, 0.0)) == (99, None)


def test_load_replaces_everything(disk: Disk) -> None:
    disk.enable()
    disk.add_role("r")
    with disk.env.begin(write=True) as txn:
        for table in (disk.tables.auth_users, disk.tables.auth_roles, disk.tables.meta):
            for key, _ in list(table.items(txn)):
                table.delete(txn, key)
    disk.load_into(disk.auth)
    assert (disk.auth.enabled, disk.auth.revision, disk.auth.user_names(), disk.auth.role_names()) == (False, 1, [], [])


@pytest.mark.parametrize(
    ("table", "key", "value"),
    [
        ("auth_users", b"alice", b"\xff"),
        ("auth_roles", b"r", b"\xff"),
        ("auth_users", b"bob", auth_pb2.User(name=b"alice").SerializeToString()),
        ("auth_users", b"alice", auth_pb2.User(name=b"").SerializeToString()),
        ("auth_roles", b"\xff", auth_pb2.Role(name=b"\xff").SerializeToString()),
        ("auth_users", short_key(LONG.encode()), auth_pb2.User(name=(LONG + "x").encode()).SerializeToString()),
        ("meta", Meta.AUTH_ENABLED, b"\x00"),
        ("meta", Meta.AUTH_REVISION, bytes(8)),
        ("meta", Meta.AUTH_REVISION, b"\x01"),
    ],
)
def test_corrupt_records_are_rejected(disk: Disk, table: str, key: bytes, value: bytes) -> None:
    disk.write(table, key, value)
    with pytest.raises(SchemaError):
        disk.load()


def test_before_write_is_called_for_each_record(disk: Disk) -> None:
    sizes: list[int] = []
    disk.auth = AuthStore(disk.tables, sizes.append)
    disk.load_into(disk.auth)
    disk.add_role("r", permission(READ, b"a" * 1000))
    disk.add_user("alice", "r")
    disk.add_user("bob", "r")
    sizes.clear()
    disk.change(disk.auth.role_delete, "r")
    assert len(sizes) == 2
    disk.add_role("s", permission(READ, b"a" * 1000))
    sizes.clear()
    disk.change(disk.auth.role_grant_permission, "s", permission(READ, b"b"))
    assert sizes[0] > 1000
