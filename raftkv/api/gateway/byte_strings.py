"""Keys and values as JSON strings: in base64, as in etcd, or as plain text if they are UTF-8.

Each `forms.Form` uses one of these codecs.
"""

from __future__ import annotations

from binascii import a2b_base64, b2a_base64
from collections.abc import Callable
from json.encoder import encode_basestring
from typing import Any, Final, NamedTuple

_MAX_SHOWN_CHARS: Final = 64


class NotTextError(ValueError):
    """The client asked for text, but these bytes are not UTF-8. `key`: the key, if they are a value."""

    def __init__(self, field: str, value: bytes) -> None:
        super().__init__()
        self.field = field
        self.value = value
        self.key: bytes | None = None

    def __str__(self) -> str:
        what = f"{self.field} {_show(self.value)}" if self.key is None else f"the value of key {_show(self.key)}"
        return f"{what} is not UTF-8: omit bytes=utf-8 to get base64"


def _show(value: bytes) -> str:
    text = value.decode("utf-8", "backslashreplace")
    return f'"{text}"' if len(text) <= _MAX_SHOWN_CHARS else f'"{text[:_MAX_SHOWN_CHARS]}..."'


class BytesCodec(NamedTuple):
    read: Callable[[Any], bytes]
    """From the JSON value to bytes. Raises ValueError or TypeError if it is not such a string."""
    writer: Callable[[str], Callable[[bytes], str]]
    """Name of a field -> function that writes its values as JSON. That function may raise NotTextError."""


def read_base64(value: Any) -> bytes:
    """Accepts the standard and the URL-safe alphabet, but not mixed, and correct padding or none."""
    if type(value) is not str:
        raise TypeError
    if "-" in value or "_" in value:
        if "+" in value or "/" in value:
            raise ValueError
        value = value.replace("-", "+").replace("_", "/")
    if "\n" in value or "\r" in value:
        value = value.replace("\n", "").replace("\r", "")
    if len(value) % 4 and not value.endswith("="):
        value += "=" * (-len(value) % 4)
    return a2b_base64(value, strict_mode=True)


def write_base64(value: bytes) -> str:
    return f'"{b2a_base64(value, newline=False).decode()}"'


def _read_text(value: Any) -> bytes:
    if type(value) is not str:
        raise TypeError
    return value.encode()  # raises ValueError for half of a surrogate pair, "\ud800"


def _text_writer(field: str) -> Callable[[bytes], str]:
    def write_text(value: bytes) -> str:
        try:
            return encode_basestring(value.decode())
        except UnicodeDecodeError:
            raise NotTextError(field, value) from None

    return write_text


def _write_text_or_base64(value: bytes) -> str:
    try:
        return encode_basestring(value.decode())
    except UnicodeDecodeError:
        return f'{{"base64":{write_base64(value)}}}'


BASE64: Final = BytesCodec(read_base64, lambda _field: write_base64)
TEXT: Final = BytesCodec(_read_text, _text_writer)
TEXT_OR_BASE64: Final = BytesCodec(_read_text, lambda _field: _write_text_or_base64)
"""For responses to writes. The write has happened, so non-UTF-8 bytes fall back to base64 instead of causing an
error."""
