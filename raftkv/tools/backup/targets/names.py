"""The names of a backup's directories: one for each *generation*, which the manual calls a history.

A target may hold other files, too.
"""

from __future__ import annotations

import re
from typing import Final

GENERATION: Final = r"(?P<generation>\d{8}T\d{6}Z-[0-9a-f]{8})"


def is_generation(name: str) -> bool:
    return re.fullmatch(GENERATION, name) is not None
