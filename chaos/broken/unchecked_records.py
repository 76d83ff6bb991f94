"""Every record has the same checksum, so a changed value is never noticed.

Broken guarantee: corrupt data is never served. Found by `python -m chaos.campaign`, as a wrong response.
"""

from __future__ import annotations

import sys

from chaos.broken._launch import launch
from raftkv.storage.backend import checksums


def constant(_seed: int, _data: bytes) -> int:
    return checksums._RESIDUE


if __name__ == "__main__":
    sys.exit(launch(checksums, "_extend", constant))
