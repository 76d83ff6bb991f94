"""`raftkv completion`, and `raftkv __complete`, which the shells call."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Mapping, Sequence
from typing import Final

from raftkv.cli.commands.completion.scripts import SCRIPTS
from raftkv.cli.framework.program import EXIT_OK, Command
from raftkv.errors import UsageError

_USAGE: Final = """\
Usage: raftkv completion bash|zsh|fish

Prints a script with which the shell completes commands, flags, keys and ids of raftkv.

For this session:
  source <(raftkv completion bash)
  source <(raftkv completion zsh)
  raftkv completion fish | source

For all sessions, write the line for your shell into ~/.bashrc, ~/.zshrc (after compinit) or
~/.config/fish/config.fish.
"""


def usage() -> str:
    return _USAGE


def run(argv: Sequence[str]) -> int:
    """The exit code. Raises UsageError."""
    if argv and argv[0] in ("-h", "--help"):
        sys.stdout.write(_USAGE)
    elif len(argv) != 1 or argv[0] not in SCRIPTS:
        raise UsageError("name one shell: bash, zsh or fish", "Write for example: source <(raftkv completion bash)")
    else:
        sys.stdout.write(SCRIPTS[argv[0]])
    return EXIT_OK


def answer(commands: Mapping[str, Command], argv: Sequence[str]) -> int:
    """What may come next, one candidate in each line. Says nothing if anything goes wrong: the user is typing."""
    try:
        sys.stdout.write("".join(f"{line}\n" for line in _lines(commands, *argv)))
    except Exception:
        if os.environ.get("RAFTKV_COMPLETION_DEBUG"):
            raise
    return EXIT_OK


def _lines(commands: Mapping[str, Command], shell: str, *words: str) -> list[str]:
    from raftkv.cli.commands.completion.candidates import candidates

    if shell == "bash":
        line, breaks = words
        typed, quote, before = split(line)
        found = [
            name for name, _about in candidates(commands, typed[1:]) if not quote or _UNQUOTABLE[quote] not in name
        ]
        return [_for_bash(name, typed[-1], quote, before, breaks) for name in found]
    return [f"{name}\t{about}" if about else name for name, about in candidates(commands, list(words))]


_BASH_SPECIAL: Final = re.compile(r"([^\w@%+=:,./-])")
_SPECIAL_IN_QUOTES: Final = re.compile(r'(["$`\\])')
"""In double quotes. bash would run a key such as $(reboot)."""
_UNQUOTABLE: Final = {"'": "'", '"': "!"}
"""What cannot be written within these quotes. Such a name can be completed without them."""


def _for_bash(name: str, typed: str, quote: str, before: int, breaks: str) -> str:
    """bash replaces only what comes after an open quote, or after the last character that breaks words, such as : and
    =."""
    if quote:
        rest = name[before:]
        return _SPECIAL_IN_QUOTES.sub(r"\\\1", rest) if quote == '"' else rest
    starts = [typed.rfind(each) + 1 for each in breaks if each in ":=@" and each in typed]
    return _BASH_SPECIAL.sub(r"\\\1", name[max(starts, default=0) :])


def split(line: str) -> tuple[list[str], str, int]:
    """The words of a line that is still being typed, the quote that is open at its end, and how much of the last word
    stands before that quote."""
    words, word, quote, before = [], "", "", 0
    has_word = False
    characters = iter(line)
    for character in characters:
        if quote:
            if character == quote:
                quote = ""
            elif character == "\\" and quote == '"':
                word += next(characters, "")
            else:
                word += character
        elif character in "'\"":
            quote, has_word, before = character, True, len(word)
        elif character == "\\":
            word += next(characters, "")
            has_word = True
        elif character.isspace():
            if has_word:
                words.append(word)
            word, has_word = "", False
        else:
            word += character
            has_word = True
    return [*words, word], quote, before if quote else 0
