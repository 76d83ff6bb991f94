"""Splits a command line into flags and positional arguments. Every command, including `serve`, is parsed with this.

There are two syntaxes, because etcd and etcdctl use different Go libraries. In both, a value follows after `=` or as
the next word, a boolean flag takes its value only after `=`, and `--` ends the flags. They differ in what one dash
means: etcd reads `-name` as `--name`, and etcdctl reads `-iw` as the short flags `-i` and `-w`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Literal, NamedTuple


class Token(NamedTuple):
    kind: Literal["flag", "unknown", "positional", "--"]
    at: int
    """The index of `word` in the command line."""
    word: str
    name: str = ""
    """The long name of a flag, without dashes."""
    value: str | None = None
    """None if it is missing. A boolean flag without `=` has the value "true"."""


def tokenize(
    argv: Sequence[str], takes_value: Mapping[str, bool], shorts: Mapping[str, str] | None = None
) -> Iterator[Token]:
    """Never raises: the caller decides what to do about unknown flags and missing values.

    takes_value: the name of each known flag -> False if it is boolean.
    shorts: letter -> long name, for etcdctl's syntax. None selects etcd's syntax.
    """
    words = enumerate(argv)
    for at, word in words:
        if word == "--":
            yield Token("--", at, word)
            yield from (Token("positional", *each) for each in words)
        elif word == "-" or not word.startswith("-"):
            yield Token("positional", at, word)
        else:
            is_long = shorts is None or word.startswith("--")
            for name, value, is_known in (
                _long(word, takes_value) if is_long else _short(word, takes_value, shorts or {})
            ):
                if is_known and value is None:
                    following = next(words, (at, None))[1] if takes_value[name] else "true"
                    yield Token("flag", at, word, name, following)
                else:
                    yield Token("flag" if is_known else "unknown", at, word, name, value)


_Flags = Iterator[tuple[str, str | None, bool]]
"""The flags in one word: name, attached value, and whether the flag is known."""


def _long(word: str, takes_value: Mapping[str, bool]) -> _Flags:
    name, equals, value = word[1:].removeprefix("-").partition("=")
    yield name, value if equals else None, name in takes_value


def _short(word: str, takes_value: Mapping[str, bool], shorts: Mapping[str, str]) -> _Flags:
    for at in range(1, len(word)):
        name, rest = shorts.get(word[at]), word[at + 1 :]
        if name is None:
            yield word[at:].partition("=")[0], None, False
            return
        if rest and (takes_value[name] or rest.startswith("=")):
            yield name, rest.removeprefix("="), True
            return
        yield name, None, True
