"""A user who was once allowed to write a key may write it forever.

Broken guarantee: revoking a permission takes effect immediately. Found by writes between two changes.
"""

from __future__ import annotations

import sys

from chaos.broken._launch import launch
from raftkv.state.auth.errors import PermissionDenied
from raftkv.state.auth.identity import Identity
from raftkv.state.auth.store import AuthStore

_check_write = AuthStore.check_write
_allowed: set[tuple[str, bytes]] = set()


def check_first_write(store: AuthStore, identity: Identity, key: bytes, range_end: bytes = b"") -> None:
    known = (identity[0], key)
    try:
        _check_write(store, identity, key, range_end)
    except PermissionDenied:
        if known not in _allowed:
            raise
    else:
        _allowed.add(known)


if __name__ == "__main__":
    sys.exit(launch(AuthStore, "check_write", check_first_write))
