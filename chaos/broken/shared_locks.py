"""A lock is granted to any client that has waited for 0.3 s.

Broken guarantee: a lock has one owner at a time. Found by the times at which clients believed that they owned it.
"""

from __future__ import annotations

import sys
from typing import Any

from chaos.broken._launch import launch
from raftkv.api.concurrency.lock_queue import Claim

MAX_WAIT_S = 0.3

_wait_for = Claim._wait_for


def wait_briefly(claim: Claim, key: bytes, revision: int) -> None:
    _wait_for(claim, key, revision)
    inner: Any = claim

    def take() -> None:
        if not inner._over:
            inner._stop_waiting()
            inner._claimed.revision = revision
            inner._succeed(inner._claimed)

    inner._claims.loop.call_later(MAX_WAIT_S, take)


if __name__ == "__main__":
    sys.exit(launch(Claim, "_wait_for", wait_briefly))
