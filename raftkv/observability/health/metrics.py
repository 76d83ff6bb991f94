"""Parses the /metrics page of raftkv or etcd."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from typing import Final, NamedTuple

_SAMPLE: Final = re.compile(r"^([A-Za-z_:][\w:]*)(?:\{(.*)\})? (\S+)", re.MULTILINE)
_LABEL: Final = re.compile(r'(\w+)="((?:[^"\\]|\\.)*)"')


class Sample(NamedTuple):
    labels: Mapping[str, str]
    value: float


class Metrics:
    """Skips values that are not numbers, because a member that runs another release may send anything."""

    def __init__(self, text: str) -> None:
        self._samples: dict[str, list[Sample]] = {}
        for name, labels, number in _SAMPLE.findall(text):
            try:
                value = float(number)
            except ValueError:
                continue
            self._samples.setdefault(name, []).append(Sample(dict(_LABEL.findall(labels)), value))

    def all(self, name: str) -> list[Sample]:
        return self._samples.get(name, [])

    def one(self, name: str) -> float | None:
        found = self.all(name)
        return found[0].value if found else None

    def quantile(self, name: str, fraction: float, min_count: int, **labels: str) -> float | None:
        """The upper bound of the histogram bucket that holds this quantile. None below `min_count` observations."""
        bounds: dict[float, float] = {}
        for each in self.all(f"{name}_bucket"):
            if not labels.items() <= each.labels.items():
                continue
            try:
                bound = float(each.labels.get("le", ""))
            except ValueError:
                continue
            bounds[bound] = bounds.get(bound, 0) + each.value
        total = max(bounds.values(), default=0)
        finite = sorted(bound for bound in bounds if math.isfinite(bound))
        if total < max(min_count, 1) or not finite:
            return None
        return next((bound for bound in finite if bounds[bound] >= fraction * total), finite[-1])
