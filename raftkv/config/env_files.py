"""Inline comments and carriage returns that an env file leaves in a variable.

systemd's `EnvironmentFile=` and Docker's `--env-file` have no inline comments, and a shell that sources a Windows file
keeps each carriage return. But a password, a name or a path may really contain them. So they are removed only from a
value that could not work with them. Any other value stays as it is, with a warning.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import Final

from raftkv.config.tidy import tidy

COMMENT_ADVICE: Final = "if that is a comment, move it to a line of its own"

_COMMENT: Final = re.compile(r"\s#|#\s")
"""systemd turns `"value" # comment` into `value# comment`."""
_CLIENT_PREFIXES: Final = ("ETCDCTL_", "AWS_", "RAFTKV_")
_FREE_TEXT: Final = re.compile(r"(USER|PASSWORD|ACCESS_KEY(_ID)?|(AWS|SESSION)_TOKEN|WATCH_(KEY|RANGE_END))$")
"""Matches the client variables that may contain anything."""


def has_comment(text: str) -> bool:
    return _COMMENT.search(text) is not None


def without_comment(text: str) -> str:
    return tidy(_COMMENT.split(text, maxsplit=1)[0])


def client_value(variable: str, text: str) -> str:
    """The value of a variable that configures a client: of the cluster, or of S3."""
    if not (has_comment(text) or text.endswith("\r")) or _FREE_TEXT.search(variable):
        return text
    is_path = os.path.lexists(text) or (has_comment(text) and _names_socket(text))
    return text if is_path else without_comment(text)


def _names_socket(text: str) -> bool:
    """Whether the # belongs to the path of a Unix socket in a list of endpoints."""
    addresses = (re.fullmatch(r"unixs?:(?://)?(.*#.*)", each.strip()) for each in text.split(","))
    return any(each and os.path.lexists(each[1]) for each in addresses)


def client_warnings(environ: Mapping[str, str]) -> list[str]:
    """About what `client_value` has to keep. They show no value, since most are secrets."""
    found = []
    for variable, text in sorted(environ.items()):
        if not variable.startswith(_CLIENT_PREFIXES) or not _FREE_TEXT.search(variable):
            continue
        if has_comment(text):
            found.append(f"{variable} includes a # and the text after it; {COMMENT_ADVICE}")
        elif text.endswith("\r") and not variable.startswith("AWS_"):  # `s3_settings` strips blanks
            found.append(f"{variable} includes a carriage return at its end; save its file with Unix line ends")
    return found
