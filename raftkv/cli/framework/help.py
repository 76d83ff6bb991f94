"""Formats all help, wrapped to the width of the terminal. It has no colours, because it may go to a pager or a file."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from raftkv.cli.framework.command import Command, Group, Program
from raftkv.cli.framework.connection import GLOBAL_FLAGS
from raftkv.cli.framework.flags import Flag, by_name
from raftkv.cli.framework.program import program_name

_MIN_WIDTH: Final = 40
_MAX_WIDTH: Final = 100
_FLAG_COLUMN: Final = 30
"""The column where flag descriptions start."""
_FLAG_INDENT: Final = " " * 6
"""The indent of a description that is below its flag."""


def program_help(program: Program) -> str:
    return _page(
        _usage("COMMAND [arguments]"),
        _paragraphs(f"{program.summary}."),
        _command_lists(program.sections),
        _examples(program.examples),
        _paragraphs(f"Run `{program_name()} COMMAND --help` for help on a command. {program.details}"),
    )


def command_help(command: Command | Group, path: str) -> str:
    """`path`: the full name of the command, such as "member add"."""
    description = _paragraphs(f"{command.summary}.\n\n{command.details}")
    if isinstance(command, Group):
        return _page(
            _usage(f"{path} COMMAND [arguments]"),
            description,
            _command_lists({"Commands": command.commands}),
            _examples(command.examples),
            _paragraphs(f"Run `{program_name()} {path} COMMAND --help` for help on a command."),
        )
    sections: dict[str, Iterable[Flag]] = dict(
        command.load_flags() if command.load_flags else {"Flags": by_name(command.flags).values()}
    )
    footer = ""
    if not command.is_admin:
        sections["Global flags"] = GLOBAL_FLAGS
        footer = "Each global flag has an environment variable, such as ETCDCTL_ENDPOINTS for --endpoints."
    return _page(
        _usage(f"{path} {command.usage} [flags]"),
        description,
        _examples(command.examples),
        *(_flag_list(heading, flags) for heading, flags in sections.items()),
        _paragraphs(footer),
    )


def _page(*parts: str) -> str:
    return "\n".join(filter(None, parts))


def _usage(text: str) -> str:
    return _wrap(f"{program_name()} {text}", "Usage: ")


def _paragraphs(text: str) -> str:
    def wrapped(paragraph: str) -> str:
        first, *items = re.split(r"\n- ", paragraph)
        return _wrap(first) + "".join(_wrap(item, "- ") for item in items)

    return "\n".join(wrapped(paragraph) for paragraph in text.split("\n\n") if paragraph.strip())


def _examples(examples: Sequence[str]) -> str:
    """Not wrapped, so that they can be copied."""
    lines = "".join(f"  {example.replace('raftkv ', f'{program_name()} ')}\n" for example in examples)
    return lines and f"Examples:\n{lines}"


def _command_lists(sections: Mapping[str, Sequence[Command | Group]]) -> str:
    width = max(len(command.name) for commands in sections.values() for command in commands)
    return "\n".join(
        f"{heading}:\n" + "".join(_wrap(command.summary, f"  {command.name:<{width}}  ") for command in commands)
        for heading, commands in sections.items()
    )


def _flag_list(heading: str, flags: Iterable[Flag]) -> str:
    lines = "".join(_flag_entry(flag) for flag in flags if not flag.is_hidden)
    return lines and f"{heading}:\n{lines}"


def _flag_entry(flag: Flag) -> str:
    spellings = [f"-{flag.short}"] * bool(flag.short) + [f"--{flag.name}"]
    separator = " " if flag.kind.metavar else ""
    head = f"  {', '.join(spellings)}{separator}{flag.value_name}"
    if len(head) + 2 > _FLAG_COLUMN or _width() < 80:
        return f"{head}\n{_wrap(flag.help, _FLAG_INDENT)}"
    return _wrap(flag.help, head.ljust(_FLAG_COLUMN))


def _wrap(text: str, prefix: str = "") -> str:
    """`prefix` starts the first line, and the other lines are indented to match."""
    import textwrap  # every command imports this module, but few print help

    filled = textwrap.fill(
        " ".join(text.split()),
        _width(),
        initial_indent=prefix,
        subsequent_indent=" " * len(prefix),
        break_long_words=False,
        break_on_hyphens=False,
    )
    return f"{filled}\n"


def _width() -> int:
    import shutil

    return max(_MIN_WIDTH, min(_MAX_WIDTH, shutil.get_terminal_size((_MAX_WIDTH, 0)).columns))
