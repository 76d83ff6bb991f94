"""Finds objects that only the cycle collector would free."""

from __future__ import annotations

import gc
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def cyclic_garbage() -> Iterator[Counter[type]]:
    """After the block, the counter has the types of what it left behind in cycles."""
    found: Counter[type] = Counter()
    gc.disable()
    gc.collect(0)  # what is older stays out of the search, which is then fast
    try:
        yield found
        gc.set_debug(gc.DEBUG_SAVEALL)
        gc.collect(0)
        found.update(map(type, gc.garbage))
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
        gc.enable()
