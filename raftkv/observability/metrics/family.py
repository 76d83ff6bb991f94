"""A metric family: one row in the tables of all metrics.

The text format, the buckets of histograms and docs/reference/metrics.md all come from these tables.
"""

from __future__ import annotations

from enum import Enum
from typing import NamedTuple


class Kind(Enum):
    """The value is the word in Prometheus' text format."""

    COUNTER = "counter"
    GAUGE = "gauge"
    HISTOGRAM = "histogram"


class Family(NamedTuple):
    name: str
    """The complete name. As in etcd, not every counter ends in `_total`."""
    kind: Kind
    help: str
    """One line, without a backslash."""
    labels: tuple[str, ...] = ()
    bounds: tuple[float, ...] = ()
    """Upper bounds of the buckets of a histogram, without +Inf."""
    differs: str = ""
    """How the metric differs from etcd's, for docs/reference/metrics.md; empty if it does not."""


def counter(name: str, text: str, labels: tuple[str, ...] = (), differs: str = "") -> Family:
    return Family(name, Kind.COUNTER, text, labels, (), differs)


def gauge(name: str, text: str, labels: tuple[str, ...] = (), differs: str = "") -> Family:
    return Family(name, Kind.GAUGE, text, labels, (), differs)


def histogram(
    name: str, text: str, bounds: tuple[float, ...], labels: tuple[str, ...] = (), differs: str = ""
) -> Family:
    return Family(name, Kind.HISTOGRAM, text, labels, bounds, differs)


def exponential(start: float, factor: float, count: int) -> tuple[float, ...]:
    """`count` bounds, each `factor` times the one before."""
    return tuple(start * factor**power for power in range(count))
