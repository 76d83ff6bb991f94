"""Reads the flags of `raftkv serve` as settings. The syntax is etcd's; if a flag is repeated, the last value wins."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from raftkv.config.argv import Token, tokenize
from raftkv.config.inputs import SPELLINGS, Inputs, Spelling, unknown_name_hint
from raftkv.config.kinds import BOOL
from raftkv.config.nearest import nearest
from raftkv.config.tidy import tidy
from raftkv.errors import ConfigError, UsageError

_ACTIONS: Final = ("h", "help", "version", "print-config")
"""Flags that are not settings."""
_TAKES_VALUE: Final = dict.fromkeys(_ACTIONS, False) | {name: each.kind is not BOOL for name, each in SPELLINGS.items()}
_TYPOGRAPHIC_DASHES: Final = "\u2010\u2011\u2012\u2013\u2014\u2212"


@dataclass(slots=True)
class FlagLine:
    """A parsed command line."""

    inputs: Inputs = field(default_factory=Inputs)
    help: bool = False
    """-h or --help was given. The words after it are ignored."""
    version: bool = False
    print_config: str = ""
    """The format of --print-config, "text" or "json". Empty without that flag."""


def read_flags(argv: Sequence[str]) -> FlagLine:
    """Continues after an error, so that all errors can be reported together: they are in `inputs.problems`."""
    line = FlagLine()
    problems = line.inputs.problems
    previous = Token("--", -1, "")
    for token in tokenize(argv, _TAKES_VALUE):
        if token.kind == "unknown":
            _reject_unknown(line, token)
        elif token.kind == "positional":
            is_value_of_unknown_flag = previous.kind == "unknown" and previous.value is None
            if not is_value_of_unknown_flag:
                problems.add_parse_error(_not_a_flag(token.word, previous))
        elif token.name in ("h", "help"):
            line.help = True
            break
        elif token.name == "version":
            line.version = True
        elif token.name == "print-config":
            _read_print_config(line, token.value or "")
        elif token.kind == "flag":
            spelling = SPELLINGS[token.name]
            try:
                _read_setting(line.inputs, spelling, token)
            except ConfigError as why:
                problems.add_parse_error(why, spelling.about)
        previous = token
    return line


def _read_print_config(line: FlagLine, value: str) -> None:
    if value in ("true", "text", "json"):
        line.print_config = "json" if value == "json" else "text"
    else:
        line.inputs.problems.add_parse_error(UsageError(f"flag --print-config: {value!r} is not one of text, json"))


def _reject_unknown(line: FlagLine, token: Token) -> None:
    name, problems = token.name, line.inputs.problems
    if not name or name.startswith("-"):
        problems.add_parse_error(UsageError(f"{token.word!r} is not a valid flag", "Write --name=value."))
    elif " " in name:
        first, _, value = name.partition(" ")
        text = f"'--{name}' is a single argument, because of the quotes around it"
        problems.add_parse_error(UsageError(text, f"Write --{first}={value.strip()}."))
    else:
        error = UsageError(f"unknown flag --{name}", unknown_name_hint(name, (*SPELLINGS, "print-config"), "--"))
        meant = SPELLINGS.get(nearest(name, SPELLINGS))
        problems.add_parse_error(error, *(() if meant is None else (meant.about,)))


def _read_setting(inputs: Inputs, spelling: Spelling, token: Token) -> None:
    """Raises ConfigError."""
    origin = f"flag --{token.name}"
    if token.value is None:
        raise UsageError(f"{origin} needs a value", f"Write --{token.name}=<{spelling.kind.name}>.")
    try:
        value = spelling.parse(inputs.clean(spelling, token.value, origin))
    except ValueError as why:
        raise UsageError(f"{origin}: {why}") from None
    inputs.add(spelling, value, origin)


def _not_a_flag(argument: str, previous: Token) -> ConfigError:
    hint = ""
    bare = tidy(argument)
    if bare.startswith("-") and bare != argument:
        hint = f"Remove the quotes or spaces around it: {bare}."
    elif bare[:1] in _TYPOGRAPHIC_DASHES:
        hint = f"It begins with a typographic dash. Write two hyphens: --{bare.lstrip(_TYPOGRAPHIC_DASHES)}."
    elif previous.name == "print-config":
        hint = "Write --print-config=text or --print-config=json."
    elif argument.lower() in ("true", "false") and previous.kind == "flag":
        hint = f"A bool flag takes its value after an equals sign: --flag={argument.lower()}."
    return ConfigError(f"{argument!r} is not a valid flag", hint)
