"""`raftkv auth`, `user` and `role`."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

from raftkv.cli.commands.requests import interval_of
from raftkv.cli.framework.connection import ask_password
from raftkv.cli.framework.failures import EXIT_BAD_ARGUMENTS, CommandError
from raftkv.cli.framework.program import program_name
from raftkv.cli.framework.stdin import as_password, read_line
from raftkv.cli.output.gotext import go_bool
from raftkv.cli.output.stdio import write_stderr
from raftkv.cli.output.stream import Format
from raftkv.client import EtcdError
from raftkv.client._interval import TO_THE_END, after_prefix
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
from raftkv.pb import auth_pb2, rpc_pb2

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session
    from raftkv.cli.output.stream import Output

_ROOT: Final = "root"
_PERMISSIONS: Final = frozenset(auth_pb2.Permission.Type.keys())
_FROM_STDIN: Final = "add --interactive=false, and send it to stdin"
_ROLE_EXISTS: Final = "etcdserver: role name already exists"
_ROOT_HAS_NO_ROLE: Final = "etcdserver: root user does not have root role"


# --- auth -------------------------------------------------------------------------------------------------------------


def enable(session: Session) -> None:
    """Grants the root role to the user root if necessary."""
    session.no_arguments()
    try:
        response = session.call(AUTH_ENABLE, rpc_pb2.AuthEnableRequest())
    except EtcdError as rejection:
        if str(rejection) != _ROOT_HAS_NO_ROLE:
            raise
        _add_root_role(session)
        session.call(USER_GRANT_ROLE, rpc_pb2.AuthUserGrantRoleRequest(user=_ROOT, role=_ROOT))
        response = session.call(AUTH_ENABLE, rpc_pb2.AuthEnableRequest())
    session.out.confirm(response, "Authentication Enabled")


def _add_root_role(session: Session) -> None:
    try:
        session.call(ROLE_ADD, rpc_pb2.AuthRoleAddRequest(name=_ROOT))
    except EtcdError as rejection:
        if str(rejection) != _ROLE_EXISTS:
            raise


def disable(session: Session) -> None:
    session.no_arguments()
    session.out.confirm(session.call(AUTH_DISABLE, rpc_pb2.AuthDisableRequest()), "Authentication Disabled")
    if program_name() != "etcdctl":  # whose output is etcd's
        write_stderr("If a member has a root password in its settings, this lasts until that member starts.\n")


def auth_status(session: Session) -> None:
    session.no_arguments()
    out = session.out
    response = session.call(AUTH_STATUS, rpc_pb2.AuthStatusRequest())
    lines = (f"Authentication Status: {go_bool(response.enabled)}", f"AuthRevision: {response.authRevision}")
    out.response(response, lambda: out.lines(lines))


# --- user -------------------------------------------------------------------------------------------------------------


def add_user(session: Session) -> None:
    name = session.one_argument("the name of the user")
    password = ""
    if not session.flag("no-password"):
        password = session.flag("new-user-password")
        if not password:
            name, colon, password = name.partition(":")
            if colon and not name:
                raise CommandError("the user name is empty", code=EXIT_BAD_ARGUMENTS)
            password = password if colon else _new_password(session, name)
    request = rpc_pb2.AuthUserAddRequest(
        name=name, password=password, options=auth_pb2.UserAddOptions(no_password=session.flag("no-password"))
    )
    session.out.result(session.call(USER_ADD, request), f"User {name} created")


def change_password(session: Session) -> None:
    name = session.one_argument("the name of the user")
    request = rpc_pb2.AuthUserChangePasswordRequest(name=name, password=_new_password(session, name))
    session.out.result(session.call(USER_CHANGE_PASSWORD, request), "Password updated")


def _new_password(session: Session, name: str) -> str:
    """Prompts twice on a terminal. With --interactive=false, reads the first word of stdin."""
    if not session.flag("interactive"):
        return (as_password(read_line()).split() or [""])[0]
    password = ask_password(f"Password of {name}: ", _FROM_STDIN)
    if not password:
        raise CommandError("the password is empty", code=EXIT_BAD_ARGUMENTS)
    if ask_password(f"Type password of {name} again for confirmation: ", _FROM_STDIN) != password:
        raise CommandError("the passwords do not match", "Nothing was changed. Try again", EXIT_BAD_ARGUMENTS)
    return password


def delete_user(session: Session) -> None:
    name = session.one_argument("the name of the user")
    session.out.result(session.call(USER_DELETE, rpc_pb2.AuthUserDeleteRequest(name=name)), f"User {name} deleted")


def get_user(session: Session) -> None:
    name = session.one_argument("the name of the user")
    out = session.out
    response = session.call(USER_GET, rpc_pb2.AuthUserGetRequest(name=name))
    if not session.flag("detail"):
        out.response(response, lambda: out.lines((f"User: {name}", " ".join(("Roles:", *response.roles)))))
        return
    roles = {role: session.call(ROLE_GET, rpc_pb2.AuthRoleGetRequest(role=role)) for role in response.roles}
    if out.form is Format.NATIVE_JSON:
        from raftkv.cli.output.native_json import of_message

        out.json({"user": name, "roles": [{"role": role} | of_message(each) for role, each in roles.items()]})
        return
    out.line(f"User: {name}")
    for role, each in roles.items():
        out.line()
        _print_role(out, role, each)


def list_users(session: Session) -> None:
    session.no_arguments()
    response = session.call(USER_LIST, rpc_pb2.AuthUserListRequest())
    session.out.response(response, lambda: session.out.lines(response.users))


def grant_role(session: Session) -> None:
    user, role = _user_and_role(session)
    response = session.call(USER_GRANT_ROLE, rpc_pb2.AuthUserGrantRoleRequest(user=user, role=role))
    session.out.result(response, f"Role {role} is granted to user {user}")


def revoke_role(session: Session) -> None:
    user, role = _user_and_role(session)
    response = session.call(USER_REVOKE_ROLE, rpc_pb2.AuthUserRevokeRoleRequest(name=user, role=role))
    session.out.result(response, f"Role {role} is revoked from user {user}")


def _user_and_role(session: Session) -> tuple[str, str]:
    if len(session.arguments) != 2:
        raise CommandError("expected a user name and a role name", code=EXIT_BAD_ARGUMENTS)
    return session.arguments[0], session.arguments[1]


# --- role -------------------------------------------------------------------------------------------------------------


def add_role(session: Session) -> None:
    name = session.one_argument("the name of the role")
    session.out.result(session.call(ROLE_ADD, rpc_pb2.AuthRoleAddRequest(name=name)), f"Role {name} created")


def delete_role(session: Session) -> None:
    name = session.one_argument("the name of the role")
    session.out.result(session.call(ROLE_DELETE, rpc_pb2.AuthRoleDeleteRequest(role=name)), f"Role {name} deleted")


def get_role(session: Session) -> None:
    name = session.one_argument("the name of the role")
    _print_role(session.out, name, session.call(ROLE_GET, rpc_pb2.AuthRoleGetRequest(role=name)))


def list_roles(session: Session) -> None:
    session.no_arguments()
    response = session.call(ROLE_LIST, rpc_pb2.AuthRoleListRequest())
    session.out.response(response, lambda: session.out.lines(response.roles))


def _print_role(out: Output, name: str, response: rpc_pb2.AuthRoleGetResponse) -> None:
    def simple() -> None:
        out.line(f"Role {name}")
        for title, others in (("KV Read:", auth_pb2.Permission.WRITE), ("KV Write:", auth_pb2.Permission.READ)):
            out.line(title)
            if name == _ROOT and not response.perm:
                out.line("\t[, <open ended>")
            for permission in response.perm:
                if permission.permType != others:
                    out.line(b"\t" + _interval(permission.key, permission.range_end))

    out.response(response, simple)


def _interval(key: bytes, end: bytes) -> bytes:
    """As etcdctl shows it."""
    if not end:
        return key
    text = b"[%s, <open ended>" % key if end == TO_THE_END else b"[%s, %s)" % (key, end)
    return text + (b" (prefix %s)" % key if key and after_prefix(key) == end else b"")


def grant_permission(session: Session) -> None:
    if len(session.arguments) not in (3, 4):
        text = "expected a role, a permission type and a key"
        raise CommandError(text, "For example: role grant-permission NAME read KEY", EXIT_BAD_ARGUMENTS)
    role, kind = session.arguments[:2]
    if kind.upper() not in _PERMISSIONS:
        raise CommandError(f"{kind!r} is not a permission type", "Choose read, write or readwrite", EXIT_BAD_ARGUMENTS)
    key, end = _permission_interval(session, session.arguments[2:])
    permission = auth_pb2.Permission(permType=auth_pb2.Permission.Type.Value(kind.upper()), key=key, range_end=end)
    response = session.call(ROLE_GRANT, rpc_pb2.AuthRoleGrantPermissionRequest(name=role, perm=permission))
    session.out.result(response, f"Role {role} updated")


def revoke_permission(session: Session) -> None:
    if len(session.arguments) not in (2, 3):
        raise CommandError("expected a role and a key", code=EXIT_BAD_ARGUMENTS)
    role = session.arguments[0]
    key, end = _permission_interval(session, session.arguments[1:])
    response = session.call(ROLE_REVOKE, rpc_pb2.AuthRoleRevokePermissionRequest(role=role, key=key, range_end=end))
    shown = os.fsencode(session.arguments[1])
    what = b"key %s" % shown
    if end:
        what = b"range [%s, <open ended>" % shown if end == TO_THE_END else b"range [%s, %s)" % (shown, end)
    text = b"Permission of %s is revoked from role %s" % (what, os.fsencode(role))
    session.out.result(response, text)


def _permission_interval(session: Session, words: tuple[str, ...]) -> tuple[bytes, bytes]:
    key, end = interval_of(session.args, words)
    return key or TO_THE_END, end
