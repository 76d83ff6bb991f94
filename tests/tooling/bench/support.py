"""A result of the scenarios' load generator, made of nothing."""

from typing import Any

from bench.load.meter import LoadResult


def result(**changes: Any) -> LoadResult:
    return LoadResult(1.0, 1000, 1.0, 3.0, {}, 0.5, 1.0, 0.9)._replace(**changes)
