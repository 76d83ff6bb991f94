"""What may come next in a command line of raftkv."""

from __future__ import annotations

import glob
import os
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from raftkv.cli.commands.tables import KV, VERBS
from raftkv.cli.framework.command import Group, Verb, flags_of
from raftkv.cli.framework.connection import GLOBAL
from raftkv.cli.framework.failures import CommandError
from raftkv.cli.framework.flags import Flag, ParsedArgs, first_argument, read
from raftkv.cli.framework.program import Command

if TYPE_CHECKING:
    from raftkv.cli.arguments import Parser

Candidates = list[tuple[str, str]]
"""Each with a few words about it."""

_PERMISSIONS: Final = ("read", "write", "readwrite")


def candidates(commands: Mapping[str, Command], words: Sequence[str]) -> Candidates:
    """`commands`: all but the verbs. `words`: those after `raftkv`. The last is being typed, and may be empty."""
    *before, typed = words
    at = first_argument(before, GLOBAL)
    if at is None:
        if typed.startswith("-") or _awaits_value(before, GLOBAL):
            return _flags(before, typed, GLOBAL)
        return _commands(commands, typed)
    name = before[at]
    rest = [*before[:at], *before[at + 1 :]]
    verb = KV if name == KV.name else VERBS.get(name)
    if verb is not None:
        return _of_verb(verb, rest, typed)
    return _of_command(commands, name, rest, typed)


def _commands(commands: Mapping[str, Command], typed: str) -> Candidates:
    names = {each.name: each.summary for each in (*commands.values(), *VERBS.values())}
    return _matching(typed, names.items())


def _matching(typed: str, found: Iterable[tuple[str, str]]) -> Candidates:
    return [(name, about) for name, about in found if name.startswith(typed)]


# --- verbs ------------------------------------------------------------------------------------------------------------


def _of_verb(command: Verb | Group, before: Sequence[str], typed: str) -> Candidates:
    table = flags_of(command)
    if isinstance(command, Group):
        at = first_argument(before, table)
        if at is not None:
            verb = command.find(before[at])
            return [] if verb is None else _of_verb(verb, [*before[:at], *before[at + 1 :]], typed)
        if not typed.startswith("-") and not _awaits_value(before, table):
            return _matching(typed, ((verb.name, verb.summary) for verb in command.verbs))
    if "--" not in before and (typed.startswith("-") or _awaits_value(before, table)):
        return _flags(before, typed, table)
    if isinstance(command, Group) or not command.takes:
        return []
    args = _given(before, table)
    kind = command.takes[min(len(args.positional), len(command.takes) - 1)]
    return _named(kind, typed, args)


def _awaits_value(before: Sequence[str], table: Mapping[str, Flag]) -> bool:
    return bool(before) and _flag(before[-1], table) is not None


def _flag(word: str, table: Mapping[str, Flag]) -> Flag | None:
    """The flag whose value must follow this word."""
    found = table.get(word[2:]) if word.startswith("--") else None
    if found is None and len(word) == 2 and word[0] == "-":
        found = next((flag for flag in table.values() if flag.short == word[1]), None)
    return found if found is not None and found.kind.metavar else None


def _flags(before: Sequence[str], typed: str, table: Mapping[str, Flag]) -> Candidates:
    """Names of flags, or values of one."""
    awaiting = _flag(before[-1], table) if before else None
    if awaiting is not None:
        return _values(awaiting, typed, _given(before[:-1], table))
    name, equals, value = typed[2:].partition("=")
    if equals and name in table:
        return [(f"--{name}={each}", about) for each, about in _values(table[name], value, _given(before, table))]
    shown = [flag for flag in table.values() if not flag.is_hidden]
    return _matching(typed, ((f"--{flag.name}", flag.help) for flag in shown))


def _values(flag: Flag, typed: str, args: ParsedArgs) -> Candidates:
    if flag.choices:
        return _matching(typed, ((each, "") for each in flag.choices))
    return _named(flag.completes, typed, args)


def _given(before: Sequence[str], table: Mapping[str, Flag]) -> ParsedArgs:
    """What was typed so far, without words that are wrong."""
    words = list(before)
    while True:
        try:
            return read(words, table, "")
        except CommandError:
            words.pop()


def _named(kind: str, typed: str, args: ParsedArgs) -> Candidates:
    """Things of a kind whose names begin with what was typed."""
    if kind == "file":
        return files(typed)
    if kind == "permission":
        return _matching(typed, ((each, "") for each in _PERMISSIONS))
    if not kind:
        return []
    from raftkv.cli.commands.completion.stored import stored

    return _matching(typed, stored(kind, typed, args))


def files(typed: str) -> Candidates:
    found = glob.glob(glob.escape(typed) + "*")
    return [(f"{path}/" if os.path.isdir(path) else path, "") for path in sorted(found)]


# --- the other commands -----------------------------------------------------------------------------------------------


def _of_command(commands: Mapping[str, Command], name: str, before: Sequence[str], typed: str) -> Candidates:
    if name == "help":
        return _commands(commands, typed)
    if name == "completion":
        from raftkv.cli.commands.completion.scripts import SCRIPTS

        return _matching(typed, ((shell, "") for shell in SCRIPTS))
    if name == "serve":
        return _settings(before, typed)
    return _matching_or_files(_parser(name), before, typed) if name in commands else []


def _parser(name: str) -> Parser:
    import importlib

    module = importlib.import_module(f"raftkv.cli.commands.{name}")
    parser: Parser = module.make_parser()
    return parser


def _matching_or_files(parser: Parser, before: Sequence[str], typed: str) -> Candidates:
    found = parser.candidates(before, typed)
    return files(typed) if found is None else _matching(typed, found)


def _settings(before: Sequence[str], typed: str) -> Candidates:
    from raftkv.config.tables import SETTINGS

    name, equals, value = (typed if typed.startswith("-") else "").lstrip("-").partition("=")
    setting = SETTINGS.get(name if equals else before[-1].lstrip("-") if before else "")
    if equals or (setting is not None and setting.kind.name != "bool"):
        if setting is None:
            return []
        start = f"--{name}=" if equals else ""
        known = tuple(choice for choice in setting.choices if choice) or (("true", "false") if equals else ())
        found = _matching(value if equals else typed, ((each, "") for each in known))
        found = found or files(value if equals else typed)
        return [(start + each, about) for each, about in found]
    return _matching(typed, ((f"--{each.name}", each.help) for each in SETTINGS.values()))
