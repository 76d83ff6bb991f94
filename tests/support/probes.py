"""Requests the health pages of a member in this process, without HTTP."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace

from raftkv.api.http.health import HealthPages
from raftkv.server.node import Node


def probe(node: Node, path: str, on_status: Callable[[int], object]) -> None:
    request = SimpleNamespace(path=path, query={}, respond=lambda status, _headers, _body: on_status(status))
    HealthPages(node).pages()[path](request)
