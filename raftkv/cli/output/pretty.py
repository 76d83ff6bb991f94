"""Tables and colours for terminals. Scripts get etcdctl's output instead."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, zip_longest
from typing import Final, NamedTuple

from rich.box import SIMPLE_HEAD
from rich.cells import cell_len
from rich.console import Console
from rich.segment import Segment, Segments
from rich.table import Table
from rich.text import Text

from raftkv.display.escape import visible, visible_line, visible_name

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
    if not cells:
        return
    widths = [
        max(cell_len(column.title), *(_widest_line(row[at]) for row in cells), 1) for at, column in enumerate(columns)
    ]
    used = [
        at for at, column in enumerate(columns) if not column.hides_if_empty or any(row[at] != EMPTY for row in cells)
    ]
    shown = _fitting(columns, widths, used, screen.width)
    widths = _shares([widths[at] for at in shown], screen.width - _GAP * (len(shown) - 1))
    header = Table(box=SIMPLE_HEAD, show_edge=False, pad_edge=False)
    for at, width in zip(shown, widths, strict=True):
        title = Text(columns[at].title)  # not markup: it may be the name of a member
        header.add_column(title, justify="right" if columns[at].is_number else "left", width=width, overflow="fold")
    screen.print(header)
    layout = [(at, width, screen.get_style(columns[at].style)) for at, width in zip(shown, widths, strict=True)]

    def segments(row: Sequence[str]) -> Iterator[Segment]:
        """Not through `Table`, which measures and renders every cell several times."""
        for line in zip_longest(*(_wrapped(row[at], width, screen) for at, width, _ in layout), fillvalue=""):
            for text, (at, width, style) in zip(line, layout, strict=True):
                padding = " " * (width - cell_len(text))
                yield Segment(padding + text if columns[at].is_number else text + padding, style)
                yield Segment("\n" if at == shown[-1] else " " * _GAP)

    for first in range(0, len(cells), _ROWS_PER_CHUNK):
        screen.print(Segments(chain.from_iterable(map(segments, cells[first : first + _ROWS_PER_CHUNK]))))


def _wrapped(cell: str, width: int, screen: Console) -> list[str]:
    if cell.isprintable() and cell_len(cell) <= width:
        return [cell]
    return [line.plain.rstrip(" ") for line in Text(cell).wrap(screen, width, overflow="fold")]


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
