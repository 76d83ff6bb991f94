"""raftkv with an erratic wall clock: `jumping_raftkv.py SPREAD_S serve ...`.

Each read of the wall clock is off by a random amount of up to SPREAD_S seconds. The monotonic clock is unaffected.
"""

import random
import sys
import time
from collections.abc import Callable


def _jumping(now: Callable[[], float], spread_s: float) -> Callable[[], float]:
    return lambda: now() + random.uniform(-spread_s, spread_s)


if __name__ == "__main__":
    time.time = _jumping(time.time, float(sys.argv[1]))  # before raftkv imports it
    from raftkv.cli.main import run

    raise SystemExit(run(sys.argv[2:]))
