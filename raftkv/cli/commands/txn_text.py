"""The lines of a transaction, as etcdctl reads them: comparisons, and operations written like commands."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from raftkv.cli.commands.requests import delete_request, get_request, lease_id, put_request
from raftkv.cli.commands.tables.keys import DEL, GET, PUT
from raftkv.cli.framework.failures import EXIT_BAD_INPUT, CommandError
from raftkv.cli.framework.flags import NUMBER, by_name, read
from raftkv.pb import rpc_pb2

_QUOTED: Final = r'"(?:[^"\\]|\\.)*"'
_SPACE: Final = r"\t\n\f\r "
"""Go's word separators. Python's \\s matches more, such as the no-break space."""
_WORDS: Final = re.compile(rf"""{_QUOTED}|'[^']*'|[^'"{_SPACE}][^{_SPACE}]*[^'"{_SPACE}]?""")
_TEXT: Final = rf"{_QUOTED}|`[^`]*`"
_COMPARISON: Final = re.compile(rf"(\w+)\(\s*({_TEXT})\s*\)\s*(\S+?)\s*({_TEXT}|\d+)")
_ESCAPE: Final = re.compile(rb"\\(x[0-9A-Fa-f]{2}|u[0-9A-Fa-f]{4}|U[0-9A-Fa-f]{8}|[0-7]{3}|.)", re.DOTALL)
_LETTERS: Final = {b"a": 7, b"b": 8, b"f": 12, b"n": 10, b"r": 13, b"t": 9, b"v": 11, b"\\": 92, b'"': 34, b"'": 39}

_RESULTS: Final = {
    "=": rpc_pb2.Compare.EQUAL,
    "!=": rpc_pb2.Compare.NOT_EQUAL,
    "<": rpc_pb2.Compare.LESS,
    ">": rpc_pb2.Compare.GREATER,
}
_NUMBERS: Final = {
    "ver": ("version", rpc_pb2.Compare.VERSION),
    "version": ("version", rpc_pb2.Compare.VERSION),
    "c": ("create_revision", rpc_pb2.Compare.CREATE),
    "create": ("create_revision", rpc_pb2.Compare.CREATE),
    "m": ("mod_revision", rpc_pb2.Compare.MOD),
    "mod": ("mod_revision", rpc_pb2.Compare.MOD),
}
_FLAGS: Final = {
    command.name: by_name(flag for flag in command.flags if flag.name != "at")  # --at needs a request of its own
    for command in (GET, PUT, DEL)
}
_EXAMPLE: Final = 'For example: mod("key") > "0". You can compare version, create, mod, value and lease'


def comparison(line: str) -> rpc_pb2.Compare:
    """Raises CommandError."""
    match = _COMPARISON.fullmatch(line)
    if match is None or match[3] not in _RESULTS:
        raise CommandError(f"invalid comparison: {line}", _EXAMPLE, EXIT_BAD_INPUT)
    target, operand = match[1], unquoted(match[4])
    result = rpc_pb2.Compare(key=unquoted(match[2]), result=_RESULTS[match[3]])
    if target in ("val", "value"):
        result.target = rpc_pb2.Compare.VALUE
        result.value = operand
    elif target == "lease":
        result.target = rpc_pb2.Compare.LEASE
        with _in_line(line):
            result.lease = lease_id(operand.decode(errors="replace"))
    elif target in _NUMBERS:
        name, result.target = _NUMBERS[target]
        try:
            setattr(result, name, NUMBER.parse(operand.decode(errors="replace")))
        except ValueError:
            raise CommandError(f"{target} is compared with a number: {line}", _EXAMPLE, EXIT_BAD_INPUT) from None
    else:
        raise CommandError(f"{target!r} cannot be compared: {line}", _EXAMPLE, EXIT_BAD_INPUT)
    return result


def operation(line: str) -> rpc_pb2.RequestOp:
    """Raises CommandError."""
    name, *argv = words_of(line) or [line]
    if name not in _FLAGS:
        raise CommandError(f"{name!r} is not a transaction operation", "Use get, put or del", EXIT_BAD_INPUT)
    with _in_line(line):
        args = read(argv, _FLAGS[name], name)
        if name == "get":
            return rpc_pb2.RequestOp(request_range=get_request(args))
        if name == "put":
            return rpc_pb2.RequestOp(request_put=put_request(args))
        return rpc_pb2.RequestOp(request_delete_range=delete_request(args))


@contextmanager
def _in_line(line: str) -> Iterator[None]:
    """Add the line to an error. The same error has a different exit code here than on the command line."""
    try:
        yield
    except CommandError as error:
        raise CommandError(f"{error.text}, in: {line}", error.hint, EXIT_BAD_INPUT) from None


def words_of(line: str) -> list[str]:
    """Split as etcdctl does: words may be in single or double quotes."""
    words = []
    for word in _WORDS.findall(line):
        if word.startswith("'"):
            word = word[1:-1]
        elif word.startswith('"'):
            word = os.fsdecode(unquoted(word))
        words.append(word)
    return words


def unquoted(text: str) -> bytes:
    """The bytes of a Go string. Without quotes the text is taken as it is."""
    data = os.fsencode(text)
    if data.startswith(b"`"):
        return data[1:-1]
    return _ESCAPE.sub(_unescaped, data[1:-1]) if data.startswith(b'"') else data


def _unescaped(match: re.Match[bytes]) -> bytes:
    code = match[1]
    if code in _LETTERS:
        return bytes((_LETTERS[code],))
    try:
        if code[:1] == b"x":
            return bytes((int(code[1:], 16),))
        if code[:1] in (b"u", b"U"):
            return chr(int(code[1:], 16)).encode()
        if len(code) == 3:
            return bytes((int(code, 8),))
    except (ValueError, OverflowError):  # digits are missing, or there is no such character or byte
        pass
    raise CommandError(f"\\{code.decode(errors='replace')} is not a valid escape sequence", code=EXIT_BAD_INPUT)
