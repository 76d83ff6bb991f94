"""The names of a backup's directories: one for each *generation*, which the manual calls a history.

A target may hold other files, too.
"""

from __future__ import annotations

import re
import secrets
import time
from calendar import timegm
from hashlib import sha256
from typing import Final

GENERATION: Final = r"(?P<generation>\d{8}T\d{6}Z-[0-9a-f]{8})"
_TIME_FORMAT: Final = "%Y%m%dT%H%M%SZ"


def is_generation(name: str) -> bool:
    return re.fullmatch(GENERATION, name) is not None


def generation_name(time_s: int, follows: str = "") -> str:
    """`follows`: the generation whose log the new one continues with other keys. The name records that, because it must
    be known before there is a manifest."""
    suffix = successor_suffix(follows) if follows else secrets.token_hex(4)
    return f"{time.strftime(_TIME_FORMAT, time.gmtime(time_s))}-{suffix}"


def successor_suffix(name: str) -> str:
    """How the name of a generation ends that follows this one."""
    return sha256(name.encode()).hexdigest()[:8]


def started_s(name: str) -> int:
    return timegm(time.strptime(name.partition("-")[0], _TIME_FORMAT))
