"""Real members for the tests of programs that use raftkv or etcd.

>>> import raftkv.testing
>>> with raftkv.testing.Server() as server, server.client() as client:
...     client.put("greeting", "hello")

`Server` is a single member, and `Cluster` is several members that can be partitioned. A `Link` is one program's path to
them. Each member is a `raftkv serve` process in a temporary directory. `pytest_plugin` has fixtures for pytest. See
docs/guide/testing.md.

Names that are not listed here, and modules whose name starts with an underscore, may change in any release.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from raftkv.proxy.faults import LinkCounts
    from raftkv.testing._cluster import Cluster
    from raftkv.testing._link import Link
    from raftkv.testing._member import Member, MemberFailed
    from raftkv.testing._server import Server

__all__ = ["Cluster", "Link", "LinkCounts", "Member", "MemberFailed", "Server"]

_MODULES: Final = {
    "Cluster": "raftkv.testing._cluster",
    "Link": "raftkv.testing._link",
    "LinkCounts": "raftkv.proxy.faults",
    "Member": "raftkv.testing._member",
    "MemberFailed": "raftkv.testing._member",
    "Server": "raftkv.testing._server",
}
"""Imported lazily, because pytest imports this package in every project where raftkv is installed."""


def __getattr__(name: str) -> object:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(importlib.import_module(_MODULES[name]), name)
