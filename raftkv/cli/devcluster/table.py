"""Formats the status of a local cluster: coloured for a terminal, plain for a pipe, or as JSON."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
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
    lines = [list(_COLUMNS), *([cell(row) for _, cell in _COLUMNS.values()] for row in view.rows)]
    widths = [max(len(line[at]) for line in lines) for at in range(len(_COLUMNS))]
    rights = [right for right, _ in _COLUMNS.values()]
    aligned = ["  ".join(_aligned(*each) for each in zip(line, widths, rights, strict=True)) for line in lines]
    notes = [*(f"alarm: {visible_line(alarm)}" for alarm in view.alarms), *_not_serving(view)]
    return "".join(f"{line.rstrip()}\n" for line in [*aligned, *notes, *view.faults, *view.advice, headline(view)])


def _not_serving(view: View) -> list[str]:
    return [
        visible_line(f"{row.name} does not serve: {row.why_not_serving}") for row in view.rows if row.why_not_serving
    ]


def _aligned(text: str, width: int, right: bool) -> str:
    return text.rjust(width) if right else text.ljust(width)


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


def as_rich(view: View, width: int, changes: Sequence[str] = ()) -> RenderableType:
    """For a terminal with `width` columns; the newest events are below the table."""
    from rich.console import Group
    from rich.table import Table
    from rich.text import Text

    columns = {title: column for title, column in _COLUMNS.items() if title != "ID" or width >= _MIN_WIDTH_FOR_IDS}
    table = Table(box=None, padding=(0, 1), pad_edge=False, header_style="bold")
    for title, (right, _) in columns.items():
        table.add_column(title, justify="right" if right else "left", no_wrap=True, overflow="ellipsis")
    for row in view.rows:
        style = _STYLES.get(row.state_text, "bold green" if row.name == view.leader else "")
        table.add_row(*(cell(row) for _, cell in columns.values()), style=style)
    parts: list[RenderableType] = [table, Text(headline(view), style="" if view.leader else "bold red")]
    parts += [Text(f"alarm: {visible_line(alarm)}", style="bold red") for alarm in view.alarms]
    parts += [Text(line, style="yellow") for line in (*_not_serving(view), *view.faults)]
    parts += [Text(line) for line in view.advice]
    parts += [Text(visible_line(line), style="dim") for line in changes]
    return Group(*parts)
