"""Formats the status of a local cluster: coloured for a terminal, plain for a pipe, or as JSON."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final

from raftkv.display import units
from raftkv.display.escape import visible_line
from raftkv.tools.devcluster.directory import LocalCluster
from raftkv.tools.devcluster.processes import State
from raftkv.tools.devcluster.view import Row, View

if TYPE_CHECKING:
    from rich.console import RenderableType

_NOTHING: Final = "-"

Cell = Callable[[Row], str]
Styled = tuple[str, str]
"""A line, and its style on a terminal."""

_COLUMNS: Final[dict[str, tuple[bool, Cell]]] = {
    "MEMBER": (False, lambda row: row.name),
    "STATE": (False, lambda row: row.state_text),
    "ROLE": (False, lambda row: row.role or _NOTHING),
    "TERM": (True, lambda row: _number(row.term)),
    "INDEX": (True, lambda row: _number(row.index)),
    "APPLIED": (True, lambda row: _number(row.applied)),
    "LAG": (True, lambda row: _number(row.lag)),
    "DB SIZE": (True, lambda row: _size(row.db_size_bytes)),
    "RTT": (True, lambda row: units.milliseconds(row.rtt_s)),
    "PID": (True, lambda row: _number(row.pid)),
    "ID": (True, lambda row: row.id or _NOTHING),
}
"""Title -> (align to the right?, text)."""

_MIN_WIDTH_FOR_IDS: Final = 100
"""Terminal width from which the ids are shown. They are long and rarely needed."""

_STYLES: Final = {"stopped": "red", "not serving": "red"} | dict.fromkeys(
    ("paused", "starting", "repairing", "no answer"), "yellow"
)


def _number(value: int | None) -> str:
    return _NOTHING if value is None else str(value)


def _size(size_bytes: int | None) -> str:
    return _NOTHING if size_bytes is None else units.size(size_bytes)


def headline(view: View) -> str:
    size = len(view.rows)
    verb = "responding" if view.faults else "serving"  # an isolated member responds, but does not serve
    serving = f"{sum(row.is_serving for row in view.rows)} of {size} members {verb}"
    if view.leader is not None:
        return f"{view.leader} is the leader in term {view.term}, {serving}"
    running = sum(row.state not in (State.DEAD.value, State.PAUSED.value) for row in view.rows)
    if not running:
        return "no member is running"
    if running <= size // 2:
        return f"waiting for a majority: {running} of {size} members running"
    return f"no leader, {serving}"


def as_text(view: View) -> str:
    """A line for each member, then alarms, faults and how to undo them, then the headline."""
    return "".join(f"{line}\n" for line, _style in (*_table(view, has_ids=True), *_notes(view)))


def as_rich(view: View, width: int, changes: Sequence[str] = ()) -> RenderableType:
    """The same for a terminal with `width` columns, followed by the newest events."""
    from rich.console import Group
    from rich.text import Text

    table = _table(view, has_ids=width >= _MIN_WIDTH_FOR_IDS)
    return Group(
        *(Text(*each, no_wrap=True, overflow="ellipsis") for each in table),
        *(Text(*each) for each in _notes(view)),
        *(Text(visible_line(line), "dim") for line in changes),
    )


def _table(view: View, *, has_ids: bool) -> Iterator[Styled]:
    columns = []
    for title, (is_right, cell) in _COLUMNS.items():
        if has_ids or title != "ID":
            cells = [title, *map(cell, view.rows)]
            width = max(map(len, cells))
            columns.append([each.rjust(width) if is_right else each.ljust(width) for each in cells])
    styles = (_STYLES.get(row.state_text, "bold green" if row.name == view.leader else "") for row in view.rows)
    return zip(map("  ".join, zip(*columns, strict=True)), ("bold", *styles), strict=True)


def _notes(view: View) -> Iterator[Styled]:
    yield from ((f"alarm: {visible_line(alarm)}", "bold red") for alarm in view.alarms)
    for row in view.rows:
        if row.why_not_serving:
            yield visible_line(f"{row.name} does not serve: {row.why_not_serving}"), "yellow"
    yield from ((line, "yellow") for line in view.faults)
    yield from ((line, "") for line in view.advice)
    yield headline(view), "" if view.leader else "bold red"


def as_json(view: View, cluster: LocalCluster) -> str:
    """One line. Times in seconds, sizes in bytes, ids in hex; `page` is the member's /raftkv/member."""
    members = [_json_row(row, cluster) for row in view.rows]
    whole = {"leader": view.leader, "term": view.term, "alarms": list(view.alarms), "members": members}
    return json.dumps(whole | {"faults": list(view.faults)}) + "\n"


def _json_row(row: Row, cluster: LocalCluster) -> dict[str, Any]:
    member = cluster.member(row.name)
    assert member is not None, "a view of this cluster"
    addresses = {"client_url": member.client_url, "peer_url": member.peer_url, "log": str(member.log)}
    return {key: value for key, value in vars(row).items() if key != "page"} | addresses | {"page": row.page}
