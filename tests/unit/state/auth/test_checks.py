"""Permission checks: the order of their errors (AU-37, AU-51), and that they use the current permissions (AU-76)."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from raftkv.state.auth.errors import AuthError, AuthOldRevision, PermissionDenied, UserEmpty, UserNotFound
from raftkv.state.auth.identity import NO_IDENTITY, Identity
from raftkv.state.auth.store import ROOT, AuthStore
from tests.unit.state.auth.support import NEVER_STALE, READ, READWRITE, WRITE, Disk, allows, by, permission

Check = Callable[[AuthStore, Identity], None]

READ_A: Check = lambda auth, identity: auth.check_read(identity, b"a")  # noqa: E731
WRITE_A: Check = lambda auth, identity: auth.check_write(identity, b"a")  # noqa: E731
CHECKS: list[Check] = [READ_A, WRITE_A, AuthStore.check_identity, AuthStore.check_authenticated, AuthStore.check_root]


@pytest.fixture
def auth(disk: Disk) -> AuthStore:
    """Enabled. alice may read `a`, bob is an administrator, carol has no permissions."""
    disk.add_role("reads-a", permission(READ, b"a"))
    disk.add_user("alice", "reads-a")
    disk.add_user("bob", ROOT)
    disk.add_user("carol")
    disk.enable()
    return disk.auth


def verdict(check: Check, auth: AuthStore, identity: Identity) -> type[AuthError] | None:
    try:
        check(auth, identity)
    except AuthError as rejection:
        return type(rejection)
    return None


@pytest.mark.parametrize("check", CHECKS)
def test_all_checks_pass_while_disabled(disk: Disk, auth: AuthStore, check: Check) -> None:
    """AU-13."""
    disk.change(auth.disable)
    for identity in (NO_IDENTITY, Identity("nobody", 0), Identity("carol", 1)):
        assert verdict(check, auth, identity) is None


@pytest.mark.parametrize("check", CHECKS)
def test_missing_user_is_the_first_error(auth: AuthStore, check: Check) -> None:
    """AU-37, AU-48, AU-51."""
    assert verdict(check, auth, NO_IDENTITY) is UserEmpty
    assert verdict(check, auth, Identity("", NEVER_STALE)) is UserEmpty


@pytest.mark.parametrize("check", [each for each in CHECKS if each is not AuthStore.check_root])
@pytest.mark.parametrize("user", ["nobody", "carol", "alice", ROOT])
def test_old_identity_is_the_second_error(auth: AuthStore, check: Check, user: str) -> None:
    """AU-49, AU-51."""
    assert verdict(check, auth, Identity(user, auth.revision - 1)) is AuthOldRevision
    assert verdict(check, auth, Identity(user, auth.revision)) is not AuthOldRevision


def test_administrator_check_uses_the_current_roles(disk: Disk, auth: AuthStore) -> None:
    """AU-37."""
    old = Identity("bob", 1)
    assert verdict(AuthStore.check_root, auth, old) is None
    disk.change(auth.user_revoke_role, "bob", ROOT)
    assert verdict(AuthStore.check_root, auth, old) is PermissionDenied


def test_unknown_user_is_denied_everything(auth: AuthStore) -> None:
    """AU-37, AU-51, AU-63."""
    verdicts = [verdict(check, auth, by("nobody")) for check in CHECKS]
    assert verdicts == [PermissionDenied, PermissionDenied, None, PermissionDenied, UserNotFound]


def test_unknown_permission_type_allows_nothing(disk: Disk, auth: AuthStore) -> None:
    disk.add_role("r", permission(7, b"a"))
    disk.change(auth.user_grant_role, "carol", "r")
    assert not allows(auth.check_read, by("carol"), b"a")
    assert not allows(auth.check_write, by("carol"), b"a")


def test_change_takes_effect_at_the_next_check(disk: Disk, auth: AuthStore) -> None:
    """AU-76."""

    def may() -> bool:
        return allows(auth.check_read, by("carol"), b"k")

    assert not may()
    disk.add_role("k")
    disk.change(auth.user_grant_role, "carol", "k")
    assert not may()
    disk.change(auth.role_grant_permission, "k", permission(READ, b"k"))
    assert may()
    disk.change(auth.role_grant_permission, "k", permission(WRITE, b"k"))
    assert not may()
    disk.change(auth.role_grant_permission, "k", permission(READWRITE, b"k"))
    assert may()
    disk.change(auth.role_revoke_permission, "k", b"k", b"")
    assert not may()
    disk.change(auth.role_grant_permission, "k", permission(READ, b"k"))
    disk.change(auth.user_revoke_role, "carol", "k")
    assert not may()
    disk.change(auth.user_grant_role, "carol", "k")
    assert may()
    disk.change(auth.role_delete, "k")
    assert not may()
    disk.add_role("k", permission(READ, b"k"))
    assert not may()  # a new role of that name is not the one that the user had


def test_recreated_user_has_no_old_permissions(disk: Disk, auth: AuthStore) -> None:
    """AU-21."""
    assert allows(auth.check_read, by("alice"), b"a")
    disk.change(auth.user_delete, "alice")
    disk.add_user("alice")
    assert not allows(auth.check_read, by("alice"), b"a")


def test_load_replaces_the_permissions(disk: Disk, auth: AuthStore) -> None:
    assert allows(auth.check_read, by("alice"), b"a")
    with disk.env.begin(write=True) as txn:
        disk.tables.auth_roles.delete(txn, b"reads-a")
    disk.load_into(auth)
    assert not allows(auth.check_read, by("alice"), b"a")
