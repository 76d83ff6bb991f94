"""Arguments of the commands that manage servers, but for `serve`: argparse, with raftkv's own errors and exit codes."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NoReturn

from raftkv.cli.framework.flags import SWITCH, TEXT, Flag
from raftkv.cli.framework.program import EXIT_OK
from raftkv.config.nearest import nearest
from raftkv.errors import UsageError


class _HelpPrinted(Exception):
    """Raised where argparse would end the process."""


class _Ignore(argparse.Action):
    def __call__(self, _parser: object, arguments: argparse.Namespace, _value: object, flag: str | None = None) -> None:
        arguments.ignored = (*arguments.ignored, flag)


class Parser(argparse.ArgumentParser):
    """Raises UsageError for invalid arguments. Call `read` or `read_verb`, not `parse_args`."""

    def __init__(self, **kwargs: Any) -> None:
        kwargs.setdefault("formatter_class", argparse.RawDescriptionHelpFormatter)
        super().__init__(allow_abbrev=False, **kwargs)
        self.color = False
        """Python 3.14 colours help if stdout is a terminal. But it may go to stderr, and that to a file."""
        self.verbs: Mapping[str, Parser] = {}
        """Name -> parser of a command below this one."""

    def add_subparsers(self, **kwargs: Any) -> argparse._SubParsersAction[Parser]:  # type: ignore[override]
        action: argparse._SubParsersAction[Parser] = super().add_subparsers(**kwargs)
        self.verbs = action.choices
        return action

    def ignore(self, flags: Iterable[Flag], *, switches_take_values: bool = False) -> None:
        """Accepts these flags too, unless it has them. They have no effect, and the help leaves them out.

        `ignored` in the arguments lists those that were given."""
        for flag in flags:
            names = [f"--{flag.name}", *([f"-{flag.short}"] if flag.short else [])]
            if names[0] not in self._option_string_actions:
                nargs = ("?" if switches_take_values else 0) if flag.kind is SWITCH else None
                self.add_argument(
                    *names, action=_Ignore, nargs=nargs, dest="ignored", default=(), help=argparse.SUPPRESS
                )

    def flags(self) -> dict[str, Flag]:
        """Its long flags and those of its verbs, to tell which words are values."""
        own = {
            name[2:]: Flag(name[2:], "", SWITCH if action.nargs == 0 else TEXT)
            for name, action in self._option_string_actions.items()
            if name.startswith("--")
        }
        return own | {name: flag for verb in self.verbs.values() for name, flag in verb.flags().items()}

    def read(self, argv: Sequence[str]) -> argparse.Namespace | None:
        """None if the arguments asked for help, which has been printed."""
        try:
            arguments, unknown = self.parse_known_args(self._chosen(argv).without_values(argv))
        except _HelpPrinted:
            return None
        if unknown:
            self._chosen(argv).reject(unknown)
        return arguments

    def read_verb(self, argv: Sequence[str]) -> argparse.Namespace | int:
        """For a command with several verbs: the arguments with their `verb`.

        Returns the exit code instead if help was printed, because it was asked for or because the verb is missing.
        """
        arguments = self.read(argv)
        if arguments is None:
            return EXIT_OK
        if arguments.verb is None:
            sys.stderr.write(self.format_help())
            return UsageError.exit_code
        return arguments

    def error(self, message: str) -> NoReturn:
        raise UsageError(message, f"See `{self.prog} --help`")

    def exit(self, status: int = 0, message: str | None = None) -> NoReturn:
        raise _HelpPrinted

    def candidates(self, before: Sequence[str], typed: str) -> list[tuple[str, str]] | None:
        """What may come next, with a few words about it. None: the name of a file."""
        parser = self._chosen(before)
        if parser.verbs and not typed.startswith("-"):
            return [(name, (verb.description or "").partition("\n")[0]) for name, verb in parser.verbs.items()]
        options = parser.options()
        awaiting = options.get(before[-1]) if before else None
        if awaiting is not None and awaiting.nargs != 0:
            return None if awaiting.choices is None else [(str(choice), "") for choice in awaiting.choices]
        if not typed.startswith("-"):
            return None
        return [(name, action.help or "") for name, action in options.items() if name.startswith("--")]

    def _chosen(self, words: Sequence[str]) -> Parser:
        """The parser of the verb that is among the words."""
        name = next((word for word in words if word in self.verbs), None)
        return self if name is None else self.verbs[name]

    def without_values(self, words: Sequence[str]) -> list[str]:
        """Switches as argparse takes them. Scripts for etcdctl also write --flag=true. Raises UsageError."""
        found = []
        for word in words:
            name, equals, text = word.partition("=")
            action = self._option_string_actions.get(name)
            if equals and action is not None and action.nargs == 0:
                try:
                    word = name if SWITCH.parse(text) else f"--no-{name[2:]}"
                except ValueError as why:
                    raise UsageError(f"{name}: {why}") from None
                if word not in self._option_string_actions:
                    continue  # it is off by default
            found.append(word)
        return found

    def options(self) -> dict[str, argparse.Action]:
        """Those that the help shows."""
        shown = (action for action in self._actions if action.help != argparse.SUPPRESS)
        return {name: action for action in shown for name in action.option_strings}

    def reject(self, unknown: Sequence[str]) -> NoReturn:
        names = [name.lstrip("-") for name in self.options() if name.startswith("--")]
        match = nearest(unknown[0].partition("=")[0], names) if unknown[0].startswith("-") else ""
        hint = f"Did you mean --{match}?" if match else f"See `{self.prog} --help`"
        # The value of a flag may be a password or a private key.
        shown = [word.partition("=")[0] for word in unknown if word.startswith("-")] or unknown
        raise UsageError(f"unrecognized arguments: {' '.join(shown)}", hint)

    def _check_value(self, action: argparse.Action, value: Any) -> None:
        try:
            super()._check_value(action, value)
        except argparse.ArgumentError as error:
            match = nearest(str(value), map(str, action.choices or ()))
            if not match:
                raise
            raise UsageError(str(error), f"Did you mean {match}?") from None
