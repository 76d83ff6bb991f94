"""All metric families, by name."""

from __future__ import annotations

from typing import Final

from raftkv.observability.histogram import Histogram
from raftkv.observability.metrics.etcd_families import ETCD_FAMILIES, GRPC_EXTENSIVE
from raftkv.observability.metrics.family import Family
from raftkv.observability.metrics.raftkv_families import OWN_FAMILIES, PROCESS_FAMILIES

EXTENSIVE: Final = frozenset(family.name for family in GRPC_EXTENSIVE)
"""Only with --metrics=extensive."""
ALL_FAMILIES: Final[tuple[Family, ...]] = (*ETCD_FAMILIES, *GRPC_EXTENSIVE, *OWN_FAMILIES, *PROCESS_FAMILIES)
BY_NAME: Final = {family.name: family for family in ALL_FAMILIES}


def bounds(name: str) -> tuple[float, ...]:
    """The buckets of a histogram."""
    return BY_NAME[name].bounds


def new_histogram(name: str) -> Histogram:
    """An empty histogram with the buckets of this family."""
    return Histogram(BY_NAME[name].bounds)
