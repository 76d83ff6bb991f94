"""Values as Go prints them, for output that must equal etcdctl's."""

from __future__ import annotations

from typing import Final

_ESCAPES: Final = {
    "\a": r"\a",
    "\b": r"\b",
    "\f": r"\f",
    "\n": r"\n",
    "\r": r"\r",
    "\t": r"\t",
    "\v": r"\v",
    "\\": r"\\",
    '"': r"\"",
}


class _Quoting(dict[int, str]):
    """A table for `str.translate` that fills as characters occur."""

    def __missing__(self, number: int) -> str:
        self[number] = text = _quoted(number)
        return text


_QUOTING: Final = _Quoting(str.maketrans(_ESCAPES))


def quoted(data: bytes | str) -> str:
    """As %q."""
    text = data if isinstance(data, str) else data.decode(errors="surrogateescape")
    return f'"{text.translate(_QUOTING)}"'


def _quoted(number: int) -> str:
    if chr(number).isprintable():
        return chr(number)
    if 0xDC80 <= number <= 0xDCFF:  # a byte that is not UTF-8
        return f"\\x{number - 0xDC00:02x}"
    if number < 0x80:
        return f"\\x{number:02x}"
    return f"\\u{number:04x}" if number < 0x10000 else f"\\U{number:08x}"


def hex_bytes(data: bytes) -> str:
    """As --hex prints keys and values."""
    return f" {data.hex(' ')}".replace(" ", r"\x") if data else ""


def go_bool(value: bool) -> str:
    return "true" if value else "false"


def duration(seconds: float) -> str:
    """As time.Duration: 1.5ms, 2m3.25s."""
    nanoseconds = round(seconds * 1e9)
    if nanoseconds == 0:
        return "0s"
    for unit, scale in (("ns", 1), ("µs", 1_000), ("ms", 1_000_000)):
        if nanoseconds < 1000 * scale:
            return _decimal(nanoseconds, scale) + unit
    minutes, rest = divmod(nanoseconds, 60_000_000_000)
    hours, minutes = divmod(minutes, 60)
    text = f"{hours}h{minutes}m" if hours else f"{minutes}m" if minutes else ""
    return text + _decimal(rest, 1_000_000_000) + "s"


def _decimal(value: int, unit: int) -> str:
    whole, part = divmod(value, unit)
    digits = str(part).zfill(len(str(unit)) - 1).rstrip("0")
    return f"{whole}.{digits}" if digits else str(whole)
