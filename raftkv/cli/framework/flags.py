"""Flag declarations and their parser. As in etcdctl, flags may appear anywhere among the arguments until `--`.

Parsing, help and completion all use the same declarations.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from raftkv.cli.framework.failures import ArgumentError
from raftkv.cli.framework.program import program_name
from raftkv.config.argv import Token, tokenize
from raftkv.config.durations import parse_seconds
from raftkv.config.nearest import nearest

if TYPE_CHECKING:
    from pathlib import Path


class Kind(NamedTuple):
    """The type of a flag's value."""

    metavar: str
    """Empty for a boolean flag."""
    parse: Callable[[str], Any]
    """Raises ValueError. If it returns tuples, a repeated flag accumulates its values; otherwise the last wins."""
    default: Any


def _boolean(text: str) -> bool:
    if text.lower() not in ("1", "t", "true", "0", "f", "false"):
        raise ValueError(f"{text!r} is neither true nor false")
    return text.lower() in ("1", "t", "true")


def _int64(text: str) -> int:
    digits = text[1:] if text[:1] in ("-", "+") else text
    if not (digits.isascii() and digits.isdigit()):
        raise ValueError(f"{text!r} is not an integer")
    value = int(text)
    if not -(2**63) <= value < 2**63:
        raise ValueError(f"{text!r} is too large")
    return value


def _comma_separated(text: str) -> tuple[str, ...]:
    return tuple(each.strip() for each in text.split(",") if each.strip())


def _path(text: str) -> Path:
    from pathlib import Path  # slow to import, and most commands do not need it

    return Path(text)


SWITCH: Final = Kind("", _boolean, False)
TEXT: Final = Kind("TEXT", str, "")
NUMBER: Final = Kind("N", _int64, 0)
DURATION: Final = Kind("TIME", parse_seconds, 0.0)
LIST: Final = Kind("TEXT,...", _comma_separated, ())
REPEATED: Final = Kind("TEXT", lambda text: (text,), ())
DIRECTORY: Final = Kind("DIR", _path, None)


class Flag(NamedTuple):
    name: str
    help: str
    kind: Kind = SWITCH
    short: str = ""
    default: Any = None
    """None: the default of the kind."""
    choices: tuple[str, ...] = ()
    """For help and completion. Only the flags of `choice_flag` are checked against them by the parser."""
    metavar: str = ""
    """FILE and DIR also make the shell complete paths."""
    completes: str = ""
    """What the shell should fetch from the server to complete the value: "key", "lease" and so on."""
    is_hidden: bool = False
    """Left out of help and completion."""
    is_ignored: bool = False
    """Accepted for compatibility, but without effect on this command."""

    @property
    def unset(self) -> Any:
        return self.kind.default if self.default is None else self.default

    @property
    def value_name(self) -> str:
        return self.metavar or "|".join(self.choices) or self.kind.metavar


def choice_flag(name: str, help_: str, choices: tuple[str, ...], short: str = "") -> Flag:
    """A flag that accepts only these values. It is empty by default."""

    def check(text: str) -> str:
        if text not in choices:
            raise ValueError(f"{text!r} is not one of {', '.join(choices)}")
        return text

    return Flag(name, help_, Kind("TEXT", check, ""), short, choices=choices)


def ignored(flags: Iterable[Flag]) -> tuple[Flag, ...]:
    """These flags, hidden and accepting any value. Scripts for etcdctl pass the same flags to every command."""
    return tuple(
        Flag(flag.name, "", TEXT if flag.kind.metavar else SWITCH, flag.short, is_hidden=True, is_ignored=True)
        for flag in flags
    )


def by_name(*tables: Iterable[Flag]) -> dict[str, Flag]:
    """If a name occurs twice, the later flag wins."""
    return {flag.name: flag for table in tables for flag in table}


class ParsedArgs:
    """A parsed command line."""

    def __init__(
        self,
        positional: tuple[str, ...],
        dashes_at: int | None,
        values: Mapping[str, Any],
        table: Mapping[str, Flag],
        typed: Collection[str],
    ) -> None:
        self.positional: Final = positional
        self.dashes_at: Final = dashes_at
        """The number of positional arguments before `--`, or None without `--`."""
        self.values: Final = values
        """Flag name -> value, only for the flags that were set."""
        self.table: Final = table
        self.typed: Final = typed
        """The flags on the command line. `values` may also come from variables."""

    def __getitem__(self, name: str) -> Any:
        """The value of a flag, or its default."""
        return self.values[name] if name in self.values else self.table[name].unset

    def has(self, name: str) -> bool:
        return name in self.values

    def with_values(self, values: Mapping[str, Any]) -> ParsedArgs:
        return ParsedArgs(self.positional, self.dashes_at, values, self.table, self.typed)


def tokens_of(argv: Sequence[str], table: Mapping[str, Flag]) -> Iterator[Token]:
    takes_value = {name: bool(flag.kind.metavar) for name, flag in table.items()}
    return tokenize(argv, takes_value, {flag.short: name for name, flag in table.items() if flag.short})


def read(argv: Sequence[str], table: Mapping[str, Flag], command: str, *, is_strict: bool = False) -> ParsedArgs:
    """Raises ArgumentError.

    command: its name for error messages.
    is_strict: do not take a following flag as a value, as in `--data-dir $EMPTY --name=m1`. etcdctl does.
    """
    positional: list[str] = []
    values: dict[str, Any] = {}
    dashes_at = None
    for token in tokens_of(argv, table):
        if token.kind == "positional":
            positional.append(token.word)
        elif token.kind == "--":
            dashes_at = len(positional)
        elif token.kind == "unknown":
            match = nearest(token.name, [each.name for each in table.values() if not each.is_hidden])
            match += "=false" if match and token.name == f"no-{match}" and not table[match].kind.metavar else ""
            shown = token.word.partition("=")[0]  # the value may be a secret
            hint = f"Did you mean --{match}?" if match else see_help(command)
            raise ArgumentError(f"unknown flag {shown} for `{program_name()} {command}`", hint)
        elif token.value is None or (is_strict and token.value.startswith("--") and "=" not in token.word):
            example = f"--{token.name}={table[token.name].value_name}"
            raise ArgumentError(f"--{token.name} needs a value: {example}", see_help(command))
        else:
            store(values, table[token.name], token.value, f"--{token.name}")
    return ParsedArgs(tuple(positional), dashes_at, values, table, frozenset(values))


def store(values: dict[str, Any], flag: Flag, text: str, origin: str) -> None:
    """Parse the value of a flag into `values`. Raises ArgumentError."""
    try:
        value = flag.kind.parse(text)
    except ValueError as error:
        raise ArgumentError(f"{origin}: {error}") from None
    values[flag.name] = (*values.get(flag.name, ()), *value) if isinstance(value, tuple) else value


def first_positional(argv: Sequence[str], table: Mapping[str, Flag]) -> int | None:
    """The index of the first word that is neither a flag nor the value of one."""
    return next((token.at for token in tokens_of(argv, table) if token.kind in ("positional", "--")), None)


def see_help(command: str) -> str:
    return f"See `{program_name()} {command} --help`"
