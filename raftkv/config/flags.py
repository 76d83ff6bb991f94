"""The command line of `raftkv serve`, in the syntax of Go programs, as etcd's users know it.

One or two dashes; `--x=y` or `--x y`; a bool flag takes its value only after `=`. If a flag is repeated, the last one
counts.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from raftkv.config.inputs import SPELLINGS, Inputs, Spelling, unknown_name_hint
from raftkv.config.kinds import BOOL
from raftkv.config.nearest import nearest
from raftkv.config.tidy import tidy
from raftkv.errors import ConfigError, UsageError

_HELP = frozenset({"h", "help"})
_LONG_DASHES: Final = "\u2010\u2011\u2012\u2013\u2014\u2212"


@dataclass(slots=True)
class FlagLine:
    """A parsed command line."""

    inputs: Inputs = field(default_factory=Inputs)
    help: bool = False
    """-h or --help was given. What follows it is not read."""
    version: bool = False


def read_flags(argv: Sequence[str]) -> FlagLine:
    """Reads on after a mistake, so that all of them can be reported at once: they are in `inputs.problems`."""
    line = FlagLine()
    rest = list(reversed(argv))
    while rest:
        argument = rest.pop()
        if argument == "--" and not rest:
            break
        if not argument.startswith("-") or argument in ("-", "--"):
            line.inputs.problems.add_parse_error(_not_a_flag(rest.pop() if argument == "--" else argument, line))
            continue
        name, equals, text = argument.removeprefix("-").removeprefix("-").partition("=")
        if not name or name.startswith("-"):
            malformed = UsageError(f"{argument!r} is not a valid flag", "Write --name=value.")
            line.inputs.problems.add_parse_error(malformed)
            continue
        if name in _HELP:
            line.help = True
            break
        if name == "version":
            line.version = True
            continue
        spelling = SPELLINGS.get(name)
        if spelling is None:
            _reject_unknown(line, name)
            if not equals and rest and not rest[-1].startswith("-"):
                rest.pop()  # probably the value of the unknown flag
            continue
        try:
            _read_one(line, spelling, name, text if equals else None, rest)
        except ConfigError as why:
            line.inputs.problems.add_parse_error(why, spelling.about)
    return line


def _reject_unknown(line: FlagLine, name: str) -> None:
    if " " in name:
        first, _, value = name.partition(" ")
        error = UsageError(
            f"'--{name}' is a single argument, because of the quotes around it", f"Write --{first}={value.strip()}."
        )
        line.inputs.problems.add_parse_error(error)
        return
    error = UsageError(f"unknown flag --{name}", unknown_name_hint(name, SPELLINGS, "--"))
    meant = SPELLINGS.get(nearest(name, SPELLINGS))
    line.inputs.problems.add_parse_error(error, *(() if meant is None else (meant.about,)))


def _read_one(line: FlagLine, spelling: Spelling, name: str, text: str | None, rest: list[str]) -> None:
    """Reads one flag. A value that is not attached comes from `rest`, whose last element is next.

    Raises ConfigError.
    """
    if text is None:
        if spelling.kind is BOOL:
            text = "true"
        elif rest:
            text = rest.pop()
        else:
            raise UsageError(f"flag --{name} needs a value", f"Write --{name}=<{spelling.kind.name}>.")
    origin = f"flag --{name}"
    try:
        value = spelling.parse(line.inputs.clean(spelling, text, origin))
    except ValueError as why:
        raise UsageError(f"{origin}: {why}") from None
    line.inputs.add(spelling, value, origin)


def _not_a_flag(argument: str, line: FlagLine) -> ConfigError:
    hint = ""
    bare = tidy(argument)
    if bare.startswith("-") and bare != argument:
        hint = f"Remove the quotes or spaces around it: {bare}."
    elif bare[:1] in _LONG_DASHES:
        hint = f"It begins with a typographic dash. Write two hyphens: --{bare.lstrip(_LONG_DASHES)}."
    elif argument.lower() in ("true", "false") and line.inputs.values:
        hint = f"A bool flag takes its value after an equals sign: --flag={argument.lower()}."
    return ConfigError(f"{argument!r} is not a valid flag", hint)
