"""The help of the verbs. It fits the width of the terminal."""

from __future__ import annotations

import shutil
import textwrap
from collections.abc import Sequence
from typing import Final

from raftkv.cli.framework.command import Group, Verb
from raftkv.cli.framework.connection import GLOBAL_FLAGS
from raftkv.cli.framework.flags import Flag
from raftkv.cli.framework.program import program_name

_FLAG_COLUMN: Final = 30
"""Where the explanations begin."""


def usage(command: Verb | Group, words: str = "") -> str:
    """`words`: the whole name of the command, if it is in a group."""
    words = words or command.name
    return _of_group(command, words) if isinstance(command, Group) else _of_verb(command, words)


def _of_verb(verb: Verb, words: str) -> str:
    parts = [
        " ".join(f"Usage: {program_name()} {words} {verb.usage} [flags]".split()) + "\n",
        _filled(f"{verb.summary}."),
    ]
    if verb.details:
        parts.append(_filled(verb.details))
    if verb.examples:
        examples = (each.replace("raftkv ", f"{program_name()} ") for each in verb.examples)
        parts.append("Examples:\n" + "".join(f"  {each}\n" for each in examples))
    if verb.flags:
        parts.append("Flags:\n" + _flag_lines(verb.flags))
    parts.append("Flags of all commands that call a server:\n" + _flag_lines(GLOBAL_FLAGS))
    parts.append(_filled("Each of these has a variable, such as ETCDCTL_ENDPOINTS for --endpoints."))
    return "\n".join(parts)


def _of_group(group: Group, words: str) -> str:
    width = max(len(verb.name) for verb in group.verbs) + 2
    lines = [
        textwrap.fill(
            verb.summary, _width(), initial_indent=f"  {verb.name:<{width}}", subsequent_indent=" " * (width + 2)
        )
        for verb in group.verbs
    ]
    return "\n".join(
        (
            f"Usage: {program_name()} {words} COMMAND [arguments]\n",
            _filled(f"{group.summary}."),
            "Commands:",
            *lines,
            "",
            _filled(f"`{program_name()} {words} COMMAND --help` explains a command."),
        )
    )


def _flag_lines(flags: Sequence[Flag]) -> str:
    return "".join(_flag_text(flag) for flag in flags if not flag.is_hidden)


def _flag_text(flag: Flag) -> str:
    """In one line if there is room."""
    head = f"  {_flag_head(flag)}"
    if len(head) + 2 > _FLAG_COLUMN or _width() < 80:
        return f"{head}\n{_filled(flag.help, ' ' * 6)}"
    return head + _filled(flag.help, " " * _FLAG_COLUMN)[len(head) :]


def _flag_head(flag: Flag) -> str:
    short = f"-{flag.short}, " if flag.short else ""
    return f"{short}--{flag.name} {flag.value_name}".rstrip()


def _filled(text: str, indent: str = "") -> str:
    return (
        textwrap.fill(
            text,
            _width(),
            initial_indent=indent,
            subsequent_indent=indent,
            break_long_words=False,
            break_on_hyphens=False,
        )
        + "\n"
    )


def _width() -> int:
    return max(40, min(100, shutil.get_terminal_size().columns))
