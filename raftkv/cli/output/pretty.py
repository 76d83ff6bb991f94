"""Tables and colours for terminals. Scripts get etcdctl's output instead."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from rich.box import SIMPLE_HEAD
from rich.cells import cell_len
from rich.console import Console
from rich.table import Table
from rich.text import Text

from raftkv.display.escape import visible, visible_line, visible_name

if TYPE_CHECKING:
    from rich.console import JustifyMethod

_ROWS_PER_CHUNK: Final = 500
_GAP: Final = 3
"""Between two columns: the padding of both, and a blank divider."""
EMPTY: Final = "-"


class Column(NamedTuple):
    title: str
    style: str = ""
    is_number: bool = False
    is_optional: bool = False
    """Omitted on a narrow terminal."""
    hides_if_empty: bool = False
    """Omitted if every cell is EMPTY."""
    is_multiline: bool = False
    """Otherwise line feeds are escaped, so that a name cannot forge a row."""


class Screen(Console):
    """A console on stdout that leaves a broken pipe to `raftkv.cli.main`, which keeps the exit code."""

    def on_broken_pipe(self) -> None:
        """Rich would exit with 1."""


def console() -> Screen:
    return Screen(highlight=False, soft_wrap=False)


def table(columns: Sequence[Column], rows: Iterable[Sequence[str | bytes]], screen: Console | None = None) -> None:
    """Long text is wrapped, and control characters are escaped. A cell of bytes is a name, unless it is multiline."""
    screen = screen or console()
    cells = [[_escaped(cell, column) for column, cell in zip(columns, row, strict=True)] for row in rows]
    widths = [
        max(cell_len(column.title), *(_widest_line(row[at]) for row in cells), 1) for at, column in enumerate(columns)
    ]
    used = [
        at for at, column in enumerate(columns) if not column.hides_if_empty or any(row[at] != EMPTY for row in cells)
    ]
    shown = _fitting(columns, widths, used, screen.width)
    widths = _shares([widths[at] for at in shown], screen.width - _GAP * (len(shown) - 1))
    left = iter(cells)
    has_header = True
    while part := list(islice(left, _ROWS_PER_CHUNK)):
        grid = Table(box=SIMPLE_HEAD if has_header else None, show_header=has_header, show_edge=False, pad_edge=False)
        for at, width in zip(shown, widths, strict=True):
            justify: JustifyMethod = "right" if columns[at].is_number else "left"
            title = Text(columns[at].title)  # not markup: it may be the name of a member
            grid.add_column(title, style=columns[at].style, justify=justify, width=width, overflow="fold")
        for row in part:
            grid.add_row(*(Text(row[at]) for at in shown))
        screen.print(grid)
        has_header = False


def _escaped(cell: str | bytes, column: Column) -> str:
    if column.is_multiline:
        return visible(cell)
    return visible_name(cell) if isinstance(cell, bytes) else visible_line(cell)


def _widest_line(text: str) -> int:
    return max(map(cell_len, text.expandtabs().split("\n")))


def _fitting(columns: Sequence[Column], widths: Sequence[int], used: Sequence[int], available: int) -> list[int]:
    """The indexes of the columns to show."""
    shown = list(used)
    for at in reversed(used):
        if sum(widths[each] + _GAP for each in shown) - _GAP <= available:
            break
        if columns[at].is_optional:
            shown.remove(at)
    return shown


def _shares(widths: Sequence[int], available: int) -> list[int]:
    """Narrow columns keep their width. The wide ones share what is left."""
    shares = list(widths)
    while sum(shares) > available:
        widest = max(shares)
        if widest <= 4:
            break
        next_widest = max((share for share in shares if share < widest), default=4)
        count = shares.count(widest)
        excess = sum(shares) - available
        smaller = max(next_widest, widest - -(-excess // count), 4)
        shares = [smaller if share == widest else share for share in shares]
    return shares


def mark(text: str, style: str) -> Text:
    return Text(visible(text), style=style)
