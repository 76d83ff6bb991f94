"""Wraps the prose of a generated page at the width of the other pages."""

import re
import textwrap
from typing import Final

WIDTH: Final = 120
_CODE_BLOCK_OR_LINE: Final = re.compile(r"^```(?s:.*?)^```$|^.+$", re.MULTILINE)
_NOT_PROSE: Final = ("```", "|", "#", "<!--")


def wrap(page: str) -> str:
    """Breaks the long lines of paragraphs and list items. Code blocks, tables and headings stay as they are."""
    return _CODE_BLOCK_OR_LINE.sub(lambda found: _wrap_line(found[0]), page)


def _wrap_line(line: str) -> str:
    if line.startswith(_NOT_PROSE):
        return line
    text_column = len(line) - len(line.lstrip().removeprefix("- "))
    indent = " " * text_column
    return textwrap.fill(line, WIDTH, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)
