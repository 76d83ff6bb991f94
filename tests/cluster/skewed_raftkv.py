"""raftkv with a skewed wall clock: `skewed_raftkv.py AHEAD_S serve ...`."""

import sys
import time
from collections.abc import Callable


def _ahead(now: Callable[[], float], by_s: float) -> Callable[[], float]:
    return lambda: now() + by_s


if __name__ == "__main__":
    time.time = _ahead(time.time, float(sys.argv[1]))  # before raftkv imports it
    from raftkv.cli.main import run

    raise SystemExit(run(sys.argv[2:]))
