"""`raftkv ls`: the keys and prefixes directly below a prefix."""

from __future__ import annotations

import os
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from raftkv.cli.commands.requests import is_serializable
from raftkv.cli.framework.failures import EXIT_BAD_ARGUMENTS, EXIT_BAD_VALUE, CommandError
from raftkv.cli.output.native_json import text
from raftkv.cli.output.stdio import write_stderr
from raftkv.cli.output.stream import Format
from raftkv.display.escape import visible_line

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session
    from raftkv.cli.output.stream import Output
    from raftkv.client import Child

SCREEN_ROWS: Final = 1000
"""The default of --limit on a terminal, where nothing is printed until the table is complete."""


def ls(session: Session) -> None:
    if len(session.arguments) > 1:
        raise CommandError("ls takes at most one prefix", code=EXIT_BAD_ARGUMENTS)
    prefix = os.fsencode(session.arguments[0]) if session.arguments else b""
    out = session.out
    limit = _limit(session)
    children = session.client.children(prefix, serializable=is_serializable(session.args))
    shown = islice(children, limit)
    if out.form is Format.NATIVE_JSON:
        rows = [_as_json(child) for child in shown]
        out.json({"children": rows, "more": next(children, None) is not None})
        return
    if out.is_pretty:
        _show(out, prefix, list(shown))
    else:
        out.lines(f"{_type(child)}, {child.keys}, {visible_line(out.data(child.name))}" for child in shown)
    if next(children, None) is not None:
        out.flush()
        write_stderr(f"The list stops after {limit:,}. To see more, name a longer prefix or pass --limit=0.\n")


def _limit(session: Session) -> int | None:
    """The number of children to print; None for all. Raises CommandError."""
    if not session.args.has("limit"):
        return SCREEN_ROWS if session.out.is_pretty else None
    limit: int = session.flag("limit")
    if limit < 0:
        raise CommandError(f"--limit={limit} is negative", "Pass a number of lines, or 0 for all", EXIT_BAD_VALUE)
    return limit or None


def _type(child: Child) -> str:
    return "prefix" if child.is_prefix else "key"


def _as_json(child: Child) -> dict[str, Any]:
    return text("name", child.name) | {"is_prefix": child.is_prefix, "keys": child.keys}


def _show(out: Output, prefix: bytes, children: list[Child]) -> None:
    from raftkv.cli.output.pretty import Column, table

    if not children:
        out.note("No keys found.")
        return
    columns = [Column("TYPE"), Column("KEYS", is_number=True), Column("NAME", "bold")]
    table(columns, [(_type(child), f"{child.keys:,}", out.data(child.name)) for child in children])
    if any(child.is_prefix and child.name == prefix + b"/" for child in children):
        out.note(f"To list what is below {visible_line(prefix)}/, include the slash.")
