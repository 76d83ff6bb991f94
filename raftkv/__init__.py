"""A Raft-replicated key-value store that speaks the API of etcd v3.

`raftkv.client` is the Python client, `raftkv.testing` starts members for tests. All are imported at their first use:
the command sets its signal handlers first.

PYTEST_DONT_REWRITE: this package has a pytest plugin, so pytest would warn if a program has imported it earlier.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from raftkv import client, testing

    __version__: str

__all__ = ["__version__", "client", "testing"]


def __getattr__(name: str) -> object:
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    if name == "__version__":
        return importlib.import_module("raftkv.version").RAFTKV_VERSION
    return importlib.import_module(f"{__name__}.{name}")
