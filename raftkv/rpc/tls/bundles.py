"""Splits a CA file or a revocation file into its certificates or lists, in DER.

The libraries read only the first list of a file, and skip in silence what an editor or `cat` has slightly changed. The
functions raise ValueError for a file that is damaged or cut off.
"""

from __future__ import annotations

import base64
import re
from typing import Final

_DER_START: Final = re.compile(
    rb"\x30(?:\x81.|\x82..|\x83...|\x84....)(?=\x30)|\x30[\x40-\x7f](?=\x30.(?:\x02\x01|\x30.\x06))", re.DOTALL
)
"""Tag and length of a SEQUENCE that begins with another. Each form has a byte that text cannot have there."""
_CRL: Final = "X509 CRL"


def certificates_in(raw: bytes) -> list[bytes]:
    """The PEM certificates. Other text and other kinds of blocks are ignored."""
    return _blocks(_text(raw), "(?:X509 )?CERTIFICATE")


def lists_in(raw: bytes) -> list[bytes]:
    """The revocation lists, each in PEM or DER."""
    found: list[bytes] = []
    rest, at = b"", 0
    while start := _DER_START.search(raw, at):
        length = start[0][2:] or start[0][1:]
        rest += raw[at : start.start()] + b"\n"
        at = start.end() + int.from_bytes(length, "big")
        if at > len(raw):
            raise ValueError("it ends in the middle of a list")
        found.append(raw[start.start() : at])
    text = _text(rest + raw[at:])
    blocks = _blocks(text, _CRL)
    if len(re.findall("(?:BEGIN|END) .{0,5}CRL", text)) != 2 * len(blocks):
        raise ValueError("the BEGIN or END line of a list is damaged")
    if found and text.strip() and "-----BEGIN" not in text:
        raise ValueError("it has data that is not a list")
    return found + blocks


def _text(raw: bytes) -> str:
    """The lines without indentation and comments. PEM is ASCII, so dropping all other bytes decodes UTF-16 too."""
    text = raw.replace(b"\0", b"").decode("ascii", "ignore")
    text = re.sub(r"(-----END [A-Z0-9 ]+-----)[ \t\x1a]*(?=-)", "\\1\n", text)  # `cat` of files without a final newline
    lines = (line.strip() for line in text.splitlines())
    return "\n".join(line for line in lines if line and not line.startswith("#"))


def _blocks(text: str, label: str) -> list[bytes]:
    bodies = re.findall(rf"^-----BEGIN {label}-----([^-]*)(-----END {label}-----)?", text, re.MULTILINE)
    last = text.rpartition("\n")[2]
    if not all(end for _, end in bodies) or last.startswith("-----B"):
        raise ValueError("a PEM block is incomplete")
    try:
        return [base64.b64decode("".join(body.split()), validate=True) for body, _ in bodies]
    except ValueError as failure:
        raise ValueError("a PEM block is not valid base64") from failure
