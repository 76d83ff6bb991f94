"""Writes metrics in Prometheus' text format.

prometheus_client is too slow for this: it takes 11 to 24 ms for the thousand series of the gRPC families alone, and
would block the event loop that long. Here the constant part of each line, the name and the labels, is built only once.
The values come from reader functions.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from math import inf, isinf
from typing import Final, TypeAlias, cast

from raftkv.display.escape import visible
from raftkv.observability.histogram import Histogram
from raftkv.observability.metrics.family import Family, Kind

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
MAX_PREFIXES: Final = 8192
"""Limit on cached line prefixes per family. When it is exceeded, the cache is cleared."""

Labels: TypeAlias = tuple[str, ...]
"""Label values, in the order of the label names of the family."""
Value: TypeAlias = "float | Histogram"
Reader: TypeAlias = "Callable[[], Value | Iterable[tuple[Labels, Value]]]"
"""Called at every scrape. Returns the value of a family without labels, else the value of each series."""


class Exposition:
    def __init__(self, families: Iterable[Family], readers: Mapping[str, Reader]) -> None:
        """`readers` must have exactly one reader for each family."""
        self._writers = [_Writer(family, readers[family.name]) for family in families]
        unknown = set(readers).difference(writer.family.name for writer in self._writers)
        assert not unknown, f"readers of families that do not exist: {unknown}"

    def chunks(self) -> Iterator[str]:
        """Yields the text of one family at a time, so that the caller can do other work in between."""
        for writer in self._writers:
            yield writer.text()

    def excerpt(self, names: Collection[str]) -> str:
        """The text of these families."""
        return "".join(writer.text() for writer in self._writers if writer.family.name in names)


class _Writer:
    __slots__ = ("_head", "_prefixes", "_read", "family")

    def __init__(self, family: Family, read: Reader) -> None:
        self.family = family
        self._read = read
        self._head = f"# HELP {family.name} {family.help}\n# TYPE {family.name} {family.kind.value}\n"
        self._prefixes: dict[Labels, str | tuple[str, ...]] = {}

    def text(self) -> str:
        """Empty for a family with labels that has no series yet, as in other Prometheus clients."""
        read = self._read()
        series = cast("Iterable[tuple[Labels, Value]]", read if self.family.labels else (((), read),))
        if len(self._prefixes) > MAX_PREFIXES:
            self._prefixes.clear()
        parts: list[str] = []
        if self.family.kind is Kind.HISTOGRAM:
            for labels, value in series:
                parts += self._histogram_lines(labels, cast("Histogram", value))
        else:
            prefixes = self._prefixes
            for labels, value in series:
                prefix = prefixes.get(labels) or self._new_prefix(labels)
                parts.append(f"{prefix}{number(cast('float', value))}\n")
        return self._head + "".join(parts) if parts else ""

    def _new_prefix(self, labels: Labels) -> str:
        prefix = self._prefixes[labels] = f"{self.family.name}{_braces(self.family.labels, labels)} "
        return prefix

    def _histogram_lines(self, labels: Labels, histogram: Histogram) -> Iterator[str]:
        prefixes = self._prefixes.get(labels) or self._new_prefixes(labels)
        below = 0
        for prefix, count in zip(prefixes, histogram.counts, strict=False):  # two more prefixes: sum and count
            below += count
            yield f"{prefix}{below}\n"
        yield f"{prefixes[-2]}{number(histogram.total)}\n"
        yield f"{prefixes[-1]}{below}\n"

    def _new_prefixes(self, labels: Labels) -> tuple[str, ...]:
        """The line prefixes of a histogram: the buckets, the sum and the count."""
        name, names = self.family.name, self.family.labels
        ends = [go_number(bound) for bound in (*self.family.bounds, inf)]
        prefixes = [f"{name}_bucket{_braces((*names, 'le'), (*labels, end))} " for end in ends]
        prefixes += [f"{name}_{suffix}{_braces(names, labels)} " for suffix in ("sum", "count")]
        cached = self._prefixes[labels] = tuple(prefixes)
        return cached


def _braces(names: Iterable[str], values: Iterable[str]) -> str:
    pairs = ",".join(f'{name}="{_escaped(value)}"' for name, value in zip(names, values, strict=True))
    return f"{{{pairs}}}" if pairs else ""


def _escaped(value: str) -> str:
    return visible(value).replace("\\", r"\\").replace("\n", r"\n").replace('"', r"\"")


def number(value: float) -> str:
    return repr(value) if not isinf(value) else ("+Inf" if value > 0 else "-Inf")


def go_number(value: float) -> str:
    """A number as Go writes it, so that the labels `le` equal those of etcd: `1`, `8.192`, `1.048576e+06`."""
    if isinf(value):
        return number(value)
    text = repr(float(value)).removesuffix(".0")
    whole, _, rest = text.partition(".")
    if len(whole) <= 6 or "e" in text:
        return text
    digits = (whole[1:] + rest).rstrip("0")
    return f"{whole[0]}{'.' if digits else ''}{digits}e+{len(whole) - 1:02d}"
