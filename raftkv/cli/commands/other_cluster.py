"""Builds the client for the second cluster of `import` and `make-mirror` from their flags."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from raftkv.cli.framework.connection import Password, ask_password
from raftkv.cli.framework.failures import EXIT_BAD_ARGUMENTS, CommandError

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session


def other_client_arguments(
    session: Session, side: str, addresses: Sequence[str], password: Password | None, *, verify: bool = True
) -> dict[str, Any]:
    """The keyword arguments of Client and AsyncClient. `side`: the prefix of the flags. Raises CommandError."""
    user = session.flag(f"{side}-user") or None
    if user and password is None:
        user, colon, password = user.partition(":")
        if not colon:
            password = ask_password(f"Password of --{side}-user: ", f"write --{side}-user NAME:PASSWORD")
    return {
        "endpoints": addresses,
        "user": user,
        "password": password,
        "ca": session.flag(f"{side}-cacert") or None,
        "cert": session.flag(f"{side}-cert") or None,
        "key": session.flag(f"{side}-key") or None,
        "verify": verify,
        "timeout": session.flag("command-timeout"),
    }


def new_prefix_of(session: Session) -> bytes:
    """The prefix that replaces --prefix at the destination. Raises CommandError."""
    new_prefix = os.fsencode(session.flag("dest-prefix"))
    if not session.flag("no-dest-prefix"):
        return new_prefix or os.fsencode(session.flag("prefix"))
    if new_prefix:
        raise CommandError("--dest-prefix and --no-dest-prefix are mutually exclusive", code=EXIT_BAD_ARGUMENTS)
    return b""
