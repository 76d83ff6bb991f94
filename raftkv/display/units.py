"""Quantities as text."""


def size(size_bytes: int) -> str:
    """A size in etcdctl's format: 20 kB, 2.1 GB."""
    if size_bytes < 10:
        return f"{size_bytes} B"
    units = ("B", "kB", "MB", "GB", "TB", "PB", "EB")
    power = min((len(str(size_bytes)) - 1) // 3, len(units) - 1)
    tenths = (size_bytes * 10 + 1000**power // 2) // 1000**power
    return f"{tenths / 10:.1f} {units[power]}" if tenths < 100 else f"{tenths / 10:.0f} {units[power]}"


def milliseconds(seconds: float | None) -> str:
    """For a table: 1.5 ms, or a dash if it is unknown."""
    return "-" if seconds is None else f"{seconds * 1000:.1f} ms"


def counted(number: int, noun: str) -> str:
    """1 key, 2 keys."""
    return f"{number:,} {noun}{'s' * (number != 1)}"


def rough_duration(seconds: float) -> str:
    """For an estimate: 5 minutes, 30 hours, 9 days."""
    for unit, unit_s in (("day", 86400), ("hour", 3600)):
        if seconds >= 2 * unit_s:
            return counted(round(seconds / unit_s), unit)
    return counted(max(round(seconds / 60), 1), "minute")
