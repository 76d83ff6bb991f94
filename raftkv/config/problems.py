"""Collects all problems of a configuration, so that they are reported together instead of one per start.

A problem relates to the settings that its text mentions as `--name`. These names determine its line numbers in the
file, and let us omit problems that are only a consequence of another one.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from raftkv.errors import ConfigError, UsageError

_FLAG: Final = re.compile(r"--([a-z0-9]+(?:-[a-z0-9]+)*)")


class _Problem(NamedTuple):
    lines: tuple[int, ...]
    """Line numbers in the file, ascending; may be empty."""
    error: ConfigError


class Problems:
    """The problems found while loading one configuration."""

    __slots__ = ("_file", "_found", "_lines", "_unknown")

    def __init__(self, file: str = "") -> None:
        """`file`: the configuration file, if there is one."""
        self._file = file
        self._found: list[_Problem] = []
        self._lines: dict[str, int] = {}
        self._unknown: set[str] = set()

    def place(self, setting: str, line: int) -> None:
        """Records the line of a setting in the file."""
        self._lines[setting] = line

    def add_parse_error(self, error: ConfigError, *settings: str, line: int = 0) -> None:
        """A problem that leaves the values of `settings` unknown, because they could not be parsed.

        `line`: the line in the file, if it is not that of one of the settings.
        """
        self._found.append(_Problem((line,) if line else self._lines_of(settings), error))
        self._unknown.update(settings)

    def add(self, error: ConfigError, *settings: str) -> None:
        """A problem with the values of `settings`, and of those that the text names as flags.

        Ignored if one of these values is unknown: that problem is already in the list.
        """
        about = (*settings, *_FLAG.findall(error.text))
        if self._unknown.isdisjoint(about):
            self._found.append(_Problem(self._lines_of(about), error))

    def _lines_of(self, settings: Iterable[str]) -> tuple[int, ...]:
        return tuple(sorted({self._lines[name] for name in settings if name in self._lines}))

    def raise_any(self) -> None:
        """Raises ConfigError if there are problems: the problem itself if there is only one, else a list of all."""
        if not self._found:
            return
        if len(self._found) == 1:
            (problem,) = self._found
            where = f"{self._file}{_lines(problem.lines)}: " if self._file else ""
            raise type(problem.error)(where + problem.error.text, problem.error.hint)
        # Only a usage error results in exit code 2. The first problem decides, as if it had been the only one.
        error_type = UsageError if isinstance(self._found[0].error, UsageError) else ConfigError
        self._found.sort(key=lambda problem: problem.lines or (0,))
        what = f"{self._file} has" if self._file else "there are"
        listed = "".join(f"\n  {_item(problem)}" for problem in self._found)
        raise error_type(f"{what} {len(self._found)} problems:{listed}")


def _item(problem: _Problem) -> str:
    where = _lines(problem.lines).lstrip()
    return f"{where}: {problem.error}" if where else str(problem.error)


def _lines(lines: tuple[int, ...]) -> str:
    if not lines:
        return ""
    return f" line{'s' if len(lines) > 1 else ''} {' and '.join(map(str, lines))}"
