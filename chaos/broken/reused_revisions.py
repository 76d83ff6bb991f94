"""A restored cluster continues just after the revision of its snapshot.

Broken guarantee: no revision is given out twice. Found at the end of a run with `--faults backup`.
"""

from __future__ import annotations

import sys

from chaos.broken._launch import launch
from raftkv.server.cluster import publish


def next_revision(revision: int, _clock_s: float) -> int:
    return revision + 1


if __name__ == "__main__":
    sys.exit(launch(publish, "jump_target", next_revision))
