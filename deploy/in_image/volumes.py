"""Finds the volumes that have a member's data: `volumes.py DIRECTORY`, with each volume mounted there by its name.

Prints a line for each: its name, and the peer URLs of a Compose cluster in that data.
"""

from __future__ import annotations

import mmap
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

_PEER_URL: Final = rb"(https?://node\d+\.peer\.internal)"
_IN_A_MEMBER_RECORD: Final = rb"\x1a[\x00-\x7f]" + _PEER_URL
"""With the tag and length of its field, which tell it from a URL in a user's value."""


def _search(file: Path, pattern: bytes) -> set[bytes]:
    if not file.exists() or not file.stat().st_size:
        return set()
    with file.open("rb") as opened, mmap.mmap(opened.fileno(), 0, access=mmap.ACCESS_READ) as content:
        return set(re.findall(pattern, content))


def _member_directory(volume: Path) -> Path:
    """ETCD_DATA_DIR may name a directory in the volume. Those of restore.sh do not count."""
    below = (each for each in sorted(volume.glob("*/member")) if not re.match("before-|restored$", each.parent.name))
    return volume / "member" if (volume / "member").exists() else next(below, volume / "member")


def member_data(directory: Path) -> Iterator[str]:
    for volume in sorted(directory.iterdir()):
        member = _member_directory(volume)
        identity, store = member / "identity", member / "snap/data.mdb"
        # Earlier releases and a restore write the URLs only into the store. LMDB could crash on a corrupt one.
        urls = _search(identity, _PEER_URL) or _search(store, _IN_A_MEMBER_RECORD)
        if urls or (re.search(r"_data[1-5]$", volume.name) and (identity.exists() or store.exists())):
            yield " ".join([volume.name, *sorted(map(bytes.decode, urls))])


if __name__ == "__main__":
    for line in member_data(Path(sys.argv[1])):
        print(line)
