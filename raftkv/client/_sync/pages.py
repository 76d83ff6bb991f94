# Generated from _aio/pages.py by _make_sync.py: edit that file instead.
"""Reads a range in pages."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from raftkv.client._methods import LOCAL_RANGE, RANGE
from raftkv.client._requests import range_request
from raftkv.client._values import RangeResult, range_result

if TYPE_CHECKING:
    from raftkv.client._sync.calls import Calls


def pages(
    calls: Calls,
    first: bytes,
    last: bytes,
    size: int,
    keys_only: bool = False,
    revision: int = 0,
    serializable: bool = False,
) -> Iterator[RangeResult]:
    while True:
        request = range_request(
            start=first, end=last, limit=size, keys_only=keys_only, revision=revision, serializable=serializable
        )
        page = range_result(calls.call(LOCAL_RANGE if serializable else RANGE, request), revision)
        yield page
        if not page.more:
            return
        revision = page.revision
        first = page[-1].key + b"\0"
