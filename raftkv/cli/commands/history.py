"""`raftkv history` and `raftkv diff`."""

from __future__ import annotations

import difflib
import os
import re
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from raftkv.cli.commands.authors import authors
from raftkv.cli.framework.failures import EXIT_BAD_ARGUMENTS, EXIT_BAD_VALUE, CommandError
from raftkv.cli.framework.progress import busy
from raftkv.cli.output.native_json import hex_id, text
from raftkv.cli.output.stdio import write_stderr
from raftkv.cli.output.stream import Format
from raftkv.cli.output.timestamps import format_time
from raftkv.display.escape import visible_line, visible_name, visible_prefix
from raftkv.display.kube.objects import last_manager
from raftkv.display.kube.secrets import Mask
from raftkv.display.text import readable
from raftkv.display.units import size
from raftkv.tools.key_history import changes_of, times_of

if TYPE_CHECKING:
    from raftkv.api.audit.search import Author
    from raftkv.cli.framework.session import Session
    from raftkv.client import Event, KeyValue

NO_TIMES: Final = "Times are unavailable: this server is etcd, which does not record them."
_SPAN: Final = re.compile(r"(\d{1,19})\.\.(\d{0,19})")


class Change(NamedTuple):
    """One line of the history."""

    event: Event
    time: datetime | None
    author: Author | None
    manager: str
    """The field manager that last wrote a Kubernetes object."""

    @property
    def by(self) -> str:
        return str(self.author) if self.author is not None else self.manager


def history(session: Session) -> None:
    key = os.fsencode(session.one_argument("the key"))
    limit = session.flag("limit")
    if limit < 0:
        raise CommandError(f"--limit={limit} is negative", code=EXIT_BAD_VALUE)
    with busy(session.args, "searching the history"):
        events = changes_of(session.client, key, session.flag("command-timeout"))
    total = len(events)
    events = events[-limit:] if limit else events
    revisions = [event.revision for event in events]
    times = times_of(session.client, revisions)
    deleted = {event.revision: event.kind == "delete" for event in events}
    by = authors(session, key, deleted)
    changes = [
        Change(event, (times or {}).get(revision), by.get(revision), last_manager(event.kv.value))
        for event, revision in zip(events, revisions, strict=True)
    ]
    out = session.out
    if out.form is Format.NATIVE_JSON:
        out.json(text("key", key) | {"changes": [_as_json(change) for change in changes]})
        return
    if times is None:
        write_stderr(f"{NO_TIMES}\n")
    if not changes:
        write_stderr("There is no such key, and it has no history.\n")
    elif out.is_pretty:
        _show(changes)
    else:
        out.lines(", ".join(_row(change)) for change in changes)
    if total > len(changes):
        out.note(f"{len(changes):,} of {total:,} changes.")


def _as_json(change: Change) -> dict[str, Any]:
    event, author = change.event, change.author
    return {
        "revision": event.revision,
        "time": change.time.isoformat() if change.time is not None else None,
        "kind": event.kind,
        "version": event.kv.version,
        "value_bytes": len(event.kv.value),
        "lease": hex_id(event.kv.lease) if event.kv.lease else None,
        "author": author._asdict() if author is not None else None,
        "manager": change.manager or None,
    }


def _row(change: Change) -> tuple[str, ...]:
    kv = change.event.kv
    is_put = change.event.kind == "put"
    return (
        str(kv.mod_revision),
        format_time(change.time) if change.time is not None else "-",
        change.event.kind,
        str(kv.version) if is_put else "-",
        str(len(kv.value)) if is_put else "-",
        hex_id(kv.lease) if kv.lease else "-",
        visible_line(change.by) or "-",
    )


def _show(changes: Sequence[Change]) -> None:
    from raftkv.cli.output.pretty import Column, table

    columns = (
        Column("REVISION", "bold", is_number=True),
        Column("TIME", hides_if_empty=True),
        Column("CHANGE"),
        Column("VERSION", is_number=True, is_optional=True, hides_if_empty=True),
        Column("SIZE", is_number=True, is_optional=True, hides_if_empty=True),
        Column("LEASE", "cyan", is_optional=True, hides_if_empty=True),
        Column("BY", hides_if_empty=True),
    )
    rows = [list(_row(change)) for change in changes]
    for row, change in zip(rows, changes, strict=True):
        row[4] = size(len(change.event.kv.value)) if change.event.kind == "put" else "-"
    table(columns, rows)


# --- diff -------------------------------------------------------------------------------------------------------------


def diff(session: Session) -> None:
    words = session.arguments
    if len(words) not in (1, 2):
        hint = "For example: raftkv diff greeting 5..9"
        raise CommandError("diff needs a key, and optionally a revision range", hint, EXIT_BAD_ARGUMENTS)
    key = os.fsencode(words[0])
    first, last = _span(words[1]) if len(words) == 2 else _last_change(session, key)
    mask = Mask(session.flag("show-secrets"))
    old, new = (session.client.get(key, revision=each) for each in (first, last))
    old_lines, new_lines = (_lines(kv, mask) for kv in (old, new))
    before, after = _title(old, first), _title(new, last)
    if old is not None and new is not None and old_lines == new_lines:
        old_lines, new_lines = (_exact_lines(kv.value, mask) for kv in (old, new))
        before, after = (f"{title} (stored bytes)" for title in (before, after))
    lines = list(difflib.unified_diff(old_lines, new_lines, before, after, lineterm=""))
    out = session.out
    if out.form is Format.NATIVE_JSON:
        out.json(text("key", key) | {"from": _side(old, first), "to": _side(new, last), "diff": lines})
    elif lines:
        _print_diff(session, lines)
    else:
        out.note("There is no difference." if old is not None else "There was no such key at either revision.")


def _span(words: str) -> tuple[int, int]:
    """`5..9`, or `5..` for everything up to the latest revision, which is returned as 0. Raises CommandError."""
    match = _SPAN.fullmatch(words)
    first, last = (int(match[1]), int(match[2] or 0)) if match else (0, 0)
    if match is None or first == 0 or max(first, last) >= 2**63:
        hint = "For example: 5..9, or 5.. for everything since then. `raftkv history KEY` shows the revisions"
        raise CommandError(f"{words!r} is not a revision range", hint, EXIT_BAD_VALUE)
    return first, last


def _last_change(session: Session, key: bytes) -> tuple[int, int]:
    kv = session.client.get(key)
    if kv is None:
        changes = changes_of(session.client, key, session.flag("command-timeout"))
        if not changes:
            raise CommandError("there is no such key, and it has no history")
        kv = changes[-1].kv
    return max(kv.mod_revision - 1, 1), kv.mod_revision


def _lines(kv: KeyValue | None, mask: Mask) -> list[str]:
    return [] if kv is None else readable(kv.key, kv.value, mask).split("\n")


def _exact_lines(value: bytes, mask: Mask) -> list[str]:
    """For a change that the readable text does not show. Different values never give the same lines."""
    if mask.has_met_secrets and not mask.shows_secrets:
        return [mask.value(value)]
    return [visible_name(visible_prefix(line)) for line in value.splitlines(keepends=True)]


def _title(kv: KeyValue | None, revision: int) -> str:
    at = f"revision {revision}" if revision else "now"
    return f"{at}: no such key" if kv is None else f"{at}: version {kv.version}, written at revision {kv.mod_revision}"


def _side(kv: KeyValue | None, revision: int) -> Mapping[str, Any]:
    known = {} if kv is None else {"mod_revision": kv.mod_revision, "version": kv.version}
    return {"revision": revision or None, "exists": kv is not None} | known


def _print_diff(session: Session, lines: Sequence[str]) -> None:
    if not session.out.is_pretty:
        session.out.lines(lines)
        return
    from raftkv.cli.output.pretty import console, mark

    colours = {"+": "green", "-": "red", "@": "cyan"}
    screen = console()
    for line in lines:
        screen.print(mark(line, "bold" if line[:3] in ("+++", "---") else colours.get(line[:1], "")))
