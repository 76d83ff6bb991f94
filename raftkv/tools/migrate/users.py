"""Copies users and roles. The API does not expose passwords."""

from __future__ import annotations

import secrets
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.client import Refused
from raftkv.display.units import counted

if TYPE_CHECKING:
    from raftkv.tools.migrate.journal import State
    from raftkv.tools.migrate.side import Side


ROOT: Final = "root"


class Accounts(NamedTuple):
    users: tuple[str, ...]
    roles: tuple[str, ...]
    has_auth: bool
    """Authentication is on."""

    @property
    def text(self) -> str:
        return f"{counted(len(self.users), 'user')} and {counted(len(self.roles), 'role')}"


async def accounts(side: Side) -> Accounts | None:
    """None if the user may not list them."""
    auth = side.client.auth
    try:
        users, roles = await auth.users(), await auth.roles()
    except Refused:
        return None
    try:
        return Accounts(users, roles, await auth.is_enabled())
    except Refused:  # etcd before 3.5 has no AuthStatus
        return Accounts(users, roles, False)


async def with_missing(source: Side, target: Side, started: State) -> State:
    """Adds the roles and users that the target lacks, or that an interrupted import had started to create."""
    old, new = source.client.auth, target.client.auth
    known_roles = set(await new.roles()) - set(started.roles)
    known_users = set(await new.users()) - set(started.users)
    return started._replace(
        roles=tuple(role for role in await old.roles() if role not in known_roles),
        users=tuple(user for user in await old.users() if user not in known_users),
    )


async def carry(source: Side, target: Side, state: State) -> None:
    """Create the state's roles and users that do not exist yet. Users get random passwords that are not kept, because a
    user created without a password could never get one. Raises EtcdError."""
    old, new = source.client.auth, target.client.auth
    known_roles, known_users = set(await new.roles()), set(await new.users())
    for role in state.roles:
        if role not in known_roles:
            await new.add_role(role)
        if role == ROOT:  # it may do everything, and no permission can be added
            continue
        for each in await old.permissions_of(role):
            if each.range_end:
                await new.grant_permission(role, each.access, start=each.key, end=each.range_end)
            else:
                await new.grant_permission(role, each.access, each.key)
    for user in state.users:
        if user not in known_users:
            await new.add_user(user, secrets.token_urlsafe(32))
        for role in await old.roles_of(user):
            await new.grant_role(user, role)
