"""Flags of the verbs, read as etcdctl reads them: anywhere among the arguments, until `--`.

A verb has a table of its flags. Reading, help and completion all use that table.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from raftkv.cli.framework.failures import EXIT_FAILED, CommandError
from raftkv.cli.framework.program import program_name
from raftkv.config.durations import parse_seconds
from raftkv.config.nearest import nearest


class Kind(NamedTuple):
    """What the value of a flag is."""

    metavar: str
    """Empty: a switch, whose value may only follow after `=`."""
    parse: Callable[[str], Any]
    unset: Any


_TRUE: Final = frozenset({"1", "t", "true"})
_FALSE: Final = frozenset({"0", "f", "false"})


def _switch(text: str) -> bool:
    if text.lower() not in _TRUE | _FALSE:
        raise ValueError(f"{text!r} is neither true nor false")
    return text.lower() in _TRUE


def _number(text: str) -> int:
    digits = text[1:] if text[:1] in ("-", "+") else text
    if not (digits.isascii() and digits.isdigit()):
        raise ValueError(f"{text!r} is not a whole number")
    value = int(text)
    if not -(2**63) <= value < 2**63:
        raise ValueError(f"{text!r} is too large")
    return value


def _list(text: str) -> tuple[str, ...]:
    return tuple(each.strip() for each in text.split(",") if each.strip())


SWITCH: Final = Kind("", _switch, False)
TEXT: Final = Kind("TEXT", str, "")
NUMBER: Final = Kind("N", _number, 0)
DURATION: Final = Kind("TIME", parse_seconds, 0.0)
LIST: Final = Kind("TEXT,...", _list, ())


class Flag(NamedTuple):
    name: str
    help: str
    kind: Kind = SWITCH
    short: str = ""
    default: Any = None
    """None: what the kind has if nothing is given."""
    choices: tuple[str, ...] = ()
    """For the completion. The verb checks the value."""
    metavar: str = ""
    completes: str = ""
    """What the value names, such as "file"; empty: nothing that can be completed."""
    is_hidden: bool = False
    """Accepted for scripts that were written for etcdctl; the help leaves it out."""

    @property
    def unset(self) -> Any:
        return self.kind.unset if self.default is None else self.default

    @property
    def value_name(self) -> str:
        return self.metavar or "|".join(self.choices) or self.kind.metavar


class ParsedArgs:
    """A command line that was read."""

    def __init__(
        self,
        arguments: tuple[str, ...],
        before_dashes: int,
        has_dashes: bool,
        values: Mapping[str, Any],
        table: Mapping[str, Flag],
    ) -> None:
        self.positional: Final = arguments
        """All that is no flag."""
        self.before_dashes: Final = before_dashes
        """How many of these came before `--`; all if there is none."""
        self.has_dashes: Final = has_dashes
        self.values: Final = values
        """Name of a flag -> its value. It has only the flags that were given."""
        self._table: Final = table

    def __getitem__(self, name: str) -> Any:
        """The value of a flag, given or not."""
        return self.values[name] if name in self.values else self._table[name].unset

    def has(self, name: str) -> bool:
        return name in self.values

    def with_values(self, values: Mapping[str, Any]) -> ParsedArgs:
        return ParsedArgs(self.positional, self.before_dashes, self.has_dashes, values, self._table)


def by_name(*tables: Iterable[Flag]) -> dict[str, Flag]:
    return {flag.name: flag for table in tables for flag in table}


def read(argv: Sequence[str], table: Mapping[str, Flag], command: str) -> ParsedArgs:
    """Raises CommandError. `command`: how messages call it."""
    shorts = {flag.short: flag for flag in table.values() if flag.short}
    arguments: list[str] = []
    values: dict[str, Any] = {}
    words = list(argv)
    while words:
        word = words.pop(0)
        if word == "--":
            return ParsedArgs((*arguments, *words), len(arguments), True, values, table)
        if not word.startswith("-") or word == "-":
            arguments.append(word)
            continue
        if word.startswith("--"):
            name, equals, text = word[2:].partition("=")
            flag = table.get(name)
            if flag is None:
                raise _unknown(f"--{name}", name, table, command)
        else:
            flag = shorts.get(word[1])
            if flag is None:
                raise _unknown(word, word[1:].partition("=")[0], table, command)
            equals, text = word[2:3], word[2:].removeprefix("=")
            if flag.kind is SWITCH and equals not in ("", "="):
                words.insert(0, f"-{word[2:]}")  # several switches in one word
                equals = text = ""
        if flag.kind is SWITCH and not equals:
            text = "true"
        elif not equals:
            if not words:
                raise CommandError(f"--{flag.name} needs a value: --{flag.name}={flag.value_name}", _see(command))
            text = words.pop(0)
        store(values, flag, text, f"--{flag.name}")
    return ParsedArgs(tuple(arguments), len(arguments), False, values, table)


def are_flags(words: Sequence[str], table: Mapping[str, Flag]) -> bool:
    """Whether the words are nothing but flags of the table, with valid values."""
    try:
        return not read(words, table, "").positional
    except CommandError:
        return False


def store(values: dict[str, Any], flag: Flag, text: str, origin: str) -> None:
    """Raises CommandError."""
    try:
        value = flag.kind.parse(text)
    except ValueError as error:
        raise CommandError(f"{origin}: {error}", code=EXIT_FAILED) from None
    if flag.kind is LIST:
        value = (*values.get(flag.name, ()), *value)
    values[flag.name] = value


def _unknown(shown: str, name: str, table: Mapping[str, Flag], command: str) -> CommandError:
    match = nearest(name, [each.name for each in table.values() if not each.is_hidden])
    hint = f"Did you mean --{match}?" if match else _see(command)
    return CommandError(f"unknown flag {shown} for `{program_name()} {command}`", hint)


def _see(command: str) -> str:
    return f"See `{program_name()} {command} --help`"


def first_argument(argv: Sequence[str], flags: Mapping[str, Flag]) -> int | None:
    """Where the first word is that is neither a flag nor the value of one."""
    shorts = {flag.short: flag for flag in flags.values() if flag.short}
    at = 0
    while at < len(argv):
        word = argv[at]
        if not word.startswith("-") or word in ("-", "--"):
            return at
        flag = flags.get(word[2:]) if word.startswith("--") else shorts.get(word[1:])
        at += 2 if flag is not None and flag.kind.metavar else 1
    return None
