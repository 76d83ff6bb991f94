"""The commands for users and roles."""

from __future__ import annotations

from typing import Final

from raftkv.cli.framework.command import WITHOUT_FIELDS, Command, Group
from raftkv.cli.framework.flags import NUMBER, TEXT, Flag

_INTERACTIVE: Final = Flag("interactive", "false: read the password from stdin", default=True)
_INTERVAL: Final = (
    Flag("prefix", "all keys that start with KEY"),
    Flag("from-key", "KEY and all keys after it"),
)

AUTH: Final = Group(
    "auth",
    "Enable and disable authentication",
    (
        Command(
            "enable",
            "",
            "Require clients to authenticate",
            "users:enable",
            details="The root user must exist. It is granted the root role if necessary.",
            examples=("raftkv user add root:secret", "raftkv auth enable"),
        ),
        Command("disable", "", "Allow clients without authentication", "users:disable"),
        Command("status", "", "Print whether authentication is enabled", "users:auth_status", formats=WITHOUT_FIELDS),
    ),
)
USER: Final = Group(
    "user",
    "Manage users",
    (
        Command(
            "add",
            "NAME[:PASSWORD]",
            "Add a user",
            "users:add_user",
            (
                _INTERACTIVE,
                Flag("new-user-password", "the password", TEXT),
                Flag("no-password", "the user can log in by certificate only"),
            ),
        ),
        Command("delete", "NAME", "Delete a user", "users:delete_user", takes=("user",)),
        Command(
            "get",
            "NAME",
            "Print the roles of a user",
            "users:get_user",
            (Flag("detail", "also print the permissions of the roles"),),
            formats=WITHOUT_FIELDS,
            takes=("user",),
        ),
        Command("list", "", "Print all users", "users:list_users", formats=WITHOUT_FIELDS),
        Command(
            "passwd", "NAME", "Change the password of a user", "users:change_password", (_INTERACTIVE,), takes=("user",)
        ),
        Command("grant-role", "NAME ROLE", "Grant a role to a user", "users:grant_role", takes=("user", "role")),
        Command("revoke-role", "NAME ROLE", "Revoke a role from a user", "users:revoke_role", takes=("user", "role")),
    ),
)
ROLE: Final = Group(
    "role",
    "Manage roles and their permissions",
    (
        Command("add", "NAME", "Add a role", "users:add_role"),
        Command("delete", "NAME", "Delete a role", "users:delete_role", takes=("role",)),
        Command("get", "NAME", "Print the permissions of a role", "users:get_role", takes=("role",)),
        Command("list", "", "Print all roles", "users:list_roles"),
        Command(
            "grant-permission",
            "NAME read|write|readwrite KEY [END]",
            "Grant a role access to a key or a range",
            "users:grant_permission",
            _INTERVAL,
            examples=("raftkv role grant-permission workers readwrite --prefix jobs/",),
            takes=("role", "permission", "key"),
        ),
        Command(
            "revoke-permission",
            "NAME KEY [END]",
            "Revoke a permission from a role",
            "users:revoke_permission",
            _INTERVAL,
            takes=("role", "key"),
        ),
    ),
)

CERTS: Final = Command(
    "certs",
    "DIR NAME[=HOST,...]...",
    "Create a CA and TLS certificates for members and clients",
    "certs:run",
    (
        Flag("browser", "create certificates for the console: without a user name, and as a file that browsers import"),
        Flag("force", "replace certificates that are for other hosts or from another CA"),
        Flag("owner", "numeric user and group id to own the files, except the CA's (needs root)", NUMBER, metavar="ID"),
    ),
    """It creates a CA in DIR/ca, and ca.pem, cert.pem and key.pem in DIR/NAME for each NAME. Only their owner can read
the files. For a member, list every host name and IP address at which clients and peers reach it. A client has no hosts;
its NAME is its user name under --client-cert-auth.

Certificates are valid for a year, and the CA for ten. Run the command again to add certificates, or to renew those that
expire within 30 days. Other existing files are kept.""",
    (
        "raftkv certs tls db1=db1.example,10.0.0.1 db2=10.0.0.2 db3=10.0.0.3 alice",
        "raftkv certs tls bob",
        "raftkv certs tls console --browser",
    ),
    takes=("file", ""),
    is_admin=True,
)
